//! Copies files of the past to local paths, and checks them. `volumes recover` and `volumes undo` use it.
//!
//! JuiceFS is never given a real name. It reads a volume in which each file that is being copied has a number, its recorded length and
//! its recorded slices ([`stand_in`]). So the contents cannot depend on the name, and each file can be of another point in time.

use std::cell::Cell;
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::stream::{self, StreamExt as _};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::staged_view::StagedView;
use pitr_volume::keys::{Kind, ROOT_INODE};
use pitr_volume::slices::CHUNK_BYTES;
use pitr_volume::stand_in;
use tempfile::TempDir;

use super::certificates::Certificates;
use super::client::{Client, Connection};
use super::destination::{Destination, Inode, Placed, ReadContents};
use super::permissions::User;
use crate::diff::Differences;
use crate::model::tree::{Node, Tree};

/// Names and chunks that are copied as one batch. It is large, so that few threads are idle at its end.
pub(crate) const BATCH_NAMES: usize = 4096;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);
const DENIED: &str = "its permissions, or those of a folder above it, deny this user access; \
                      run the command as its owner or as root";

/// A name of a file, link or device, and where it is copied to.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    /// Any point in time of the log.
    pub at: Ts,
    /// What had the name then, with its attributes.
    pub node: Node,
    /// Its folder must exist.
    pub path: PathBuf,
}

/// Gets the result for each name. An error ends the copy.
pub(crate) type Done<'a> = &'a mut dyn FnMut(Wanted, io::Result<Placed>) -> Result<(), Failure>;

/// Gets the bytes that are done since its last call, in whichever way. They add up to the [`bytes_of`] all names.
pub(crate) type Advance<'a> = &'a dyn Fn(u64);

/// The `juicefs` process and its metadata server, which end when this is dropped.
pub(crate) struct Reader<'a> {
    /// At the end of the log.
    tree: Tree<'a>,
    latest: Ts,
    setting: Vec<u8>,
    user: User,
    threads: usize,
    last_stand_in: u64,
    // These are dropped in this order.
    client: Client,
    view: StagedView,
    _certificates: Certificates,
    _dir: TempDir,
}

/// One version of an inode, and its names.
struct Job {
    inode: Inode,
    names: Vec<Wanted>,
    /// The user could read it under one of the names.
    is_readable: bool,
}

impl<'a> Reader<'a> {
    /// Starts the program `juicefs` for the volume as it was at `at`. It changes nothing, so call it before the first change.
    pub async fn start(
        log: &'a Differences,
        volume: &str,
        at: Ts,
        juicefs: &OsStr,
        threads: usize,
    ) -> Result<Self, Failure> {
        let (latest, scratch) = (log.moments()[1], log.data().scratch_dir());
        let tree = Tree::new(log.data(), volume, latest);
        let setting = tree.at(at).setting_for(latest).await?;
        let certificates = Certificates::create(scratch)
            .map_err(|error| Failure::of_path(Code::BadTempDir, scratch, error))?;
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(scratch)
            .map_err(|error| Failure::of_path(Code::BadTempDir, scratch, error))?;
        let view = StagedView::start(dir.path(), certificates.security.clone())?;
        view.stage(&stand_in::empty_volume(volume, setting.clone()))?;
        let tls = certificates.parameters();
        let client = Client::start(juicefs, view.address(), volume, tls, scratch).await?;
        Ok(Reader {
            tree,
            latest,
            setting,
            user: User::current(),
            threads: threads.max(1),
            last_stand_in: ROOT_INODE,
            client,
            view,
            _certificates: certificates,
            _dir: dir,
        })
    }

    /// Copies names in parallel. Those of one inode become hard links, also across calls with the same destination.
    pub async fn copy(
        &mut self,
        names: Vec<Wanted>,
        destination: &Arc<Destination>,
        done: Done<'_>,
        advance: Advance<'_>,
    ) -> Result<(), Failure> {
        let (mut batch, mut weight) = (Vec::new(), 0);
        for name in names {
            if name.node.attributes.is_none() || name.node.kind == Kind::Folder {
                let error = io::Error::other("the archive has no file under this name");
                done(name, Err(error))?;
                continue;
            }
            weight += 1 + bytes_of(&name.node) / CHUNK_BYTES;
            batch.push(name);
            if weight >= BATCH_NAMES as u64 {
                self.copy_batch(std::mem::take(&mut batch), destination, &mut *done, advance)
                    .await?;
                weight = 0;
            }
        }
        self.copy_batch(batch, destination, done, advance).await
    }

    async fn copy_batch(
        &mut self,
        names: Vec<Wanted>,
        destination: &Arc<Destination>,
        done: Done<'_>,
        advance: Advance<'_>,
    ) -> Result<(), Failure> {
        let (mut staged, mut tasks) = (Vec::new(), Vec::new());
        let unreported = Arc::new(AtomicU64::new(0));
        for job in self.jobs_of(names).await? {
            self.last_stand_in += 1;
            let (number, inode) = (self.last_stand_in, &job.inode);
            if job.is_readable && !inode.data.is_empty() {
                let (volume, length) = (self.tree.volume(), inode.attributes.length);
                staged.extend(stand_in::file(volume, number, length, &inode.chunks));
            }
            let (destination, connection) = (destination.clone(), self.client.connection.clone());
            let progress = unreported.clone();
            tasks.push(move || {
                job.run(
                    &destination,
                    &connection,
                    &stand_in::name(number),
                    &progress,
                )
            });
        }
        self.view.stage(&staged)?;
        let mut results = stream::iter(tasks)
            .map(tokio::task::spawn_blocking)
            .buffer_unordered(self.threads);
        loop {
            let next = tokio::time::timeout(PROGRESS_INTERVAL, results.next()).await;
            advance(unreported.swap(0, Relaxed));
            let names = match next {
                Ok(Some(names)) => names,
                Ok(None) => break,
                Err(_) => continue,
            };
            for (name, placed) in names.map_err(Failure::internal)? {
                if placed.is_err()
                    && let Some(why) = self.client.why_ended()
                {
                    let what = format!("juicefs exited: {why}");
                    return Err(Failure::new(Code::RecoveredInPart, what));
                }
                done(name, placed)?;
            }
        }
        self.view.unstage(&staged)
    }

    /// Groups names by the version of their inode. Hard links that were deleted one after the other are wanted at different times.
    async fn jobs_of(&self, names: Vec<Wanted>) -> Result<Vec<Job>, Failure> {
        let mut times = BTreeMap::<Ts, BTreeMap<u64, Vec<Wanted>>>::new();
        for name in names {
            let inodes = times.entry(name.at).or_default();
            inodes.entry(name.node.inode).or_default().push(name);
        }
        let (mut jobs, mut positions) = (Vec::<Job>::new(), HashMap::new());
        for (at, inodes) in times {
            let tree = self.tree.at(at);
            if tree.setting_for(self.latest).await? != self.setting {
                let what = format!(
                    "the volume {:?} was formatted again before {}",
                    tree.volume(),
                    time::line(at)
                );
                return Err(Failure::new(Code::BadTime, what)
                    .action("recover the files of each volume with a separate command"));
            }
            let described = describe(&tree, inodes.values().map(|names| &names[0].node)).await?;
            let mut searchable = HashMap::new();
            for (names, inode) in inodes.into_values().zip(described) {
                let mut is_readable = false;
                for name in &names {
                    let (user, folder) = (&self.user, name.node.folder);
                    is_readable |= user.may_read(&inode)
                        && user.may_reach(&tree, folder, &mut searchable).await?;
                }
                let position = *positions.entry(inode.version()).or_insert(jobs.len());
                if let Some(job) = jobs.get_mut(position) {
                    job.names.extend(names);
                    job.is_readable |= is_readable;
                    // One of the names may have been the only one at its time.
                    job.inode.attributes.links = job.inode.attributes.links.max(2);
                } else {
                    jobs.push(Job {
                        inode,
                        names,
                        is_readable,
                    });
                }
            }
        }
        Ok(jobs)
    }
}

impl Job {
    /// Blocks. `stand_in`: the name under which JuiceFS has the contents. The bytes of all names are added to `progress` as they are read.
    fn run(
        mut self,
        destination: &Destination,
        connection: &Connection,
        stand_in: &str,
        progress: &AtomicU64,
    ) -> Vec<(Wanted, io::Result<Placed>)> {
        if self.names.len() > 1 {
            // A name that has survived comes first, so that the others are linked to it.
            self.names
                .sort_by_cached_key(|name| name.path.symlink_metadata().is_err());
        }
        let is_readable = self.is_readable;
        // A file may be read twice, to compare it and to copy it; holes and hard links are not read at all.
        let uncounted = Cell::new(
            self.names
                .iter()
                .map(|name| bytes_of(&name.node))
                .sum::<u64>(),
        );
        let count = |bytes: u64| {
            let bytes = bytes.min(uncounted.get());
            uncounted.set(uncounted.get() - bytes);
            progress.fetch_add(bytes, Relaxed);
        };
        let contents: ReadContents<'_> = &|range, write| {
            if !is_readable {
                return Err(io::Error::other(DENIED));
            }
            connection.read(stand_in, range, &mut |data| {
                count(data.len() as u64);
                write(data)
            })
        };
        let mut results = Vec::new();
        for name in self.names {
            let placed = destination.place(&self.inode, &name.path, contents);
            results.push((name, placed));
        }
        count(u64::MAX);
        results
    }
}

/// The bytes that copying a name reads.
pub(crate) fn bytes_of(node: &Node) -> u64 {
    node.attributes
        .filter(|_| node.kind == Kind::File)
        .map_or(0, |attributes| attributes.length)
}

/// Reads the rest of what the archive has of different inodes. Nodes without attributes are omitted.
pub(crate) async fn describe(
    tree: &Tree<'_>,
    nodes: impl Iterator<Item = &Node>,
) -> Result<Vec<Inode>, Failure> {
    let inodes: Vec<_> = nodes
        .filter_map(|node| Some((node.inode, node.attributes?)))
        .collect();
    let files: Vec<_> = inodes
        .iter()
        .filter(|(_, attributes)| attributes.kind == Kind::File && attributes.length > 0)
        .map(|(number, _)| *number)
        .collect();
    let mut chunks = tree.chunks(&files).await?;
    let (extended, mut described) = (tree.extended_attributes(&inodes).await?, Vec::new());
    for ((number, attributes), extended) in inodes.into_iter().zip(extended) {
        let target = match attributes.kind {
            Kind::Link => tree.link_target(number).await?,
            _ => None,
        };
        let length = if attributes.kind == Kind::File {
            attributes.length
        } else {
            0
        };
        described.push(Inode {
            data: tree.data_ranges(number, length).await?,
            chunks: chunks.remove(&number).unwrap_or_default(),
            number,
            attributes,
            extended,
            target: target.unwrap_or_default(),
        });
    }
    Ok(described)
}
