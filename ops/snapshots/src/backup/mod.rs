//! A snapshot of transactional data: the newest version of every key at one moment, written by the stores themselves
//! as SST files into a storage. The objects are those of `br backup txn`, and `br restore txn` reads them.
//!
//! 1. A moment (one TSO), for which GC is held; `backup.lock`, and what it is going to be ([`object_name::SNAPSHOT_HEAD`]).
//! 2. Each store is asked for the regions that it leads, some of them with each request, a few requests at a time. What no store
//!    has answered is asked for again, wherever it is led by then: so splits, moves and locks cost time only, and no key is
//!    answered twice.
//! 3. When everything is answered, every file is there, and GC has still not come to the moment, `backupmeta` is written.
//!    Nothing before it looks like a finished snapshot, and the same command goes on after any end.

mod answered;
pub mod estimate;
pub mod folders;
mod kept;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use pitr_archive::encryption::write_keys;
use pitr_buckets::storage::if_exists;
use pitr_catalog::snapshot_head::{Head, wanted};
use pitr_catalog::{catalog, lineage, snapshot_folders};
use pitr_cluster::kv::{
    BackupReply, BackupVisit, KvError, LockMode, LockResolution, RegionVisit, RequestSize,
    upload_time,
};
use pitr_cluster::pd::{Region, RegionListing, is_history_lost};
use pitr_cluster::stores::StoreChannels;
use pitr_encryption::Keys;
use pitr_env::SystemClock;
use pitr_failure::{Code, Failure};
use pitr_format::cipher::DataKey;
use pitr_format::object_name::{self, snapshot_file};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_format::{EncodedKey, EncodedRange, Ts, lock};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{BackupRequest, CompressionType, File, StorageBackend};
use pitr_storage::cloud::{CloudAccess, has_credentials, with_write_checksums, without_login};
use pitr_storage::{Location, ObjectInfo, SharedStorage, StorageErrorKind};
use pitr_tikv::cluster::rate::{self, Limited};
use pitr_tikv::cluster::{Cluster, gc_holds, scan, store_credentials};
use pitr_tikv::tikv_version;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use self::answered::Answered;
use self::kept::Keeper;

/// GC is held for so long, and that is renewed in a third of it.
const HOLD: Duration = Duration::from_secs(3600);
/// A store that says nothing for so long, besides the time of an upload at the rate limit, is asked again.
const SILENCE: Duration = Duration::from_secs(600);
/// So long without a new answer is a failure: a transaction that lives on, or a store that does not come back.
const PATIENCE: Duration = Duration::from_secs(1800);
/// How often the answers are kept.
const KEEP: Duration = Duration::from_secs(5);
/// Regions of one request. A store writes one after the other, and looks up its credentials once for all.
const REGIONS_PER_REQUEST: u64 = 32;
/// Requests that a store works on at a time: with one, it would mostly wait for the storage.
const REQUESTS_PER_STORE: usize = 4;
/// So often a store may fail for a reason that does not go away by asking elsewhere.
const FAILURES: u32 = 8;

/// What to take.
pub struct Request {
    /// Where the stores write, with the credentials that they use.
    pub storage: StorageBackend,
    /// How this process reaches it.
    pub clouds: CloudAccess,
    /// Keys that belong to it; none = all.
    pub ranges: Vec<RawRange>,
    /// Its moment; now if `None`.
    pub at: Option<Ts>,
    /// The archive with the log to which it belongs, if it does.
    pub archive: Option<SharedStorage>,
    /// The keys of that archive. Without an archive, their plain data key encrypts the snapshot.
    pub keys: Keys,
    /// Bytes a second that each store may write; 0 = as fast as it can. Read before each request.
    pub rate_limit: Arc<AtomicU64>,
    /// Name and version of the program, for `backupmeta`.
    pub written_by: String,
}

/// PD keeps which snapshot was begun last in a storage: one that it does not know was begun by another cluster, or before
/// the disks of this one were set back.
pub const BEGUN: &str = "/tikv-pitr/v1/snapshot/";

/// The moment of the snapshot that this cluster began last in the storage or archive at `uri`.
pub async fn begun(cluster: &Cluster, uri: &str) -> Result<Option<Ts>, Failure> {
    let found = cluster.etcd.get(format!("{BEGUN}{uri}").as_bytes()).await?;
    let ts = found.and_then(|kv| std::str::from_utf8(&kv.value).ok()?.parse().ok());
    Ok(ts.map(Ts::new))
}

/// How far it is. All values only grow, but for `regions`, which follows splits.
#[derive(Debug, Default)]
pub struct Progress {
    /// Regions that are answered.
    pub done: AtomicU64,
    /// Regions that there are.
    pub regions: AtomicU64,
    /// Bytes that the stores wrote.
    pub bytes: AtomicU64,
}

/// A finished snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct SnapshotReport {
    /// Where it lies, without credentials.
    pub archive: String,
    /// The moment.
    pub at: time::Shown,
    /// Keys in it.
    pub keys: u64,
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Files.
    pub files: u64,
    /// Their size.
    pub stored_bytes: u64,
    /// Size of files that belong to nothing: what stores wrote before they lost a region, or died.
    pub unused_bytes: u64,
    /// It goes on from what an earlier process had done.
    pub resumed: bool,
    /// Time that this process took.
    pub seconds: f64,
}

/// Takes a snapshot, or goes on with one of the same keys that was not finished.
pub async fn take(
    cluster: &Cluster,
    request: Request,
    progress: &Progress,
) -> Result<SnapshotReport, Failure> {
    take_after(cluster, request, progress, Duration::ZERO).await
}

/// [`take`] with a delay between blocking GC and the first request to a store.
pub(super) async fn take_after(
    cluster: &Cluster,
    request: Request,
    progress: &Progress,
    delay: Duration,
) -> Result<SnapshotReport, Failure> {
    let began = Instant::now();
    let asked_for = match &request.ranges[..] {
        [] => &[ranges::everything()],
        ranges => ranges,
    };
    scan::refuse_other_api(cluster, asked_for).await?;
    tikv_version::refuse_unusable_credentials(&cluster.tikv_stores().await?, &request.storage)?;
    let storage = request
        .clouds
        .open(&Location::from_backend(&request.storage)?)?;
    let key = match &request.archive {
        Some(archive) => write_keys(archive.as_ref(), &SystemClock::new(), false)
            .await?
            .map(|keys| keys.snapshots),
        None => request.keys.data.clone(),
    };
    let (head, resumed) = begin(cluster, &storage, &request, key.as_ref()).await?;
    let hold = hold_gc(cluster, &head).await?;
    if !delay.is_zero() {
        sleep(delay).await;
    }
    let taking = Taking {
        cluster,
        stores: StoreChannels::new(cluster.pd.clone()),
        storage: storage.clone(),
        ts: Ts::new(head.ts),
        wanted: wanted(&head.ranges()),
        request: &request,
        key: key.as_ref(),
        progress,
    };
    let regions_done = || progress.done.load(Relaxed);
    let needs_own_credentials = matches!(request.storage.backend, Some(Backend::S3(_)))
        && !has_credentials(&request.storage);
    let files = tokio::select! {
        failure = store_credentials::wait_until_missing(cluster, regions_done), if needs_own_credentials => return Err(failure),
        answered = taking.run() => answered?.into_files(),
        failure = keep_holding(cluster, &head, &hold) => return Err(failure),
        never = rate::follow(cluster, Limited::Snapshots, &request.rate_limit) => match never {},
    };
    let listed = storage.list("").await?;
    if let Some(file) = missing_file(&files, "", &listed) {
        let what =
            "a store reported a file that is missing from the storage or has a different size";
        return Err(Failure::new(Code::SnapshotNotTaken, what).at(&file.name).action(
            "make sure that every store writes to the same storage; a directory must be shared by all machines",
        ));
    }
    let report = SnapshotReport {
        resumed,
        ..report_of(&storage, taking.ts, &files, &listed, began)
    };
    // GC drops versions without a word; asked after the last read.
    check_gc(cluster, &head).await?;
    let versions = cluster
        .tikv_stores()
        .await?
        .into_iter()
        .map(|store| store.version);
    let meta = SnapshotMeta {
        cluster_id: head.cluster_id,
        cluster_version: format!("{:?}", versions.min().unwrap_or_default()),
        ts: taking.ts,
        files,
    };
    if let Some(archive) = &request.archive {
        lineage::check_cluster(cluster, archive).await?;
        let (archive, folder) = (
            catalog::open(archive).await?,
            snapshot_folders::of_whole(meta.ts),
        );
        let read_until = cluster.now().await?;
        let is_own = catalog::publish_snapshot(
            &archive,
            &folder,
            &meta,
            read_until,
            &request.written_by,
            key.as_ref(),
        )
        .await?;
        if !is_own {
            // That list names other files, which were not checked here.
            let what = "another process has published this snapshot first, and it was not found to be restorable";
            return Err(Failure::new(Code::SnapshotNotTaken, what)
                .at(storage.uri())
                .effect("the files that this process wrote are not used")
                .action("run the command again"));
        }
    } else {
        snapshot_folders::publish(&storage, "", &meta, &request.written_by, key.as_ref()).await?;
    }
    clean_up(cluster, &storage, taking.ts).await;
    Ok(report)
}

/// Ends an attempt at a snapshot that another process has published with this list of files.
pub(super) async fn accept_published(
    cluster: &Cluster,
    storage: &SharedStorage,
    meta: &SnapshotMeta,
    began: Instant,
) -> Result<SnapshotReport, Failure> {
    let listed = storage.list("").await?;
    clean_up(cluster, storage, meta.ts).await;
    Ok(SnapshotReport {
        resumed: true,
        ..report_of(storage, meta.ts, &meta.files, &listed, began)
    })
}

fn report_of(
    storage: &SharedStorage,
    ts: Ts,
    files: &[File],
    listed: &[ObjectInfo],
    began: Instant,
) -> SnapshotReport {
    let used: BTreeSet<_> = files.iter().map(|file| file.name.as_str()).collect();
    let is_unused = |path: &str| path.ends_with(".sst") && !used.contains(path);
    let unused = listed.iter().filter(|object| is_unused(&object.path));
    SnapshotReport {
        archive: storage.uri(),
        at: time::show(ts),
        keys: files.iter().map(|file| file.total_kvs).sum(),
        bytes: files.iter().map(|file| file.total_bytes).sum(),
        files: files.len() as u64,
        stored_bytes: files.iter().map(|file| file.size).sum(),
        unused_bytes: unused.map(|object| object.size).sum(),
        resumed: false,
        seconds: began.elapsed().as_secs_f64(),
    }
}

/// Removes the progress records and the safepoint of a published snapshot.
async fn clean_up(cluster: &Cluster, storage: &SharedStorage, ts: Ts) {
    Keeper::remove(storage).await;
    if let Err(error) = cluster.pd.release_gc(&hold_name(ts)).await {
        tracing::info!(%error, "GC is blocked until the safepoint expires");
    }
}

/// The first file of the snapshot in `folder` that the storage does not have in its size.
pub(crate) fn missing_file<'a>(
    files: &'a [File],
    folder: &str,
    listed: &[ObjectInfo],
) -> Option<&'a File> {
    let sizes: BTreeMap<_, _> = listed.iter().map(|o| (o.path.as_str(), o.size)).collect();
    files.iter().find(|file| {
        let path = snapshot_file(folder, &file.name);
        sizes.get(path.as_str()) != Some(&file.size)
    })
}

/// Takes the storage for a new snapshot, or finds the one that was begun there.
async fn begin(
    cluster: &Cluster,
    storage: &SharedStorage,
    request: &Request,
    key: Option<&DataKey>,
) -> Result<(Head, bool), Failure> {
    let key_id = key.map(DataKey::id);
    let wanted = &request.ranges;
    let uri = request
        .archive
        .as_ref()
        .map_or_else(|| storage.uri(), |archive| archive.uri());
    let exists = |what: &str| Failure::new(Code::SnapshotInTheWay, what).at(storage.uri());
    let finished = if_exists(storage.head(object_name::BACKUP_META).await)?.flatten();
    if finished.is_some() {
        let what = match begun(cluster, &storage.uri()).await? {
            Some(at) if request.archive.is_none() && is_snapshot(storage, at).await => format!(
                "the storage holds a finished backup already: this cluster's snapshot of {}",
                time::line(at)
            ),
            _ => "the storage holds a finished backup or a log".to_owned(),
        };
        return Err(exists(&what));
    }
    let own = cluster.pd.cluster_id();
    if let Some(head) = Head::read(storage, "").await? {
        if head.cluster_id != own || head.ranges() != *wanted {
            return Err(exists(
                "the storage holds an unfinished snapshot of other keys or of another cluster",
            ));
        }
        if head.key_id != key_id {
            return Err(exists(
                "the storage holds an unfinished snapshot with other encryption settings",
            ));
        }
        if begun(cluster, &uri).await? != Some(Ts::new(head.ts)) {
            return Err(exists(
                "the storage holds an unfinished snapshot that this cluster does not know: it may be that of a copy",
            ));
        }
        return Ok((head, true));
    }
    let at = match request.at {
        Some(at) => at,
        None => cluster.now().await?,
    };
    // The archive has decided whether it needs conditional writes.
    match pitr_catalog::archive::put_lock(storage, lock::SNAPSHOT_TEXT, request.archive.is_some())
        .await
    {
        Ok(()) => {}
        Err(error) if error.kind == StorageErrorKind::AlreadyExists => {
            // A start that came no further; of several at once one writes the head.
            let listed = storage.list("").await?;
            if listed
                .iter()
                .any(|object| object.path != object_name::BACKUP_LOCK)
            {
                return Err(exists("the storage is used by another backup"));
            }
        }
        Err(error) => return Err(error.into()),
    }
    let mut head = Head::new(own, at, wanted);
    head.key_id = key_id;
    head.pd = cluster.pd.member_urls();
    let key = format!("{BEGUN}{uri}");
    cluster.etcd.put(key, at.to_string()).await?;
    head.write(storage).await?;
    Ok((head, false))
}

async fn is_snapshot(storage: &SharedStorage, at: Ts) -> bool {
    matches!(Head::read(storage, "").await, Ok(Some(head)) if head.ts == at.get())
}

/// Holds GC at the moment, and returns the name of the hold. PD ignores one that comes too late without an error; then GC
/// would pass the moment long before the snapshot is finished.
async fn hold_gc(cluster: &Cluster, head: &Head) -> Result<String, Failure> {
    let ts = Ts::new(head.ts);
    let id = hold_name(ts);
    let reached = gc_holds::hold_after(&cluster.pd, &id, HOLD, ts).await?;
    if is_history_lost(ts, reached) {
        let what = format!(
            "GC can no longer be blocked at {}, the time of the snapshot",
            time::line(ts)
        );
        return Err(passed(what, reached));
    }
    check_gc(cluster, head).await?;
    Ok(id)
}

/// Returns whether PD still holds GC for a snapshot of this moment, so that it can be finished.
pub async fn can_hold_gc(cluster: &Cluster, ts: Ts) -> Result<bool, Failure> {
    let reached = gc_holds::hold_after(&cluster.pd, &hold_name(ts), HOLD, ts).await?;
    Ok(!is_history_lost(ts, reached))
}

fn hold_name(ts: Ts) -> String {
    format!("tikv-pitr-snapshot-{ts}")
}

/// Ends with a failure once GC has come to the moment all the same.
async fn keep_holding(cluster: &Cluster, head: &Head, id: &str) -> Failure {
    let mut renewed = Instant::now();
    loop {
        sleep(Duration::from_secs(30)).await;
        if renewed.elapsed() > HOLD / 3 {
            let ts = Ts::new(head.ts);
            match gc_holds::hold_after(&cluster.pd, id, HOLD, ts).await {
                Ok(reached) if !is_history_lost(ts, reached) => renewed = Instant::now(),
                Ok(reached) => {
                    tracing::warn!(id, %reached, "PD did not renew the snapshot's safepoint")
                }
                Err(error) => {
                    tracing::info!(id, %error, "the snapshot's safepoint is not renewed yet")
                }
            }
        }
        match check_gc(cluster, head).await {
            // Who cannot be asked now is asked before the end.
            Err(failure) if failure.code == Code::HistoryGone => return failure,
            _ => {}
        }
    }
}

async fn check_gc(cluster: &Cluster, head: &Head) -> Result<(), Failure> {
    let (gc, ts) = (cluster.pd.gc_safe_point().await?, Ts::new(head.ts));
    if !is_history_lost(ts, gc) {
        return Ok(());
    }
    let what = format!("GC has passed {}, the time of the snapshot", time::line(ts));
    Err(passed(what, gc))
}

fn passed(what: String, gc: Ts) -> Failure {
    Failure::new(Code::HistoryGone, what)
        .at(format!("GC safepoint {}", time::line(gc)))
        .effect("the snapshot is not finished, and would lack keys")
        .action("increase the GC life time of the client that advances GC (JuiceFS: `gc-interval`), then take a new snapshot \
         in another storage")
}

/// A snapshot that is being taken.
struct Taking<'a> {
    cluster: &'a Cluster,
    stores: Arc<StoreChannels>,
    storage: SharedStorage,
    ts: Ts,
    wanted: Vec<EncodedRange>,
    request: &'a Request,
    key: Option<&'a DataKey>,
    progress: &'a Progress,
}

/// What the stores have answered, and where that is stored.
struct Answers {
    answered: Answered,
    keeper: Keeper,
    stored_at: Instant,
    /// The passes with a failure of a store since the last answer.
    failed_passes: u32,
}

impl Taking<'_> {
    async fn run(&self) -> Result<Answered, Failure> {
        let mut answered = Answered::default();
        let keeper = Keeper::load(&self.storage, self.ts, &mut answered).await?;
        // A limit on the total would leave stores of a large cluster idle for hours.
        let regions = RegionVisit::new(answered.gaps(&self.wanted))
            .with_limits(usize::MAX, REQUESTS_PER_STORE)
            .with_stall_limit(PATIENCE + upload_time(self.rate_of_request()));
        let mut visit = BackupVisit::new(self.stores.clone(), regions, SILENCE);
        let mut answers = Answers {
            answered,
            keeper,
            stored_at: Instant::now(),
            failed_passes: 0,
        };

        loop {
            let plan = match visit.next_pass(self.request_size()).await {
                Ok(Some(plan)) => plan,
                Ok(None) => break,
                Err(KvError::Exhausted { last, .. }) => return Err(self.unfinished(&last)),
                Err(error) => return Err(error.into()),
            };
            if let Some(region) = &plan.first_skipped {
                return Err(raw_bounds(region));
            }
            let done = self.progress.done.load(Relaxed);
            self.progress.regions.store(done + plan.regions, Relaxed);
            self.run_pass(&mut visit, &mut answers).await?;
        }

        // The visit keeps its own account, and the list of files must not depend on that alone.
        match answers.answered.gaps(&self.wanted).first() {
            None => Ok(answers.answered),
            Some(gap) => {
                let gap = ranges::show_encoded(gap);
                Err(self.unfinished(&format!("no store has answered for {gap}")))
            }
        }
    }

    /// A store limits each request by itself.
    fn rate_of_request(&self) -> u64 {
        let rate_limit = self.request.rate_limit.load(Relaxed);
        rate_limit.div_ceil(REQUESTS_PER_STORE as u64)
    }

    /// A new rate limit counts from the next request on, so these are short while there is one.
    fn request_size(&self) -> RequestSize {
        match self.request.rate_limit.load(Relaxed) {
            0 => RequestSize::Regions(REGIONS_PER_REQUEST),
            _ => RequestSize::Regions(1),
        }
    }

    async fn run_pass(
        &self,
        visit: &mut BackupVisit,
        answers: &mut Answers,
    ) -> Result<(), Failure> {
        let mut template = BackupRequest {
            cluster_id: self.cluster.pd.cluster_id(),
            end_version: self.ts.get(),
            concurrency: 1,
            storage_backend: Some(with_write_checksums(without_login(
                self.request.storage.clone(),
            ))),
            compression_type: CompressionType::Zstd as i32,
            cipher_info: self.key.map(DataKey::info),
            ..BackupRequest::default()
        };
        let (mut locked, mut failure) = (Vec::new(), None);
        loop {
            template.rate_limit = self.rate_of_request();
            match visit.next_reply(&template).await {
                Some(BackupReply::Done(range, files)) => self.add(answers, range, files).await?,
                Some(BackupReply::Locked(key)) => locked.push(key),
                Some(BackupReply::Failed(reason)) => failure = Some(reason),
                None => break,
            }
        }

        if let Err(error) = self.resolve(locked).await {
            tracing::info!(%error, "locks are not resolved yet");
        }
        answers.keeper.flush(&self.storage).await?;
        answers.failed_passes += u32::from(failure.is_some());
        match failure {
            Some(reason) if answers.failed_passes >= FAILURES => Err(self.unfinished(&reason)),
            _ => Ok(()),
        }
    }

    async fn add(
        &self,
        answers: &mut Answers,
        range: EncodedRange,
        files: Vec<File>,
    ) -> Result<(), Failure> {
        let bytes: u64 = files.iter().map(|file| file.size).sum();
        if answers.answered.add(range.clone(), files.clone()) {
            answers.keeper.add(&range, &files);
            answers.failed_passes = 0;
            self.progress.done.fetch_add(1, Relaxed);
            self.progress.bytes.fetch_add(bytes, Relaxed);
        }
        if answers.stored_at.elapsed() > KEEP {
            answers.keeper.flush(&self.storage).await?;
            answers.stored_at = Instant::now();
        }
        Ok(())
    }

    fn unfinished(&self, reason: &str) -> Failure {
        let is_local = matches!(&self.request.storage.backend, Some(Backend::Local(_)));
        // In the words of the system, which TiKV passes on.
        let action = if is_local && reason.contains("Permission denied") {
            folders::ACTION
        } else {
            "fix the cause, and run the command again: it resumes the snapshot"
        };
        // A retry does not help there.
        let code = if is_refusal(reason) {
            Code::StorageDenied
        } else {
            Code::SnapshotNotTaken
        };
        Failure::new(code, reason)
            .at(self.storage.uri())
            .effect("the snapshot is not finished; the files written so far are retained")
            .action(action)
    }

    /// Resolves the locks of dead clients in the regions of the reported locks. Those of running clients end by themselves.
    async fn resolve(&self, keys: Vec<Bytes>) -> Result<(), KvError> {
        let mut listing = RegionListing::new(keys.into_iter().map(range_of_key));
        let mut ranges = Vec::new();
        while let Some(page) = listing.next_page(&self.cluster.pd).await? {
            for region in &page.regions {
                let range = region.range();
                ranges.extend(self.wanted.iter().filter_map(|it| it.intersect(&range)));
            }
        }

        let mut resolution = LockResolution::new(ranges, self.ts, LockMode::LeaveAlive);
        resolution.run(&self.stores).await?;
        Ok(())
    }
}

/// The range that contains only this raw key.
fn range_of_key(key: Bytes) -> EncodedRange {
    let start = EncodedKey::encode(&key).into_bytes();
    let end = [&start[..], &[0]].concat();
    EncodedRange::new(start, end)
}

/// Whether a store was refused by the storage, in the words of the operating system or of an object store.
fn is_refusal(text: &str) -> bool {
    let refusals = [
        "Permission denied",
        // TiKV's GCS client prints the kind of the error.
        "PermissionDenied",
        "AccessDenied",
        "403 Forbidden",
        "status code: 403",
    ];
    refusals.iter().any(|refusal| text.contains(refusal))
}

/// TiKV decodes the bounds of a region for a snapshot, and ends if they are those of RawKV keys.
fn raw_bounds(region: &Region) -> Failure {
    let what = "a region begins or ends at a RawKV key: a snapshot of it would crash TiKV";
    let place = format!(
        "region {}, {}",
        region.meta.id,
        ranges::show_encoded(&region.range())
    );
    Failure::new(Code::SnapshotNotTaken, what)
        .at(place)
        .effect("no request was sent to the stores; they are unchanged")
        .action("specify ranges that exclude the RawKV data")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_by_google_is_a_refusal() {
        assert!(is_refusal(
            "Io(Custom { kind: PermissionDenied, error: … })"
        ));
        assert!(!is_refusal("Io(Custom { kind: TimedOut, error: … })"));
    }

    #[test]
    fn the_largest_region_can_be_uploaded_at_a_low_rate() {
        let (region_bytes, rate) = (384 << 20, (1 << 20) / REQUESTS_PER_STORE as u64);
        assert!(upload_time(rate).as_secs() > region_bytes / rate);
        assert_eq!(upload_time(0), Duration::ZERO);
    }
}
