//! The summary of the files of a snapshot. A target that fetches them by itself can be verified with it, so a restore reads only the
//! blocks in which the log has changed something.
//!
//! ```text
//! "tikv-pitr files 2\n"  entry …  SHA-256 of all before
//! entry:  id | record digest | 0 | scan digest
//!         id | record digest | 1 | scan digest with its cheaper forms | length (u32 BE) | watched write records, as in a slice
//!         id | record digest | 2 | the same as after 1 | version of the objects | length (u32 BE) | first key
//! ```
//!
//! Version 1 has only the first kind of entry, without the byte 0.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use pitr_format::Cf;
use pitr_format::digest::{RecordDigest, ScanDigest};
use pitr_format::record::{RecordIter, append_record};
use pitr_format::sha256::Sha256;
use pitr_proto::backup::File;

use super::checked_files::{CheckedFiles, FilesVersion};
use super::file_groups::FileGroup;
use super::progress::Observer;
use crate::join::Tally;
use crate::restore::base_files::TableSums;
use crate::restore::report::Report;

const HEAD: &[u8] = b"tikv-pitr files 2\n";
const HEAD_1: &[u8] = b"tikv-pitr files 1\n";
const ID: usize = 32;
const DIGEST: usize = 24;
/// The most bytes of watched records that are collected at a time. Files with more get the shorter kind of entry.
const MAX_WATCHED_BYTES: usize = 1 << 20;

/// Selects versioned keys. See [`KnownFiles::watching`].
pub type KeyFilter = fn(&[u8]) -> bool;

/// The write records of watched keys, in the form of a slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WatchedRecords(Option<Vec<u8>>);

impl WatchedRecords {
    /// Some may be missing.
    pub const UNKNOWN: Self = WatchedRecords(None);
    pub const EMPTY: Self = WatchedRecords(Some(Vec::new()));

    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        self.0
            .take_if(|bytes| bytes.len() + key.len() + value.len() > MAX_WATCHED_BYTES);
        self.0
            .take_if(|bytes| append_record(bytes, key, value).is_err());
    }

    pub fn append(&mut self, other: &Self) {
        if other.0.is_none() {
            self.0 = None;
        }
        other.iter().for_each(|(key, value)| self.push(key, value));
    }

    /// Shows the records to an observer, as if their files were read.
    pub fn replay(&self, observer: &Observer) {
        self.iter()
            .for_each(|(key, value)| observer(Cf::Write, key, value));
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        RecordIter::new(self.0.as_deref().unwrap_or_default()).map_while(Result::ok)
    }

    fn of_group(&self, group: &FileGroup<'_>) -> Self {
        let mut selected = WatchedRecords(self.0.as_ref().map(|_| Vec::new()));
        let keys = group.keys();
        for (key, value) in self.iter().filter(|(key, _)| keys.contains(key)) {
            selected.push(key, value);
        }
        selected
    }
}

/// The content of a [`FileGroup`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Content {
    pub records: RecordDigest,
    /// What readers see.
    pub visible: ScanDigest,
    pub watched: WatchedRecords,
    pub checked: Option<CheckedFiles>,
}

impl Content {
    /// Counts it as read and written.
    pub fn report(&self, report: &mut Report) {
        report.read += self.records.count();
        report.written += self.records.count();
        report.digest_in.merge(&self.records);
        report.digest_out.merge(&self.records);
        report.expected_scan.merge(&self.visible);
    }

    /// Whether they differ in something that both have.
    fn contradicts(&self, other: &Self) -> bool {
        let full = |content: &Self| content.visible.to_full_bytes();
        let watched = self.watched.0.as_ref().zip(other.watched.0.as_ref());
        (self.records, self.visible) != (other.records, other.visible)
            || full(self).zip(full(other)).is_some_and(|(a, b)| a != b)
            || watched.is_some_and(|(a, b)| a != b)
    }

    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.records.to_bytes());
        if let (Some(visible), Some(watched)) = (self.visible.to_full_bytes(), &self.watched.0) {
            bytes.push(if self.checked.is_some() { 2 } else { 1 });
            bytes.extend(visible);
            put_sized(bytes, watched);
            if let Some(checked) = &self.checked {
                bytes.extend(checked.version);
                put_sized(bytes, &checked.first_key);
            }
        } else {
            bytes.push(0);
            bytes.extend(self.visible.to_bytes());
        }
    }

    fn decode(rest: &mut &[u8], is_version_1: bool) -> Option<Self> {
        let records = RecordDigest::from_bytes(take(rest, DIGEST)?.first_chunk()?);
        let kind = if is_version_1 { 0 } else { take(rest, 1)?[0] };
        let (visible, watched) = match kind {
            0 => (take(rest, DIGEST)?, None),
            1 | 2 => (take(rest, ScanDigest::FULL_LEN)?, Some(take_sized(rest)?)),
            _ => return None,
        };
        let checked = match kind {
            2 => Some(CheckedFiles {
                version: *take(rest, size_of::<FilesVersion>())?.first_chunk()?,
                first_key: take_sized(rest)?,
            }),
            _ => None,
        };
        Some(Content {
            records,
            visible: ScanDigest::decode(visible)?,
            watched: WatchedRecords(watched),
            checked,
        })
    }
}

fn put_sized(bytes: &mut Vec<u8>, field: &[u8]) {
    bytes.extend((field.len() as u32).to_be_bytes());
    bytes.extend(field);
}

fn take_sized(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let length = u32::from_be_bytes(*take(rest, 4)?.first_chunk()?);
    Some(take(rest, length as usize)?.to_vec())
}

fn take<'a>(rest: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (taken, behind) = rest.split_at_checked(length)?;
    *rest = behind;
    Some(taken)
}

/// The content of files that were read before.
#[derive(Debug, Default)]
pub struct KnownFiles {
    known: Mutex<HashMap<[u8; ID], Content>>,
    has_more: AtomicBool,
    was_used: AtomicBool,
    watched_keys: Option<KeyFilter>,
    is_exclusive: bool,
}

impl KnownFiles {
    /// Reads what [`KnownFiles::to_bytes`] wrote; `None` if it is damaged, or of a newer version.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (text, sum) = bytes.split_last_chunk::<ID>()?;
        let is_version_1 = text.starts_with(HEAD_1);
        let mut rest = text.strip_prefix(if is_version_1 { HEAD_1 } else { HEAD })?;
        if Sha256::digest(text) != *sum {
            return None;
        }
        let mut known = HashMap::new();
        while !rest.is_empty() {
            let id = *take(&mut rest, ID)?.first_chunk()?;
            known.insert(id, Content::decode(&mut rest, is_version_1)?);
        }
        Some(KnownFiles {
            known: Mutex::new(known),
            ..KnownFiles::default()
        })
    }

    /// Includes the write records of these keys for files that are added. A restore that does not read the files still shows those
    /// records to its [`Observer`]. Without a filter, only the shorter kind of entry is stored.
    #[must_use]
    pub fn watching(self, keys: KeyFilter) -> Self {
        KnownFiles {
            watched_keys: Some(keys),
            ..self
        }
    }

    /// Lets the target fetch only files that have an entry. The others are merged and sent, because reading them twice would cost more.
    #[must_use]
    pub fn exclusive(self) -> Self {
        KnownFiles {
            is_exclusive: true,
            ..self
        }
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    pub(super) fn watched_keys(&self) -> Option<KeyFilter> {
        self.watched_keys
    }

    /// What is known, for a later restore.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = HEAD.to_vec();
        for (id, content) in self.known.lock().iter() {
            bytes.extend_from_slice(id);
            content.encode(&mut bytes);
        }
        let sum = Sha256::digest(&bytes);
        bytes.extend_from_slice(&sum);
        bytes
    }

    /// Remembers files that were written together: all that a snapshot has of some keys.
    pub fn add_written(&self, files: &[File], records: RecordDigest, visible: ScanDigest) {
        self.add_files(
            files,
            Content {
                records,
                visible,
                watched: WatchedRecords::UNKNOWN,
                checked: None,
            },
        );
    }

    /// Like [`KnownFiles::add_written`], with the results of [`summarize_table`](crate::restore::summarize::summarize_table) for each of the files.
    pub fn add_summarized(&self, files: &[File], tables: &[TableSummary]) {
        if let Some(content) = TableSummary::join(tables) {
            self.add_files(files, content);
        }
    }

    pub(super) fn add_files(&self, files: &[File], content: Content) {
        let files: Vec<_> = files.iter().collect();
        if let [group] = &FileGroup::of(&files)[..] {
            self.add(group, content);
        }
    }

    /// Takes over what `other` has, unless this already has a complete entry for the same files.
    pub fn adopt(&self, other: &KnownFiles, files: &[File]) {
        let files: Vec<_> = files.iter().collect();
        for group in FileGroup::of(&files) {
            if other.is_complete(&group) && !self.is_complete(&group) {
                let content = other.known.lock().get(&group.id()).cloned();
                content
                    .into_iter()
                    .for_each(|content| self.add(&group, content));
            }
        }
    }

    /// The digest of what readers see in these files; `None` unless all of them have an entry.
    pub fn visible(&self, files: &[File]) -> Option<ScanDigest> {
        let files: Vec<_> = files.iter().collect();
        let mut visible = ScanDigest::new();
        for content in self.contents(&FileGroup::of(&files))? {
            visible.merge(&content.visible);
        }
        Some(visible)
    }

    /// Whether another summary describes the same files differently.
    pub fn contradicts(&self, other: &KnownFiles) -> bool {
        let (own, other) = (self.known.lock().clone(), other.known.lock());
        own.iter()
            .any(|(id, own)| other.get(id).is_some_and(|other| own.contradicts(other)))
    }

    /// Whether the group has the longer kind of entry.
    pub(super) fn is_complete(&self, group: &FileGroup<'_>) -> bool {
        let known = self.known.lock();
        known
            .get(&group.id())
            .is_some_and(|content| content.watched.0.is_some())
    }

    /// Forgets what is not in a snapshot with these files.
    pub fn retain(&self, files: &[File]) {
        let files: Vec<_> = files.iter().collect();
        let groups: HashSet<_> = FileGroup::of(&files).iter().map(FileGroup::id).collect();
        self.known.lock().retain(|id, _| groups.contains(id));
    }

    /// Whether it has no entry.
    pub fn is_empty(&self) -> bool {
        self.known.lock().is_empty()
    }

    /// Whether a restore has added something.
    pub fn has_more(&self) -> bool {
        self.has_more.load(Relaxed)
    }

    /// Whether a restore has not read some files because of this.
    pub fn was_used(&self) -> bool {
        self.was_used.load(Relaxed)
    }

    /// Remembers files that were read one group after the other. `until`: what the records up to the end of each group were.
    /// Only those are whole that `is_whole`.
    pub(super) fn add_all(
        &self,
        groups: &[FileGroup<'_>],
        until: &[Tally],
        watched: &WatchedRecords,
        is_whole: impl Fn(&FileGroup<'_>) -> bool,
    ) {
        let mut before = Tally::default();
        for (group, until) in groups.iter().zip(until) {
            if is_whole(group) {
                let content = Content {
                    records: until.digest.without(&before.digest),
                    visible: until.expected_scan.without(&before.expected_scan),
                    watched: watched.of_group(group),
                    checked: None,
                };
                self.add(group, content);
            }
            before = *until;
        }
    }

    pub(super) fn add(&self, group: &FileGroup<'_>, mut content: Content) {
        // Without the cheaper forms the target is read back, which reveals the watched keys.
        if content.watched.0.is_none() {
            content.visible = ScanDigest::from_bytes(&content.visible.to_bytes());
        }
        self.known.lock().insert(group.id(), content);
        self.has_more.store(true, Relaxed);
    }

    /// The content of each group, if all are known.
    pub(super) fn contents(&self, groups: &[FileGroup<'_>]) -> Option<Vec<Content>> {
        let known = self.known.lock();
        let each = groups.iter().map(|group| known.get(&group.id()).cloned());
        let contents = each.collect::<Option<_>>()?;
        self.was_used.store(true, Relaxed);
        Some(contents)
    }
}

/// What one file contributes to a summary.
#[derive(Clone, Debug)]
pub struct TableSummary {
    /// Its digests and counts.
    pub sums: TableSums,
    pub(super) watched: WatchedRecords,
    /// The versioned keys of the values that its write records refer to.
    pub(super) referenced: RecordDigest,
    /// The versioned keys of the values that it has.
    pub(super) values: RecordDigest,
    /// Whether it has nothing but one plain put for each key. Otherwise readers may not see all of its values.
    pub(super) is_plain: bool,
    /// The first user key, if it is a file of write records.
    pub(super) first_key: Option<Vec<u8>>,
}

impl TableSummary {
    /// The content of a group with these files; `None` if only a restore can determine it.
    pub(super) fn join(tables: &[TableSummary]) -> Option<Content> {
        let mut content = Content {
            records: RecordDigest::default(),
            visible: ScanDigest::default(),
            watched: WatchedRecords::EMPTY,
            checked: None,
        };
        let (mut referenced, mut values) = (RecordDigest::default(), RecordDigest::default());
        for table in tables {
            content.records.merge(&table.sums.records);
            content.visible.merge(&table.sums.scan);
            content.watched.append(&table.watched);
            referenced.merge(&table.referenced);
            values.merge(&table.values);
        }
        (referenced == values && tables.iter().all(|table| table.is_plain)).then_some(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(start: &'static str, end: &'static str, sha256: &'static str) -> File {
        File {
            start_key: start.into(),
            end_key: end.into(),
            sha256: sha256.into(),
            ..File::default()
        }
    }

    fn content() -> Content {
        let mut content = Content {
            records: RecordDigest::default(),
            visible: ScanDigest::default(),
            watched: WatchedRecords::EMPTY,
            checked: None,
        };
        content.visible.add(b"a", b"1");
        content.watched.push(b"a", b"record");
        content.checked = Some(CheckedFiles {
            version: [7; 16],
            first_key: b"a".to_vec(),
        });
        content
    }

    #[test]
    fn the_digest_of_a_snapshot_is_known_only_if_all_of_its_files_are() {
        let files = [file("a", "b", "1"), file("b", "c", "2")];
        let (known, mut all) = (KnownFiles::default(), ScanDigest::new());
        for group in files.chunks(1) {
            assert_eq!(known.visible(&files), None);

            let mut visible = ScanDigest::new();
            visible.add(&group[0].start_key, b"value");
            all.merge(&visible);
            known.add_written(group, RecordDigest::new(), visible);
        }
        assert_eq!(known.visible(&files), Some(all));
    }

    #[test]
    fn a_stored_summary_is_read_again_and_damage_is_noticed() {
        let files = [file("a", "b", "1"), file("b", "c", "2")];
        let groups = FileGroup::of(&files.iter().collect::<Vec<_>>());
        let known = KnownFiles::default();
        known.add(&groups[0], content());
        assert_eq!(known.contents(&groups), None);
        assert!(known.has_more() && !known.was_used());
        known.add(&groups[1], content());
        let bytes = known.to_bytes();
        let again = KnownFiles::from_bytes(&bytes).unwrap();
        again.retain(&files);
        let read = again.contents(&groups).unwrap();
        assert_eq!(read, vec![content(); 2]);
        assert_eq!(read[0].visible.quick(), content().visible.quick());
        assert!(again.was_used() && !again.has_more());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(KnownFiles::from_bytes(&damaged).is_none());
            assert!(KnownFiles::from_bytes(&bytes[..at]).is_none());
        }
        again.retain(&files[1..]);
        assert_eq!(again.contents(&groups), None);
        assert!(again.contents(&groups[1..]).is_some());
    }

    #[test]
    fn version_1_stays_usable_without_the_cheaper_digests() {
        let files = [file("a", "b", "1")];
        let groups = FileGroup::of(&files.iter().collect::<Vec<_>>());
        let visible = content().visible;
        let text = [
            b"tikv-pitr files 1\n",
            &groups[0].id()[..],
            &[0; DIGEST],
            &visible.to_bytes(),
        ]
        .concat();
        let released =
            KnownFiles::from_bytes(&[&text[..], &Sha256::digest(&text)].concat()).unwrap();
        let rewritten = KnownFiles::from_bytes(&released.to_bytes()).unwrap();
        for known in [released, rewritten] {
            let read = known.contents(&groups).unwrap();
            assert_eq!((read[0].visible, read[0].visible.quick()), (visible, None));
            assert!(!known.is_complete(&groups[0]));
        }
    }

    #[test]
    fn too_many_watched_records_force_a_read_back() {
        let files = [file("a", "b", "1")];
        let groups = FileGroup::of(&files.iter().collect::<Vec<_>>());
        let (known, mut content) = (KnownFiles::default(), content());
        content.watched.push(b"b", &vec![0; MAX_WATCHED_BYTES]);
        known.add(&groups[0], content);
        assert_eq!(known.contents(&groups).unwrap()[0].visible.checksum(), None);
    }
}
