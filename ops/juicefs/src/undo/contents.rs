//! Checks the contents that an undo needs in the bucket, and copies them into its folder.

use std::collections::{HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_volume::keys::Kind;

use super::changes::Changes;
use super::mounted::Handle;
use super::plan::{Problem, staged_name};
use super::planner::Staged;
use super::{Event, Request, Tally, cannot_write};
use crate::contents::check::State;
use crate::diff::Differences;
use crate::model::forest::Forest;
use crate::model::tree::{Node, Tree};
use crate::recover::availability::Availability;
use crate::recover::destination::{Destination, Placed};
use crate::recover::reader::{BATCH_NAMES, Reader, Wanted, bytes_of};

/// Files as they were before a burst.
pub(super) struct Copies<'a> {
    log: &'a Differences,
    volume: &'a str,
    at: Ts,
    /// Each with the position of its item.
    nodes: Vec<(usize, Node)>,
    availability: Availability<'a>,
}

impl<'a> Copies<'a> {
    /// Changes nothing. `items`: positions in [`Changes::items`].
    pub async fn check(
        request: &Request,
        log: &'a Differences,
        volume: &'a str,
        changes: &Changes,
        items: Vec<usize>,
        events: &dyn Fn(Event<'_>),
    ) -> Result<Self, Failure> {
        let at = log.moments()[0];
        let node = |position: usize| {
            let item = &changes.items[position];
            let (object, name) = (changes.object(item), item.to.as_ref()?);
            let node = Node {
                path: name.path.clone(),
                kind: object.kind,
                inode: object.inode,
                folder: name.slot.folder,
                attributes: None,
            };
            Some((position, node))
        };
        let (items, mut nodes): (Vec<_>, Vec<_>) = items.into_iter().filter_map(node).unzip();
        let tree = Tree::new(log.data(), volume, at);
        for page in nodes.chunks_mut(BATCH_NAMES) {
            tree.fill_attributes(page).await?;
        }
        let files = nodes.iter().filter(|node| node.kind == Kind::File);
        let forest = Arc::new(Forest::new(files.map(|it| (at, it.clone())).collect()));
        let warn = |text: &str| events(Event::Warning(text));
        Ok(Copies {
            log,
            volume,
            at,
            nodes: items.into_iter().zip(nodes).collect(),
            availability: Availability::check(log, volume, forest, &request.bucket, &warn).await?,
        })
    }

    /// The items that cannot be copied now.
    pub fn unusable(&self) -> Vec<(usize, State)> {
        let states = &self.availability.unusable;
        (self.nodes.iter())
            .filter_map(|(item, node)| Some((*item, *states.get(&node.path)?)))
            .collect()
    }

    /// Omits items that were staged in another way. Returns whether any are left.
    pub fn omit(&mut self, items: &HashSet<usize>) -> bool {
        self.nodes.retain(|(item, _)| !items.contains(item));
        !self.nodes.is_empty()
    }

    /// Copies into `dir`, and adds what fails to `staged`. `shown_for`: the name under which undeleted objects are recorded.
    pub async fn copy(
        mut self,
        request: &Request,
        changes: &Changes,
        (dir, shown_for): (&Handle, &str),
        staged: &mut Staged,
        tally: &mut Tally,
        events: &dyn Fn(Event<'_>),
    ) -> Result<(), Failure> {
        let (program, threads) = (&request.juicefs, request.threads);
        let mut reader = Reader::start(self.log, self.volume, self.at, program, threads).await?;
        let warn = |text: &str| events(Event::Warning(text));
        let objects = self.availability.undelete(shown_for, &warn).await?;
        if objects > 0 {
            events(Event::Undeleted(objects));
        }
        let (mut keys, mut wanted) = (HashMap::<PathBuf, u64>::new(), Vec::new());
        for (item, node) in self.nodes {
            let key = changes.items[item].key;
            if let Some(state) = self.availability.unusable.get(&node.path) {
                staged.insert(key, Err(Problem::Contents(*state)));
                continue;
            }
            let (at, path) = (self.at, dir.local_of(staged_name(key)));
            keys.insert(path.clone(), key);
            wanted.push(Wanted { at, node, path });
        }
        let bytes = wanted.iter().map(|it| bytes_of(&it.node)).sum();
        events(Event::Copying(wanted.len() as u64, bytes));

        let mut done = |name: Wanted, placed: io::Result<Placed>| {
            let error = match placed {
                Ok(Placed::Copied(has_attributes) | Placed::Unchanged(has_attributes)) => {
                    tally.without_attributes += u64::from(!has_attributes);
                    None
                }
                Ok(Placed::Conflict) => Some("the undo folder has another file for it".to_owned()),
                Err(error) if is_fatal(&error) => return Err(cannot_write(&dir.path, &error)),
                Err(error) => Some(error.to_string()),
            };
            if let (Some(error), Some(key)) = (error, keys.get(&name.path)) {
                staged.insert(*key, Err(Problem::Failed(error)));
            }
            Ok(())
        };
        let destination = Arc::new(Destination::new(&dir.local(), false));
        let advance = |bytes| events(Event::Copied(bytes));
        reader
            .copy(wanted, &destination, &mut done, &advance)
            .await?;
        self.availability.hide(shown_for, &warn).await;
        Ok(())
    }
}

/// Whether the same would happen to every other file.
fn is_fatal(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
    )
}
