//! Selects what [`Mode::Exact`](super::Mode::Exact) undoes: every change of a period at and below a path, whatever its cause.

use std::collections::BTreeSet;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_volume::keys::{self, Attributes, Key, TRASH_INODE};
use pitr_volume::path::VolumePath;

use super::MAX_NAMES;
use super::archive::is_working_path;
use super::plan::Slot;
use crate::bursts::places;
use crate::diff::Differences;
use crate::model::names::Names;
use crate::model::tree::Tree;

/// The names that a rollback decides about.
pub(super) struct Scope<'a> {
    paths: &'a [VolumePath],
    /// At the start of the period, and at its end.
    names: [Names<'a>; 2],
}

impl<'a> Scope<'a> {
    pub fn new(
        log: &'a Differences,
        volume: &str,
        paths: &'a [VolumePath],
        period: [Ts; 2],
    ) -> Self {
        let names = period.map(|at| Names::new(Tree::new(log.data(), volume, at)));
        Scope { paths, names }
    }

    /// Whether a name is at or below a path once the folders that existed at the start are back in their places.
    pub async fn contains(&mut self, slot: &Slot) -> Result<bool, Failure> {
        let (mut folder, mut below) = (slot.folder, vec![slot.name.0.clone()]);
        loop {
            if let Some(above) = self.names[0].of_folder(folder).await? {
                let path = below.iter().rev().fold(above, |path, name| path.join(name));
                let is_inside =
                    |top: &VolumePath| places::contains(top.as_bytes(), path.as_bytes());
                return Ok(self.paths.iter().any(is_inside) && !is_working_path(&path));
            }
            let Some(name) = self.names[1].of(folder).await?.pop() else {
                return Ok(false);
            };
            below.push(name.name);
            folder = name.folder;
        }
    }

    async fn has_name_of(&mut self, inode: u64) -> Result<bool, Failure> {
        for side in 0..2 {
            for name in self.names[side].of(inode).await? {
                if self.contains(&Slot::new(name.folder, &name.name)).await? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// A rollback renames nothing above its path, so it could not bring that path back. `trees`: at the start and at the end.
    async fn refuse_renamed_parents(&mut self, trees: [Tree<'_>; 2]) -> Result<(), Failure> {
        let parents = self.paths.iter().flat_map(|path| {
            let names = path.names();
            (1..names.len()).map(move |depth| VolumePath::of_names(&names[..depth]))
        });
        for above in parents {
            for (side, tree) in trees.iter().enumerate() {
                let Some(folder) = tree.find(&above).await? else {
                    continue;
                };
                let other = self.names[1 - side].of_folder(folder.inode).await?;
                if let Some(other) = other.filter(|other| *other != above) {
                    let [old, new] = if side == 0 {
                        [&above, &other]
                    } else {
                        [&other, &above]
                    };
                    let what = format!("{old} has since been renamed to {new}");
                    return Err(Failure::new(Code::BadArguments, what)
                        .effect("nothing was changed")
                        .action(format!("specify {above} as the path, or undo that rename first without `--exact`")));
                }
            }
        }
        Ok(())
    }
}

/// Returns the inodes that have changed in a period and have a name in its [`Scope`], sorted.
pub(super) async fn changed_inodes(
    log: &Differences,
    volume: &str,
    paths: &[VolumePath],
    period: [Ts; 2],
) -> Result<Vec<u64>, Failure> {
    let mut scope = Scope::new(log, volume, paths, period);
    let trees = period.map(|at| Tree::new(log.data(), volume, at));
    scope.refuse_renamed_parents(trees).await?;
    let (mut scan, mut found) = (
        log.data().changes(log.changed_ranges(), period),
        BTreeSet::new(),
    );
    while let Some(entries) = scan.next().await? {
        let mut inodes = BTreeSet::new();
        for entry in &entries {
            let values = (entry.found.each_ref()).map(|it| it.as_ref()?.value.as_deref());
            if let Some((_, key)) = Key::of_volume(&entry.key).filter(|_| values[0] != values[1]) {
                inodes.extend(inodes_of(key, values));
            }
        }
        inodes.retain(|inode| *inode < TRASH_INODE && !found.contains(inode));
        let inodes = Vec::from_iter(inodes);
        for names in &mut scope.names {
            names.prefetch(&inodes).await?;
        }
        for inode in inodes {
            found.extend(scope.has_name_of(inode).await?.then_some(inode));
        }
        if found.len() > MAX_NAMES {
            return Err(super::too_many_names());
        }
    }
    Ok(found.into_iter().collect())
}

/// The inodes that a change of a key affects. Reading a file is no change.
fn inodes_of(key: Key<'_>, values: [Option<&[u8]>; 2]) -> Vec<u64> {
    match key {
        Key::Entry { .. } => (values.into_iter().flatten().filter_map(keys::entry))
            .map(|(_, inode)| inode)
            .collect(),
        Key::Attributes { inode } => match values.map(|it| it.and_then(Attributes::parse)) {
            [Some(old), Some(new @ Attributes { accessed, .. })]
                if new == (Attributes { accessed, ..old }) =>
            {
                Vec::new()
            }
            _ => vec![inode],
        },
        Key::Content { inode, .. } => vec![inode],
        Key::Parent { .. } | Key::Usage { .. } | Key::Other => Vec::new(),
    }
}
