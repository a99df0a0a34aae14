//! Snapshots from which a restore can begin: those in an archive itself, and others at a URL.
//!
//! Those in an archive have all of their files, or refer to files of others: see [`snapshot_folders`].

use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::{Archive, Damage};
use pitr_authority::archive_identity;
use pitr_authority::claim::terms;
use pitr_cluster::pd::is_history_lost;
use pitr_format::Ts;
use pitr_format::object_name::{SNAPSHOT_HEAD, SNAPSHOTS_DIR};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{AzureBlobStorage, File, Gcs, Local, S3, StorageBackend};
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::restore::{BaseCheck, check_base};
use pitr_restore_worker::sst::Tables;
use pitr_storage::{Location, ObjectVersion, SharedStorage};
use schemars::JsonSchema;
use serde::Serialize;

use crate::archive;
use crate::backup::kept::Head;
use crate::backup::{self, Progress, Request, SnapshotReport, folders};
use crate::cluster::Cluster;
use crate::codes::Code;
use crate::derived_snapshot::derivation::Derivation;
use crate::encrypted::Keys;
use crate::failure::Failure;
use crate::ranges::RawRange;
use crate::recovery_window::ArchiveFacts;
use crate::restore::failures::restore_failure;
use crate::snapshot_folders::{self, is_referring, list_path};
use crate::time;

/// A snapshot that could not be finished for so long is given up: it would hold GC for ever.
const GIVE_UP: Duration = Duration::from_secs(24 * 60 * 60);

const FEWER_KEYS: &str = "the snapshot does not have all keys of the log";

/// A snapshot from which a restore begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct BaseReport {
    /// Its moment.
    pub at: time::Shown,
    /// Its files.
    pub files: usize,
    /// Their size.
    pub stored_bytes: u64,
}

impl BaseReport {
    /// Describes it.
    pub fn of(base: &Base) -> Self {
        BaseReport {
            at: time::show(base.ts),
            files: base.files.len(),
            stored_bytes: base.bytes(),
        }
    }
}

/// Snapshots that are examined at the same time. Each takes the memory of its `backupmeta`.
const EXAMINED_AT_ONCE: usize = 2;

/// Results for the folder of each snapshot, by its URL, with the digest of its listing. Sidecars ask every few minutes, a
/// `backupmeta` may have hundreds of megabytes, and a finished snapshot does not change.
static EXAMINED: Mutex<BTreeMap<String, (u64, Snapshot)>> = Mutex::new(BTreeMap::new());

/// A finished snapshot in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// Its moment.
    pub at: Ts,
    /// Its folder.
    pub folder: String,
    /// Size of its files, wherever they lie.
    pub bytes: u64,
    /// Whether a restore of the log can begin with it.
    pub state: SnapshotState,
    /// Of what it was made, if `base make` made it.
    pub derivation: Option<Derivation>,
}

/// Whether a restore can begin with a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotState {
    /// Every file is there in its size. Only `verify data` and a restore compare their bytes.
    Usable,
    /// An object is missing or damaged: which one, and why.
    Damaged(String),
    /// It is whole, but not of the log's cluster, or not of all its keys.
    Unsuited(String),
}

/// What a snapshot has to be of.
pub struct LogKeys<'a> {
    /// The cluster; `None` = any.
    pub cluster_id: Option<u64>,
    /// The ranges of the log.
    pub ranges: &'a [RawRange],
}

/// Moments of the finished snapshots in an archive, ascending, with their folders. Some may be damaged: see [`examine`].
pub async fn list(archive: &SharedStorage) -> Result<Vec<(Ts, String)>, Failure> {
    Ok(finished(&snapshot_folders::objects(archive).await?))
}

/// Examines the finished snapshots among `listed` whose moments are wanted, ascending. Reads the `backupmeta` of each that is new or
/// has changed.
pub async fn examine(
    archive: &SharedStorage,
    log: &LogKeys<'_>,
    listed: &[ObjectVersion],
    is_wanted: impl Fn(Ts) -> bool,
) -> Result<Vec<Snapshot>, Failure> {
    let objects = listed.iter().map(|listed| &listed.object);
    let sizes = &objects.map(|o| (o.path.as_str(), o.size)).collect();
    let wanted = finished(listed)
        .into_iter()
        .filter(|(at, _)| is_wanted(*at));
    let examined = wanted.map(|(at, folder)| async move {
        let place = format!("{}/{folder}", archive.uri());
        // Files of one that refers to others may lie in any of the folders.
        let places = if is_referring(&folder) { "" } else { &folder };
        let digest = digest_of(places, log, listed);
        let known = EXAMINED.lock().get(&place).cloned();
        let examined = match known.filter(|(of, _)| Some(*of) == digest) {
            Some((_, examined)) => Some(examined),
            None => examine_one(archive, at, folder, log, sizes).await?,
        };
        if let (Some(digest), Some(examined)) = (digest, &examined) {
            EXAMINED.lock().insert(place, (digest, examined.clone()));
        }
        Ok::<_, Failure>(examined)
    });
    let examined: Vec<_> = examined.collect();
    let found: Vec<_> = stream::iter(examined)
        .buffered(EXAMINED_AT_ONCE)
        .try_collect()
        .await?;
    Ok(found.into_iter().flatten().collect())
}

/// Differs once an object of the snapshot changes, or if other keys are asked for; `None` if the storage lists no versions.
fn digest_of(folder: &str, log: &LogKeys<'_>, listed: &[ObjectVersion]) -> Option<u64> {
    let mut digest = DefaultHasher::new();
    (log.cluster_id, log.ranges).hash(&mut digest);
    for listed in objects_of(folder, listed) {
        let (object, version) = (&listed.object, listed.version.as_ref()?);
        (&object.path, object.size, version).hash(&mut digest);
    }
    Some(digest.finish())
}

fn objects_of<'a>(
    folder: &'a str,
    listed: &'a [ObjectVersion],
) -> impl Iterator<Item = &'a ObjectVersion> {
    let first = listed.partition_point(|listed| listed.object.path.as_str() < folder);
    let objects = listed[first..].iter();
    objects.take_while(move |listed| listed.object.path.starts_with(folder))
}

/// Which older snapshot a file came from, if it is not one of the snapshot's own.
fn origin_of(path: &str, snapshot: Ts) -> String {
    match snapshot_folders::folder_of(path) {
        Some((older, _)) if older != snapshot => {
            format!("; the file came from the snapshot of {}", time::line(older))
        }
        _ => String::new(),
    }
}

/// `None` if the snapshot has been removed meanwhile.
async fn examine_one(
    archive: &SharedStorage,
    at: Ts,
    folder: String,
    log: &LogKeys<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<Option<Snapshot>, Failure> {
    let (state, bytes, derivation) = match open(archive, &folder).await {
        Err(failure) if failure.code == Code::NoBackupMeta => return Ok(None),
        Err(failure) if [Code::NotASnapshot, Code::ObjectArchived].contains(&failure.code) => {
            let what = format!("{}: {}", list_path(&folder), failure.what);
            (SnapshotState::Damaged(what), 0, None)
        }
        opened => {
            let base = opened?;
            let head = Head::read(archive, &folder).await;
            let derivation = head
                .iter()
                .flatten()
                .find_map(|head| Derivation::of(&base, head));
            (
                state_of(&base, head, log, sizes).await?,
                base.bytes(),
                derivation,
            )
        }
    };
    Ok(Some(Snapshot {
        at,
        folder,
        bytes,
        state,
        derivation,
    }))
}

async fn state_of(
    base: &Base,
    head: Result<Option<Head>, Failure>,
    log: &LogKeys<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<SnapshotState, Failure> {
    if log.cluster_id.is_some_and(|id| id != base.cluster_id) {
        let what = format!("it is of cluster {}", base.cluster_id);
        return Ok(SnapshotState::Unsuited(what));
    }
    let head = match head {
        Err(failure) if [Code::ArchiveDamaged, Code::ObjectArchived].contains(&failure.code) => {
            let what = format!("{}{SNAPSHOT_HEAD}: {}", base.folder, failure.what);
            return Ok(SnapshotState::Damaged(what));
        }
        head => head?,
    };
    if head.is_some_and(|head| !has_all(&head.ranges(), log.ranges)) {
        return Ok(SnapshotState::Unsuited(FEWER_KEYS.to_owned()));
    }
    for file in &base.files {
        let path = base.path_of(file);
        if sizes.get(path.as_str()) == Some(&file.size) {
            continue;
        }
        // A snapshot that was finished during the listing may have files that are not in it.
        let what = match base.storage.head(&path).await? {
            Some(found) if found.size == file.size => continue,
            Some(found) => format!("{path} has {} bytes instead of {}", found.size, file.size),
            None => format!("{path} is missing"),
        };
        return Ok(SnapshotState::Damaged(what + &origin_of(&path, base.ts)));
    }
    Ok(SnapshotState::Usable)
}

/// One for each moment: that which has all of its files, if there is one, because it needs no other folder.
fn finished(listed: &[ObjectVersion]) -> Vec<(Ts, String)> {
    let mut found = snapshot_folders::finished(listed);
    found.dedup_by_key(|(at, _)| *at);
    found
}

/// Fails if keys of the log are missing from a snapshot.
pub async fn refuse_fewer_keys(base: &Base, ranges: &[RawRange]) -> Result<(), Failure> {
    let head = Head::read(&base.storage, &base.folder).await?;
    if head.is_none_or(|head| has_all(&head.ranges(), ranges)) {
        return Ok(());
    }
    Err(Failure::new(Code::NotASnapshot, FEWER_KEYS)
        .at(format!("{} in {}", base.folder, base.storage.uri()))
        .action("give one of all keys, or of the ranges of the log"))
}

/// What a check of every byte of a snapshot found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct SnapshotCheck {
    /// Its moment.
    pub at: time::Shown,
    /// Files that are whole.
    pub files: u64,
    /// Values in them.
    pub values: u64,
    /// Their size.
    pub stored_bytes: u64,
    /// Whether all files are whole.
    pub is_whole: bool,
}

/// Reads every finished snapshot in an archive, and compares each file with its SHA-256, its counts and its checksum. A file to which
/// several refer is read once.
pub async fn check_all(
    archive: &Archive,
    temp_dir: PathBuf,
) -> Result<(Vec<SnapshotCheck>, Vec<Damage>), Failure> {
    let (mut snapshots, mut damage) = (Vec::new(), Vec::new());
    let options = RestoreOptions::rocks(temp_dir, archive.env().clone());
    let mut read = FilesRead::default();
    for (at, folder) in list(archive.storage()).await? {
        let checked = match open(archive.storage(), &folder).await {
            // It was removed meanwhile.
            Err(failure) if failure.code == Code::NoBackupMeta => continue,
            Err(failure) if failure.code == Code::NotASnapshot => BaseCheck {
                problems: vec![Damage::new(list_path(&folder), failure.what)],
                ..BaseCheck::default()
            },
            opened => read.check(opened?, &options).await?,
        };
        snapshots.push(SnapshotCheck {
            at: time::show(at),
            files: checked.files,
            values: checked.values,
            stored_bytes: checked.bytes,
            is_whole: checked.problems.is_empty(),
        });
        damage.extend(checked.problems);
    }
    damage.sort();
    damage.dedup();
    Ok((snapshots, damage))
}

/// Files that were checked, by path and SHA-256, with what is wrong with them.
#[derive(Default)]
struct FilesRead(HashMap<(String, Bytes), Option<Damage>>);

impl FilesRead {
    /// Checks a snapshot, without reading these files again.
    async fn check(
        &mut self,
        mut base: Base,
        options: &RestoreOptions,
    ) -> Result<BaseCheck, Failure> {
        let id = |base: &Base, file: &File| (base.path_of(file), file.sha256.clone());
        let files = std::mem::take(&mut base.files);
        let (known, new): (Vec<_>, Vec<_>) = files
            .into_iter()
            .partition(|file| self.0.contains_key(&id(&base, file)));
        base.files = new;
        let checking = check_base(&base, options).await;
        let mut found = checking.map_err(|error| restore_failure(&error, false, 0))?;
        for file in known {
            match &self.0[&id(&base, &file)] {
                Some(damage) => found.problems.push(damage.clone()),
                None => {
                    found.files += 1;
                    found.values += file.total_kvs;
                    found.bytes += file.size;
                }
            }
        }
        for file in &base.files {
            let path = base.path_of(file);
            let damage = found.problems.iter().find(|damage| damage.object == path);
            self.0.insert(id(&base, file), damage.cloned());
        }
        Ok(found)
    }
}

/// Opens the snapshot of this moment in an archive.
pub async fn open_at(archive: &SharedStorage, at: Ts) -> Result<Base, Failure> {
    match open(archive, &snapshot_folders::of_whole(at)).await {
        Err(failure) if failure.code == Code::NoBackupMeta => {
            let referring = open(archive, &snapshot_folders::of_referring(at)).await;
            referring.map_err(|other| match other.code {
                Code::NoBackupMeta => failure,
                _ => other,
            })
        }
        opened => opened,
    }
}

/// Opens a finished snapshot that is not encrypted, as ours never are.
pub async fn open(storage: &SharedStorage, folder: &str) -> Result<Base, Failure> {
    open_with(storage, folder, &Keys::default()).await
}

/// Opens a finished snapshot.
pub async fn open_with(
    storage: &SharedStorage,
    folder: &str,
    keys: &Keys,
) -> Result<Base, Failure> {
    let path = list_path(folder);
    let place = format!("{path} in {}", storage.uri());
    let bytes = match storage.get(&path).await {
        Err(error) if error.is_not_found() => {
            let name = path.strip_prefix(folder).unwrap_or(&path);
            let what = format!("there is no finished snapshot: `{name}` is missing");
            return Err(Failure::new(Code::NoBackupMeta, what).at(place));
        }
        read => read?,
    };
    let opened = if is_referring(folder) {
        Ok((bytes, None))
    } else {
        keys.of_snapshot(bytes)
    };
    let (bytes, decrypt) =
        opened.map_err(|why| Failure::new(Code::NotASnapshot, why).at(&place))?;
    let meta = snapshot_folders::decode(folder, &bytes);
    let SnapshotMeta {
        cluster_id,
        ts,
        files,
        ..
    } = meta.map_err(|error| Failure::from_error(Code::NotASnapshot, &error).at(place))?;
    Ok(Base {
        storage: storage.clone(),
        folder: folder.to_owned(),
        cluster_id,
        ts,
        files,
        ranges: Vec::new(),
        tables: Tables::rocks(),
        decrypt,
    })
}

/// A snapshot that an archive needs.
pub struct DueSnapshot {
    archive: SharedStorage,
    at: Ts,
}

/// Takes a snapshot into an archive whose log runs, if one is [due](find_due).
pub async fn protect(
    cluster: &Cluster,
    request: Request,
    age: Option<Duration>,
    progress: &Progress,
) -> Result<Option<SnapshotReport>, Failure> {
    match find_due(cluster, &request, age).await? {
        Some(due) => take(cluster, request, due, progress).await.map(Some),
        None => Ok(None),
    }
}

/// Decides whether an archive needs a snapshot, and of which moment: one that was begun is finished. None is needed if the
/// newest state can be restored from what is there, beginning with a snapshot that is not older than `age`.
pub async fn find_due(
    cluster: &Cluster,
    request: &Request,
    age: Option<Duration>,
) -> Result<Option<DueSnapshot>, Failure> {
    let archive = request
        .clouds
        .open_archive(&Location::from_backend(&request.storage)?)?;
    archive_identity::check_presence(&archive).await?;
    terms::refuse_others(&*cluster.pd, &cluster.etcd, &archive).await?;
    let log = archive::info(archive.as_ref()).await?;
    let (gc, now) = (cluster.pd.gc_safe_point().await?, cluster.now().await?);
    let known = backup::begun(cluster, &archive.uri()).await?;
    // One whose moment GC has passed can never be finished, and one that PD does not know was begun by others.
    let can_go_on =
        |ts: &Ts| !is_history_lost(*ts, gc) && time::lag(now, *ts) < GIVE_UP && known == Some(*ts);
    let mut begun = begun(&archive).await?.filter(can_go_on);
    if let Some(ts) = begun
        && !backup::can_hold_gc(cluster, ts).await?
    {
        begun = None;
    }
    let is_young = |ts: Ts| age.is_none_or(|age| time::lag(now, ts) < age);
    let window = ArchiveFacts::read(&archive, &log).await?.window();
    let is_there = window.newest_snapshot().is_some_and(is_young) && !window.needs_snapshot();
    if begun.is_none() && is_there {
        return Ok(None);
    }
    let at = begun.unwrap_or(now);
    Ok(Some(DueSnapshot { archive, at }))
}

/// Takes a snapshot that is due.
pub async fn take(
    cluster: &Cluster,
    mut request: Request,
    due: DueSnapshot,
    progress: &Progress,
) -> Result<SnapshotReport, Failure> {
    let DueSnapshot { archive, at } = due;
    request.at = Some(at);
    request.archive = Some(archive);
    request.storage = below(request.storage, &format!("{SNAPSHOTS_DIR}{at}"));
    folders::create(cluster, &request.storage).await?;
    backup::take(cluster, request, progress).await
}

/// The moment of the newest snapshot that was begun and not finished.
async fn begun(archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
    let listed = match archive.list(SNAPSHOTS_DIR).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    let finished = list(archive).await?;
    let moment = |path: &str| {
        let folder = path
            .strip_suffix(SNAPSHOT_HEAD)?
            .strip_prefix(SNAPSHOTS_DIR)?;
        folder.strip_suffix('/')?.parse().ok().map(Ts::new)
    };
    let begun = listed.iter().filter_map(|object| moment(&object.path));
    Ok(begun
        .filter(|ts| finished.iter().all(|(done, _)| done != ts))
        .max())
}

/// A folder of a storage.
fn below(storage: StorageBackend, folder: &str) -> StorageBackend {
    let join = |place: &str| match place.trim_end_matches('/') {
        "" if place.is_empty() => folder.to_owned(),
        place => format!("{place}/{folder}"),
    };
    let backend = storage.backend.map(|backend| match backend {
        Backend::Local(local) => Backend::Local(Local {
            path: join(&local.path),
        }),
        Backend::S3(s3) => Backend::S3(S3 {
            prefix: join(&s3.prefix),
            ..s3
        }),
        Backend::Gcs(gcs) => Backend::Gcs(Gcs {
            prefix: join(&gcs.prefix),
            ..gcs
        }),
        Backend::AzureBlobStorage(azure) => Backend::AzureBlobStorage(AzureBlobStorage {
            prefix: join(&azure.prefix),
            ..azure
        }),
        other => other,
    });
    StorageBackend { backend }
}

/// Whether every key of `wanted` is in one of `held`; none means all keys.
pub(crate) fn has_all(held: &[RawRange], wanted: &[RawRange]) -> bool {
    let is_in = |wanted: &RawRange| {
        let holds = |held: &RawRange| {
            let ends = held.1.is_empty() || (!wanted.1.is_empty() && wanted.1 <= held.1);
            held.0 <= wanted.0 && ends
        };
        held.iter().any(holds)
    };
    held.is_empty() || (!wanted.is_empty() && wanted.iter().all(is_in))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_of_fewer_keys_is_no_begin() {
        let range = |start: &'static str, end: &'static str| (Bytes::from(start), Bytes::from(end));
        let log = [range("a", "c"), range("e", "f")];
        assert!(has_all(&[], &log) && has_all(&[range("", "")], &log));
        assert!(has_all(&[range("a", "g")], &log) && has_all(&log, &log));
        assert!(!has_all(&[range("a", "e")], &log) && !has_all(&log, &[]));
        assert!(!has_all(&[range("a", "z")], &[range("b", "")]));
    }

    #[test]
    fn a_folder_of_a_storage_is_a_storage() {
        for (url, folder) in [
            ("local:///a", "local:///a/bases/9"),
            ("s3://b", "s3://b/bases/9"),
            ("s3://b/p/?region=x", "s3://b/p/bases/9"),
            ("azure://b/p?account-name=a", "azure://b/p/bases/9"),
        ] {
            let storage = below(pitr_storage::backend_of_url(url).unwrap(), "bases/9");
            assert_eq!(Location::from_backend(&storage).unwrap().uri(), folder);
        }
    }

    #[tokio::test]
    async fn finished_snapshots_are_found_by_their_moments() {
        let archive = pitr_storage::open_url("memory://").unwrap();
        assert_eq!(list(&archive).await, Ok(Vec::new()));
        for path in [
            "bases/20/backupmeta",
            "bases/9/backupmeta",
            "bases/30/1/2_write.sst",
            "bases/x/backupmeta",
        ] {
            archive.put(path, "x".into()).await.unwrap();
        }
        let found = list(&archive).await.unwrap();
        assert_eq!(
            found.iter().map(|(ts, _)| ts.get()).collect::<Vec<_>>(),
            [9, 20]
        );
        assert_eq!(found[1].1, "bases/20/");
    }
}
