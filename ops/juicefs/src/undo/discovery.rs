//! Finds a mount that shows the path, and proves that it is one of this volume.

use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_queries::PastData;
use pitr_volume::keys::Attributes;
use pitr_volume::path::{self, VolumePath};

use super::Request;
use super::archive::{attributes, time_of};
use super::plan::Time;
use crate::model::lookup::LastLink;
use crate::model::mounts::{self, Mount};
use crate::model::tree::{Node, Tree};

/// The names in a mount point that are compared with the archive.
const MAX_PROBES: usize = 100;

/// A mount that an undo can use.
pub(super) struct Found {
    pub dir: PathBuf,
    /// The folder that is mounted there.
    pub root: Node,
    /// The stored form of the path, as far as it exists at the end of the archive.
    pub path: VolumePath,
}

/// `at`: the end of the archive.
pub(super) async fn find(
    request: &Request,
    data: &PastData,
    volume: &str,
    at: Ts,
) -> Result<Found, Failure> {
    let tree = Tree::new(data, volume, at);
    let setting = tree.setting_for(at).await?;
    let path = stored(&tree, &request.path, at).await?;
    let points = match &request.mount {
        Some(dir) => {
            let real = dir
                .canonicalize()
                .map_err(|error| refusal(dir, &error.to_string()))?;
            vec![VolumePath::of_names(&path::split(
                real.as_os_str().as_bytes(),
            ))]
        }
        None => mounts::points(),
    };
    let (mut best, mut refused) = (None::<Found>, None);
    for point in points {
        let Some(mount) = mounts::describe(&setting, &point.names()).await else {
            if let Some(dir) = &request.mount {
                let why = format!("it is not a mount of the volume {volume:?}");
                refused = Some(refusal(dir, &why));
            }
            continue;
        };
        let dir = Path::new("/").join(OsStr::from_bytes(mount.point.as_bytes()));
        let probe = Probe {
            data,
            tree: &tree,
            at,
            dir: &dir,
        };
        match probe.root(&mount, &path).await? {
            // A mount of a subfolder cannot reach what was moved out of it.
            Ok(root) if best.as_ref().is_none_or(|it| root.path < it.root.path) => {
                let path = path.clone();
                best = Some(Found { dir, root, path });
            }
            Ok(_) => {}
            Err(why) => refused = Some(refusal(&dir, &why)),
        }
    }
    best.ok_or_else(|| {
        refused.unwrap_or_else(|| {
            let what = format!("the volume {volume:?} is not mounted on this machine");
            Failure::new(Code::WrongMount, what)
        })
    })
}

pub(super) fn refusal(dir: &Path, why: &str) -> Failure {
    Failure::of_path(Code::WrongMount, dir, why)
}

async fn stored(tree: &Tree<'_>, typed: &VolumePath, at: Ts) -> Result<VolumePath, Failure> {
    let names = typed.names();
    for depth in (1..=names.len()).rev() {
        let start = VolumePath::of_names(&names[..depth]);
        let found = tree.search(&start, LastLink::Follow, at).await?.found;
        if let [only] = &found[..] {
            let all = [only.lifetime.path.names(), names[depth..].to_vec()].concat();
            return Ok(VolumePath::of_names(&all));
        }
    }
    Ok(typed.clone())
}

struct Probe<'a> {
    data: &'a PastData,
    tree: &'a Tree<'a>,
    at: Ts,
    dir: &'a Path,
}

impl Probe<'_> {
    /// Returns the folder that is mounted, or why the mount cannot be used.
    async fn root(
        &self,
        mount: &Mount,
        path: &VolumePath,
    ) -> Result<Result<Node, String>, Failure> {
        let names = path.names();
        if mount.is_read_only {
            return Ok(Err("the mount is read-only".to_owned()));
        }
        if mount.is_verified {
            let root = self.tree.find(&mount.folder).await?;
            let contains = names.starts_with(&mount.folder.names());
            return Ok(root.filter(|_| contains).ok_or_else(|| {
                format!(
                    "the mount shows only {}, which does not contain {path}",
                    mount.folder
                )
            }));
        }
        let mut roots = Vec::new();
        for depth in 0..=names.len() {
            let folder = VolumePath::of_names(&names[..depth]);
            if let Some(folder) = self.tree.find(&folder).await?
                && self.is_mounted(&folder, names.get(depth).copied()).await?
            {
                roots.push(folder);
            }
        }
        Ok(roots.pop().filter(|_| roots.is_empty()).ok_or_else(|| {
            format!(
                "this user cannot read the settings of the mount, and its files do not show that it is the volume {:?} and contains {path}",
                self.tree.volume()
            )
        }))
    }

    /// Compares inodes, and times to the nanosecond. `next`: a name to look at, even if the mount point cannot be listed.
    async fn is_mounted(&self, folder: &Node, next: Option<&[u8]>) -> Result<bool, Failure> {
        let (Ok(live), Some((archived, changed))) =
            (fs::metadata(self.dir), self.archived(folder.inode).await?)
        else {
            return Ok(false);
        };
        if is_exactly(change_time(&live), changed) {
            return Ok(true);
        }
        // By default, the access time stays that of the creation.
        let is_same = |live: (i64, i64), archived: Time| live == (archived.0, archived.1.into());
        if !is_same(access_time(&live), time_of(archived.accessed)) {
            return Ok(false);
        }
        let listed = fs::read_dir(self.dir).into_iter().flatten().flatten();
        let mut names: Vec<_> = listed.take(MAX_PROBES).map(|it| it.file_name()).collect();
        names.extend(next.map(|name| OsStr::from_bytes(name).to_owned()));
        for name in names {
            if let Ok(live) = fs::symlink_metadata(self.dir.join(&name))
                && let Some(node) = self.tree.find(&folder.path.join(name.as_bytes())).await?
                && node.inode == live.ino()
                && let Some((archived, changed)) = self.archived(node.inode).await?
                && (is_exactly(change_time(&live), changed)
                    || is_exactly(access_time(&live), time_of(archived.accessed)))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn archived(&self, inode: u64) -> Result<Option<(Attributes, Time)>, Failure> {
        let mut found = attributes(self.data, self.tree.volume(), &[inode], self.at).await?;
        Ok(found.remove(&inode))
    }
}

fn change_time(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}

fn access_time(file: &Metadata) -> (i64, i64) {
    (file.atime(), file.atime_nsec())
}

/// Whole seconds may be equal by chance.
fn is_exactly(live: (i64, i64), (seconds, nanoseconds): Time) -> bool {
    nanoseconds != 0 && live == (seconds, nanoseconds.into())
}
