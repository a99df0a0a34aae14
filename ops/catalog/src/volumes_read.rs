//! JuiceFS volumes among the records that a restore reads.
//!
//! So the volumes of the target are known before anything is written, however the target answers later. And it shows
//! whether a volume was destroyed and formatted anew in that time: `juicefs destroy` removes a volume past transactions, so
//! no log has it, and the files of the old volume would come back among those of the new one. Each `juicefs format` draws a
//! new id, which is in the settings of the volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use pitr_failure::{Code, Failure};
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts, r_keys};
use pitr_restore_worker::Progress;
use pitr_volume::ranges::{Mark, mark_of};
use pitr_volume::setting::Setting;

/// When a volume was formatted and removed: commit ts → whether it was there from then on.
pub type History = BTreeMap<Ts, bool>;

/// The volumes that were read so far, by the path that they get in the target.
#[derive(Default)]
pub struct VolumesRead {
    volumes: Mutex<BTreeMap<String, VolumeRecords>>,
    has_r_keys: AtomicBool,
}

#[derive(Default)]
struct VolumeRecords {
    /// The ids in its settings, and when each was written last.
    ids: BTreeMap<String, Ts>,
    /// Its newest settings, and when they were written.
    setting: Option<(Ts, Setting)>,
    /// The newest version of each key that only volumes have, and whether it is a value.
    marks: BTreeMap<Mark, (Ts, bool)>,
    history: History,
}

impl VolumesRead {
    /// Looks at every record that a restore with this progress reads.
    pub fn watch(self: &Arc<Self>, progress: &Progress) {
        let volumes = self.clone();
        progress.observe(Arc::new(move |cf, key: &[u8], value: &[u8]| {
            volumes.inspect(cf, key, value)
        }));
    }

    /// Looks at one record.
    pub fn inspect(&self, cf: Cf, key: &[u8], value: &[u8]) {
        if key.first() == Some(&r_keys::FIRST_BYTE) && !self.has_r_keys() {
            self.note_r_key();
        }
        if let Some(record) = VolumeRecord::read(cf, key, value) {
            self.add(record);
        }
    }

    /// Records that the restored data has a key that begins with `r`.
    pub fn note_r_key(&self) {
        self.has_r_keys.store(true, Relaxed);
    }

    /// Whether any key begins with `r`, in a volume or not.
    pub fn has_r_keys(&self) -> bool {
        self.has_r_keys.load(Relaxed)
    }

    fn add(&self, record: VolumeRecord<'_>) {
        let mut volumes = self.volumes.lock();
        let volume = volumes.entry(record.path.clone()).or_default();
        if let Some(is_value) = record.is_value {
            let newest = volume.marks.entry(record.mark).or_default();
            *newest = (record.at, is_value).max(*newest);
            if record.mark == Mark::Setting {
                volume.history.insert(record.at, is_value);
            }
        }
        let Some(setting) = record.setting() else {
            return;
        };
        if !setting.uuid.is_empty() {
            let newest = volume.ids.entry(setting.uuid.clone()).or_default();
            *newest = record.at.max(*newest);
        }
        if volume
            .setting
            .as_ref()
            .is_none_or(|(at, _)| *at <= record.at)
        {
            volume.setting = Some((record.at, setting));
        }
    }

    /// The newest settings of each volume, by its path.
    pub fn settings(&self) -> BTreeMap<String, Setting> {
        let volumes = self.volumes.lock();
        let setting = |(path, volume): (&String, &VolumeRecords)| {
            Some((path.clone(), volume.setting.clone()?.1))
        };
        volumes.iter().filter_map(setting).collect()
    }

    /// The paths of the volumes whose newest settings exist and name a bucket.
    pub fn with_bucket(&self) -> Vec<String> {
        let has_bucket = |volume: &VolumeRecords| {
            let exists = volume
                .history
                .last_key_value()
                .is_some_and(|(_, exists)| *exists);
            exists
                && volume
                    .setting
                    .as_ref()
                    .is_some_and(|(_, setting)| setting.has_bucket())
        };
        let volumes = self.volumes.lock();
        let found = volumes.iter().filter(|(_, volume)| has_bucket(volume));
        found.map(|(path, _)| path.clone()).collect()
    }

    /// The history of each volume whose settings were written or deleted, by its path.
    pub fn histories(&self) -> BTreeMap<String, History> {
        let volumes = self.volumes.lock();
        let known = volumes.iter().filter(|(_, it)| !it.history.is_empty());
        known
            .map(|(path, it)| (path.clone(), it.history.clone()))
            .collect()
    }

    /// The paths of the volumes that the target has after the restore.
    pub fn restored(&self) -> BTreeSet<String> {
        self.restored_in(&[EncodedRange::ALL])
    }

    /// Those that have one of their own keys in these encoded ranges, whose records must all have been read.
    pub fn restored_in(&self, ranges: &[EncodedRange]) -> BTreeSet<String> {
        let is_inside = |path: &str, mark: Mark| {
            let key = EncodedKey::encode(&mark.key_of(path));
            ranges.iter().any(|range| range.contains(key.as_bytes()))
        };
        let volumes = self.volumes.lock();
        let restored = volumes.iter().filter(|(path, volume)| {
            let mut marks = volume.marks.iter();
            marks.any(|(mark, (_, is_value))| *is_value && is_inside(path, *mark))
        });
        restored.map(|(path, _)| path.clone()).collect()
    }

    /// The id of a volume, by its newest settings.
    pub fn id_of(&self, path: &str) -> Option<String> {
        let volumes = self.volumes.lock();
        let ids = &volumes.get(path)?.ids;
        let newest = ids.iter().max_by_key(|(_, at)| **at);
        newest.map(|(id, _)| id.clone())
    }

    /// Returns when a volume was first formatted anew.
    pub fn first_replacement(&self) -> Option<Ts> {
        let replacement = |volume: &VolumeRecords| {
            let old = volume.ids.values().min().filter(|_| volume.ids.len() > 1)?;
            // The ID of a long value is dated by the start of its transaction, and the history by the commit.
            let mut writes = volume.history.range(old..).filter(|(_, exists)| **exists);
            let (formatted, _) = writes.nth(1).or(volume.history.last_key_value())?;
            Some(*formatted)
        };
        self.volumes.lock().values().filter_map(replacement).min()
    }

    /// Fails if a volume was destroyed and formatted anew.
    pub fn refuse_replaced(&self) -> Result<(), Failure> {
        let volumes = self.volumes.lock();
        let replaced = volumes.iter().filter(|(_, volume)| volume.ids.len() > 1);
        let names: Vec<_> = replaced.map(|(path, _)| format!("{path:?}")).collect();
        if names.is_empty() {
            return Ok(());
        }
        let what = format!(
            "a JuiceFS volume was destroyed and formatted anew in the time that would be restored: {}",
            names.join(", ")
        );
        Err(Failure::new(Code::VolumeReplaced, what))
    }
}

/// A record of a key that only volumes have.
struct VolumeRecord<'a> {
    path: String,
    mark: Mark,
    /// Commit ts, or start ts of a long value.
    at: Ts,
    /// Whether the key has a value from then on; `None` for a long value, which another record refers to.
    is_value: Option<bool>,
    value: Option<&'a [u8]>,
}

impl<'a> VolumeRecord<'a> {
    /// Reads a record; `None` if it is another one.
    fn read(cf: Cf, key: &[u8], value: &'a [u8]) -> Option<Self> {
        let (path, mark, at) = read_mark(key)?;
        let (is_value, value) = match cf {
            Cf::Default => (None, Some(value)),
            Cf::Write => {
                let write = WriteView::parse(value).ok()?;
                let is_value = match write.kind {
                    WriteType::Put => true,
                    WriteType::Delete => false,
                    // They leave the key as it was.
                    WriteType::Lock | WriteType::Rollback => return None,
                };
                (Some(is_value), write.short_value)
            }
        };
        Some(VolumeRecord {
            path,
            mark,
            at,
            is_value,
            value,
        })
    }

    fn setting(&self) -> Option<Setting> {
        let value = self.value.filter(|_| self.mark == Mark::Setting)?;
        serde_json::from_slice(value).ok()
    }
}

/// Whether only volumes have this versioned key. The summary of a snapshot has the write records of these.
pub fn is_mark(versioned: &[u8]) -> bool {
    read_mark(versioned).is_some()
}

/// The path of the volume, the kind of key, and its version.
fn read_mark(versioned: &[u8]) -> Option<(String, Mark, Ts)> {
    let (encoded, at) = split_versioned(versioned).ok()?;
    if !may_be_mark(encoded) {
        return None;
    }
    let (key, _) = decode_prefix(encoded).ok()?;
    let (path, mark) = mark_of(&key)?;
    Some((path.to_owned(), mark, at))
}

/// Whether an encoded key can be one that only volumes have. This runs for every record, and its last letter tells nearly
/// all others apart.
fn may_be_mark(encoded: &[u8]) -> bool {
    let Some((marker, groups)) = encoded.split_last() else {
        return false;
    };
    let padding = usize::from(0xFF - marker);
    // A whole last group is followed by an empty one.
    let end = match padding {
        8 => groups.len().checked_sub(9),
        _ => groups.len().checked_sub(padding),
    };
    let last = end.and_then(|end| groups[..end].last());
    last.is_some_and(|last| Mark::LAST_LETTERS.contains(last))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_format::write_cf::WriteRecord;

    use super::*;

    /// Shows a record, which has to be one of a volume.
    fn see(volumes: &VolumesRead, cf: Cf, key: &[u8], at: u64, value: &[u8]) {
        let key = EncodedKey::encode(key).at(Ts::new(at));
        volumes.add(VolumeRecord::read(cf, key.as_bytes(), value).unwrap());
    }

    #[test]
    fn a_volume_with_two_ids_was_replaced_wherever_its_settings_lie() {
        for length in 0..20 {
            let path = "v".repeat(length);
            let key = [path.as_bytes(), b"\xFDsetting"].concat();
            let volumes = VolumesRead::default();
            let see = |cf, at, value: &[u8]| see(&volumes, cf, &key, at, value);
            see(Cf::Default, 8, br#"{"Name":"v","UUID":"1"}"#);
            see(Cf::Default, 9, br#"{"Name":"v","UUID":"1","TrashDays":7}"#);
            assert_eq!(volumes.refuse_replaced(), Ok(()));
            let short = Some(Bytes::from_static(br#"{"UUID":"2"}"#));
            see(
                Cf::Write,
                7,
                &WriteRecord::put(Ts::new(5), short).to_bytes(),
            );
            let refused = volumes.refuse_replaced().unwrap_err();
            assert_eq!(refused.code, Code::VolumeReplaced);
            assert_eq!(volumes.id_of(&path).as_deref(), Some("1"));
            assert_eq!(volumes.restored(), BTreeSet::from([path]));
        }
        assert!(!may_be_mark(
            EncodedKey::encode(b"v\xFDA\0\0\0\0\0\0\0\x01I").as_bytes()
        ));
    }

    #[test]
    fn the_marks_of_locks_and_rollbacks_do_not_remove_a_volume() {
        let key = EncodedKey::encode(b"v\xFDsetting").at(Ts::new(9));
        for kind in [WriteType::Lock, WriteType::Rollback] {
            let mark = WriteRecord {
                kind,
                ..WriteRecord::delete(Ts::new(9))
            };
            let bytes = mark.to_bytes();
            assert!(VolumeRecord::read(Cf::Write, key.as_bytes(), &bytes).is_none());
        }
    }

    #[test]
    fn the_newest_record_decides_whether_a_volume_is_restored_in_whatever_order_they_are_read() {
        let put = WriteRecord::put(Ts::new(1), None).to_bytes();
        let delete = WriteRecord::delete(Ts::new(1)).to_bytes();
        let volumes = VolumesRead::default();
        see(&volumes, Cf::Write, b"gone\xFDsetting", 9, &delete);
        see(&volumes, Cf::Write, b"gone\xFDsetting", 5, &put);
        see(&volumes, Cf::Write, b"back\xFDsetting", 5, &delete);
        see(&volumes, Cf::Write, b"back\xFDsetting", 9, &put);
        // Its settings are older than the log.
        see(&volumes, Cf::Write, b"old\xFDCnextChunk", 9, &put);
        // A value that no record refers to, as far as is known here.
        see(&volumes, Cf::Default, b"value\xFDsetting", 9, b"{}");
        let restored = ["back", "old"].map(str::to_owned);
        assert_eq!(volumes.restored(), BTreeSet::from(restored));
    }
}
