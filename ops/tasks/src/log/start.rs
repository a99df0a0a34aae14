//! Registering a task: the steps of `br log start` (pingcap/tidb `br/pkg/task/stream.go`) in their order, with a probe whether the
//! ranges were empty.
//!
//! ```text
//! start → inspect → new_archive::begin | continued_archive::resume → register
//! ```
//!
//! Sidecars see nothing before the last step, one transaction in PD's etcd. Before it, the head of the archive is written,
//! `backupmeta` last, so that an interrupted start can be repeated. The transaction fails if an import or a restore began since
//! [`inspect`] ([`pitr_restore::registration`]).

use std::time::Duration;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::{refuse_archive_tiers, uri_of_task};
use pitr_catalog::archive::{self, Found};
use pitr_catalog::time_gate::Limit;
use pitr_catalog::{catalog, upgrade};
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::{MAX_RANGES, Task, TaskError, keys};
use pitr_encryption::rotation;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_format::start_probe::StartProbe;
use pitr_notation::ranges::RawRange;
use pitr_notation::time::{self, Point};
use pitr_proto::backup::{
    CompressionType, StorageBackend, StreamBackupTaskInfo, StreamBackupTaskSecurityConfig,
};
use pitr_proto::metapb;
use pitr_restore::last::LastRestore;
use pitr_restore::registration;
use pitr_storage::cloud::{
    CloudAccess, has_credentials, with_write_checksums, without_credentials,
};
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::cluster::raw_keys::{self, RawKeys};
use pitr_tikv::cluster::{Cluster, advancer, gc_holds, reachability, store_readings, tidb};
use pitr_tikv::juicefs::{self, MetadataUrls};
use pitr_tikv::source::Source;
use pitr_tikv::tikv_version;

use super::new_credentials::{self, Renewal};
use super::notes::Note;
use super::status::{holds_keys, note_of_no_keys};
use super::{already_running, continued_archive, new_archive, plaintext};
use crate::preflight::{
    Command, Exception, HARMLESS_RAW_KEYS, KEPT_HISTORY, ONE_WRITER_PER_STORE, Preflight,
    STABLE_TIKV, SUPPORTED_TIKV, hazards, own_log_backup,
};

/// BR's "no end".
pub(super) const NO_END: u64 = 999_999_999_999_999_999;
/// Time to live of the safepoint that holds GC until the sidecars hold it.
const START_TTL: Duration = Duration::from_secs(1800);

/// What to register.
#[derive(Clone, Debug)]
pub struct Request {
    /// Name of the task.
    pub task: String,
    /// Where its log goes, and the keys that encrypt it, if any.
    pub storage_url: StorageUrl,
    /// How this process reaches a storage in a cloud, and its credentials where the URL has none.
    pub clouds: CloudAccess,
    /// Begin of the log; now if `None`.
    pub start: Option<Point>,
    /// End of the log; none if `None`.
    pub end: Option<Point>,
    /// Raw ranges, sorted, not overlapping.
    pub ranges: Vec<RawRange>,
    /// Who writes the log.
    pub source: Source,
    /// Requirements that need not be met.
    pub exceptions: Vec<Exception>,
    /// Also into an archive that another cluster has: what a copy of this one wrote there is taken out.
    pub take_over: bool,
    /// Also into an archive that reaches further than the log of this cluster did when it was stopped: another tool
    /// wrote there for the same cluster.
    pub same_history: bool,
    /// Whether the TiKVs get the keys that this process has for the storage, where the URL has none.
    pub sends_credentials: bool,
    /// How clients of JuiceFS reach it.
    pub metadata_urls: MetadataUrls,
}

impl Request {
    /// Lets later commands write to an archive that was begun without `--single-writer`.
    pub(super) async fn record_single_writer(
        &self,
        storage: &SharedStorage,
    ) -> Result<(), Failure> {
        if self.exceptions.contains(&Exception::SingleWriter) {
            archive::record_single_writer(storage).await?;
        }
        Ok(())
    }

    /// Whether the credentials of the URL belong into a task that has the storage `registered` now.
    ///
    /// Sidecars have their own, except that those of a task which already stores credentials may rely on them.
    pub(super) fn stores_credentials(&self, registered: Option<&StorageBackend>) -> bool {
        self.source != Source::Cdc
            || self.sends_credentials
            || registered.is_some_and(has_credentials)
    }

    /// The keys as they are registered.
    pub(super) fn security_config(
        &self,
    ) -> Result<Option<StreamBackupTaskSecurityConfig>, Failure> {
        let keys = self.storage_url.keys();
        Ok(keys.security_config(self.source == Source::Builtin)?)
    }
}

/// What was registered.
#[derive(Clone, Debug)]
pub struct Started {
    /// The storage, without secrets.
    pub storage: String,
    /// Begin of this task's log.
    pub start_ts: Ts,
    /// Its ranges.
    pub ranges: Vec<RawRange>,
    /// An archive that existed is continued.
    pub restarted: bool,
    /// What the probe of a first start found.
    pub ranges_were_empty: Option<bool>,
    /// What a search for RawKV data found.
    pub raw_keys: Option<RawKeys>,
    /// What the caller should read.
    pub notes: Vec<Note>,
}

/// The storage that the URL of a request names.
pub(super) struct Destination {
    /// As it is registered.
    pub backend: StorageBackend,
    /// Opened by this process.
    pub storage: SharedStorage,
    pub notes: Vec<Note>,
}

impl Destination {
    pub async fn open(request: &Request) -> Result<Self, Failure> {
        let mut place = request.storage_url.location()?.clone();
        let mut notes = Vec::new();
        if let Location::Cloud(cloud) = &mut place {
            cloud.settle_region(&request.clouds).await;
            notes = Note::of_storage(cloud, request.source);
        }
        let storage = request.clouds.open(&place)?;
        let mut backend = with_write_checksums(place.to_backend()?);
        if request.sends_credentials {
            send_credentials(&request.clouds, &mut backend)?;
        }
        let backend = pitr_storage::cloud::without_login(backend);
        refuse_archive_tiers(&backend)?;
        Ok(Destination {
            backend,
            storage,
            notes,
        })
    }

    /// Like [`Destination::open`], without the credentials of the URL where the task does not need them.
    async fn for_task(cluster: &Cluster, request: &Request) -> Result<Self, Failure> {
        let mut destination = Destination::open(request).await?;
        if !has_credentials(&destination.backend) {
            return Ok(destination);
        }

        let running = cluster.tasks.find(&request.task).await?;
        let registered = running.and_then(|(task, _)| task.info.storage);
        if !request.stores_credentials(registered.as_ref()) {
            destination.backend = without_credentials(destination.backend);
            destination.notes.push(Note::CredentialsWithheld);
        }
        Ok(destination)
    }
}

/// Adds the keys of this process to a storage that is described to the TiKVs.
pub fn send_credentials(clouds: &CloudAccess, storage: &mut StorageBackend) -> Result<(), Failure> {
    pitr_buckets::storage::require_keys_to_send(clouds, storage)?;
    clouds.lend_keys(storage).map_err(|error| {
        let what = format!("the file with the storage's credentials cannot be read: {error}");
        Failure::new(Code::BadStorageUrl, what).effect("nothing was changed")
    })
}

/// What a start knows before it writes anything.
pub(super) struct Inspection {
    /// Smallest version of the stores, as BR writes it into the archive.
    pub cluster_version: String,
    /// Asks for the requirements that the archive decides.
    pub preflight: Preflight,
    now: Ts,
    /// Revision of PD's etcd at which no import was running.
    imports_checked_at: i64,
    end_ts: u64,
}

/// Compares a request with a task, and changes nothing. Fails if they differ in more than their credentials; `None` if the task is gone.
pub async fn compare(
    cluster: &Cluster,
    request: &Request,
    task: &Task,
) -> Result<Option<Started>, Failure> {
    let mut destination = Destination::for_task(cluster, request).await?;
    if let Some(registered) = &task.info.storage {
        destination.backend = new_credentials::with_credentials(destination.backend, registered)?;
    }
    already_running::find(cluster, request, &destination).await
}

/// Registers the task.
pub async fn start(cluster: &Cluster, request: Request) -> Result<Started, Failure> {
    keys::check_name(&request.task)?;
    refuse_many_ranges(&request.ranges)?;
    let destination = Destination::for_task(cluster, &request).await?;
    let Destination {
        backend, storage, ..
    } = &destination;
    let archive_keys = request.storage_url.keys();
    if let Some(renewal) = Renewal::of_request(cluster, &request, backend).await? {
        return Box::pin(renewal.run(cluster, &request, &destination)).await;
    }
    if let Some(running) = already_running::find(cluster, &request, &destination).await? {
        request.record_single_writer(storage).await?;
        return Ok(running);
    }
    refuse_running(cluster, &request, backend).await?;
    let counts = store_readings::before_start(cluster).await;
    let (mut inspection, mut started) = inspect(cluster, &request, &destination).await?;
    let found = archive::look(storage).await?;
    // Before the archive is changed.
    let security_config = request.security_config()?;
    rotation::check(storage, archive_keys).await?;
    let from_the_past = matches!(found, Found::Archive(_)) || started.start_ts < inspection.now;
    if request.source == Source::Builtin && from_the_past {
        advancer::refuse_for_log_from_the_past(cluster).await?;
    }
    if matches!(found, Found::Nothing { .. })
        || !catalog::open(storage).await?.catalog().is_outdated()
    {
        Box::pin(upgrade::refuse_older_serve(cluster)).await?;
    }
    let mut probe = None;
    match found {
        Found::Archive(info) => {
            let inspection = &mut inspection;
            continued_archive::resume(cluster, &request, storage, inspection, *info, &mut started)
                .await?;
            if !archive_keys.is_empty()
                && catalog::open(storage).await?.catalog().key_ring.is_none()
            {
                started.notes.push(Note::EncryptedFromNow);
                plaintext::expect_none_after(cluster, backend, inspection.now).await?;
            }
        }
        Found::Nothing { locked } => {
            let inspection = &mut inspection;
            let begun =
                new_archive::begin(cluster, &request, storage, inspection, locked, &mut started);
            probe = Some(begun.await?);
            if !archive_keys.is_empty() {
                plaintext::expect_none_after(cluster, backend, Ts::ZERO).await?;
            }
        }
    }
    if !archive_keys.is_empty() {
        rotation::enroll(storage, archive_keys).await?;
        if request.source == Source::Builtin {
            pitr_encryption::sharing::share_key_files(storage, archive_keys).await?;
            started.notes.push(Note::KeysInMetas);
        }
    }
    if let Some(raw_keys) = &started.raw_keys {
        raw_keys::keep(storage, raw_keys).await?;
    }
    if probe.is_some() && started.start_ts == inspection.now {
        let at_start = |(store, counts)| (store, (started.start_ts.get(), counts));
        let readings = counts.into_iter().map(at_start).collect();
        let info = StreamBackupTaskInfo {
            storage: Some(backend.clone()),
            ..StreamBackupTaskInfo::default()
        };
        let uri = uri_of_task(&info);
        store_readings::store(cluster, &uri, &readings).await?;
    }
    let registered = register(
        cluster,
        &request,
        (backend, security_config),
        &inspection,
        started.start_ts,
    )
    .await;
    if let (Err(TaskError::Imported), Some(probe)) = (&registered, probe) {
        // The ranges were empty only before that: an archive that is continued must not say so.
        let probe = StartProbe {
            empty: false,
            ..probe
        };
        archive::replace_probe(storage, &probe).await?;
    }
    // The same command may have been given twice at once.
    if let Err(TaskError::Exists { .. }) = registered
        && let Some(running) = already_running::find(cluster, &request, &destination).await?
    {
        return Ok(running);
    }
    registered?;
    let unmet = inspection.preflight.accepted().into_iter();
    started
        .notes
        .extend(unmet.map(|shortfall| Note::Text(shortfall.to_string())));
    Ok(started)
}

/// Looks at everything that could keep the log from being complete, and changes nothing.
pub(super) async fn inspect(
    cluster: &Cluster,
    request: &Request,
    destination: &Destination,
) -> Result<(Inspection, Started), Failure> {
    let mut preflight = Preflight::new(Command::LogStart, request.exceptions.clone());
    let stores = cluster.tikv_stores().await?;
    reachability::require_any(&stores).await?;
    require_versions(&mut preflight, &stores, request.source)?;
    let imports = registration::refuse_imports(cluster).await;
    let imports_checked_at = imports.map_err(|failure| {
        failure.effect("nothing was changed; the imported data would not be in the log")
    })?;
    let now = cluster.now().await?;
    let end_ts = resolve_end(request.end.as_ref(), now)?;
    let raw_keys = raw_keys::look(cluster, &request.ranges, request.source, now).await?;
    if let Some(raw_keys) = &raw_keys {
        preflight.require(&HARMLESS_RAW_KEYS, raw_keys.refuse())?;
    }
    let mut notes = inspect_source(cluster, request, &stores, now, &mut preflight).await?;
    let key = request.security_config()?;
    let safe = hazards::refuse_unsafe_key(cluster, request.source, key.as_ref()).await;
    preflight.require(&STABLE_TIKV, safe)?;
    if request.source == Source::Builtin {
        let usable = tikv_version::refuse_ignored_credentials(&stores, &destination.backend);
        preflight.require(&STABLE_TIKV, usable)?;
    }
    notes.extend(destination.notes.iter().cloned());
    notes.extend(raw_keys.as_ref().and_then(RawKeys::note).map(Note::Text));
    let volumes = juicefs::notes(
        cluster,
        &request.ranges,
        &request.metadata_urls,
        now,
        &request.clouds,
    )
    .await?;
    notes.extend(volumes.into_iter().map(Note::Text));
    notes.extend(advancer::note(cluster).await?.map(Note::Text));
    if tidb::schema(cluster).await.is_some() {
        notes.push(Note::Text(tidb::COVERAGE.to_owned()));
    }
    let has_keys = holds_keys(cluster, &request.ranges, now).await;
    notes.extend(note_of_no_keys(&request.ranges, has_keys).map(Note::Text));
    if let Some(last) = LastRestore::read(cluster).await? {
        notes.extend(last.note_of_part(cluster).await.map(Note::Text));
    }
    let started = Started {
        storage: destination.storage.uri(),
        start_ts: resolve_start(request.start.as_ref(), now)?,
        ranges: request.ranges.clone(),
        restarted: false,
        ranges_were_empty: None,
        raw_keys,
        notes,
    };
    let versions = stores.iter().map(|store| store.version.clone());
    let inspection = Inspection {
        cluster_version: versions.min().unwrap_or_default(),
        preflight,
        now,
        imports_checked_at,
        end_ts,
    };
    Ok((inspection, started))
}

/// Which versions are supported depends on who writes the log.
fn require_versions(
    preflight: &mut Preflight,
    stores: &[metapb::Store],
    source: Source,
) -> Result<(), Failure> {
    if source == Source::Builtin {
        let supported = tikv_version::refuse_own_log_too_old(stores);
        return preflight.require(&SUPPORTED_TIKV, supported);
    }
    preflight.require(&SUPPORTED_TIKV, tikv_version::refuse_too_old(stores))?;
    preflight.require(&STABLE_TIKV, tikv_version::refuse_unsafe(stores))
}

/// Refuses what the writer of the log would not log, or not for long. Returns what the caller should know.
async fn inspect_source(
    cluster: &Cluster,
    request: &Request,
    stores: &[metapb::Store],
    now: Ts,
    preflight: &mut Preflight,
) -> Result<Vec<Note>, Failure> {
    if request.source == Source::Builtin {
        let notes = own_log_backup::check(cluster, stores, &request.ranges, now, preflight).await?;
        return Ok(notes.into_iter().map(Note::Text).collect());
    }
    let alone = own_log_backup::refuse_second_writer(cluster, stores).await;
    preflight.require(&ONE_WRITER_PER_STORE, alone)?;
    Ok(Vec::new())
}

/// Makes the task visible to whoever writes its log.
async fn register(
    cluster: &Cluster,
    request: &Request,
    (backend, security_config): (&StorageBackend, Option<StreamBackupTaskSecurityConfig>),
    inspection: &Inspection,
    start_ts: Ts,
) -> Result<(), TaskError> {
    let info = StreamBackupTaskInfo {
        storage: Some(backend.clone()),
        start_ts: start_ts.get(),
        end_ts: inspection.end_ts,
        name: request.task.clone(),
        table_filter: vec!["*.*".to_owned()],
        compression_type: CompressionType::Zstd as i32,
        security_config,
    };
    let task = Task {
        name: request.task.clone(),
        info,
        ranges: request.ranges.clone(),
        paused: false,
    };
    let registered = cluster
        .tasks
        .start_unless_imported(&task, inspection.imports_checked_at);
    registered.await
}

/// All of them are registered in one transaction, so that no reader ever finds a part.
fn refuse_many_ranges(ranges: &[RawRange]) -> Result<(), Failure> {
    if ranges.len() <= MAX_RANGES {
        return Ok(());
    }
    let what = format!(
        "{} key ranges: PD's etcd accepts at most {MAX_RANGES} for a task",
        ranges.len()
    );
    Err(Failure::new(Code::BadRange, what)
        .effect("nothing was changed")
        .action(
            "specify fewer, larger ranges, which may include other keys; or start several tasks, each with its own storage",
        ))
}

/// An archive is that of one task: a checkpoint in it speaks for all of its log.
async fn refuse_running(
    cluster: &Cluster,
    request: &Request,
    storage: &StorageBackend,
) -> Result<(), Failure> {
    let (tasks, _) = cluster.tasks.list().await?;
    let asked = Task {
        name: request.task.clone(),
        info: StreamBackupTaskInfo {
            storage: Some(storage.clone()),
            ..StreamBackupTaskInfo::default()
        },
        ranges: request.ranges.clone(),
        paused: false,
    };
    // The transaction at the end refuses it too; nothing should have been written by then.
    let in_the_way = |task: &Task| {
        // TiKV's own log backup knows one task at a time.
        let only_one = request.source == Source::Builtin;
        only_one || task.name == asked.name || task.excludes(&asked)
    };
    match tasks.into_iter().find(in_the_way) {
        None => Ok(()),
        Some(task) => Err(TaskError::Exists {
            existing: task.name,
        }
        .into()),
    }
}

fn resolve_start(start: Option<&Point>, now: Ts) -> Result<Ts, Failure> {
    let Some(point) = start else {
        return Ok(now);
    };
    let ts = point.resolve(now, Some(now))?;
    let checked = if ts.is_zero() {
        Err(Failure::new(Code::BadTime, "start-ts is zero"))
    } else {
        Limit::Clock(now).check(ts)
    };
    checked.map_err(|failure| failure.action("omit `--start-ts` to start now"))?;
    Ok(ts)
}

/// A log that ends before it begins would promise everything at once.
fn resolve_end(end: Option<&Point>, now: Ts) -> Result<u64, Failure> {
    let Some(point) = end else {
        return Ok(NO_END);
    };
    let ts = point.resolve(now, Some(now))?;
    if ts <= now {
        let what = format!("end-ts {} is not in the future", time::line(ts));
        return Err(Failure::new(Code::BadTime, what)
            .at(format!("PD's current time is {}", time::line(now)))
            .action("omit `--end-ts` for a log without an end"));
    }
    Ok(ts.get())
}

/// Keeps GC below `start_ts` until the sidecars do, and makes sure that it was not too late.
pub(super) async fn hold_gc(
    cluster: &Cluster,
    preflight: &mut Preflight,
    task: &str,
    start_ts: Ts,
) -> Result<(), Failure> {
    let id = gc_holds::start_service(task, start_ts);
    let reached = gc_holds::hold_after(&cluster.pd, &id, START_TTL, start_ts).await?;
    let gc = cluster.pd.gc_safe_point().await?.max(reached);
    let kept = if is_history_lost(start_ts, gc) {
        Err(history_gone(start_ts, gc, cluster.now().await?))
    } else {
        Ok(())
    };
    preflight.require(&KEPT_HISTORY, kept)
}

fn history_gone(start_ts: Ts, gc: Ts, now: Ts) -> Failure {
    if let Some(note) = gc_holds::note_of_future(now, gc) {
        return Failure::new(KEPT_HISTORY.code, note)
            .effect("nothing was changed")
            .action("correct the clock, wait until then, and run the command again");
    }
    let what = format!("history at {} may be removed already", time::line(start_ts));
    Failure::new(KEPT_HISTORY.code, what)
        .at(format!("GC safepoint {}", time::line(gc)))
        .effect("nothing was changed; a log from that time would have a gap")
        .action(advice![
            "start a new log with a snapshot in an empty storage, without `--start-ts`: ",
            command!["serve", Cluster, Archive]
        ])
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Ts = Ts::compose(1_795_313_719_643, 7);

    #[test]
    fn the_start_is_now_unless_a_past_point_is_given() {
        assert_eq!(resolve_start(None, NOW), Ok(NOW));
        assert_eq!(
            resolve_start(Some(&Point::Tso(Ts::new(9))), NOW),
            Ok(Ts::new(9))
        );
        assert_eq!(resolve_start(Some(&Point::Latest), NOW), Ok(NOW));
        for wrong in [NOW.next(), Ts::ZERO] {
            let failure = resolve_start(Some(&Point::Tso(wrong)), NOW).unwrap_err();
            assert_eq!(failure.code, Code::BadTime);
        }
    }
}
