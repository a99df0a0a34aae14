//! `check`: an ordered list of what has to be true for a log and for a restore, each with the way to mend it. Nothing is
//! changed but one small object, which is written into each storage and deleted again. No directory is created: one that
//! is missing is mostly a disk that is not mounted.

use std::path::Path;
use std::time::Duration;

use futures::{StreamExt, stream};
use pitr_authority::archive_identity;
use pitr_buckets::object_versions::{self, Versions};
use pitr_buckets::storage;
use pitr_cluster::net::status_address;
use pitr_cluster::pd::is_history_lost;
use pitr_cluster::tasks::imports;
use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use pitr_proto::backup::{StreamBackupTaskInfo, StreamBackupTaskSecurityConfig};
use pitr_proto::metapb::Store;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage};
use pitr_tikv::cluster::members::{self, Member, StoreStatus};
use pitr_tikv::cluster::task_state::StateOnStore;
use pitr_tikv::cluster::{Cluster, reachability, store_metrics, tidb};
use pitr_tikv::juicefs::kept::Reach;
use pitr_tikv::source::Source;
use pitr_tikv::tikv_version;
use rustix::fs::{Access, access};
use tokio::time::timeout;

use super::{capacity, flush_interval};
use crate::log::lost_history;
use crate::log::status::{self, TaskReport};
use crate::preflight::report::{Report, Verdict};
use crate::preflight::{
    KEPT_HISTORY, STABLE_TIKV, SUPPORTED_TIKV, hazards, own_log_backup, storage_contract,
};
use crate::status::health::{self, LAG_LIMIT, Severity, TaskFacts};
use crate::status::protection::Protection;
use crate::volumes;

/// Seconds by which the clock of this machine may differ from PD's.
const CLOCKS: u64 = 5;
/// Hours after which a proof and days after which a snapshot are old.
const OLD_PROOF: u64 = 24;
const OLD_SNAPSHOT: u64 = 8;
/// Days before its end at which a certificate is to be replaced.
const CERTIFICATE: i64 = 14;
/// How long a storage is tried. One that hangs would take minutes.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(20);
const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// What is looked at.
pub struct Request {
    /// End points of PD; `None` to check only the storage.
    pub endpoints: Option<Vec<String>>,
    /// How connections are made.
    pub security: Security,
    /// A storage that no task names yet.
    pub storage: Option<Location>,
    /// Credentials for storages.
    pub clouds: CloudAccess,
    /// The key with which `serve` would start a task.
    pub key: Option<ConfiguredKey>,
    /// The `snapshot-rate-limit` of a configuration file.
    pub snapshot_rate_limit: Option<u64>,
    /// The `retention` of a configuration file.
    pub retention: Option<Duration>,
}

/// The encryption settings of a configuration file.
pub struct ConfiguredKey {
    /// The key as it would be registered.
    pub config: StreamBackupTaskSecurityConfig,
    /// Who would write the log.
    pub source: Source,
    /// The setting `allow-unsafe-version`.
    pub allow_unsafe_version: bool,
}

/// What to do if the bucket of a volume forgets what the archive remembers.
const KEEP_CONTENTS: &str = "enable versioning in the bucket, with a lifecycle rule that retains old versions for longer than the archive, or \
 increase `trash-days`";

/// Looks at everything, and adds it to what the caller saw of its own configuration.
pub async fn look(mut report: Report, request: &Request) -> Report {
    certificate(&mut report, &request.security);
    match &request.endpoints {
        Some(endpoints) => of_pd(&mut report, endpoints, request).await,
        None => report.add("cluster", "not checked; to check one, specify `-u`"),
    }
    if let Some(location) = &request.storage {
        of_place(&mut report, location, &request.clouds).await;
    }
    report
}

async fn of_pd(report: &mut Report, endpoints: &[String], request: &Request) {
    let cluster = match Cluster::connect(endpoints, &request.security).await {
        Ok(cluster) => cluster,
        Err(failure) => return report.failed("PD", &failure),
    };
    let id = cluster.pd.cluster_id();
    report.add("PD", format!("reachable, cluster {id}"));
    if let Err(failure) = of_cluster(report, &cluster, request).await {
        report.failed("cluster", &failure);
    } else if tidb::schema(&cluster).await.is_some() {
        report.add("TiDB", tidb::COVERAGE);
    }
}

/// What a log needs that has just begun, besides its storage: the start has tried that.
pub async fn of_new_log(cluster: &Cluster, source: Source) -> Report {
    let mut report = Report::default();
    certificate(&mut report, cluster.pd.security());
    if let Err(failure) = of_writers(&mut report, cluster, source).await {
        report.failed("cluster", &failure);
    }
    report
}

async fn of_writers(report: &mut Report, cluster: &Cluster, source: Source) -> Result<(), Failure> {
    of_clock_and_versions(report, cluster).await?;
    let writers = Writers {
        stores: &members::stores(cluster).await?,
        coordinators: &members::coordinators(&cluster.etcd).await?,
        is_logged_by_tikv: source == Source::Builtin,
    };
    writers.check(report);
    Ok(())
}

/// What a sidecar that begins needs. How far the logs are, and who runs beside the other stores, changes by its start.
pub async fn before_sidecar(mut report: Report, cluster: &Cluster, clouds: &CloudAccess) -> Report {
    certificate(&mut report, cluster.pd.security());
    if let Err(failure) = of_tasks_at_start(&mut report, cluster, clouds).await {
        report.failed("cluster", &failure);
    }
    report
}

async fn of_tasks_at_start(
    report: &mut Report,
    cluster: &Cluster,
    clouds: &CloudAccess,
) -> Result<(), Failure> {
    of_clock_and_versions(report, cluster).await?;
    let members = members::stores(cluster).await?;
    Tasks::read(cluster, &members, clouds)
        .await?
        .show(report, cluster, clouds)
        .await
}

fn certificate(report: &mut Report, security: &Security) {
    let Some(standing) = security.standing() else {
        return;
    };
    let now = (time::local_now().physical_ms() / 1000) as i64;
    let days = (standing.not_after - now).div_euclid(DAY as i64);
    let found = format!("ends {}", time::utc_second(standing.not_after));
    let verdict = match days {
        ..0 => Verdict::Fail,
        0..CERTIFICATE => Verdict::Warn,
        _ => return report.add("certificate", found),
    };
    let action = "replace the files: sidecars reload them without a restart";
    report.mend("certificate", verdict, found, action);
}

async fn of_cluster(
    report: &mut Report,
    cluster: &Cluster,
    request: &Request,
) -> Result<(), Failure> {
    let clouds = &request.clouds;
    of_clock_and_versions(report, cluster).await?;
    of_status_addresses(report, cluster).await?;
    let members = members::stores(cluster).await?;
    let tasks = Tasks::read(cluster, &members, clouds).await?;
    let writers = Writers {
        stores: &members,
        coordinators: &members::coordinators(&cluster.etcd).await?,
        is_logged_by_tikv: tasks.have_state(StateOnStore::NotCoordinated),
    };
    if writers.coordinators.is_empty() && tasks.have_state(StateOnStore::LoggedByTikv) {
        // A TiDB coordinates it.
        report.add("log writers", "TiKV itself");
    } else {
        writers.check(report);
    }
    if tasks.have_state(StateOnStore::LoggedByTikv) {
        flush_interval::check(report, cluster, &tasks.reports).await?;
    }
    let protection = Protection::of(&tasks.reports, None);
    match protection.judge() {
        Ok(()) => report.add("log", protection.to_string()),
        Err(failure) => report.failed("log", &failure),
    }
    for task in &tasks.reports {
        for hazard in &task.hazards {
            report.mend(
                format!("safety of {}", task.name),
                Verdict::Fail,
                &hazard.what,
                &hazard.action,
            );
        }
    }
    if let Some(key) = &request.key
        && let Err(failure) =
            hazards::refuse_unsafe_key(cluster, key.source, Some(&key.config)).await
    {
        let is_refused = tasks.reports.is_empty() && !key.allow_unsafe_version;
        report.unmet("encryption", &STABLE_TIKV, is_refused, &failure);
    }
    of_imports(report, cluster).await?;
    for note in members::temp_disk_notes(&members) {
        report.mend("temporary files", Verdict::Warn, note, "");
    }
    let (registered, _) = cluster.tasks.list().await?;
    Box::pin(capacity::check(
        report,
        cluster,
        (&registered, &tasks.reports),
        request.snapshot_rate_limit,
    ))
    .await?;
    let now = cluster.now().await?;
    let unlogged = volumes::without_log(cluster, &registered, now).await?;
    for volume in &unlogged {
        report.mend(
            format!("JuiceFS volume {volume:?}"),
            Verdict::Warn,
            "no log covers it, so it cannot be restored",
            advice![
                command![
                    "log start",
                    Cluster,
                    "--task-name NAME",
                    Archive,
                    "--volume {volume}"
                ],
                ", with a separate storage"
            ],
        );
    }
    let mut logs = volumes::logs(cluster, &registered, now).await?;
    if let Some(period) = request.retention {
        logs.push((vec![RawRange::default()], Reach::Retention(period)));
    }
    let logged = volumes::contents_in(cluster, &logs, now, clouds).await?;
    if !logged.is_empty() || !unlogged.is_empty() {
        capacity::check_juicefs_gc(report, cluster, &tasks.reports).await?;
    }
    for volume in logged {
        of_contents(report, volume);
    }
    tasks.show(report, cluster, clouds).await
}

fn of_contents(report: &mut Report, volume: volumes::LoggedVolume) {
    let name = format!("JuiceFS volume {:?}", volume.path);
    let Some(warning) = volume.warning else {
        return report.add(name, volume.contents.to_string());
    };
    let days = volume.reach.days() + 1;
    let action = format!("{KEEP_CONTENTS}: `juicefs config META_URL --trash-days {days}`");
    report.mend(name, Verdict::Warn, warning, action);
}

/// What other tools write past the logs, and what the logs lack since.
async fn of_imports(report: &mut Report, cluster: &Cluster) -> Result<(), Failure> {
    let (running, _) = imports::running(&cluster.etcd).await?;
    if let Some(key) = running.first() {
        report.mend(
            "imports",
            Verdict::Warn,
            format!("one is running ({key}), and its writes are not logged"),
            "wait for it to finish: paused logs resume automatically, and the sidecars take a snapshot",
        );
    }
    let tasks = cluster.tasks.list().await?.0;
    for note in lost_history::notes(cluster, &tasks).await? {
        let action = advice![
            "no action is needed if a sidecar is running; otherwise run ",
            NextCommand::snapshot_create()
        ];
        report.mend("snapshot", Verdict::Warn, note, action);
    }
    Ok(())
}

async fn of_clock_and_versions(report: &mut Report, cluster: &Cluster) -> Result<(), Failure> {
    let (now, here) = (cluster.now().await?, time::local_now());
    let apart = now.physical_ms().abs_diff(here.physical_ms()) / 1000;
    if apart > CLOCKS {
        report.mend(
            "clock",
            Verdict::Warn,
            format!("this machine and PD are {apart} s apart"),
            "synchronize both with chrony or ntpd: otherwise the times that you specify are off by that much",
        );
    } else {
        report.add("clock", "as PD's");
    }
    let stores = cluster.tikv_stores().await?;
    if stores.is_empty() {
        report.mend(
            "stores",
            Verdict::Fail,
            "no TiKV is registered in PD",
            "start one, or specify the PD of the intended cluster",
        );
        return Ok(());
    }
    let unreachable = reachability::find_unreachable(&stores).await;
    if let Some(found) = reachability::describe(&stores, &unreachable) {
        let verdict = if unreachable.len() == stores.len() {
            Verdict::Fail
        } else {
            Verdict::Warn
        };
        let action = "start it";
        report.mend(
            "TiKV",
            verdict,
            format!("cannot be reached: {found}"),
            action,
        );
    }
    let Err(failure) = check_versions(cluster, &stores).await else {
        let found = format!("{} with a supported version", stores.len());
        report.add("stores", found);
        return Ok(());
    };
    // The operator of a log that runs already decides.
    let begins_log = cluster.tasks.list().await?.0.is_empty();
    let requirement = if failure.code == STABLE_TIKV.code {
        &STABLE_TIKV
    } else {
        &SUPPORTED_TIKV
    };
    report.unmet("stores", requirement, begins_log, &failure);
    Ok(())
}

/// Without the metrics of a store, `serve` cannot rule out range deletes and ingests. A store that is down has its own finding.
async fn of_status_addresses(report: &mut Report, cluster: &Cluster) -> Result<(), Failure> {
    let mut stores = cluster.tikv_stores().await?;
    let down = reachability::find_unreachable(&stores).await;
    stores.retain(|store| !down.contains_key(&store.id));
    let read = |store: Store| async move {
        let address = status_address(&store).await;
        let reason = cluster.metrics.read(&address, Ts::ZERO).await.err()?;
        Some(format!("store {} at {address:?}: {reason}", store.id))
    };
    let reads = stream::iter(stores).map(read);
    let unread: Vec<_> = reads.buffered(store_metrics::CONCURRENCY).collect().await;
    let unread: Vec<_> = unread.into_iter().flatten().collect();

    if !unread.is_empty() {
        report.mend(
            "metrics of the stores",
            Verdict::Fail,
            format!(
                "cannot be read, so no restore is proven: {}",
                unread.join("; ")
            ),
            "set `server.status-addr` and `server.advertise-status-addr` in the configuration of TiKV to an address that `serve` can \
             reach, and allow that port in the firewall",
        );
    }
    Ok(())
}

/// Refuses versions whose changes cannot be logged: by sidecars, or by TiKV itself where its own log backup is on.
async fn check_versions(cluster: &Cluster, stores: &[Store]) -> Result<(), Failure> {
    let tailed =
        tikv_version::refuse_too_old(stores).and_then(|()| tikv_version::refuse_unsafe(stores));
    if tailed.is_err() && own_log_backup::is_on_everywhere(cluster, stores).await {
        return tikv_version::refuse_own_log_too_old(stores);
    }
    tailed
}

/// The logs, and up to when GC has passed.
struct Tasks {
    reports: Vec<TaskReport>,
    safe_point: Ts,
}

impl Tasks {
    async fn read(
        cluster: &Cluster,
        members: &[StoreStatus],
        clouds: &CloudAccess,
    ) -> Result<Self, Failure> {
        // Before the checkpoints: GC may follow one that moves on meanwhile.
        let safe_point = cluster.pd.gc_safe_point().await?;
        let reports = status::tasks(cluster, members, None, clouds).await?;
        Ok(Tasks {
            reports,
            safe_point,
        })
    }

    /// Whether a task is in this state on any store.
    fn have_state(&self, state: StateOnStore) -> bool {
        let mut stores = self.reports.iter().flat_map(|task| &task.stores);
        stores.any(|store| store.state == state)
    }

    async fn show(
        &self,
        report: &mut Report,
        cluster: &Cluster,
        clouds: &CloudAccess,
    ) -> Result<(), Failure> {
        let now = cluster.now().await?.physical_ms() / 1000;
        for task in &self.reports {
            of_history(report, task, self.safe_point);
            let Some((info, _)) = cluster.tasks.registration(&task.name).await? else {
                continue;
            };
            let look = async {
                match open_archive(&info, clouds).await {
                    Ok(storage) => {
                        of_archive(report, task, now);
                        let is_reached = of_storage(report, &storage).await;
                        let place = clouds.complete(info.storage.clone().unwrap_or_default());
                        if is_reached && let Ok(location) = Location::from_backend(&place) {
                            of_versions(report, &location, clouds).await;
                        }
                    }
                    Err(failure) => report.failed(&task.storage, &failure),
                }
            };
            if timeout(STORAGE_TIMEOUT, look).await.is_err() {
                let what = format!("no response within {} s", STORAGE_TIMEOUT.as_secs());
                report.failed(&task.storage, &Failure::new(Code::StorageUnreachable, what));
            }
        }
        Ok(())
    }
}

/// Opens the storage of a task, if its archive is there.
async fn open_archive(
    info: &StreamBackupTaskInfo,
    clouds: &CloudAccess,
) -> Result<SharedStorage, Failure> {
    let storage = storage::open_task(info, clouds)?;
    archive_identity::check_presence(&storage).await?;
    Ok(storage)
}

/// Who writes the logs.
struct Writers<'a> {
    stores: &'a [StoreStatus],
    /// Processes that coordinate logs which TiKV writes.
    coordinators: &'a [Member],
    /// Whether TiKV writes one.
    is_logged_by_tikv: bool,
}

impl Writers<'_> {
    /// Checks that every store has a writer, and that somebody coordinates TiKV's own.
    fn check(&self, report: &mut Report) {
        let without: Vec<_> = self
            .stores
            .iter()
            .filter(|store| store.sidecar.is_none())
            .map(|store| store.store_id.to_string())
            .collect();
        if self.stores.iter().any(StoreStatus::is_embedded)
            || self.coordinators.iter().any(|member| member.embedded)
        {
            return self.check_embedded(report, &without);
        }
        if let Some(coordinator) = self.coordinators.first() {
            let found = format!("TiKV itself, coordinated from {}", coordinator.address);
            return report.add("log writers", found);
        }
        if self.is_logged_by_tikv {
            return report.mend(
                "log writers",
                Verdict::Warn,
                "TiKV itself, but no coordinator is running",
                advice![
                    "if a `serve` was running, restart it with the same settings; otherwise run one ",
                    command!["serve", Cluster, Archive],
                    " for the whole cluster"
                ],
            );
        }
        if without.is_empty() {
            return report.add("sidecars", "one for each store");
        }
        report.mend(
            "sidecars",
            Verdict::Warn,
            format!("none for store {}", without.join(", ")),
            advice!["run ", command!["serve", Cluster, Archive], ": once for the cluster if TiKV writes the log, or with `--store-address` next to each TiKV"],
        );
    }

    /// `without` has the stores that nobody writes for.
    fn check_embedded(&self, report: &mut Report, without: &[String]) {
        let sidecars = self
            .stores
            .iter()
            .filter_map(|store| store.sidecar.as_ref())
            .filter(|member| !member.embedded);
        let coordinator = self
            .coordinators
            .iter()
            .filter(|member| member.embedded)
            .chain(sidecars)
            .next();
        let (found, action) = match coordinator {
            None => (
                "the stores, but no coordinator is running".to_owned(),
                advice![
                    "run one ",
                    command!["serve", "--source embedded", Cluster, Archive]
                ],
            ),
            Some(member) if without.is_empty() => {
                return report.add(
                    "log writers",
                    format!("the stores, coordinated from {}", member.address),
                );
            }
            Some(_) => (
                format!("none for store {}", without.join(", ")),
                "start the store, or look for an error of `pitr_capture::join` in its log".into(),
            ),
        };
        report.mend("log writers", Verdict::Warn, found, action);
    }
}

/// Whether GC has left what the log still has to read. One that has reached its end reads nothing more.
fn of_history(report: &mut Report, task: &TaskReport, safe_point: Ts) {
    let name = format!("GC of task {}", task.name);
    if !is_history_lost(Ts::new(task.checkpoint), safe_point) || task.is_finished() {
        return report.add(name, "has retained all history that the log needs");
    }
    let what = "GC has removed history that the log still needs";
    let failure = Failure::new(Code::NotProtected, what).action(
        advice!["no action is needed while `serve` runs: the log continues after the gap, and a snapshot follows. If it is \
                 paused: ", command!["log resume", Cluster, "--task-name NAME --accept-gaps"]],
    );
    report.unmet(name, &KEPT_HISTORY, false, &failure);
}

/// Whether a restore of a task has all that it needs.
fn of_archive(report: &mut Report, task: &TaskReport, now: u64) {
    let seconds = |shown: &time::Shown| shown.ts().physical_ms() / 1000;
    let facts = TaskFacts::of_report(task);
    let mut reported = Vec::new();
    for cause in health::assess(&facts, LAG_LIMIT) {
        let Some(part) = cause.archive_part() else {
            continue;
        };
        let verdict = if cause.severity() == Severity::Fault {
            Verdict::Fail
        } else {
            Verdict::Warn
        };
        report.mend(
            format!("{part} of {}", task.name),
            verdict,
            cause.to_string(),
            cause.action(&facts),
        );
        reported.push(part);
    }
    if !reported.contains(&"restore") {
        of_window(report, task, now);
    }
    if reported.contains(&"proof") || task.archive_problem.is_some() {
        return;
    }
    let name = format!("proof of {}", task.name);
    let action = format!("`tikv-pitr gaps -s {}`", storage::quoted(&task.storage));
    let found = |text: &str| task.job_reports.with_missing_checks(text);
    match &task.archive.last_proof {
        Some(proof) if now.saturating_sub(seconds(&proof.at)) <= OLD_PROOF * HOUR => {
            report.add(name, found(&describe_proof(&proof.outcome, &proof.at)));
        }
        Some(proof) => report.mend(
            name,
            Verdict::Warn,
            found(&format!("the last check was at {}", proof.at)),
            action,
        ),
        None if now.saturating_sub(Ts::new(task.start_ts).physical_ms() / 1000)
            <= OLD_PROOF * HOUR =>
        {
            let text = format!(
                "not checked yet; the first check is due within a day of the start of the log: {action}"
            );
            report.add(name, found(&text));
        }
        None => report.mend(
            name,
            Verdict::Warn,
            found("the archive was never checked"),
            action,
        ),
    }
}

/// Shows the restorable periods, and warns if a restore of the latest state begins with an old snapshot.
fn of_window(report: &mut Report, task: &TaskReport, now: u64) {
    let name = format!("restore of {}", task.name);
    let Some(first) = task.restorable.first() else {
        return report.mend(
            name,
            Verdict::Warn,
            task.window_sentence(),
            "see the findings above",
        );
    };
    let periods = task
        .restorable
        .iter()
        .map(|period| format!("from {} to {}", period.from, period.to));
    let periods = periods.collect::<Vec<_>>().join(", and ");
    let origin = task.window().newest_snapshot().unwrap_or(first.from.ts());
    if now.saturating_sub(origin.physical_ms() / 1000) <= OLD_SNAPSHOT * DAY {
        return report.add(name, periods);
    }
    report.mend(
        name,
        Verdict::Warn,
        format!("{periods}; there is no snapshot of the last {OLD_SNAPSHOT} days, so a restore takes longer"),
        advice!["set `snapshot-interval`, or take a snapshot: ", NextCommand::snapshot_create()],
    );
}

/// The result of the last check of an archive in words.
fn describe_proof(outcome: &str, at: &time::Shown) -> String {
    let result = match outcome {
        "proven" => "the log is complete",
        "restored" => "a restore was verified",
        "unknown" => "no gap was found, but a part of the log has no proof of completeness",
        "gaps" => "the log had gaps",
        "damaged" => "objects were damaged",
        other => other,
    };
    format!("{result} (checked at {})", at.to_second())
}

async fn of_place(report: &mut Report, location: &Location, clouds: &CloudAccess) {
    match clouds.open_existing(location) {
        Ok(storage) => {
            if of_storage(report, &storage).await {
                of_versions(report, location, clouds).await;
            }
        }
        Err(error) if error.is_not_found() => of_missing_directory(report, location),
        Err(error) => report.failed("storage", &error.into()),
    }
}

/// `log start` creates the directory of a new archive, and nothing else does.
fn of_missing_directory(report: &mut Report, location: &Location) {
    let parents = match location {
        Location::Local(directory) => directory.ancestors().skip(1),
        _ => return,
    };
    let existing = parents
        .into_iter()
        .find(|parent| parent.is_dir())
        .unwrap_or(Path::new("/"));
    let found = "there is no such directory: is its disk mounted?";
    if access(existing, Access::WRITE_OK | Access::EXEC_OK).is_ok() {
        let action = "mount it; for a new archive, `serve` or `log start` creates the directory";
        return report.mend(location.uri(), Verdict::Warn, found, action);
    }
    let what = format!(
        "{found} It cannot be created: {} is not writable",
        existing.display()
    );
    let failure = Failure::new(Code::StorageDenied, what).action(
        "mount it; for a new archive create the directory, owned by the user that runs `log start` and `serve`",
    );
    report.failed(location.uri(), &failure);
}

async fn of_versions(report: &mut Report, location: &Location, clouds: &CloudAccess) {
    let advice = object_versions::ADVICE;
    match Versions::of(location, clouds).await {
        Some(found @ Versions::Unlimited) => {
            report.mend(location.uri(), Verdict::Warn, found.to_string(), advice)
        }
        Some(found @ Versions::Unknown) => report.add(location.uri(), format!("{found}; {advice}")),
        None => {}
    }
}

/// Returns whether the storage could be probed.
async fn of_storage(report: &mut Report, storage: &SharedStorage) -> bool {
    let name = storage.uri();
    let outcomes = match storage_contract::probe(storage).await {
        Ok(outcomes) => outcomes,
        Err(error) => {
            report.failed(&name, &error.into());
            return false;
        }
    };
    let mut is_complete = true;
    for (requirement, result) in outcomes {
        let Err(failure) = result else { continue };
        report.unmet(&name, requirement, false, &failure);
        is_complete = false;
    }
    if is_complete {
        report.add(&name, "can be written, read, listed and deleted");
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::status::fixture;

    fn shown(report: &Report) -> Vec<(Verdict, &str)> {
        let findings = report.findings.iter();
        findings
            .map(|finding| (finding.verdict, &finding.name[..]))
            .collect()
    }

    #[tokio::test]
    async fn a_storage_that_can_do_all_is_ok_and_left_as_it_was() {
        let storage = pitr_storage::open_url("memory://").unwrap();
        let mut report = Report::default();
        of_storage(&mut report, &storage).await;
        assert_eq!(shown(&report), [(Verdict::Ok, &storage.uri()[..])]);
        assert_eq!(storage.list("").await.unwrap(), []);
        assert_eq!(report.judge(), Ok(()));
    }

    #[tokio::test]
    async fn a_missing_directory_is_reported_and_not_created() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("mount/daily");
        let look = async || {
            let mut report = Report::default();
            of_place(
                &mut report,
                &Location::Local(missing.clone()),
                &CloudAccess::default(),
            )
            .await;
            report
        };
        let report = look().await;
        assert_eq!(report.verdict(), Verdict::Warn);
        assert!(report.to_string().contains("is its disk mounted?"));
        assert!(!dir.path().join("mount").exists());
        std::fs::create_dir_all(&missing).unwrap();
        assert_eq!(look().await.verdict(), Verdict::Ok);
        assert_eq!(std::fs::read_dir(&missing).unwrap().count(), 0);
    }

    #[test]
    fn gc_may_pass_a_log_that_has_reached_its_end_and_no_other() {
        let mut task = fixture::report(5.0, None).remove(0);
        let checkpoint = task.checkpoint;
        let verdicts = |task: &TaskReport, safe_point| {
            let mut report = Report::default();
            of_history(&mut report, task, Ts::new(safe_point));
            report.verdict()
        };
        task.end_ts = checkpoint + 1;
        assert_eq!(verdicts(&task, checkpoint), Verdict::Ok);
        assert_eq!(verdicts(&task, checkpoint + 1), Verdict::Fail);
        task.end_ts = checkpoint;
        assert_eq!(verdicts(&task, checkpoint + 1), Verdict::Ok);
    }

    #[test]
    fn the_last_proof_is_stated_as_a_result() {
        let at = time::show(Ts::compose(1_800_000_000_000, 0));
        assert!(describe_proof("proven", &at).starts_with("the log is complete (checked at 2027-"));
        assert!(describe_proof("unknown", &at).starts_with("no gap was found, but"));
    }
}
