//! What happened in a volume during a period, by inodes. A period may include the creation of millions of files, so the records are small.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time::lag;
use pitr_volume::keys::Kind;

/// A running program leaves less time between two changes, and a person more between two commands.
pub(super) const PAUSE: Duration = Duration::from_millis(750);
/// Names of an inode that are searched for its former ones. Only a file with many hard links has more in between.
const MAX_EARLIER_LINKS: usize = 16;

/// Whether there was no pause from one time to another. That includes the reverse order.
pub(super) fn follows(earlier: Ts, later: Ts) -> bool {
    lag(later, earlier) <= PAUSE
}

/// How something was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    Deleted,
    Overwritten,
    Truncated,
    Renamed,
    Permissions,
}

/// The time in which a name in a folder stood for an inode.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub folder: u64,
    pub inode: u64,
    pub kind: Kind,
    /// The commit that made it, which may be before the period.
    pub from: Ts,
    /// The commit that ended it; [`Ts::MAX`] if none did.
    pub until: Ts,
    /// The position of its name in [`Activity::names`].
    pub name_start: u32,
    pub name_length: u16,
}

/// A destructive change of an inode, with the writes that completed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edit {
    pub inode: u64,
    pub harm: Harm,
    /// Since when it had the state that was lost.
    pub since: Ts,
    pub at: Ts,
    pub ended: Ts,
    /// Its length before.
    pub bytes: u64,
    /// It takes back the previous change of the permissions.
    pub is_reversal: bool,
    /// The file was edited several times in the period.
    pub is_repeated: bool,
}

/// An inode whose attributes were written.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct File {
    pub inode: u64,
    /// Its last length; 0 for a folder.
    pub bytes: u64,
    /// Zero if it is older than the period.
    pub created: Ts,
    /// The last of the writes that followed its creation without a pause.
    pub saved: Ts,
}

/// See the module. Lookups require [`Activity::index`].
#[derive(Default)]
pub(super) struct Activity {
    /// The start of the period, which is not a part of it.
    pub start: Ts,
    /// By folder and name, the newest first.
    pub links: Vec<Link>,
    pub edits: Vec<Edit>,
    pub files: Vec<File>,
    pub names: Vec<u8>,
    /// The inode, start and position of links. It omits files that were only created.
    by_inode: Vec<(u64, Ts, usize)>,
}

impl Link {
    fn name_in<'a>(&self, names: &'a [u8]) -> &'a [u8] {
        &names[self.name_start as usize..][..usize::from(self.name_length)]
    }

    pub fn has_ended(&self) -> bool {
        self.until != Ts::MAX
    }
}

impl Activity {
    pub fn starting_at(start: Ts) -> Self {
        Activity {
            start,
            ..Activity::default()
        }
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&self.links[..])
            + size_of_val(&self.edits[..])
            + size_of_val(&self.files[..])
            + self.names.len()
    }

    /// The order is that of the keys, in which most records have arrived.
    pub fn sort_files(&mut self) {
        self.files.sort_by_key(|file| file.inode.swap_bytes());
    }

    pub fn index(&mut self) {
        self.sort_files();
        let names = &self.names[..];
        let key = |link: &Link| {
            let folder = link.folder.swap_bytes();
            (folder, link.name_in(names), Reverse(link.from))
        };
        self.links.sort_by_key(key);
        self.links.dedup_by_key(|link| key(link));

        let ended = self.links.iter().filter(|link| link.has_ended());
        let mut changed: HashSet<_> = ended.map(|link| link.inode).collect();
        changed.extend(self.edits.iter().map(|edit| edit.inode));
        self.by_inode = self
            .links
            .iter()
            .enumerate()
            .filter(|(_, link)| link.kind == Kind::Folder || changed.contains(&link.inode))
            .map(|(position, link)| (link.inode, link.from, position))
            .collect();
        self.by_inode.sort_unstable();
    }

    pub fn name(&self, link: usize) -> &[u8] {
        self.links[link].name_in(&self.names)
    }

    /// Requires only [`Activity::sort_files`].
    pub fn file(&self, inode: u64) -> File {
        self.files
            .binary_search_by_key(&inode.swap_bytes(), |file| file.inode.swap_bytes())
            .map_or_else(|_| File::default(), |position| self.files[position])
    }

    /// The links of an inode that were made up to a time, the newest first.
    pub fn links_until(&self, inode: u64, at: Ts) -> impl Iterator<Item = usize> {
        let end = self
            .by_inode
            .partition_point(|(own, from, _)| (*own, *from) <= (inode, at));
        self.by_inode[..end]
            .iter()
            .rev()
            .take_while(move |(own, ..)| *own == inode)
            .map(|(.., link)| *link)
    }

    /// A name that an inode had at a time.
    pub fn link_at(&self, inode: u64, at: Ts) -> Option<usize> {
        self.links_until(inode, at)
            .find(|link| self.links[*link].until > at)
    }

    /// What a link was renamed to.
    pub fn renamed_to(&self, link: usize) -> Option<usize> {
        let Link { inode, until, .. } = self.links[link];
        self.links_until(inode, until)
            .next()
            .filter(|next| self.links[*next].from == until)
    }

    /// What was renamed to a link.
    pub fn renamed_from(&self, link: usize) -> Option<usize> {
        let from = self.links[link].from;
        self.earlier_links(link)
            .find(|earlier| self.links[*earlier].until == from)
    }

    /// The last links that the inode of a link got before it.
    pub fn earlier_links(&self, link: usize) -> impl Iterator<Item = usize> {
        let Link { inode, from, .. } = self.links[link];
        self.links_until(inode, from.prev()).take(MAX_EARLIER_LINKS)
    }

    /// Whether two links have the same folder and name. `other` may be beyond the last one.
    pub fn is_same_name(&self, link: usize, other: usize) -> bool {
        let folder = self.links.get(other).map(|other| other.folder);
        folder == Some(self.links[link].folder) && self.name(link) == self.name(other)
    }

    /// The link that had the name of this one next.
    pub fn next_with_name(&self, link: usize) -> Option<usize> {
        link.checked_sub(1)
            .filter(|next| self.is_same_name(link, *next))
    }

    /// Whether a link was renamed onto another one.
    pub fn has_replaced(&self, link: usize) -> bool {
        self.is_same_name(link, link + 1) && self.links[link + 1].until == self.links[link].from
    }

    /// The first and last commit of an addition. They include the writing of a new file, also under an earlier name.
    pub fn time_of_addition(&self, link: usize) -> [Ts; 2] {
        let Link { inode, from, .. } = self.links[link];
        let File { created, saved, .. } = self.file(inode);
        if !created.is_zero() && follows(saved, from) {
            [created.min(from), saved.max(from)]
        } else {
            [from, from]
        }
    }
}
