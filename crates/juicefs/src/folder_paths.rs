//! Where files and folders of a JuiceFS volume were at a moment: paths of inodes, and inodes of paths.

use std::collections::HashMap;

use pitr_format::Ts;

use pitr_operations::failure::Failure;
use pitr_operations::foundation::juicefs_keys::{
    self, Attributes, Key, Kind, ROOT_INODE, TRASH_INODE, raw_key,
};
use pitr_operations::past::PastData;
use pitr_operations::ranges::prefix_range;

/// Names that are kept, at some 100 bytes each.
const MAX_NAMES: usize = 200_000;
/// Deeper folders are taken for a loop.
const MAX_DEPTH: usize = 1_000;

/// See the module.
pub struct FolderPaths<'a> {
    data: &'a PastData,
    volume: String,
    at: Ts,
    /// The folder and the name of what was looked up, or lies beside it.
    names: HashMap<u64, (u64, String)>,
}

impl<'a> FolderPaths<'a> {
    /// Of a volume, by the path in its metadata URL.
    pub fn new(data: &'a PastData, volume: &str, at: Ts) -> Self {
        FolderPaths {
            data,
            volume: volume.to_owned(),
            at,
            names: HashMap::new(),
        }
    }

    /// The attributes of a file or folder; `None` if there was none.
    pub async fn attributes(&self, inode: u64) -> Result<Option<Attributes>, Failure> {
        let found = self.get(&raw_key(&self.volume, inode, b"I")).await?;
        Ok(found.and_then(|value| Attributes::parse(&value)))
    }

    /// [`FolderPaths::attributes`], if an inode is known.
    pub async fn attributes_if(&self, inode: Option<u64>) -> Result<Option<Attributes>, Failure> {
        match inode {
            Some(inode) => self.attributes(inode).await,
            None => Ok(None),
        }
    }

    /// Whether a file or folder of this moment was moved away from its name until a later moment. Else a new name of it is a hard
    /// link.
    pub async fn is_moved(&mut self, inode: u64, later: &Self) -> Result<bool, Failure> {
        if self.of_inode(inode).await?.is_none() {
            return Ok(false);
        }
        let Some((folder, name)) = self.place_of(inode).await? else {
            return Ok(false);
        };
        let now = later.entry(folder, name.as_bytes()).await?;
        Ok(now.is_none_or(|(_, now)| now != inode))
    }

    /// The path of a file or folder; `None` if there was none, or only in the trash.
    pub async fn of_inode(&mut self, inode: u64) -> Result<Option<String>, Failure> {
        let (mut names, mut inode) = (Vec::new(), inode);
        while inode != ROOT_INODE {
            if inode >= TRASH_INODE || names.len() > MAX_DEPTH {
                return Ok(None);
            }
            let Some((folder, name)) = self.place_of(inode).await? else {
                return Ok(None);
            };
            names.push(name);
            inode = folder;
        }
        names.push(String::new());
        names.reverse();
        Ok(Some(match names.join("/") {
            root if root.is_empty() => "/".to_owned(),
            path => path,
        }))
    }

    /// The path of a name in a folder.
    pub async fn of_entry(&mut self, folder: u64, name: &[u8]) -> Result<Option<String>, Failure> {
        let name = String::from_utf8_lossy(name);
        let folder = self.of_inode(folder).await?;
        Ok(folder.map(|folder| format!("{}/{name}", folder.trim_end_matches('/'))))
    }

    /// The folder at a path; `None` if there was none.
    pub async fn folder_at(&self, path: &str) -> Result<Option<u64>, Failure> {
        let mut folder = ROOT_INODE;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            match self.entry(folder, name.as_bytes()).await? {
                Some((Kind::Folder, inode)) => folder = inode,
                _ => return Ok(None),
            }
        }
        Ok(Some(folder))
    }

    async fn entry(&self, folder: u64, name: &[u8]) -> Result<Option<(Kind, u64)>, Failure> {
        let key = raw_key(&self.volume, folder, &[b"D", name].concat());
        let found = self.get(&key).await?;
        Ok(found.as_deref().and_then(juicefs_keys::entry))
    }

    async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        let found = self.data.get(key, self.at).await?;
        Ok(found.and_then(|found| found.value))
    }

    async fn place_of(&mut self, inode: u64) -> Result<Option<(u64, String)>, Failure> {
        if let Some(place) = self.names.get(&inode) {
            return Ok(Some(place.clone()));
        }
        let folder = match self.attributes(inode).await? {
            None => return Ok(None),
            Some(Attributes { parent: 0, .. }) => self.first_parent(inode).await?,
            Some(attributes) => Some(attributes.parent),
        };
        match folder {
            Some(folder) => self.find_name(folder, inode).await,
            None => Ok(None),
        }
    }

    /// A folder of a file with hard links.
    async fn first_parent(&self, inode: u64) -> Result<Option<u64>, Failure> {
        let range = prefix_range(&raw_key(&self.volume, inode, b"P"));
        let mut scan = self.data.scan(&[range], self.at);
        while let Some(entries) = scan.next().await? {
            if let Some(entry) = entries.first()
                && let Some((_, Key::Parent { folder, .. })) = Key::of_volume(&entry.key)
            {
                return Ok(Some(folder));
            }
        }
        Ok(None)
    }

    /// Looks for a file in a folder, and remembers what else it sees there.
    async fn find_name(
        &mut self,
        folder: u64,
        wanted: u64,
    ) -> Result<Option<(u64, String)>, Failure> {
        let range = prefix_range(&raw_key(&self.volume, folder, b"D"));
        let mut scan = self.data.scan(&[range], self.at);
        while let Some(entries) = scan.next().await? {
            if self.names.len() + entries.len() > MAX_NAMES {
                self.names.clear();
            }
            for entry in &entries {
                let [found] = &entry.found;
                let value = found.as_ref().and_then(|found| found.value.as_ref());
                let stands_for = value.and_then(|value| juicefs_keys::entry(value));
                if let (Some((_, Key::Entry { name, .. })), Some((_, inode))) =
                    (Key::of_volume(&entry.key), stands_for)
                {
                    let name = String::from_utf8_lossy(name).into_owned();
                    self.names.insert(inode, (folder, name));
                }
            }
            if let Some(place) = self.names.get(&wanted) {
                return Ok(Some(place.clone()));
            }
        }
        Ok(None)
    }
}
