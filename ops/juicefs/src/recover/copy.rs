//! Walks the trees of a recovery: creates the folders, has the files copied, and sets the attributes of the folders last.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use xxhash_rust::xxh3::xxh3_64;

use super::destination::{Destination, Inode, Placed, set_attributes};
use super::location::Location;
use super::reader::{BATCH_NAMES, Reader, Wanted, bytes_of, describe};
use super::selection::Selected;
use super::work_dir::{WorkDir, cannot_write};
use super::{Event, Problem, Request, Tally};
use crate::contents::check::State;
use crate::model::spelling::Speller;
use crate::model::tree::{Node, Tree};

const OWNER_SEARCH: u16 = 0o100;

/// Copies the selected folders and files.
pub(super) struct Copier<'a> {
    request: &'a Request,
    tree: &'a Tree<'a>,
    selected: &'a Selected,
    location: &'a Location,
    work: WorkDir,
    destination: Arc<Destination>,
    events: &'a dyn Fn(Event<'_>),
    /// Folders that the recovery has created, as in [`WorkDir::folders`].
    created: HashSet<u64>,
    /// Folders that it could not create, and why.
    blocked: HashMap<VolumePath, Problem>,
    speller: Speller<'a>,
    /// The problems of one batch, until [`Copier::show_problems`].
    problems: Vec<(VolumePath, Problem)>,
    tally: Tally,
}

impl<'a> Copier<'a> {
    pub fn new(
        request: &'a Request,
        tree: &'a Tree<'a>,
        selected: &'a Selected,
        location: &'a Location,
        work: WorkDir,
        speller: Speller<'a>,
        events: &'a dyn Fn(Event<'_>),
    ) -> Self {
        let destination = Destination::new(&work.path, request.overwrites);
        Copier {
            request,
            tree,
            selected,
            location,
            created: work.folders.earlier.clone(),
            destination: Arc::new(destination.recording(work.files.clone())),
            work,
            events,
            blocked: HashMap::new(),
            speller,
            problems: Vec::new(),
            tally: Tally::default(),
        }
    }

    /// Copies every name, except for the files in `unusable`.
    pub async fn copy(
        &mut self,
        reader: &mut Reader<'_>,
        unusable: &HashMap<VolumePath, State>,
    ) -> Result<(), Failure> {
        let selected = self.selected;
        // These come before any file, so that no file or link of another point in time takes the place of one.
        for (_, folder) in &selected.folders_above {
            if let Some(problem) = self.create_folder(folder)? {
                self.blocked.insert(folder.path.clone(), problem);
            }
        }
        let (mut walk, mut batch) = (selected.forest.walk(self.tree), Vec::new());
        while let Some((at, nodes)) = walk.next().await? {
            for node in nodes {
                let problem = match unusable.get(&node.path) {
                    Some(state) => Some(Problem::Contents(*state)),
                    None if node.attributes.is_none() => Some(Problem::Contents(State::Lost)),
                    None if node.kind == Kind::Folder => self.create_folder(&node)?,
                    None => self.obstacle(&node),
                };
                match problem {
                    Some(problem) => {
                        (self.events)(Event::Progress(0, bytes_of(&node)));
                        self.report(&node, problem);
                    }
                    None if node.kind == Kind::Folder => self.tally.folders += 1,
                    None => {
                        let path = self.path_of(&node);
                        batch.push(Wanted { at, node, path });
                    }
                }
            }
            self.show_problems().await?;
            if batch.len() >= BATCH_NAMES {
                self.copy_batch(reader, std::mem::take(&mut batch)).await?;
            }
        }
        self.copy_batch(reader, batch).await
    }

    fn obstacle(&self, node: &Node) -> Option<Problem> {
        if self.path_of(node) == self.work.path {
            return Some(Problem::Exists);
        }
        self.blocked.get(&node.path.parent()).cloned()
    }

    /// Returns why there is no such folder in the destination afterwards.
    fn create_folder(&mut self, node: &Node) -> Result<Option<Problem>, Failure> {
        if let Some(problem) = self.obstacle(node) {
            return Ok(Some(problem));
        }
        let (path, is_top) = (self.path_of(node), node.path == self.selected.base);
        let mut create = || -> io::Result<bool> {
            let is_new = if is_top {
                Some(self.work.is_destination_new)
            } else {
                self.destination.prepare_folder(&path)?
            };
            if is_new == Some(true) {
                self.work.folders.add(digest_of(node))?;
                self.created.insert(digest_of(node));
                // Nobody else may read it before it has its permissions.
                DirBuilder::new()
                    .mode(0o700)
                    .recursive(is_top)
                    .create(&path)?;
            }
            Ok(is_new.is_some())
        };
        match create() {
            Ok(exists) => Ok((!exists).then_some(Problem::Exists)),
            Err(error) => self.problem_of(&error).map(Some),
        }
    }

    async fn copy_batch(
        &mut self,
        reader: &mut Reader<'_>,
        batch: Vec<Wanted>,
    ) -> Result<(), Failure> {
        let destination = self.destination.clone();
        let events = self.events;
        let advance = |bytes| events(Event::Progress(0, bytes));
        let mut count = |name: Wanted, placed: io::Result<Placed>| self.count(&name.node, placed);
        let copied = reader.copy(batch, &destination, &mut count, &advance).await;
        copied.and(self.show_problems().await)
    }

    async fn show_problems(&mut self) -> Result<(), Failure> {
        for (path, problem) in std::mem::take(&mut self.problems) {
            let text = self.speller.text(&path).await?;
            (self.events)(Event::Problem(&text, &problem));
        }
        Ok(())
    }

    fn count(&mut self, node: &Node, placed: io::Result<Placed>) -> Result<(), Failure> {
        let has_attributes = match placed {
            Ok(Placed::Copied(has_attributes)) => {
                self.tally.copied += 1;
                self.tally.bytes += bytes_of(node);
                has_attributes
            }
            Ok(Placed::Unchanged(has_attributes)) => {
                self.tally.unchanged += 1;
                has_attributes
            }
            Ok(Placed::Conflict) => {
                self.report(node, Problem::Exists);
                return Ok(());
            }
            Err(error) => return self.fail(node, &error),
        };
        self.tally.without_attributes += u64::from(!has_attributes);
        (self.events)(Event::Progress(1, 0));
        Ok(())
    }

    /// Sets the attributes of the folders and makes everything durable. The work directory stays if a repetition may get further.
    pub async fn finish(mut self) -> Result<Tally, Failure> {
        let selected = self.selected;
        let mut above: HashMap<_, _> = selected
            .folders_above
            .iter()
            .filter(|(_, folder)| self.has_created(folder))
            .map(|(at, folder)| (&folder.path, (*at, folder)))
            .collect();
        let (mut walk, mut last) = (selected.forest.walk(self.tree), Vec::new());
        while let Some((at, mut nodes)) = walk.next_names().await? {
            nodes.retain(|node| {
                node.kind == Kind::Folder && (self.request.overwrites || self.has_created(node))
            });
            for node in &nodes {
                above.remove(&node.path);
            }
            self.finish_folders(at, nodes, &mut last).await?;
        }
        let mut times = BTreeMap::<Ts, Vec<Node>>::new();
        for (at, folder) in above.into_values() {
            times.entry(at).or_default().push(folder.clone());
        }
        for (at, nodes) in times {
            self.finish_folders(at, nodes, &mut last).await?;
        }
        last.sort_unstable_by(|a, b| b.0.path.cmp(&a.0.path));
        let top = last.pop_if(|(node, _)| node.path == selected.base);
        for (node, inode) in &last {
            self.finish_folder(node, inode)?;
        }
        self.show_problems().await?;
        let root = &self.location.dir;
        let end = || {
            rustix::fs::syncfs(File::open(root)?)?;
            if self.tally.failed > 0 {
                return Ok(true);
            }
            drop(self.destination);
            self.work.remove()?;
            // The destination itself may be a symbolic link.
            top.map_or(Ok(true), |(_, top)| {
                set_attributes(&root.canonicalize()?, &top)
            })
        };
        let is_complete = end().map_err(|error| cannot_write(root, &error))?;
        self.tally.without_attributes += u64::from(!is_complete);
        Ok(self.tally)
    }

    /// Leaves to `last` the destination itself, and the folders below which only root could reach anything afterwards.
    async fn finish_folders(
        &mut self,
        at: Ts,
        mut nodes: Vec<Node>,
        last: &mut Vec<(Node, Inode)>,
    ) -> Result<(), Failure> {
        let tree = self.tree.at(at);
        tree.fill_attributes(&mut nodes).await?;
        nodes.retain(|node| node.attributes.is_some() && !self.blocked.contains_key(&node.path));
        let inodes = describe(&tree, nodes.iter()).await?;
        for (node, inode) in nodes.into_iter().zip(inodes) {
            if node.path == self.selected.base || inode.attributes.mode & OWNER_SEARCH == 0 {
                last.push((node, inode));
            } else {
                self.finish_folder(&node, &inode)?;
            }
        }
        self.show_problems().await
    }

    fn finish_folder(&mut self, node: &Node, inode: &Inode) -> Result<(), Failure> {
        match set_attributes(&self.path_of(node), inode) {
            Ok(is_complete) => self.tally.without_attributes += u64::from(!is_complete),
            Err(error) => self.fail(node, &error)?,
        }
        Ok(())
    }

    fn has_created(&self, folder: &Node) -> bool {
        self.created.contains(&digest_of(folder)) || self.created.contains(&folder.inode)
    }

    fn path_of(&self, node: &Node) -> PathBuf {
        let names = node.path.names().into_iter();
        names
            .skip(self.selected.base.names().len())
            .fold(self.location.top.clone(), |path, name| {
                path.join(OsStr::from_bytes(name))
            })
    }

    /// Ends the recovery if the same would happen to every other file.
    fn problem_of(&self, error: &io::Error) -> Result<Problem, Failure> {
        if matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
        ) {
            return Err(cannot_write(&self.request.destination, error));
        }
        Ok(Problem::Failed(error.to_string()))
    }

    fn fail(&mut self, node: &Node, error: &io::Error) -> Result<(), Failure> {
        let problem = self.problem_of(error)?;
        self.report(node, problem);
        Ok(())
    }

    fn report(&mut self, node: &Node, problem: Problem) {
        self.tally.add(&problem);
        self.problems.push((node.path.clone(), problem.clone()));
        if node.kind == Kind::Folder {
            self.blocked.insert(node.path.clone(), problem);
        } else {
            (self.events)(Event::Progress(1, 0));
        }
    }
}

/// Identifies a folder in the destination. Its inode would not: it may have had several paths.
fn digest_of(folder: &Node) -> u64 {
    xxh3_64(folder.path.as_bytes())
}
