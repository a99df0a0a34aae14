//! The files and folders of a volume at one point in time. The trash has a path, but is not listed in the root.

use std::collections::{HashMap, VecDeque};

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::PastData;
use pitr_queries::scan::{Entry, Scan};
use pitr_volume::acl;
use pitr_volume::keys::{self, Attributes, Key, Kind, ROOT_INODE, TRASH_INODE};
use pitr_volume::path::VolumePath;
use pitr_volume::ranges::{RawRange, setting_key};
use pitr_volume::setting::Setting;

use super::{MAX_DEPTH, damaged};

/// A volume at a point in time.
#[derive(Clone)]
pub struct Tree<'a> {
    pub(super) data: &'a PastData,
    pub(super) volume: String,
    pub(super) at: Ts,
}

/// One name of a file or folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The name, with its folders.
    pub path: VolumePath,
    /// What it is.
    pub kind: Kind,
    /// Names with the same inode are hard links.
    pub inode: u64,
    /// The folder that has the name.
    pub folder: u64,
    /// `None` if the volume has lost them.
    pub attributes: Option<Attributes>,
}

/// Names and values of extended attributes.
pub type ExtendedAttributes = Vec<(Vec<u8>, Vec<u8>)>;

impl<'a> Tree<'a> {
    /// `volume`: the path in its metadata URL.
    pub fn new(data: &'a PastData, volume: &str, at: Ts) -> Self {
        Tree {
            data,
            volume: volume.to_owned(),
            at,
        }
    }

    /// The same volume at another point in time.
    #[must_use]
    pub fn at(&self, at: Ts) -> Self {
        Tree { at, ..self.clone() }
    }

    /// The path in the metadata URL of the volume.
    pub fn volume(&self) -> &str {
        &self.volume
    }

    /// Whether it is a volume at all, and not keys of another application that resemble one.
    pub async fn exists(&self) -> Result<bool, Failure> {
        let root = self
            .value(keys::attributes_key(&self.volume, ROOT_INODE))
            .await?;
        Ok(root.as_deref().and_then(Attributes::parse).is_some())
    }

    /// The settings with which the contents can be read at a later point in time: the bucket may have moved, and its credentials may have
    /// changed. They are the stored value.
    pub async fn setting_for(&self, later: Ts) -> Result<Vec<u8>, Failure> {
        let key = setting_key(&self.volume).to_vec();
        let Some(own) = self.value(key.clone()).await? else {
            let what = format!(
                "there was no JuiceFS volume {:?} at {}",
                self.volume,
                time::line(self.at)
            );
            return Err(Failure::new(Code::VolumeNotInArchive, what).action(advice![
                command!["volumes", Archive],
                " lists the volumes of an archive"
            ]));
        };
        let uuid = |value: &[u8]| Setting::parse(value).ok().map(|setting| setting.uuid);
        let newer = self.at(later).value(key).await?;
        Ok(newer
            .filter(|newer| uuid(newer) == uuid(&own))
            .unwrap_or(own))
    }

    /// The attributes of each inode; `None` where there was none.
    pub async fn attributes(&self, inodes: &[u64]) -> Result<Vec<Option<Attributes>>, Failure> {
        let requests: Vec<_> = inodes.iter().map(|inode| (*inode, self.at)).collect();
        self.attributes_at(&requests).await
    }

    /// The same, with a point in time for each inode.
    pub(super) async fn attributes_at(
        &self,
        inodes: &[(u64, Ts)],
    ) -> Result<Vec<Option<Attributes>>, Failure> {
        let keys = inodes
            .iter()
            .map(|(inode, at)| (keys::attributes_key(&self.volume, *inode), *at));
        let found = self.data.get_many(keys.collect()).await?;
        let values = found.into_iter().map(|found| found?.value);
        let parse = |(value, (inode, _)): (Option<Vec<u8>>, &(u64, Ts))| {
            let parsed = value.map(|value| {
                Attributes::parse(&value).ok_or_else(|| damaged("the attributes", *inode))
            });
            parsed.transpose()
        };
        values.zip(inodes).map(parse).collect()
    }

    /// Reads the attributes of nodes. The inodes of a folder are scattered, so many nodes at once take less time each.
    pub(crate) async fn fill_attributes(&self, nodes: &mut [Node]) -> Result<(), Failure> {
        let inodes: Vec<_> = nodes.iter().map(|node| node.inode).collect();
        for (node, attributes) in nodes.iter_mut().zip(self.attributes(&inodes).await?) {
            node.attributes = attributes;
        }
        Ok(())
    }

    /// The folders that have names of an inode, and how many each has.
    pub(super) async fn parents(
        &self,
        inode: u64,
        attributes: &Attributes,
    ) -> Result<Vec<(u64, i64)>, Failure> {
        let mut parents = Vec::new();
        if attributes.parent == 0 {
            let mut scan = self.scan(&[keys::parent_range(&self.volume, inode)]);
            while let Some(entries) = scan.next().await? {
                for (key, value) in entries.into_iter().map(into_pair) {
                    if let Some((_, Key::Parent { folder, .. })) = Key::of_volume(&key) {
                        parents.push((
                            folder,
                            keys::counter(&value).ok_or_else(|| damaged("a parent", inode))?,
                        ));
                    }
                }
            }
        } else if attributes.links > 0 {
            parents.push((attributes.parent, 1));
        }
        parents.retain(|(folder, names)| *folder < TRASH_INODE && *names > 0);
        Ok(parents)
    }

    /// What has this stored path; `None` if nothing had. For a typed path, see [`Tree::resolve`].
    pub async fn find(&self, path: &VolumePath) -> Result<Option<Node>, Failure> {
        let (mut kind, mut inode, mut folder) = (Kind::Folder, ROOT_INODE, ROOT_INODE);
        for name in path.names() {
            folder = inode;
            let key = keys::entry_key(&self.volume, folder, name);
            (kind, inode) = match self.value(key).await? {
                Some(value) => keys::entry(&value).ok_or_else(|| damaged("an entry", folder))?,
                None if self.trash_since(folder, name).await?.is_some() => {
                    (Kind::Folder, TRASH_INODE)
                }
                None => return Ok(None),
            };
        }
        Ok(Some(Node {
            path: path.clone(),
            kind,
            inode,
            folder,
            attributes: self.attributes(&[inode]).await?.pop().flatten(),
        }))
    }

    /// Returns when the trash was created, if this is its name. JuiceFS stores no entry for it.
    pub(super) async fn trash_since(
        &self,
        folder: u64,
        name: &[u8],
    ) -> Result<Option<Ts>, Failure> {
        // The second name is that on a mount with `--prefix-internal`.
        if folder != ROOT_INODE || !matches!(name, b".trash" | b".jfs.trash") {
            return Ok(None);
        }
        let key = keys::attributes_key(&self.volume, TRASH_INODE);
        let found = self.data.get(&key, self.at).await?;
        Ok(found.map(|found| found.committed))
    }

    /// [`Tree::find`] that fails if nothing had the path.
    pub async fn require(&self, path: &VolumePath) -> Result<Node, Failure> {
        match self.find(path).await? {
            Some(node) => Ok(node),
            None => Err(self.not_found(path, self.at).await?),
        }
    }

    /// Returns the error for a path that did not exist from the time of the tree to `until`.
    pub(crate) async fn not_found(&self, path: &VolumePath, until: Ts) -> Result<Failure, Failure> {
        let (volume, from) = (&self.volume, time::line(self.at));
        let what = if until == self.at {
            format!("the volume {volume:?} had no {path} at {from}")
        } else {
            format!(
                "{path} was not found in the volume {volume:?} between {from} and {}",
                time::line(until)
            )
        };
        Ok(
            Failure::new(Code::KeyNotInLog, super::with_encoding_hint(what, path))
                .effect("nothing was changed")
                .action(Box::pin(self.advice_for(path, until)).await?),
        )
    }

    /// Passes the names in a folder to `visit`, a page at a time, until that returns false.
    pub async fn visit_folder(
        &self,
        folder: &Node,
        with_attributes: bool,
        mut visit: impl AsyncFnMut(Vec<Node>) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        let mut listing = self.list(folder.inode);
        while let Some(mut nodes) = listing.next_nodes(&folder.path).await? {
            if with_attributes {
                self.fill_attributes(&mut nodes).await?;
            }
            if !visit(nodes).await? {
                break;
            }
        }
        Ok(())
    }

    /// Visits a node and everything below it.
    pub fn walk(&self, top: Node) -> Walk<'a> {
        Walk {
            tree: self.clone(),
            top: Some(top),
            open: Vec::new(),
        }
    }

    /// Counts the names at and below a path.
    pub async fn count(&self, path: &VolumePath) -> Result<u64, Failure> {
        let Some(top) = self.find(path).await? else {
            return Ok(0);
        };
        let (mut walk, mut count) = (self.walk(top), 0);
        while let Some(nodes) = walk.next_names().await? {
            count += nodes.len() as u64;
        }
        Ok(count)
    }

    /// Where a symbolic link leads.
    pub async fn link_target(&self, inode: u64) -> Result<Option<Vec<u8>>, Failure> {
        self.value(keys::link_key(&self.volume, inode)).await
    }

    /// The extended attributes of each inode, with its access control lists in the form of Linux. The inodes must differ.
    pub async fn extended_attributes(
        &self,
        inodes: &[(u64, Attributes)],
    ) -> Result<Vec<ExtendedAttributes>, Failure> {
        let ranges: Vec<_> = inodes
            .iter()
            .map(|(inode, _)| keys::extended_attribute_range(&self.volume, *inode))
            .collect();
        let positions: HashMap<_, _> = inodes.iter().map(|(inode, _)| *inode).zip(0..).collect();
        let mut found = vec![Vec::new(); inodes.len()];
        let mut scan = self.scan(&ranges);
        while let Some(entries) = scan.next().await? {
            for (key, value) in entries.into_iter().map(into_pair) {
                if let Some((_, Key::Content { inode, .. })) = Key::of_volume(&key) {
                    let position: usize = positions[&inode];
                    found[position].push((key[ranges[position].0.len()..].to_vec(), value));
                }
            }
        }
        for ((inode, attributes), found) in inodes.iter().zip(&mut found) {
            for (id, name) in attributes
                .acls
                .into_iter()
                .zip(acl::ATTRIBUTE_NAMES)
                .filter(|(id, _)| *id != 0)
            {
                let stored = self.value(acl::key(&self.volume, id)).await?;
                let list = stored.as_deref().and_then(acl::to_attribute);
                found.push((name.into(), list.ok_or_else(|| damaged("an ACL", *inode))?));
            }
        }
        Ok(found)
    }

    pub(super) fn list(&self, folder: u64) -> Listing<'a> {
        Listing {
            folder,
            scan: self.scan(&[keys::entry_range(&self.volume, folder)]),
        }
    }

    pub(super) fn scan(&self, ranges: &[RawRange]) -> Scan<'a, 1> {
        self.data.scan(ranges, self.at)
    }

    async fn value(&self, key: Vec<u8>) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self
            .data
            .get(&key, self.at)
            .await?
            .and_then(|found| found.value))
    }
}

pub(super) fn into_pair(
    Entry {
        key,
        found: [found],
    }: Entry<1>,
) -> (Vec<u8>, Vec<u8>) {
    (key, found.and_then(|found| found.value).unwrap_or_default())
}

/// Reads the names in a folder.
pub(super) struct Listing<'a> {
    folder: u64,
    scan: Scan<'a, 1>,
}

impl Listing<'_> {
    async fn next_nodes(&mut self, path: &VolumePath) -> Result<Option<Vec<Node>>, Failure> {
        let folder = self.folder;
        let node = |(name, kind, inode): (Vec<u8>, _, _)| Node {
            path: path.join(&name),
            kind,
            inode,
            folder,
            attributes: None,
        };
        Ok(self
            .next()
            .await?
            .map(|names| names.into_iter().map(node).collect()))
    }

    /// The next names with their kinds and inodes, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<(Vec<u8>, Kind, u64)>>, Failure> {
        let Some(entries) = self.scan.next().await? else {
            return Ok(None);
        };
        let parse = |(key, value): (Vec<u8>, Vec<u8>)| {
            let (_, Key::Entry { name, .. }) = Key::of_volume(&key)? else {
                return None;
            };
            // Such a name would lead out of the folder, also in the destination of a recovery.
            let is_valid = !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/');
            let (kind, inode) = keys::entry(&value)?;
            is_valid.then(|| (name.to_vec(), kind, inode))
        };
        let names = entries
            .into_iter()
            .map(into_pair)
            .map(parse)
            .collect::<Option<_>>();
        names
            .map(Some)
            .ok_or_else(|| damaged("an entry", self.folder))
    }
}

/// Visits each folder before what is in it. It holds one page of names for each level.
pub struct Walk<'a> {
    tree: Tree<'a>,
    top: Option<Node>,
    open: Vec<OpenFolder<'a>>,
}

struct OpenFolder<'a> {
    path: VolumePath,
    listing: Listing<'a>,
    /// Folders of the last page that were not entered yet.
    folders: VecDeque<(VolumePath, u64)>,
}

impl Walk<'_> {
    /// The next nodes, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Node>>, Failure> {
        let mut nodes = self.next_names().await?;
        if let Some(nodes) = &mut nodes {
            self.tree.fill_attributes(nodes).await?;
        }
        Ok(nodes)
    }

    /// Like [`Walk::next`], but leaves the attributes to [`Tree::fill_attributes`].
    pub(crate) async fn next_names(&mut self) -> Result<Option<Vec<Node>>, Failure> {
        if let Some(top) = self.top.take() {
            if top.kind == Kind::Folder {
                self.enter(top.path.clone(), top.inode)?;
            }
            return Ok(Some(vec![top]));
        }
        while let Some(open) = self.open.last_mut() {
            if let Some((path, inode)) = open.folders.pop_front() {
                self.enter(path, inode)?;
                continue;
            }
            let Some(nodes) = open.listing.next_nodes(&open.path).await? else {
                self.open.pop();
                continue;
            };
            let folders = nodes.iter().filter(|node| node.kind == Kind::Folder);
            open.folders = folders
                .map(|node| (node.path.clone(), node.inode))
                .collect();
            return Ok(Some(nodes));
        }
        Ok(None)
    }

    fn enter(&mut self, path: VolumePath, folder: u64) -> Result<(), Failure> {
        if self.open.len() >= MAX_DEPTH {
            return Err(damaged("a loop in the folders", folder));
        }
        self.open.push(OpenFolder {
            path,
            listing: self.tree.list(folder),
            folders: VecDeque::new(),
        });
        Ok(())
    }
}
