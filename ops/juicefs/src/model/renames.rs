//! The paths that a folder had before and after renames, its own and those of the folders above it.

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::ROOT_INODE;

use super::lifetimes::Lifetime;
use super::tree::Tree;
use super::{MAX_DEPTH, damaged};

/// Renames that are followed in each direction.
const MAX_RENAMES: usize = 1_000;

impl Tree<'_> {
    /// Returns the other lifetimes of a folder between the time of the tree and `until`.
    pub(super) async fn other_paths(
        &self,
        folder: &Lifetime,
        until: Ts,
    ) -> Result<Vec<Lifetime>, Failure> {
        let mut others = Vec::new();
        for is_forward in [false, true] {
            let mut known = folder.clone();
            for _ in 0..MAX_RENAMES {
                let at = match is_forward {
                    false if known.from > self.at => known.from.prev(),
                    true if known.until < until => known.until.next(),
                    _ => break,
                };
                match self.lifetime_at(folder.inode, at, until).await? {
                    // The same path: a symbolic link to the folder has changed, not the folder.
                    Some(other) if other.path != known.path => known = other,
                    _ => break,
                }
                others.push(known.clone());
            }
        }
        Ok(others)
    }

    /// Returns the lifetime of a folder that includes `at`; `None` if it had no path then.
    async fn lifetime_at(
        &self,
        folder: u64,
        at: Ts,
        until: Ts,
    ) -> Result<Option<Lifetime>, Failure> {
        let (tree, mut names, mut inode) = (self.at(at), Vec::new(), folder);
        while inode != ROOT_INODE {
            if names.len() > MAX_DEPTH {
                return Err(damaged("a loop in the parents", folder));
            }
            let Some((parent, name)) = tree.entry_of(inode).await? else {
                return Ok(None);
            };
            names.push(name);
            inode = parent;
        }
        let mut reached = Lifetime::of_root(self.at, until);
        for name in names.iter().rev() {
            let mut entries = self.entries(&reached, &[&name[..]]).await?.into_iter();
            let Some(entry) = entries.find(|it| (it.from..=it.until).contains(&at)) else {
                return Ok(None);
            };
            reached = entry;
        }
        Ok(Some(reached))
    }

    /// Returns the parent of a folder, and its name there. For many inodes, [`Names`](super::names::Names) is faster.
    async fn entry_of(&self, folder: u64) -> Result<Option<(u64, Vec<u8>)>, Failure> {
        let Some(attributes) = self.attributes(&[folder]).await?.pop().flatten() else {
            return Ok(None);
        };
        let Some((parent, _)) = self.parents(folder, &attributes).await?.pop() else {
            return Ok(None);
        };
        let mut listing = self.list(parent);
        while let Some(names) = listing.next().await? {
            if let Some((name, ..)) = names.into_iter().find(|(.., inode)| *inode == folder) {
                return Ok(Some((parent, name)));
            }
        }
        Ok(None)
    }
}
