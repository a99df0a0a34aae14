//! All paths of an inode at one point in time. What is only in the trash, or in a clone that is not finished, has none.

use std::collections::HashMap;

use pitr_failure::Failure;
use pitr_volume::keys::{Attributes, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::name_index::NameIndex;
use super::tree::Tree;
use super::{MAX_DEPTH, damaged};

/// Paths of folders that are cached, at about 150 bytes each.
const CACHED_FOLDERS: usize = 50_000;

/// A name in a folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    /// The folder.
    pub folder: u64,
    /// The name there.
    pub name: Vec<u8>,
    /// The same from the root.
    pub path: VolumePath,
}

impl Name {
    /// Whether it is this entry, wherever the folder is.
    pub fn is(&self, folder: u64, name: &[u8]) -> bool {
        self.folder == folder && self.name == name
    }
}

/// Looks up paths, and caches what that needs.
pub struct Names<'a> {
    tree: Tree<'a>,
    attributes: HashMap<u64, Option<Attributes>>,
    folders: HashMap<u64, Option<VolumePath>>,
    index: Option<NameIndex>,
}

impl<'a> Names<'a> {
    /// Reads nothing yet.
    pub fn new(tree: Tree<'a>) -> Self {
        Names {
            tree,
            attributes: HashMap::new(),
            folders: HashMap::new(),
            index: None,
        }
    }

    /// Reads the attributes of the inodes that will be asked for next, in one step.
    pub async fn prefetch(&mut self, inodes: &[u64]) -> Result<(), Failure> {
        let found = self.tree.attributes(inodes).await?;
        self.attributes = inodes.iter().copied().zip(found).collect();
        Ok(())
    }

    /// The attributes of an inode; `None` if there was none.
    pub async fn attributes(&self, inode: u64) -> Result<Option<Attributes>, Failure> {
        match self.attributes.get(&inode) {
            Some(attributes) => Ok(*attributes),
            None => Ok(self.tree.attributes(&[inode]).await?.pop().flatten()),
        }
    }

    /// Every name of an inode. The root has an empty one.
    pub async fn of(&mut self, inode: u64) -> Result<Vec<Name>, Failure> {
        if inode == ROOT_INODE {
            let (name, path) = Default::default();
            return Ok(vec![Name {
                folder: inode,
                name,
                path,
            }]);
        }
        let Some(attributes) = self.attributes(inode).await? else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for (folder, _) in self.tree.parents(inode, &attributes).await? {
            if let Some(above) = self.of_folder(folder).await? {
                for name in self.in_folder(inode, folder).await? {
                    let path = above.join(&name);
                    names.push(Name { folder, name, path });
                }
            }
        }
        Ok(names)
    }

    /// The path of a folder, if it has one.
    pub async fn of_folder(&mut self, folder: u64) -> Result<Option<VolumePath>, Failure> {
        if self.folders.len() > CACHED_FOLDERS {
            self.folders.clear();
        }
        let (mut below, mut inode) = (Vec::new(), folder);
        let mut path = loop {
            if inode == ROOT_INODE {
                break Some(VolumePath::default());
            }
            if let Some(known) = self.folders.get(&inode) {
                break known.clone();
            }
            if below.len() > MAX_DEPTH {
                return Err(damaged("a loop in the parents", folder));
            }
            let parent = match self.attributes(inode).await? {
                Some(attributes) => self.tree.parents(inode, &attributes).await?.pop(),
                None => None,
            };
            let Some((parent, _)) = parent else {
                self.folders.insert(inode, None);
                break None;
            };
            below.push((inode, parent));
            inode = parent;
        };
        for (inode, parent) in below.into_iter().rev() {
            if let Some(above) = path {
                path = self
                    .in_folder(inode, parent)
                    .await?
                    .pop()
                    .map(|name| above.join(&name));
            }
            self.folders.insert(inode, path.clone());
        }
        Ok(path)
    }

    async fn in_folder(&mut self, inode: u64, folder: u64) -> Result<Vec<Vec<u8>>, Failure> {
        let index = match &mut self.index {
            Some(index) => index,
            none => none.insert(NameIndex::create(self.tree.data.scratch_dir())?),
        };
        if !index.is_complete(folder)? {
            let mut listing = self.tree.list(folder);
            while let Some(names) = listing.next().await? {
                index.add(
                    folder,
                    names.iter().map(|(name, _, inode)| (&name[..], *inode)),
                )?;
            }
            index.mark_complete(folder)?;
        }
        index.names(inode, folder)
    }
}
