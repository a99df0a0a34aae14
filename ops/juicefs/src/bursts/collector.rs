//! Reduces the versions of a volume's keys to an [`Activity`]. The keys of an inode are adjacent, and its chunks precede its attributes.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::mem;
use std::ops::ControlFlow;
use std::time::Duration;

use pitr_format::Ts;
use pitr_notation::time::lag;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_volume::keys::{self, Attributes, Key, Kind, Part, ROOT_INODE, TRASH_INODE};
use pitr_volume::slices::{self, Write};

use super::activity::{Activity, Edit, File, Harm, Link, PAUSE, follows};

/// The memory for the records. A file that was only created takes about 90 bytes.
pub(super) const MAX_BYTES: usize = 512 << 20;
/// A subtree with more names is not read inode by inode.
const MAX_SUBTREE_NAMES: usize = 200_000;
/// A write is committed after its upload, which is assumed to be at least this fast.
const UPLOADED_BYTES_PER_MS: u64 = 2048;
/// From this many edits on, a file is one that is saved regularly.
pub(super) const REPEATED_SAVES: usize = 3;

/// What the keys are read for.
pub(super) enum Purpose {
    /// The changes.
    Changes,
    /// The changes, and the names that have not changed.
    Subtree,
    /// Only [`Collector::parents`].
    Parents,
    /// Only the names of these inodes.
    Names(HashSet<u64>),
}

/// See the module.
pub(super) struct Collector {
    pub activity: Activity,
    pub purpose: Purpose,
    /// The folders that the inodes were in.
    pub parents: HashSet<u64>,
    inode: Inode,
}

/// The inode whose keys are being read.
#[derive(Default)]
struct Inode {
    number: u64,
    /// The writes to its chunks, and whether they are in descending order.
    writes: Vec<(Ts, Write)>,
    is_sorted: bool,
    /// The newest first.
    steps: Vec<(Ts, Step)>,
    /// Its last length, if its attributes have changed.
    bytes: Option<u64>,
    /// Its last commit before the period.
    since: Ts,
}

/// Mode, owner, group and ACLs.
type Permissions = (u16, u32, u32, [u32; 2]);

/// What one commit did to an inode. `length` is the one before.
enum Step {
    Created,
    /// Its modification time was set to an earlier one, as programs do that preserve attributes.
    Backdated,
    /// Without a harm: an append, or a new modification time.
    Contents {
        harm: Option<Harm>,
        length: u64,
        written: u64,
    },
    Permissions {
        length: u64,
        before: Permissions,
        after: Permissions,
        /// No other user had access before, or it is a symbolic link, whose mode means nothing.
        was_private: bool,
    },
}

impl VersionVisitor for Collector {
    fn visit(&mut self, version: &VersionSpan<'_>) -> ControlFlow<()> {
        let key = Key::of_volume(version.key).map_or(Key::Other, |(_, key)| key);
        match (key, &self.purpose) {
            (Key::Attributes { .. }, Purpose::Parents) => {
                let attributes = version.value.and_then(Attributes::parse);
                self.add_parent(attributes.map_or(0, |it| it.parent));
            }
            (Key::Parent { folder, .. }, Purpose::Parents) => self.add_parent(folder),
            (Key::Entry { folder, name }, _) if folder < TRASH_INODE => {
                self.add_link(folder, name, version);
            }
            (Key::Attributes { inode }, Purpose::Changes | Purpose::Subtree)
                if inode < TRASH_INODE =>
            {
                self.enter(inode);
                self.inode.add_attributes(version, self.activity.start);
            }
            (Key::Content { inode, part }, Purpose::Changes | Purpose::Subtree)
                if part == Part::Chunk && version.committed > self.activity.start =>
            {
                self.enter(inode);
                let before = version.earlier.unwrap_or_default();
                let write = version
                    .value
                    .and_then(|after| slices::write_between(before, after));
                self.inode
                    .writes
                    .extend(write.map(|write| (version.committed, write)));
            }
            _ => {}
        }
        if self.is_full() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

impl Collector {
    /// `start`: the time before the period.
    pub fn new(start: Ts, purpose: Purpose) -> Self {
        let mut activity = Activity::starting_at(start);
        // The root has no entry, but it has permissions.
        activity.links.push(Link {
            folder: 0,
            inode: ROOT_INODE,
            kind: Kind::Folder,
            from: Ts::ZERO,
            until: Ts::MAX,
            name_start: 0,
            name_length: 0,
        });
        Collector {
            activity,
            purpose,
            parents: HashSet::new(),
            inode: Inode::default(),
        }
    }

    /// Whether a limit was reached, so that records may be missing.
    pub fn is_full(&self) -> bool {
        let pending = size_of_val(&self.inode.writes[..]) + size_of_val(&self.inode.steps[..]);
        let is_subtree = matches!(self.purpose, Purpose::Subtree);
        self.activity.memory_bytes() + pending > MAX_BYTES
            || (is_subtree && self.activity.links.len() > MAX_SUBTREE_NAMES)
    }

    /// Completes the last inode.
    pub fn flush(&mut self) {
        self.enter(0);
    }

    fn enter(&mut self, number: u64) {
        if self.inode.number == number {
            return;
        }
        let inode = &mut self.inode;
        if let Some(bytes) = inode.bytes.take() {
            let file = inode.fold(bytes, &mut self.activity.edits);
            self.activity.files.push(file);
        }
        inode.writes.clear();
        (inode.number, inode.is_sorted, inode.since) = (number, false, Ts::ZERO);
    }

    fn add_parent(&mut self, folder: u64) {
        if (ROOT_INODE..TRASH_INODE).contains(&folder) {
            self.parents.insert(folder);
        }
    }

    fn add_link(&mut self, folder: u64, name: &[u8], version: &VersionSpan<'_>) {
        let Some((kind, inode)) = version.value.and_then(keys::entry) else {
            return;
        };
        let is_wanted = match &self.purpose {
            Purpose::Changes => version.committed > self.activity.start || version.until != Ts::MAX,
            Purpose::Subtree => true,
            Purpose::Parents => false,
            Purpose::Names(inodes) => inodes.contains(&inode),
        };
        // TiKV limits a key to a few KiB, and `MAX_BYTES` limits the names.
        if is_wanted
            && let Ok(name_length) = u16::try_from(name.len())
            && let Ok(name_start) = u32::try_from(self.activity.names.len())
        {
            self.activity.names.extend_from_slice(name);
            self.activity.links.push(Link {
                folder,
                inode,
                kind,
                from: version.committed,
                until: version.until,
                name_start,
                name_length,
            });
        }
    }
}

fn permissions(attributes: &Attributes) -> Permissions {
    let Attributes {
        mode,
        uid,
        gid,
        acls,
        ..
    } = *attributes;
    (mode, uid, gid, acls)
}

fn length(attributes: &Attributes) -> u64 {
    if attributes.kind == Kind::Folder {
        0
    } else {
        attributes.length
    }
}

impl Inode {
    fn add_attributes(&mut self, version: &VersionSpan<'_>, start: Ts) {
        let at = version.committed;
        if at <= start {
            self.since = at;
            return;
        }
        let before = version.earlier.and_then(Attributes::parse);
        let after = version.value.and_then(Attributes::parse);
        if let (Some(before), Some(after)) = (before, after) {
            let accessed = after.accessed;
            if before != after && after == (Attributes { accessed, ..before }) {
                return;
            }
            self.add_change(at, &before, &after);
        } else if after.is_some() {
            self.steps.push((at, Step::Created));
        }
        self.bytes = self.bytes.or(after.or(before).as_ref().map(length));
    }

    /// A compaction writes no attributes, so it is no step.
    fn add_change(&mut self, at: Ts, before: &Attributes, after: &Attributes) {
        let length = length(before);
        if permissions(before) != permissions(after) {
            let step = Step::Permissions {
                length,
                before: permissions(before),
                after: permissions(after),
                was_private: before.mode & 0o077 == 0 || before.kind == Kind::Link,
            };
            self.steps.push((at, step));
        }
        if after.modified < before.modified {
            self.steps.push((at, Step::Backdated));
        }
        if after.kind != Kind::File {
            return;
        }
        if !mem::replace(&mut self.is_sorted, true) {
            self.writes.sort_unstable_by_key(|(at, _)| Reverse(*at));
        }
        let newer = self.writes.partition_point(|(written, _)| *written > at);
        let (mut written, mut overwrites) = (0, false);
        for (_, write) in self.writes[newer..].iter().take_while(|it| it.0 == at) {
            written += write.bytes;
            overwrites |= write.overwrites;
        }
        let harm = if after.length < before.length {
            Some(Harm::Truncated)
        } else {
            overwrites.then_some(Harm::Overwritten)
        };
        if harm.is_some() || written > 0 || before.modified != after.modified {
            let step = Step::Contents {
                harm,
                length,
                written,
            };
            self.steps.push((at, step));
        }
    }

    /// Turns the steps into edits. Writes that follow a creation or an edit without a pause are a part of it.
    fn fold(&mut self, bytes: u64, edits: &mut Vec<Edit>) -> File {
        let (inode, first_edit) = (self.number, edits.len());
        let mut file = File {
            inode,
            bytes,
            ..File::default()
        };
        let new_edit = |harm, since, at, bytes| Edit {
            inode,
            harm,
            since,
            at,
            ended: at,
            bytes,
            is_reversal: false,
            is_repeated: false,
        };
        // The last edit of each kind, and the permissions before that.
        let mut rewrite: Option<usize> = None;
        let mut chmod: Option<(usize, Permissions)> = None;
        let mut rewrites = 0;
        for (at, step) in self.steps.drain(..).rev() {
            let born = self.since.max(file.created);
            match step {
                Step::Created => (file.created, file.saved) = (at, at),
                // `cp -a` and `tar` complete a folder after its contents, however long those take.
                Step::Backdated
                    if !file.created.is_zero() && rewrite.is_none() && chmod.is_none() =>
                {
                    file.saved = at
                }
                Step::Backdated => {}
                Step::Contents {
                    harm,
                    length,
                    written,
                } => {
                    let max_pause = PAUSE + Duration::from_millis(written / UPLOADED_BYTES_PER_MS);
                    let continues = |last: Ts| !last.is_zero() && lag(at, last) <= max_pause;
                    match (rewrite, harm) {
                        (Some(edit), _) if continues(edits[edit].ended) => {
                            edits[edit].ended = at;
                            if written > 0 {
                                edits[edit].harm = Harm::Overwritten;
                            }
                        }
                        (_, Some(harm)) => {
                            let since = rewrite.map_or(born, |edit| edits[edit].at);
                            (rewrite, rewrites) = (Some(edits.len()), rewrites + 1);
                            edits.push(new_edit(harm, since, at, length));
                        }
                        (None, None) if continues(file.saved) => file.saved = at,
                        _ => {}
                    }
                }
                Step::Permissions {
                    length,
                    before,
                    after,
                    was_private,
                } => match chmod {
                    Some((edit, original)) if follows(edits[edit].ended, at) => {
                        edits[edit].ended = at;
                        edits[edit].is_reversal |= after == original;
                    }
                    // `cp -a`, `tar`, `rsync` and `gzip` keep a new file private until it is complete.
                    None if was_private && !file.saved.is_zero() && follows(file.saved, at) => {
                        file.saved = at;
                    }
                    _ => {
                        let since = chmod.map_or(born, |(edit, _)| edits[edit].at);
                        let is_reversal = chmod.is_some_and(|(edit, original)| {
                            after == original && !edits[edit].is_reversal
                        });
                        chmod = Some((edits.len(), before));
                        edits.push(Edit {
                            is_reversal,
                            ..new_edit(Harm::Permissions, since, at, length)
                        });
                    }
                },
            }
        }
        for edit in &mut edits[first_edit..] {
            edit.is_repeated = rewrites >= REPEATED_SAVES && edit.harm != Harm::Permissions;
        }
        file
    }
}
