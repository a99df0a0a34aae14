//! Groups the writes to a file into saves. JuiceFS does not record when a file is closed, so a new save begins after a pause, or with
//! a change that destroys what the previous one has written.

use std::collections::HashSet;
use std::time::Duration;

use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_notation::time;
use pitr_volume::keys::{self, Attributes, Kind};
use pitr_volume::slices;

use super::lifetimes::Lifetime;
use super::tree::Tree;
use super::{damaged, too_many_changes};

/// JuiceFS commits buffered writes after five seconds, and their upload takes time too.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A program may truncate its output long before it writes.
const MAX_PAUSE_WHILE_EMPTY: Duration = Duration::from_secs(60);
const MAX_WRITES: usize = 500_000;

/// One version of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// What it is.
    pub kind: Kind,
    /// When it was complete, or got the path.
    pub saved: Ts,
    /// The last point in time at which the path had it.
    pub until: Ts,
    /// Its length.
    pub bytes: u64,
}

/// The slices that one commit has added, and those that it has overwritten in part.
#[derive(Default)]
struct Write {
    added: HashSet<u64>,
    overwritten: HashSet<u64>,
}

impl Tree<'_> {
    /// Returns the versions in a lifetime, oldest first.
    pub async fn saves(&self, file: &Lifetime) -> Result<Vec<Version>, Failure> {
        let mut versions = Vec::<Version>::new();
        // The slices of the current save; `None` if the file was complete when it got the path.
        let mut own: Option<HashSet<u64>> = None;
        for (saved, bytes) in self.modifications(file).await? {
            let version = Version {
                kind: file.kind,
                saved,
                until: file.until,
                bytes,
            };
            let Some(last) = versions.last_mut() else {
                own = (bytes == 0).then(HashSet::new);
                versions.push(version);
                continue;
            };
            let write = self
                .write_at(file.inode, saved, [last.bytes, bytes])
                .await?;
            if bytes == last.bytes && write.added.is_empty() && write.overwritten.is_empty() {
                continue;
            }
            let max_pause = if last.bytes == 0 {
                MAX_PAUSE_WHILE_EMPTY
            } else {
                MAX_PAUSE
            };
            match &mut own {
                Some(own)
                    if bytes >= last.bytes
                        && own.is_disjoint(&write.overwritten)
                        && time::lag(saved, last.saved) <= max_pause =>
                {
                    own.extend(write.added);
                    *last = version;
                }
                _ => {
                    (last.until, own) = (saved.prev(), Some(write.added));
                    versions.push(version);
                }
            }
        }
        Ok(versions)
    }

    /// Returns the first length, and the length after each commit that has changed it or the modification time.
    async fn modifications(&self, file: &Lifetime) -> Result<Vec<(Ts, u64)>, Failure> {
        let key = keys::attributes_key(&self.volume, file.inode);
        let (mut states, mut at) = (
            Vec::new(),
            if file.kind == Kind::File {
                file.until
            } else {
                file.from
            },
        );
        while at >= file.from {
            let unreadable = || damaged("the attributes", file.inode);
            let found = self.data.get(&key, at).await?.ok_or_else(unreadable)?;
            let Attributes {
                length, modified, ..
            } = found
                .value
                .as_deref()
                .and_then(Attributes::parse)
                .ok_or_else(unreadable)?;
            states.pop_if(|(_, later)| *later == (length, modified));
            states.push((found.committed.max(file.from), (length, modified)));
            if states.len() > MAX_WRITES {
                return Err(too_many_changes(&file.path, MAX_WRITES));
            }
            at = found.committed.prev();
        }
        Ok(states
            .into_iter()
            .rev()
            .map(|(at, (length, _))| (at, length))
            .collect())
    }

    async fn write_at(&self, inode: u64, at: Ts, lengths: [u64; 2]) -> Result<Write, Failure> {
        let chunks = EncodedRange::of_user_keys(&[keys::chunk_range(&self.volume, inode)]);
        let (mut scan, mut write) = (self.data.changes(chunks, [at.prev(), at]), Write::default());
        while let Some(entries) = scan.next().await? {
            for entry in entries {
                let visible = |side: usize| {
                    let value = entry.found[side]
                        .as_ref()
                        .and_then(|found| found.value.as_deref());
                    slices::visible(
                        value.unwrap_or_default(),
                        keys::chunk_index(&entry.key)?,
                        lengths[side],
                    )
                };
                let (before, after) = visible(0)
                    .zip(visible(1))
                    .ok_or_else(|| damaged("the slices", inode))?;
                write.overwritten.extend(
                    before
                        .iter()
                        .filter(|old| !after.contains(old))
                        .map(|old| old.slice.id),
                );
                write.added.extend(
                    after
                        .iter()
                        .filter(|new| before.iter().all(|old| old.slice != new.slice))
                        .map(|new| new.slice.id),
                );
            }
        }
        Ok(write)
    }
}
