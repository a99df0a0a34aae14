//! Walks the tree of a recovery: creates the folders, copies the files in parallel, and sets the attributes of the folders last.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use futures::stream::{self, StreamExt as _};
use pitr_failure::{Code, Failure};
use pitr_volume::keys::Kind;

use super::client::Client;
use super::destination::{Destination, Inode, Placed, set_attributes};
use super::location::Location;
use super::work_dir::{WorkDir, cannot_write};
use super::{Event, Problem, Request, Tally};
use crate::contents::check::State;
use crate::model::tree::{Node, Tree};

/// Inodes that are collected before they are copied, so that small folders keep all threads busy.
const BATCH_INODES: usize = 4096;
const OWNER_SEARCH: u16 = 0o100;

/// The bytes that copying a name reads.
pub(super) fn bytes_of(node: &Node) -> u64 {
    node.attributes
        .filter(|_| node.kind == Kind::File)
        .map_or(0, |attributes| attributes.length)
}

/// Copies a folder or file.
pub(super) struct Copier<'a> {
    request: &'a Request,
    tree: &'a Tree<'a>,
    top: &'a Node,
    location: Location,
    work: WorkDir,
    client: Client,
    events: &'a dyn Fn(Event<'_>),
    /// Folders that the recovery has created.
    created: HashSet<u64>,
    /// Folders that it could not create, and why.
    blocked: HashMap<u64, Problem>,
    tally: Tally,
}

impl<'a> Copier<'a> {
    pub fn new(
        request: &'a Request,
        tree: &'a Tree<'a>,
        top: &'a Node,
        work: WorkDir,
        client: Client,
        events: &'a dyn Fn(Event<'_>),
    ) -> Self {
        Copier {
            request,
            tree,
            top,
            location: Location::of(request, top.kind == Kind::Folder),
            created: work.folders.earlier.clone(),
            work,
            client,
            events,
            blocked: HashMap::new(),
            tally: Tally::default(),
        }
    }

    /// Copies every name, except for the files in `unusable`.
    pub async fn copy(&mut self, unusable: &HashMap<u64, State>) -> Result<(), Failure> {
        let (mut walk, mut batch) = (
            self.tree.walk(self.top.clone()),
            BTreeMap::<_, Vec<_>>::new(),
        );
        while let Some(nodes) = walk.next().await? {
            for node in nodes {
                let problem = match (self.blocked.get(&node.folder), unusable.get(&node.inode)) {
                    (Some(problem), _) => Some(problem.clone()),
                    (_, Some(state)) => Some(Problem::Contents(*state)),
                    _ if node.attributes.is_none() => Some(Problem::Contents(State::Lost)),
                    _ if self.path_of(&node) == self.work.path => Some(Problem::Exists),
                    _ => None,
                };
                match problem {
                    Some(problem) => self.report(&node, problem),
                    None if node.kind == Kind::Folder => self.create_folder(&node)?,
                    None => batch.entry(node.inode).or_default().push(node),
                }
            }
            if batch.len() >= BATCH_INODES {
                self.copy_batch(std::mem::take(&mut batch)).await?;
            }
        }
        self.copy_batch(batch).await
    }

    fn create_folder(&mut self, node: &Node) -> Result<(), Failure> {
        let path = self.path_of(node);
        let mut create = || {
            let is_top = node == self.top;
            let is_new = if is_top {
                Some(self.work.is_destination_new)
            } else {
                self.destination().prepare_folder(&path)?
            };
            if is_new == Some(true) {
                self.work.folders.add(node.inode)?;
                self.created.insert(node.inode);
                // Nobody else may read it before it has its permissions.
                DirBuilder::new()
                    .mode(0o700)
                    .recursive(is_top)
                    .create(&path)?;
            }
            Ok(is_new.is_some())
        };
        match create() {
            Ok(true) => self.tally.folders += 1,
            Ok(false) => self.report(node, Problem::Exists),
            Err(error) => self.fail(node, &error)?,
        }
        Ok(())
    }

    async fn copy_batch(&mut self, batch: BTreeMap<u64, Vec<Node>>) -> Result<(), Failure> {
        let inodes = self.describe(batch.values().map(|names| &names[0])).await?;
        let jobs: Vec<_> = batch
            .into_values()
            .zip(inodes)
            .map(|(names, inode)| {
                let paths: Vec<_> = names.iter().map(|node| self.path_of(node)).collect();
                let (destination, reader) = (self.destination(), self.client.reader.clone());
                move || {
                    let place = |(node, path): (Node, PathBuf)| {
                        let placed = destination.place(&inode, &path, &|range, write| {
                            reader.read(&node.path, range, write)
                        });
                        (node, placed)
                    };
                    let mut names: Vec<_> = names.into_iter().zip(paths).collect();
                    if names.len() > 1 {
                        // A name that has survived comes first, so that the others are linked to it.
                        names.sort_by_cached_key(|(_, path)| path.symlink_metadata().is_err());
                    }
                    names.into_iter().map(place).collect::<Vec<_>>()
                }
            })
            .collect();
        let mut done = stream::iter(jobs)
            .map(tokio::task::spawn_blocking)
            .buffer_unordered(self.request.threads);
        while let Some(names) = done.next().await {
            for (node, placed) in
                names.map_err(|error| Failure::from_error(Code::Internal, &error))?
            {
                match placed {
                    Ok(Placed::Copied(has_attributes)) => {
                        self.tally.copied += 1;
                        self.tally.bytes += bytes_of(&node);
                        self.tally.without_attributes += u64::from(!has_attributes);
                        (self.events)(Event::Progress(1, bytes_of(&node)));
                    }
                    Ok(Placed::Unchanged(has_attributes)) => {
                        self.tally.without_attributes += u64::from(!has_attributes);
                        self.tally.unchanged += 1;
                        (self.events)(Event::Progress(1, bytes_of(&node)));
                    }
                    Ok(Placed::Conflict) => self.report(&node, Problem::Exists),
                    Err(error) => self.fail(&node, &error)?,
                }
            }
        }
        Ok(())
    }

    /// Sets the attributes of the folders and makes everything durable. The work directory stays if a repetition may get further.
    pub async fn finish(mut self) -> Result<Tally, Failure> {
        let (mut walk, mut top, mut closed) = (self.tree.walk(self.top.clone()), None, Vec::new());
        while let Some(mut nodes) = walk.next().await? {
            let is_set =
                |node: &Node| self.request.overwrites || self.created.contains(&node.inode);
            nodes.retain(|node| {
                node.kind == Kind::Folder && !self.blocked.contains_key(&node.inode) && is_set(node)
            });
            for (node, inode) in nodes.iter().zip(self.describe(nodes.iter()).await?) {
                if node == self.top {
                    top = Some(inode);
                } else if inode.attributes.mode & OWNER_SEARCH == 0 {
                    closed.push((node.clone(), inode));
                } else {
                    self.finish_folder(node, &inode)?;
                }
            }
        }
        // Only root could reach what is below these afterwards.
        for (node, inode) in closed.iter().rev() {
            self.finish_folder(node, inode)?;
        }
        let root = &self.location.dir;
        let end = || {
            rustix::fs::syncfs(File::open(root)?)?;
            if self.tally.failed > 0 {
                return Ok(true);
            }
            self.work.remove()?;
            // The destination itself may be a symbolic link.
            top.map_or(Ok(true), |top| set_attributes(&root.canonicalize()?, &top))
        };
        let is_complete = end().map_err(|error| cannot_write(root, &error))?;
        self.tally.without_attributes += u64::from(!is_complete);
        Ok(self.tally)
    }

    fn finish_folder(&mut self, node: &Node, inode: &Inode) -> Result<(), Failure> {
        match set_attributes(&self.path_of(node), inode) {
            Ok(is_complete) => self.tally.without_attributes += u64::from(!is_complete),
            Err(error) => self.fail(node, &error)?,
        }
        Ok(())
    }

    /// Reads the rest of what the archive has of different inodes, whose attributes are known.
    async fn describe(&self, nodes: impl Iterator<Item = &Node>) -> Result<Vec<Inode>, Failure> {
        let inodes: Vec<_> = nodes
            .filter_map(|node| Some((node.inode, node.attributes?)))
            .collect();
        let (extended, mut described) = (self.tree.extended_attributes(&inodes).await?, Vec::new());
        for ((number, attributes), extended) in inodes.into_iter().zip(extended) {
            let target = match attributes.kind {
                Kind::Link => self.tree.link_target(number).await?,
                _ => None,
            };
            let length = if attributes.kind == Kind::File {
                attributes.length
            } else {
                0
            };
            described.push(Inode {
                data: self.tree.data_ranges(number, length).await?,
                number,
                attributes,
                extended,
                target: target.unwrap_or_default(),
            });
        }
        Ok(described)
    }

    fn destination(&self) -> Destination {
        Destination {
            work: self.work.path.clone(),
            written: self.work.files.clone(),
            overwrites: self.request.overwrites,
        }
    }

    fn path_of(&self, node: &Node) -> PathBuf {
        let names = node
            .path
            .names()
            .into_iter()
            .skip(self.top.path.names().len());
        names.fold(self.location.top.clone(), |path, name| {
            path.join(OsStr::from_bytes(name))
        })
    }

    /// Ends the recovery if the same would happen to every other file.
    fn fail(&mut self, node: &Node, error: &io::Error) -> Result<(), Failure> {
        if matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
        ) {
            return Err(cannot_write(&self.request.destination, error));
        }
        if let Some(why) = self.client.why_ended() {
            return Err(Failure::new(
                Code::RecoveredInPart,
                format!("juicefs exited: {why}"),
            ));
        }
        self.report(node, Problem::Failed(error.to_string()));
        Ok(())
    }

    fn report(&mut self, node: &Node, problem: Problem) {
        *match problem {
            Problem::Contents(_) => &mut self.tally.lost,
            Problem::Exists => &mut self.tally.conflicts,
            Problem::Failed(_) => &mut self.tally.failed,
        } += 1;
        (self.events)(Event::Problem(&node.path, &problem));
        if node.kind == Kind::Folder {
            self.blocked.insert(node.inode, problem);
        } else {
            (self.events)(Event::Progress(1, bytes_of(node)));
        }
    }
}
