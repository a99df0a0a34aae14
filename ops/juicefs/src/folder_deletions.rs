//! When the contents of a deleted JuiceFS folder began to disappear.
//!
//! `rm -rf` deletes the files first and the folder last. Who restores to just before the folder was deleted gets a few of its
//! files, or none. So the log is searched for the first deletion in the folder and in those below it:
//!
//! ```text
//! 20:48:01  A<5>D a.jpg      deleted      a file in folder 5       ◄─ restore to just before this
//! 20:48:01  A<5>I            parent 3     the folder that it was in
//! 20:48:09  A<3>D 2026       deleted      folder 5
//! 20:48:10  A<1>D photos     deleted      folder 3, which was searched for
//! 20:48:10  U<3>             deleted      in the same transaction: the inode of the folder
//! ```

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pitr_format::Ts;
use pitr_format::write_cf::{WriteType, WriteView};

use pitr_volume::keys::{self, Attributes, Key, Kind, TRASH_INODE};

/// Deletions with longer pauses between them are not of the same `rm -rf`.
const LONGEST_PAUSE_MS: u64 = 60_000;
/// Facts about folders that are kept in memory, at some 100 bytes each.
const MAX_FACTS: usize = 1_000_000;
/// Matching entries that are kept.
const MAX_MATCHES: usize = 100_000;

/// A folder that was deleted with what was in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeletedFolder {
    /// The volume, by the path in its metadata URL.
    pub volume: String,
    /// The name of the folder.
    pub name: String,
    /// When it was deleted.
    pub deleted: Ts,
    /// When the first thing in it was deleted.
    pub first: Ts,
    /// Something was added to it after that, so no point in time has all that it lost.
    pub was_written: bool,
}

impl DeletedFolder {
    /// The last moment at which everything in it was there.
    pub fn whole_until(&self) -> Ts {
        self.first.prev()
    }

    /// Whether more of it may have been deleted before `from`, where the search began.
    pub fn may_begin_before(&self, from: Ts) -> bool {
        is_near(from, self.first)
    }
}

/// Finds deleted folders in the records of a log, which may come in any order.
pub struct FolderDeletions {
    text: Vec<u8>,
    /// Deleted entries with the text in their name: volume, name, commit ts.
    matches: Vec<(String, Vec<u8>, Ts)>,
    volumes: HashMap<String, Volume>,
    facts: usize,
}

/// What is known of the folders of a volume.
#[derive(Default)]
struct Volume {
    /// Folders by the commit ts of their deletion.
    deleted: HashMap<Ts, u64>,
    /// The folder that each was in last, and since when.
    parents: HashMap<u64, (Ts, u64)>,
    /// When things in a folder were deleted: the first and last of each row without a long pause.
    deletions: HashMap<u64, BTreeMap<Ts, Ts>>,
    /// When a name was last added to a folder.
    additions: HashMap<u64, Ts>,
    /// All rows of all folders.
    rows: usize,
}

impl FolderDeletions {
    /// Looks for folders with this text in their name.
    pub fn with(text: Vec<u8>) -> Self {
        FolderDeletions {
            text,
            matches: Vec::new(),
            volumes: HashMap::new(),
            facts: 0,
        }
    }

    /// Looks at a write record of the log, with its raw key and commit ts.
    pub fn add(&mut self, key: &[u8], write: &WriteView<'_>, at: Ts) {
        let Some((path, key)) = Key::of_volume(key) else {
            return;
        };
        if self.lacks_facts() {
            return;
        }
        let value = match write.kind {
            WriteType::Put => write.short_value,
            WriteType::Delete => None,
            WriteType::Lock | WriteType::Rollback => return,
        };
        if let (Key::Entry { folder, name }, WriteType::Delete) = (&key, write.kind)
            && *folder < TRASH_INODE
            && self.matches.len() < MAX_MATCHES
            && contains(name, &self.text)
        {
            self.matches.push((path.to_owned(), name.to_vec(), at));
        }
        let volume = self.volumes.entry(path.to_owned()).or_default();
        let before = volume.facts();
        volume.add(&key, value, at);
        // Two rows may have become one.
        self.facts = self.facts + volume.facts() - before;
    }

    /// The deleted folders whose contents were deleted before them, in the order of their deletion.
    pub fn found(&self) -> Vec<DeletedFolder> {
        if self.lacks_facts() {
            // The first deletions may be among what was left out, and a moment after them would bring a part back.
            return Vec::new();
        }
        let mut trees = HashMap::new();
        let found = self.matches.iter().filter_map(|(path, name, deleted)| {
            let volume = self.volumes.get(path)?;
            let folder = *volume.deleted.get(deleted)?;
            let below = trees.entry(path).or_insert_with(|| volume.folders_below());
            let folders = subtree(folder, below);
            let first = volume.first_deletion(&folders, *deleted);
            let is_written = |folder: &u64| volume.additions.get(folder) > Some(&first);
            (first < *deleted).then(|| DeletedFolder {
                volume: path.clone(),
                name: String::from_utf8_lossy(name).into_owned(),
                deleted: *deleted,
                first,
                was_written: folders.iter().any(is_written),
            })
        });
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|folder| folder.deleted);
        found.dedup();
        found
    }

    /// Whether there was more than could be kept, so that folders may be missing.
    pub fn is_cut(&self) -> bool {
        self.lacks_facts() || self.matches.len() >= MAX_MATCHES
    }

    fn lacks_facts(&self) -> bool {
        self.facts >= MAX_FACTS
    }
}

impl Volume {
    fn facts(&self) -> usize {
        self.deleted.len() + self.parents.len() + self.additions.len() + self.rows
    }

    fn add(&mut self, key: &Key<'_>, value: Option<&[u8]>, at: Ts) {
        match (key, value) {
            (Key::Entry { folder, .. }, None) if *folder < TRASH_INODE => {
                let rows = self.deletions.entry(*folder).or_default();
                let before = rows.len();
                add_deletion(rows, at);
                self.rows = self.rows + rows.len() - before;
            }
            // With a trash, a deleted folder becomes an entry there.
            (Key::Entry { folder, .. }, Some(value)) if *folder >= TRASH_INODE => {
                if let Some((Kind::Folder, inode)) = keys::entry(value) {
                    self.deleted.insert(at, inode);
                }
            }
            (Key::Entry { folder, .. }, Some(_)) => {
                let newest = self.additions.entry(*folder).or_default();
                *newest = at.max(*newest);
            }
            (Key::Usage { folder }, None) => {
                self.deleted.insert(at, *folder);
            }
            (Key::Attributes { inode }, Some(value)) => {
                let is_folder =
                    |it: &Attributes| it.kind == Kind::Folder && it.parent < TRASH_INODE;
                if let Some(Attributes { parent, .. }) = Attributes::parse(value).filter(is_folder)
                {
                    let newest = self.parents.entry(*inode).or_default();
                    *newest = (at, parent).max(*newest);
                }
            }
            _ => {}
        }
    }

    /// The folders in each folder.
    fn folders_below(&self) -> HashMap<u64, Vec<u64>> {
        let mut below = HashMap::<u64, Vec<u64>>::new();
        for (inode, (_, parent)) in &self.parents {
            below.entry(*parent).or_default().push(*inode);
        }
        below
    }

    /// When the deletions in a folder, and in those below it, began that led to its own.
    fn first_deletion(&self, folders: &BTreeSet<u64>, deleted: Ts) -> Ts {
        let mut rows: Vec<_> = folders
            .iter()
            .filter_map(|folder| self.deletions.get(folder))
            .flatten()
            .map(|(first, last)| (*first, *last))
            .collect();
        rows.retain(|(first, _)| *first <= deleted);
        rows.sort_by_key(|(_, last)| std::cmp::Reverse(*last));
        let mut begin = deleted;
        for (first, last) in rows {
            if !is_near(last, begin) {
                break;
            }
            begin = begin.min(first);
        }
        begin
    }
}

/// A folder and those below it.
fn subtree(folder: u64, below: &HashMap<u64, Vec<u64>>) -> BTreeSet<u64> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![folder]);
    while let Some(inode) = next.pop() {
        if seen.insert(inode) {
            next.extend(below.get(&inode).into_iter().flatten());
        }
    }
    seen
}

/// Adds a moment to rows that have no long pause.
fn add_deletion(rows: &mut BTreeMap<Ts, Ts>, at: Ts) {
    let (mut first, mut last) = (at, at);
    if let Some((begin, end)) = rows
        .range(..=at)
        .next_back()
        .map(|(begin, end)| (*begin, *end))
        && is_near(end, at)
    {
        rows.remove(&begin);
        (first, last) = (begin, end.max(at));
    }
    if let Some((begin, end)) = rows.range(at..).next().map(|(begin, end)| (*begin, *end))
        && is_near(last, begin)
    {
        rows.remove(&begin);
        last = end.max(last);
    }
    rows.insert(first, last);
}

/// Whether deletions at these times may be of the same `rm -rf`.
fn is_near(earlier: Ts, later: Ts) -> bool {
    later.physical_ms().saturating_sub(earlier.physical_ms()) <= LONGEST_PAUSE_MS
}

fn contains(name: &[u8], text: &[u8]) -> bool {
    text.is_empty() || name.windows(text.len()).any(|part| part == text)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use pitr_format::write_cf::WriteRecord;

    use super::*;
    use pitr_volume::keys::ROOT_INODE as ROOT;

    const FOLDER: u8 = 2;
    const TRASH_HOUR: u64 = TRASH_INODE + 9;

    fn seconds(seconds: u64) -> Ts {
        Ts::compose(1_000_000_000 + seconds * 1000, 0)
    }

    /// A log that is written as JuiceFS does it.
    struct Log(FolderDeletions);

    impl Log {
        fn write(&mut self, key: &[&[u8]], value: Option<Vec<u8>>, at: Ts) {
            let record = match value {
                Some(value) => WriteRecord::put(at.prev(), Some(Bytes::from(value))),
                None => WriteRecord::delete(at.prev()),
            };
            let bytes = record.to_bytes();
            let key = [&b"vol\xFD"[..], &key.concat()].concat();
            self.0.add(&key, &WriteView::parse(&bytes).unwrap(), at);
        }

        fn attributes(&mut self, inode: u64, parent: u64, at: Ts) {
            let mut value = vec![0; 63];
            value[1] = FOLDER << 4;
            value.extend(parent.to_be_bytes());
            self.write(&[b"A", &inode.to_le_bytes(), b"I"], Some(value), at);
        }

        fn unlink(&mut self, folder: u64, parent: u64, name: &str, at: Ts) {
            self.attributes(folder, parent, at);
            let key = [&b"A"[..], &folder.to_le_bytes(), b"D", name.as_bytes()];
            self.write(&key, None, at);
        }

        fn rmdir(&mut self, inode: u64, parent: u64, name: &str, at: Ts) {
            self.unlink(parent, ROOT, name, at);
            self.write(&[b"U", &inode.to_le_bytes()], None, at);
        }
    }

    fn found(log: &Log) -> Vec<(String, Ts, Ts)> {
        let found = log.0.found().into_iter();
        found.map(|it| (it.name, it.first, it.deleted)).collect()
    }

    #[test]
    fn the_first_deletion_below_a_folder_is_found_and_one_of_long_before_is_none_of_them() {
        let mut log = Log(FolderDeletions::with(b"photo".to_vec()));
        // Somebody tidied up, an hour before.
        log.unlink(3, ROOT, "old.jpg", seconds(0));
        log.unlink(5, 3, "a.jpg", seconds(3600));
        log.unlink(5, 3, "b.jpg", seconds(3650));
        log.rmdir(5, 3, "2026", seconds(3700));
        log.unlink(3, ROOT, "z.jpg", seconds(3701));
        log.rmdir(3, ROOT, "photos", seconds(3702));
        // Another one at the same time.
        log.unlink(8, ROOT, "x", seconds(3590));
        log.rmdir(8, ROOT, "videos", seconds(3703));
        let photos = ("photos".to_owned(), seconds(3600), seconds(3702));
        assert_eq!(found(&log), [photos]);
        let photos = log.0.found().remove(0);
        assert_eq!(photos.whole_until(), seconds(3600).prev());
        assert!(photos.may_begin_before(seconds(3550)));
        assert!(!photos.may_begin_before(seconds(3000)));
    }

    #[test]
    fn a_folder_in_the_trash_is_known_by_its_entry_there_and_is_not_reported_again_when_it_is_purged()
     {
        let mut log = Log(FolderDeletions::with(b"photos".to_vec()));
        log.unlink(3, ROOT, "a.jpg", seconds(10));
        log.unlink(ROOT, ROOT, "photos", seconds(11));
        let entry = [&[FOLDER][..], &3u64.to_be_bytes()].concat();
        let key = [&b"A"[..], &TRASH_HOUR.to_le_bytes(), b"D", b"1-3-photos"];
        log.write(&key, Some(entry), seconds(11));
        log.attributes(3, TRASH_HOUR, seconds(11));
        let photos = ("photos".to_owned(), seconds(10), seconds(11));
        assert_eq!(found(&log), std::slice::from_ref(&photos));
        log.write(&key, None, seconds(90_000));
        log.write(&[b"U", &3u64.to_le_bytes()], None, seconds(90_000));
        assert_eq!(found(&log), [photos]);
    }

    #[test]
    fn a_time_before_an_addition_does_not_have_all_of_the_folder() {
        for (added, was_written) in [(5, false), (15, true)] {
            let mut log = Log(FolderDeletions::with(b"photos".to_vec()));
            log.unlink(3, ROOT, "temporary", seconds(10));
            let key = [&b"A"[..], &3u64.to_le_bytes(), b"D", b"a.jpg"];
            log.write(&key, Some(vec![1; 9]), seconds(added));
            log.unlink(3, ROOT, "a.jpg", seconds(20));
            log.rmdir(3, ROOT, "photos", seconds(21));
            assert_eq!(log.0.found()[0].was_written, was_written);
        }
    }

    #[test]
    fn files_and_empty_folders_need_no_other_moment() {
        let mut log = Log(FolderDeletions::with(b"photos".to_vec()));
        log.unlink(3, ROOT, "photos.zip", seconds(1));
        log.rmdir(4, ROOT, "photos", seconds(2));
        assert_eq!(found(&log), []);
        assert!(!log.0.is_cut());
    }

    #[test]
    fn deletions_in_any_order_are_one_row_while_their_pauses_are_short() {
        let mut rows = BTreeMap::new();
        for at in [100, 0, 50, 400, 350, 90] {
            add_deletion(&mut rows, seconds(at));
        }
        let rows: Vec<_> = rows.into_iter().collect();
        assert_eq!(
            rows,
            [(seconds(0), seconds(100)), (seconds(350), seconds(400))]
        );
    }
}
