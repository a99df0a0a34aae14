//! Checks by their metadata whether the snapshots of an archive are intact and match its log.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_format::Ts;
use pitr_format::catalog::DamagedObject;
use pitr_format::key_ring::KEYS_DIR;
use pitr_format::object_name::{SNAPSHOT_HEAD, snapshot_file, snapshot_folder};
use pitr_format::snapshot_meta::SnapshotMeta;
use pitr_storage::{ObjectVersion, StorageError};

use super::folders::{self, is_referring, list_path};
use super::head::{Head, RawRange, has_all};
use super::list::{FileList, ListError};
use super::snapshot::{Derivation, Snapshot, SnapshotState};
use crate::encryption::key_rings;
use crate::fetch::FetchError;
use crate::open::Archive;
use crate::states::State;

/// Why a snapshot of other ranges is [unsuited](SnapshotState::Unsuited).
pub const FEWER_KEYS: &str = "the snapshot does not have all keys of the log";

/// Snapshots that are examined at the same time. Each takes the memory of its `backupmeta`.
const EXAMINED_AT_ONCE: usize = 2;

/// The cache is cleared at this size, because it also has the snapshots that were deleted.
const MAX_CACHED_SNAPSHOTS: usize = 1 << 16;

/// Results for the folder of each snapshot, by its URL, with the digest of its listing. Sidecars ask every few minutes, a
/// `backupmeta` may have hundreds of megabytes, and a finished snapshot does not change.
static EXAMINED: Mutex<BTreeMap<String, (u64, Snapshot)>> =
    parking_lot::const_mutex(BTreeMap::new());

impl Derivation {
    fn of(folder: &str, meta: &SnapshotMeta, head: &Head) -> Option<Self> {
        let paths = meta
            .files
            .iter()
            .map(|file| snapshot_file(folder, &file.name));
        let times = paths.filter_map(|path| Some(folders::folder_of(&path)?.0));
        Some(Derivation {
            began_with: Ts::new(head.made_from?),
            uses_files_of: times.filter(|at| *at != meta.ts).collect(),
            proves_r_keys: head.proves_r_keys,
        })
    }
}

/// What a snapshot is examined against.
#[derive(Hash)]
struct Criteria<'a> {
    /// The cluster of the log; `None` = any.
    cluster_id: Option<u64>,
    /// The keys that are read.
    ranges: &'a [RawRange],
    /// Files that are known to be damaged, with the reason.
    damage: BTreeMap<String, String>,
}

impl<'a> Criteria<'a> {
    fn new(archive: &Archive, damage: &[DamagedObject], ranges: &'a [RawRange]) -> Self {
        let damage = damage.iter().map(|it| (it.object.clone(), it.what.clone()));
        Criteria {
            cluster_id: archive.info.backup_meta.as_ref().map(|it| it.cluster_id),
            ranges,
            damage: damage.collect(),
        }
    }

    /// Returns what is recorded of an object, or of the folder of its snapshot.
    fn damage_of(&self, path: &str) -> Option<String> {
        let of_folder = || self.damage.get_key_value(snapshot_folder(path)?.1);
        let (object, what) = self.damage.get_key_value(path).or_else(of_folder)?;
        Some(format!("{object}: {what}"))
    }

    /// Returns whether a failed read concerns only its object, and not the storage.
    fn expects(&self, error: &StorageError) -> bool {
        error.is_archived() || self.damage_of(&error.path).is_some()
    }
}

/// Examines a long-term state like any other snapshot. `sizes` are those of the listed objects.
pub async fn examine_state(
    archive: &Archive,
    state: &State,
    sizes: &HashMap<&str, u64>,
) -> Result<Snapshot, StorageError> {
    let ranges = archive.info.logged_ranges().unwrap_or_default();
    let criteria = Criteria::new(archive, &[], &ranges);
    examine_one(archive, Snapshot::of_state(state), &criteria, sizes).await
}

/// The snapshots that an archive should have, by time, with their folders: those that are `listed` as finished, and those that were
/// finished by the catalog.
pub fn expected(archive: &Archive, listed: &[ObjectVersion]) -> Vec<(Ts, String)> {
    let recorded = archive.catalog().snapshots.iter();
    let mut all: BTreeSet<_> = recorded
        .filter(|entry| entry.list_digest.is_some())
        .map(|entry| (entry.at, entry.folder.clone()))
        .chain(folders::finished(listed))
        .collect();
    // Also without a catalog: a log is truncated only up to a snapshot that was finished.
    let start = archive.info.truncate_safepoint;
    if all.iter().all(|(at, _)| *at != start) {
        let folders = listed
            .iter()
            .filter_map(|listed| folders::folder_of(&listed.object.path));
        all.extend(folders.filter(|(at, _)| *at == start));
    }
    all.retain(|(_, folder)| !archive.catalog().is_foreign(folder));
    all.into_iter().collect()
}

/// Examines the [`expected`] snapshots whose times are wanted, ascending, for a restore of `ranges`. Reads the list of each that is new or
/// has changed.
pub async fn examine(
    archive: &Archive,
    damage: &[DamagedObject],
    ranges: &[RawRange],
    listed: &[ObjectVersion],
    is_wanted: impl Fn(Ts) -> bool,
) -> Result<Vec<Snapshot>, StorageError> {
    let criteria = &Criteria::new(archive, damage, ranges);
    let objects = listed.iter().map(|listed| &listed.object);
    let sizes: &HashMap<_, _> = &objects.map(|o| (o.path.as_str(), o.size)).collect();
    let mut wanted = expected(archive, listed);
    wanted.retain(|(at, _)| is_wanted(*at));
    let examined = wanted.into_iter().map(|(at, folder)| async move {
        let place = format!("{}/{folder}", archive.info.uri);
        let is_listed = sizes.contains_key(list_path(&folder).as_str());
        let digest = digest_of(archive, &folder, criteria, listed).filter(|_| is_listed);
        let known = EXAMINED.lock().get(&place).cloned();
        let examined = match known.filter(|(of, _)| Some(*of) == digest) {
            Some((_, examined)) => examined,
            None => {
                examine_one(
                    archive,
                    Snapshot::of_catalog(archive, at, &folder),
                    criteria,
                    sizes,
                )
                .await?
            }
        };
        if let Some(digest) = digest {
            let mut cache = EXAMINED.lock();
            if cache.len() >= MAX_CACHED_SNAPSHOTS {
                cache.clear();
            }
            cache.insert(place, (digest, examined.clone()));
        }
        Ok::<_, StorageError>(examined)
    });
    let examined: Vec<_> = examined.collect();
    let mut found: Vec<_> = stream::iter(examined)
        .buffered(EXAMINED_AT_ONCE)
        .try_collect()
        .await?;
    // Two processes may have made one of the same time in both kinds of folder.
    found.sort_by_key(|snapshot| (snapshot.at, snapshot.state != SnapshotState::Usable));
    found.dedup_by_key(|snapshot| snapshot.at);
    Ok(found)
}

/// Differs once an object of the snapshot or what is asked of it changes; `None` if the storage lists no versions.
fn digest_of(
    archive: &Archive,
    folder: &str,
    criteria: &Criteria<'_>,
    listed: &[ObjectVersion],
) -> Option<u64> {
    let mut digest = DefaultHasher::new();
    let key_id = archive.catalog().key_ring.as_ref().map(|ring| &ring.key_id);
    let head = archive.catalog().snapshot_head(folder);
    let entry = archive
        .catalog()
        .snapshot(folder)
        .map(|it| (&it.list_digest, it.read_until));
    (criteria, entry, key_id, head).hash(&mut digest);
    // Files of one that refers to others may lie in any of the folders.
    let places = if is_referring(folder) { "" } else { folder };
    for listed in objects_of(places, listed) {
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
    match folders::folder_of(path) {
        Some((older, _)) if older != snapshot => {
            format!("; the file came from the snapshot of TSO {older}")
        }
        _ => String::new(),
    }
}

async fn examine_one(
    archive: &Archive,
    mut snapshot: Snapshot,
    log: &Criteria<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<Snapshot, StorageError> {
    let folder = &snapshot.folder;
    let (list, is_long_term) = (list_path(folder), snapshot.long_term.is_some());
    let state = match snapshot.read_list(archive.storage()).await {
        Err(ListError::Missing(_)) => {
            // A removal on purpose takes the head too.
            let has_head = sizes.contains_key(format!("{folder}{SNAPSHOT_HEAD}").as_str());
            if is_long_term || (has_head && !sizes.contains_key(list.as_str())) {
                SnapshotState::Damaged(format!("{list} is missing"))
            } else {
                SnapshotState::Vanished
            }
        }
        Err(ListError::Storage(error)) if !log.expects(&error) => return Err(error),
        // Old states are moved to an archive tier on purpose.
        Err(ListError::Storage(_)) if is_long_term => SnapshotState::Usable,
        Err(error) => SnapshotState::Damaged(format!("{list}: {error}")),
        Ok(FileList { meta, key_id }) => {
            snapshot.bytes = meta.files.iter().map(|file| file.size).sum();
            match key_id {
                Some(key_id) if !has_key(archive, &key_id).await? => SnapshotState::Damaged(
                    format!("its key is lost: `{KEYS_DIR}` is missing, damaged or replaced"),
                ),
                _ => {
                    let head = snapshot.read_head(archive.storage()).await;
                    snapshot.lacks_head = matches!(head, Ok(None));
                    let derivation = |head| Derivation::of(folder, &meta, head);
                    snapshot.derivation = head.iter().flatten().find_map(derivation);
                    state_of(archive, folder, &meta, head, log, sizes).await?
                }
            }
        }
    };
    if state != SnapshotState::Usable {
        snapshot.state = state;
    }
    Ok(snapshot)
}

async fn state_of(
    archive: &Archive,
    folder: &str,
    base: &SnapshotMeta,
    head: Result<Option<Head>, FetchError>,
    log: &Criteria<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<SnapshotState, StorageError> {
    if log.cluster_id.is_some_and(|id| id != base.cluster_id) {
        let what = format!("it belongs to cluster {}", base.cluster_id);
        return Ok(SnapshotState::Unsuited(what));
    }
    let damaged = |what| {
        Ok(SnapshotState::Damaged(format!(
            "{folder}{SNAPSHOT_HEAD}: {what}"
        )))
    };
    let head = match head {
        Ok(head) => head,
        Err(FetchError::Damage(damage)) => return damaged(damage.what),
        Err(FetchError::Storage(error)) if log.expects(&error) => {
            return damaged(error.to_string());
        }
        Err(FetchError::Storage(error)) => return Err(error),
    };
    if head.is_some_and(|head| !has_all(&head.ranges(), log.ranges)) {
        return Ok(SnapshotState::Unsuited(FEWER_KEYS.to_owned()));
    }
    for file in &base.files {
        let path = snapshot_file(folder, &file.name);
        if sizes.get(path.as_str()) == Some(&file.size) {
            continue;
        }
        // A snapshot that was finished during the listing may have files that are not in it.
        let what = match archive.storage().head(&path).await? {
            Some(found) if found.size == file.size => continue,
            Some(found) => format!("{path} has {} bytes instead of {}", found.size, file.size),
            None => format!("{path} is missing"),
        };
        return Ok(SnapshotState::Damaged(what + &origin_of(&path, base.ts)));
    }
    let paths = base
        .files
        .iter()
        .map(|file| snapshot_file(folder, &file.name));
    let known = paths
        .chain([folder.to_owned()])
        .find_map(|path| log.damage_of(&path));
    Ok(known.map_or(SnapshotState::Usable, SnapshotState::InDoubt))
}

/// Whether a key ring of the archive has this data key.
async fn has_key(archive: &Archive, key_id: &str) -> Result<bool, StorageError> {
    if archive
        .catalog()
        .key_ring
        .as_ref()
        .is_some_and(|ring| ring.key_id == key_id)
    {
        return Ok(true);
    }
    match key_rings(archive.storage().as_ref(), archive.env().clock.as_ref()).await {
        Err(FetchError::Damage(_)) => Ok(false),
        Err(FetchError::Storage(error)) => Err(error),
        Ok(rings) => Ok(rings.iter().any(|ring| ring.key_id == key_id)),
    }
}
