//! Reads stored files in parts, compares them with their digests, and records the damage. No key is needed.

use std::collections::HashMap;
use std::path::Path;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::fetch::{ATTEMPTS, FetchError, get};
use pitr_archive::open::{MetaNames, MetaObject, read_note};
use pitr_archive::snapshots::Snapshot;
use pitr_archive::stored::{Discard, StoredObject};
use pitr_archive::{Archive, Damage};
use pitr_catalog::snapshot_folders::read_optional;
use pitr_catalog::{Timeline, base};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::catalog::Catalog;
use pitr_format::object_name::{META_DIR, MetaName, oldest_record};
use pitr_format::seal::{self, SealedMeta};
use pitr_recovery_window::check_ages;
use pitr_snapshots::key_parts::{self, KeyPart};
use serde::{Deserialize, Serialize};

use super::snapshots::SnapshotReader;

const METAS_PER_PART: usize = 256;
/// PD records each part.
const MAX_LOG_PARTS: usize = 1 << 14;
/// Each holds up to 12 MiB.
const FLUSHES_AT_ONCE: usize = 4;

/// A damaged object that a part has found, and its defect.
pub type Found = Option<(String, String)>;

/// Some files of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotPart {
    folder: String,
    keys: KeyPart,
}

impl SnapshotPart {
    /// All files of the snapshot in a folder.
    pub fn whole(folder: &str) -> Self {
        SnapshotPart {
            folder: folder.to_owned(),
            keys: KeyPart::default(),
        }
    }

    /// Divides the snapshot in a folder.
    pub async fn divide(
        timeline: &Timeline,
        folder: &str,
        min_bytes: u64,
    ) -> Result<Vec<Self>, Failure> {
        let snapshot = Snapshot::of_catalog(timeline.archive(), Ts::ZERO, folder);
        let list = base::read_list(timeline.storage(), &snapshot).await?;
        let parts = key_parts::of_files(&list.meta.files, min_bytes).into_iter();
        Ok(parts
            .map(|keys| SnapshotPart {
                folder: folder.to_owned(),
                keys,
            })
            .collect())
    }

    /// Returns the time since which the daily test restores have read its files, if they have.
    pub fn last_restored(&self, catalog: &Catalog) -> Option<Ts> {
        check_ages::last_restored(catalog, &self.folder, &self.keys.start, &self.keys.end)
    }

    /// Checks its files.
    pub async fn run(&self, timeline: &Timeline, temp_dir: &Path) -> Result<Found, Failure> {
        let mut reader = SnapshotReader::new(timeline.archive().env(), temp_dir);
        (reader.summarizes, reader.keys) = (false, self.keys.clone());
        let snapshot = Snapshot::of_catalog(timeline.archive(), Ts::ZERO, &self.folder);
        reader.read(timeline, &snapshot).await?;
        // A truncation deletes the list first, and what it has deleted is no damage.
        if !reader.damage.is_empty()
            && let Err(gone) = base::read_list(timeline.storage(), &snapshot).await
            && gone.code == Code::NoBackupMeta
        {
            return Err(gone);
        }
        let damage = reader.record(timeline, timeline.now()).await?.pop();
        Ok(damage.map(|damage| (damage.object, damage.what)))
    }
}

/// Some flushes of the log: their metas and log files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogPart {
    /// The names of the metas: after the first, and up to the second.
    names: (String, String),
    /// Their dates, likewise.
    times: (u64, u64),
}

impl LogPart {
    /// Divides the flushes after one time and up to another.
    pub async fn divide(
        timeline: &Timeline,
        (after, until): (Ts, Ts),
    ) -> Result<Vec<Self>, Failure> {
        let times = (after.get(), until.get());
        let (mut parts, mut count) = (Vec::<LogPart>::new(), 0);
        let mut previous = META_DIR.to_owned();
        let mut names = MetaNames::between(timeline.storage(), previous.clone(), None);
        while let Some(listed) = names.next().await? {
            let path = listed.object.path;
            if is_within(&path, times) {
                match parts.last_mut().filter(|_| count % METAS_PER_PART != 0) {
                    Some(part) => part.names.1.clone_from(&path),
                    None => parts.push(LogPart {
                        names: (previous, path.clone()),
                        times,
                    }),
                }
                count += 1;
            }
            previous = path;
        }
        let join = |group: &[LogPart]| LogPart {
            names: (
                group[0].names.0.clone(),
                group[group.len() - 1].names.1.clone(),
            ),
            times,
        };
        Ok(parts
            .chunks(parts.len().div_ceil(MAX_LOG_PARTS).max(1))
            .map(join)
            .collect())
    }

    /// Checks its objects. Missing ones are left to the check for gaps, which can distinguish a loss from a truncation or a compaction.
    pub async fn run(&self, timeline: &Timeline) -> Result<Found, Failure> {
        let (archive, (after, last)) = (timeline.archive(), &self.names);
        let listed =
            MetaNames::between(timeline.storage(), after.clone(), Some(format!("{last}\0")))
                .collect()
                .await?;
        let mut paths: Vec<_> = listed
            .into_iter()
            .map(|listed| listed.object.path)
            .collect();
        paths.retain(|path| is_within(path, self.times));

        let mut damage = check_flushes(archive, paths).await?;
        let mut unknown = damage.clone();
        unknown.retain(|found| !archive.catalog().is_damaged(&found.object));
        timeline.report_damage(&unknown).await?;
        Ok(damage.pop().map(|damage| (damage.object, damage.what)))
    }
}

/// Reads the metas at these paths and their log files. Returns the objects that are damaged or unreadable.
pub(super) async fn check_flushes(
    archive: &Archive,
    paths: Vec<String>,
) -> Result<Vec<Damage>, Failure> {
    let checks = futures::stream::iter(paths).map(|path| check_flush(archive, path));
    let flushes: Vec<_> = checks.buffered(FLUSHES_AT_ONCE).try_collect().await?;
    let mut damage = changed_metas(archive, &flushes).await?;
    damage.extend(flushes.into_iter().flat_map(|flush| flush.damage));
    Ok(damage)
}

/// A meta without a date is in every interval.
fn is_within(path: &str, (after, until): (u64, u64)) -> bool {
    MetaName::parse(path).is_ok_and(|name| {
        name.date()
            .is_none_or(|date| after < date.get() && date.get() <= until)
    })
}

#[derive(Default)]
struct CheckedFlush {
    /// The path, the checksum and the newest record of its meta, if that can be decoded.
    meta: Option<(String, u64, Ts)>,
    /// Set if the meta lacks its note, which is no damage if BR has rewritten it.
    without_note: Option<Damage>,
    damage: Vec<Damage>,
}

async fn check_flush(archive: &Archive, path: String) -> Result<CheckedFlush, Failure> {
    let (storage, mut checked) = (archive.storage(), CheckedFlush::default());
    let bytes = match get(
        storage.as_ref(),
        archive.env().clock.as_ref(),
        &path,
        ATTEMPTS,
    )
    .await
    {
        Ok(bytes) => Ok(bytes),
        Err(error) if error.is_not_found() => return Ok(checked),
        Err(error) => Err(Damage::from_read(&path, error)?),
    };
    let decode = |bytes: Bytes| {
        let content = MetaObject::of(path.clone(), Ok(bytes.clone())).content?;
        read_note(&path, &bytes, true)?;
        Ok((content, bytes))
    };
    let (content, bytes) = match bytes.and_then(decode) {
        Ok(decoded) => decoded,
        Err(damage) => {
            checked.damage.push(damage);
            return Ok(checked);
        }
    };
    let checksum = seal::checksum(&bytes);
    checked.without_note = read_note(&path, &bytes, false).err();
    checked.meta = Some((path, checksum, content.max_ts));
    for object in StoredObject::of_slices(&content.slices) {
        match object
            .read(storage.as_ref(), archive.env(), &mut Discard)
            .await
        {
            Err(FetchError::Damage(damage)) => checked
                .damage
                .extend(storage.head(&object.path).await?.map(|_| damage)),
            read => read?,
        }
    }
    Ok(checked)
}

/// The metas of TiKV have no checksum but their seal, and other readers take their copies from the index.
async fn changed_metas(
    archive: &Archive,
    flushes: &[CheckedFlush],
) -> Result<Vec<Damage>, Failure> {
    let without_note = flushes.iter().flat_map(|flush| &flush.without_note);
    if archive.catalog().seals.is_empty() && without_note.clone().next().is_none() {
        return Ok(Vec::new());
    }
    // BR rewrites metas when it truncates or compacts the log, which it may have done meanwhile.
    let archive = Archive::open(archive.storage().clone(), archive.env().clone()).await?;
    let may_be_rewritten = |min_ts: Ts| {
        !archive.info.migrations.is_empty() || min_ts.prev() < archive.info.truncate_safepoint
    };
    let metas = flushes.iter().flat_map(|flush| &flush.meta);
    let checksums: HashMap<_, _> = metas
        .clone()
        .map(|(path, checksum, _)| (path, *checksum))
        .collect();
    let compare = |sealed: &SealedMeta| {
        let path = format!("{META_DIR}{}", sealed.name);
        (*checksums.get(&path)? != sealed.checksum && !may_be_rewritten(sealed.min_ts))
            .then(|| Damage::new(path, "it has changed since it was sealed"))
    };

    let seals = &archive.catalog().seals;
    let mut changed: Vec<_> = seals.recent.iter().filter_map(compare).collect();
    let truncated = without_note.filter(|damage| !may_be_rewritten(oldest_record(&damage.object)));
    changed.extend(truncated.cloned());
    for part in &seals.parts {
        if metas
            .clone()
            .any(|(_, _, newest)| (part.min_ts..=part.max_ts).contains(newest))
            && let Some(bytes) = read_optional(archive.storage(), &part.path()).await?
        {
            changed.extend(part.decode(&bytes).iter().flatten().filter_map(compare));
        }
    }
    Ok(changed)
}
