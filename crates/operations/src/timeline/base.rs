//! Snapshots from which a restore can begin: those in an archive itself, and others at a URL.
//!
//! Those in an archive have all of their files, or refer to files of others: see [`snapshot_folders`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::Archive;
use pitr_archive::encryption::{key_rings, require_keys};
use pitr_archive::fetch::FetchError;
use pitr_format::cipher::DataKey;
use pitr_format::key_ring::KEYS_DIR;
use pitr_format::object_name::SNAPSHOT_HEAD;
use pitr_format::{Ts, catalog, snapshot_meta};
use pitr_restore_worker::base::{Base, Decrypt};
use pitr_restore_worker::sst::Tables;
use pitr_storage::{ObjectVersion, SharedStorage};
use schemars::JsonSchema;
use serde::Serialize;

use super::Timeline;
use super::derivation::Derivation;
use super::snapshot_folders::{self, is_referring, list_path};
use super::snapshot_head::Head;
use crate::codes::Code;
use crate::failure::Failure;
use crate::ranges::RawRange;
use crate::storage::if_exists;
use crate::time;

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
    /// Every file is there in its size, but one was found to be damaged: which one, and why. It may have been repaired since.
    InDoubt(String),
    /// An object is missing or damaged: which one, and why.
    Damaged(String),
    /// Only the catalog knows it: it was lost completely, or an older version removed it.
    Vanished,
    /// It is whole, but not of the log's cluster, or not of all its keys.
    Unsuited(String),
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

/// Moments of the finished snapshots in an archive, ascending, with their folders. Some may be damaged: see [`examine`].
pub async fn list(archive: &SharedStorage) -> Result<Vec<(Ts, String)>, Failure> {
    Ok(snapshot_folders::finished(
        &snapshot_folders::objects(archive).await?,
    ))
}

/// The time of the newest finished snapshot that a take-over has not disowned.
pub async fn newest(archive: &SharedStorage) -> Result<Option<Ts>, Failure> {
    let (opened, listed) = (super::catalog::open(archive).await?, list(archive).await?);
    let is_own = |(_, folder): &&(Ts, String)| !opened.catalog().is_foreign(folder);
    Ok(listed.iter().rfind(is_own).map(|(at, _)| *at))
}

/// The snapshots that an archive should have, by time, with their folders: those that are `listed` as finished, and those that were
/// finished by the catalog.
pub fn expected(archive: &Archive, listed: &[ObjectVersion]) -> Vec<(Ts, String)> {
    let recorded = archive.catalog().snapshots.iter();
    let mut all: BTreeSet<_> = recorded
        .filter(|entry| entry.list_digest.is_some())
        .map(|entry| (entry.at, entry.folder.clone()))
        .chain(snapshot_folders::finished(listed))
        .collect();
    // Also without a catalog: a log is truncated only up to a snapshot that was finished.
    let start = archive.info.truncate_safepoint;
    if all.iter().all(|(at, _)| *at != start) {
        let folders = listed
            .iter()
            .filter_map(|listed| snapshot_folders::folder_of(&listed.object.path));
        all.extend(folders.filter(|(at, _)| *at == start));
    }
    all.retain(|(_, folder)| !archive.catalog().is_foreign(folder));
    all.into_iter().collect()
}

/// Examines the [`expected`] snapshots whose times are wanted, ascending, for a restore of `ranges`. Reads the list of each that is new or
/// has changed.
pub async fn examine(
    timeline: &Timeline,
    ranges: &[RawRange],
    listed: &[ObjectVersion],
    is_wanted: impl Fn(Ts) -> bool,
) -> Result<Vec<Snapshot>, Failure> {
    let archive = timeline.archive();
    let damage = timeline.known_damage().into_iter();
    let criteria = &Criteria {
        cluster_id: archive
            .info
            .backup_meta
            .as_ref()
            .map(|meta| meta.cluster_id),
        ranges,
        damage: damage.map(|damage| (damage.object, damage.what)).collect(),
    };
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
            None => examine_one(archive, at, folder, criteria, sizes).await?,
        };
        if let Some(digest) = digest {
            EXAMINED.lock().insert(place, (digest, examined.clone()));
        }
        Ok::<_, Failure>(examined)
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
    (criteria, list_digest(archive, folder), key_id).hash(&mut digest);
    // Files of one that refers to others may lie in any of the folders.
    let places = if is_referring(folder) { "" } else { folder };
    for listed in objects_of(places, listed) {
        let (object, version) = (&listed.object, listed.version.as_ref()?);
        (&object.path, object.size, version).hash(&mut digest);
    }
    Some(digest.finish())
}

fn list_digest<'a>(archive: &'a Archive, folder: &str) -> Option<&'a str> {
    archive.catalog().snapshot(folder)?.list_digest.as_deref()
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

async fn examine_one(
    archive: &Archive,
    at: Ts,
    folder: String,
    log: &Criteria<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<Snapshot, Failure> {
    let (state, bytes, derivation) = match open_list(archive, &folder).await {
        Err(failure) if failure.code == Code::NoBackupMeta => {
            // A removal on purpose takes the head too.
            let has_head = sizes.contains_key(format!("{folder}{SNAPSHOT_HEAD}").as_str());
            let is_lost = has_head && !sizes.contains_key(list_path(&folder).as_str());
            let state = if is_lost {
                SnapshotState::Damaged(format!("{} is missing", list_path(&folder)))
            } else {
                SnapshotState::Vanished
            };
            (state, 0, None)
        }
        Err(failure) if [Code::NotASnapshot, Code::ObjectArchived].contains(&failure.code) => {
            let what = format!("{}: {}", list_path(&folder), failure.what);
            (SnapshotState::Damaged(what), 0, None)
        }
        Ok((base, Some(key_id))) if !has_key(archive, &key_id).await? => {
            let what = format!("its key is lost: `{KEYS_DIR}` is missing, damaged or replaced");
            (SnapshotState::Damaged(what), base.bytes(), None)
        }
        opened => {
            let (base, _) = opened?;
            let head = Head::read(archive.storage(), &folder).await;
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
    Ok(Snapshot {
        at,
        folder,
        bytes,
        state,
        derivation,
    })
}

async fn state_of(
    base: &Base,
    head: Result<Option<Head>, Failure>,
    log: &Criteria<'_>,
    sizes: &HashMap<&str, u64>,
) -> Result<SnapshotState, Failure> {
    if log.cluster_id.is_some_and(|id| id != base.cluster_id) {
        let what = format!("it belongs to cluster {}", base.cluster_id);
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
    let mut paths = base.files.iter().map(|file| base.path_of(file));
    let known = paths.find_map(|path| log.damage.get(&path).map(|what| format!("{path}: {what}")));
    Ok(known.map_or(SnapshotState::Usable, SnapshotState::InDoubt))
}

/// Fails if keys of the log are missing from a snapshot.
pub fn refuse_fewer_keys(
    base: &Base,
    head: Option<&Head>,
    ranges: &[RawRange],
) -> Result<(), Failure> {
    if head.is_none_or(|head| has_all(&head.ranges(), ranges)) {
        return Ok(());
    }
    Err(Failure::new(Code::NotASnapshot, FEWER_KEYS)
        .at(format!("{} in {}", base.folder, base.storage.uri()))
        .action("specify a snapshot of all keys, or of the ranges of the log"))
}

/// Whether a key ring of the archive has this data key.
async fn has_key(archive: &Archive, key_id: &str) -> Result<bool, Failure> {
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
        rings => Ok(rings?.iter().any(|ring| ring.key_id == key_id)),
    }
}

/// Opens a snapshot of an archive for reading its files. Fails if the list of its files is not the one that the catalog knows.
pub async fn open_in(archive: &Archive, folder: &str) -> Result<Base, Failure> {
    let (mut base, key_id) = open_list(archive, folder).await?;
    if let Some(key_id) = key_id {
        base.decrypt = Some(decrypt_with(
            key_in(archive.storage(), folder, &key_id).await?,
        ));
    }
    Ok(base)
}

/// [`open_in`] without a key. An encrypted snapshot is [locked](Base::is_locked), and comes with the ID of its key.
pub async fn open_list(archive: &Archive, folder: &str) -> Result<(Base, Option<String>), Failure> {
    open_checked(
        archive.storage(),
        folder,
        None,
        list_digest(archive, folder),
    )
    .await
}

/// The key of an encrypted snapshot in an archive.
pub async fn key_in(
    archive: &SharedStorage,
    folder: &str,
    key_id: &str,
) -> Result<DataKey, Failure> {
    let path = list_path(folder);
    Ok(require_keys(archive.as_ref(), &path)?
        .of_snapshot(&path, key_id)
        .await?)
}

/// The key of the encrypted snapshots of an archive; `None` if it has no key ring.
pub async fn data_key(archive: &Archive) -> Result<Option<DataKey>, Failure> {
    let rings = key_rings(archive.storage().as_ref(), archive.env().clock.as_ref()).await?;
    match rings.first() {
        Some(ring) => Ok(Some(key_in(archive.storage(), "", &ring.key_id).await?)),
        None => Ok(None),
    }
}

/// Opens a finished snapshot without a key.
pub async fn open(storage: &SharedStorage, folder: &str) -> Result<Base, Failure> {
    Ok(open_checked(storage, folder, None, None).await?.0)
}

/// Opens a snapshot in a storage of its own for reading its files.
pub async fn open_alone(storage: &SharedStorage, key: Option<&DataKey>) -> Result<Base, Failure> {
    let (base, key_id) = open_checked(storage, "", key, None).await?;
    if !base.is_locked() {
        return Ok(base);
    }
    let what = format!(
        "the snapshot is encrypted with the data key with the ID {}",
        key_id.unwrap_or_default().escape_debug()
    );
    Err(Failure::new(Code::BadKeyFile, what).at(storage.uri()).action(
        "specify that key with `--crypter.method` and `--crypter.key-file`. If the snapshot is part of an archive with a master key, \
         restore the archive with `tikv-pitr restore point`, or copy the snapshot out with `tikv-pitr snapshot export`",
    ))
}

fn decrypt_with(key: DataKey) -> Decrypt {
    Arc::new(move |iv, offset, data| {
        key.apply(iv, offset, data)
            .map_err(|error| error.to_string())
    })
}

async fn open_checked(
    storage: &SharedStorage,
    folder: &str,
    key: Option<&DataKey>,
    digest: Option<&str>,
) -> Result<(Base, Option<String>), Failure> {
    let path = list_path(folder);
    let place = format!("{path} in {}", storage.uri());
    let Some(bytes) = if_exists(storage.get(&path).await)? else {
        let name = path.strip_prefix(folder).unwrap_or(&path);
        let what = format!("there is no finished snapshot: `{name}` is missing");
        return Err(Failure::new(Code::NoBackupMeta, what).at(place));
    };
    if digest.is_some_and(|digest| digest != catalog::digest(&bytes)) {
        let what = "the file list has changed: its SHA-256 does not match the catalog";
        return Err(Failure::new(Code::NotASnapshot, what).at(place));
    }
    let key_id = snapshot_folders::key_id(folder, &bytes);
    let meta = match key.filter(|_| key_id.is_none()) {
        Some(key) => snapshot_meta::decode_encrypted(&bytes, key),
        None => snapshot_folders::decode(folder, &bytes),
    };
    let meta = meta.map_err(|error| Failure::from_error(Code::NotASnapshot, &error).at(place))?;
    let decrypt: Option<Decrypt> = match (key, &key_id) {
        (Some(key), id) if id.as_ref().is_none_or(|id| *id == key.id()) => {
            Some(decrypt_with(key.clone()))
        }
        (_, Some(_)) => Some(Arc::new(|_, _, _| Err("there is no key".to_owned()))),
        _ => None,
    };
    let base = Base {
        storage: storage.clone(),
        folder: folder.to_owned(),
        cluster_id: meta.cluster_id,
        ts: meta.ts,
        files: meta.files,
        ranges: Vec::new(),
        tables: Tables::rocks(),
        decrypt,
    };
    Ok((base, key_id))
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
    use bytes::Bytes;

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
