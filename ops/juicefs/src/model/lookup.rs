//! Turns a path that a user has typed into the stored one. Every command that takes a path begins here.
//!
//! - The exact bytes win. Otherwise a name may be stored in another Unicode form; if several forms fit, the path is refused.
//! - Symbolic links are followed as they were at that time.
//! - Before the path first existed and after it last existed, its folders stand for themselves under their other paths.

use std::collections::{BTreeSet, HashSet};

use pitr_failure::{Advice, Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_volume::keys::{Kind, ROOT_INODE};
use pitr_volume::path::{self, VolumePath};

use super::lifetimes::Lifetime;
use super::tree::{Node, Tree};
use super::{damaged, mounts, too_many_changes};

/// The limit of Linux for one path.
const MAX_LINKS: usize = 40;
/// Versions of the names in one path that are held in memory.
const MAX_STEPS: usize = 1_000_000;
const MAX_NOTES: usize = 10;
const OUTSIDE_ADVICE: &str =
    "the archive has only the files in the volume: specify a path from its root, without the link";

/// What a path means if its last name is a symbolic link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastLink {
    /// The target.
    Follow,
    /// The link itself. A note names the target.
    Keep,
}

/// What a typed path stood for at a point in time.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// It has the stored path, which [`Tree::find`] accepts.
    pub node: Node,
    /// Why the paths differ. Show each to the user.
    pub notes: Vec<String>,
}

/// What a typed path stood for during a period.
#[derive(Clone, Debug)]
pub struct Traced {
    /// It has the stored path.
    pub lifetime: Lifetime,
    /// The typed path did not exist then: one of its folders had another path.
    pub is_renamed: bool,
    /// Why the paths differ; see [`notes_of`].
    pub notes: Vec<String>,
    /// The stored form of each typed name.
    spelling: VolumePath,
}

/// Returns the first notes, without repetitions. Show each to the user.
pub fn notes_of<'t>(traced: impl IntoIterator<Item = &'t Traced>) -> Vec<String> {
    let mut seen = HashSet::new();
    traced
        .into_iter()
        .flat_map(|traced| &traced.notes)
        .filter(|note| seen.insert(*note))
        .take(MAX_NOTES)
        .cloned()
        .collect()
}

impl Tree<'_> {
    /// Returns what a typed path stood for at the time of the tree, and fails if there was nothing. Folders may be named by a path that
    /// they got later, up to `until`.
    pub async fn resolve(
        &self,
        typed: &VolumePath,
        last: LastLink,
        until: Ts,
    ) -> Result<Resolved, Failure> {
        let mut results = self.search(typed, last, self.at).await?;
        if results.found.is_empty() && results.obstacle.is_none() && until > self.at {
            results.found = self.search(typed, last, until).await?.found;
            results.found.retain(|it| it.lifetime.from == self.at);
        }
        let mut found = results.checked(self, typed, self.at).await?;
        if found.len() > 1 {
            let what = format!("{typed} did not exist yet, and several folders got its path later");
            return Err(ambiguous(what, found.iter().map(|it| &it.lifetime.path)));
        }
        let Traced {
            lifetime, notes, ..
        } = found.remove(0);
        let node = self.require(&lifetime.path).await?;
        Ok(Resolved { node, notes })
    }

    /// Returns everything that a typed path stood for from the time of the tree to `until`, oldest first. Fails if there was nothing.
    pub async fn trace(
        &self,
        typed: &VolumePath,
        last: LastLink,
        until: Ts,
    ) -> Result<Vec<Traced>, Failure> {
        let results = self.search(typed, last, until).await?;
        results.checked(self, typed, until).await
    }

    /// Returns the different paths of [`Tree::trace`], oldest first, and their notes. Other paths of folders count only if the typed
    /// path never existed.
    pub async fn stored_paths(
        &self,
        typed: &VolumePath,
        last: LastLink,
        until: Ts,
    ) -> Result<(Vec<VolumePath>, Vec<String>), Failure> {
        let mut traced = self.trace(typed, last, until).await?;
        if traced.iter().any(|it| !it.is_renamed) {
            traced.retain(|it| !it.is_renamed);
        }
        let mut seen = HashSet::new();
        let paths = traced
            .iter()
            .map(|it| &it.lifetime.path)
            .filter(|path| seen.insert(*path));
        Ok((paths.cloned().collect(), notes_of(&traced)))
    }

    /// Like [`Tree::trace`], but accepts no result, and several Unicode forms.
    pub(crate) async fn search(
        &self,
        typed: &VolumePath,
        last: LastLink,
        until: Ts,
    ) -> Result<Results, Failure> {
        let search = |is_exact| Search {
            tree: self,
            typed,
            names: typed.names(),
            last,
            until,
            is_exact,
            folders: HashSet::new(),
            results: Results::default(),
        };
        let exact = Box::pin(search(true).run()).await?;
        if !exact.found.is_empty() || exact.obstacle.is_some() || typed.as_bytes().is_ascii() {
            return Ok(exact);
        }
        Box::pin(search(false).run()).await
    }
}

fn ambiguous<'p>(what: String, paths: impl Iterator<Item = &'p VolumePath>) -> Failure {
    let quoted = |path: &VolumePath| {
        let text = path::escape_strictly(path.as_bytes());
        format!("'{}'", text.replace('\'', r"'\''"))
    };
    let paths: Vec<_> = paths.take(MAX_NOTES).map(quoted).collect();
    Failure::new(Code::BadArguments, what)
        .effect("nothing was changed")
        .action(format!("specify {}", paths.join(" or ")))
}

/// See [`Tree::search`].
#[derive(Default)]
pub(crate) struct Results {
    pub found: Vec<Traced>,
    /// A symbolic link that could not be followed.
    pub obstacle: Option<Failure>,
    /// The last link that was followed: its note, and what the path became.
    last_link: Option<(String, VolumePath)>,
}

impl Results {
    /// Returns at least one result, and all of one spelling.
    async fn checked(
        mut self,
        tree: &Tree<'_>,
        typed: &VolumePath,
        until: Ts,
    ) -> Result<Vec<Traced>, Failure> {
        let spellings: BTreeSet<_> = self.found.iter().map(|it| &it.spelling).collect();
        if spellings.len() > 1 {
            let what = format!("{typed} is stored in several other Unicode forms");
            return Err(ambiguous(what, spellings.into_iter()));
        }
        if let Some(first) = self.found.first_mut() {
            first.notes.extend(self.obstacle.map(|it| it.what));
            return Ok(self.found);
        }
        if let Some(obstacle) = self.obstacle {
            return Err(obstacle);
        }
        let Some((note, path)) = self.last_link else {
            return Err(tree.not_found(typed, until).await?);
        };
        let mut failure = tree.not_found(&path, until).await?;
        failure.what = format!("{note}, and {}", failure.what);
        Err(failure)
    }
}

/// One way through a path. The ways divide where a name stood for several inodes in turn.
#[derive(Clone)]
struct Step {
    /// What the names so far stood for.
    reached: Lifetime,
    /// Names from the targets of links, in reverse order. They come before the remaining typed names.
    inserted: Vec<Vec<u8>>,
    /// The stored form of the typed names so far, and their number.
    spelling: VolumePath,
    depth: usize,
    links: usize,
    is_renamed: bool,
    notes: Vec<String>,
}

impl Step {
    /// Continues at the root, with these names first.
    fn restart(mut self, names: &[&[u8]]) -> Self {
        self.reached = Lifetime::of_root(self.reached.from, self.reached.until);
        self.inserted
            .extend(names.iter().rev().map(|name| name.to_vec()));
        self
    }
}

struct Search<'a> {
    tree: &'a Tree<'a>,
    typed: &'a VolumePath,
    names: Vec<&'a [u8]>,
    last: LastLink,
    until: Ts,
    /// Other Unicode forms do not match.
    is_exact: bool,
    /// The folders whose other paths were searched, each with its depth in the typed path.
    folders: HashSet<(u64, usize)>,
    results: Results,
}

impl Search<'_> {
    async fn run(mut self) -> Result<Results, Failure> {
        let mut steps = vec![Step {
            reached: Lifetime::of_root(self.tree.at, self.until),
            inserted: Vec::new(),
            spelling: VolumePath::default(),
            depth: 0,
            links: 0,
            is_renamed: false,
            notes: Vec::new(),
        }];
        while let Some(step) = steps.pop() {
            let is_end = step.inserted.is_empty() && step.depth == self.names.len();
            match step.reached.kind {
                Kind::Link if !is_end || self.last == LastLink::Follow => {
                    steps.extend(self.follow(step).await?);
                }
                _ if is_end => self.accept(step).await?,
                Kind::Folder if step.inserted.is_empty() => {
                    steps.extend(self.enter_typed(step).await?);
                }
                Kind::Folder => steps.extend(self.enter_inserted(step).await?),
                _ => {}
            }
            if steps.len() + self.results.found.len() > MAX_STEPS {
                return Err(too_many_changes(self.typed, MAX_STEPS));
            }
        }
        self.results.found = in_order(self.results.found);
        Ok(self.results)
    }

    async fn accept(&mut self, mut step: Step) -> Result<(), Failure> {
        if step.spelling != *self.typed {
            let note = format!("{} is stored in another Unicode form", self.typed);
            step.notes.push(note);
        }
        if step.reached.kind == Kind::Link {
            step.notes.push(self.read_link(&step.reached).await?.1);
        }
        self.results.found.push(Traced {
            lifetime: step.reached,
            is_renamed: step.is_renamed,
            notes: step.notes,
            spelling: step.spelling,
        });
        Ok(())
    }

    async fn enter_typed(&mut self, step: Step) -> Result<Vec<Step>, Failure> {
        let name = self.names[step.depth];
        let entries = if self.is_exact {
            self.tree.entries(&step.reached, &[name]).await?
        } else {
            self.tree.equivalent_entries(&step.reached, name).await?
        };
        let mut steps = Vec::new();
        for entry in entries {
            let next = Step {
                spelling: step.spelling.join(entry.path.name()),
                depth: step.depth + 1,
                reached: entry,
                ..step.clone()
            };
            let folder = &next.reached;
            if folder.kind == Kind::Folder && self.folders.insert((folder.inode, step.depth)) {
                for other in self.tree.other_paths(folder, self.until).await? {
                    let mut renamed = next.clone();
                    renamed.notes.push(rename_note(folder, &other));
                    (renamed.reached, renamed.is_renamed) = (other, true);
                    steps.push(renamed);
                }
            }
            steps.push(next);
        }
        Ok(steps)
    }

    /// The names in a target must match exactly, as they must for the kernel.
    async fn enter_inserted(&mut self, mut step: Step) -> Result<Vec<Step>, Failure> {
        let name = step.inserted.pop().unwrap_or_default();
        if name != b".." {
            let entries = self.tree.entries(&step.reached, &[&name[..]]).await?;
            let enter = |reached| Step {
                reached,
                ..step.clone()
            };
            return Ok(entries.into_iter().map(enter).collect());
        }
        if step.reached.inode == ROOT_INODE {
            let note = step.notes.pop().unwrap_or_default();
            self.refuse(
                format!("{note}, which leads out of the volume"),
                OUTSIDE_ADVICE.into(),
            );
            return Ok(Vec::new());
        }
        let parent = step.reached.path.parent();
        Ok(vec![step.restart(&parent.names())])
    }

    async fn follow(&mut self, mut step: Step) -> Result<Option<Step>, Failure> {
        let (target, mut note) = self.read_link(&step.reached).await?;
        if step.links >= MAX_LINKS {
            self.refuse(
                format!("{} has a loop of symbolic links: {note}", self.typed),
                "specify the path without the link, or another point in time".into(),
            );
            return Ok(None);
        }
        let tree = self.tree.at(step.reached.from);
        let mut names = path::split(&target);
        let mut start = step.reached.path.parent();
        if target.starts_with(b"/") {
            let setting = tree.setting_for(tree.at).await?;
            let Some((mount, folder)) = mounts::containing(&setting, &names).await else {
                return self.refuse_absolute(&step, &names, &note).await;
            };
            note = format!("{note}, in the mount at {mount}");
            names.drain(..mount.names().len());
            start = folder;
        }
        let names = [start.names(), names].concat();
        self.results.last_link = Some((note.clone(), self.completed(&step, &names)));
        if !step.notes.contains(&note) {
            step.notes.push(note);
        }
        step.links += 1;
        Ok(Some(step.restart(&names)))
    }

    /// The archive does not record where a volume is mounted. A path that merely ends like the target may be another file, so it is only
    /// suggested.
    async fn refuse_absolute(
        &mut self,
        step: &Step,
        target: &[&[u8]],
        note: &str,
    ) -> Result<Option<Step>, Failure> {
        let (tree, mut advice) = (self.tree.at(step.reached.until), OUTSIDE_ADVICE.to_owned());
        for depth in 1..target.len() {
            let (mount, inside) = target.split_at(depth);
            if tree.find(&VolumePath::of_names(inside)).await?.is_some() {
                advice = format!(
                    "if the volume was mounted at {}, specify {}",
                    VolumePath::of_names(mount),
                    self.completed(step, inside)
                );
                break;
            }
        }
        self.refuse(
            format!("{note}, which is outside the mounts of the volume on this machine"),
            advice.into(),
        );
        Ok(None)
    }

    fn refuse(&mut self, what: String, action: Advice) {
        let failure = Failure::new(Code::KeyNotInLog, what).effect("nothing was changed");
        self.results.obstacle = Some(failure.action(action));
    }

    /// Returns these names followed by the remaining ones.
    fn completed(&self, step: &Step, first: &[&[u8]]) -> VolumePath {
        let mut names = first.to_vec();
        names.extend(step.inserted.iter().rev().map(Vec::as_slice));
        names.extend(&self.names[step.depth..]);
        VolumePath::simplified(&names)
    }

    /// Returns the target, and a note that names it.
    async fn read_link(&self, link: &Lifetime) -> Result<(Vec<u8>, String), Failure> {
        let target = self
            .tree
            .at(link.until)
            .link_target(link.inode)
            .await?
            .ok_or_else(|| damaged("the target", link.inode))?;
        let note = format!(
            "{} is a symbolic link to {}",
            link.path,
            path::escape(&target)
        );
        Ok((target, note))
    }
}

fn rename_note(folder: &Lifetime, other: &Lifetime) -> String {
    let (side, at) = if other.from < folder.from {
        ("until", other.until.next())
    } else {
        ("from", other.from)
    };
    format!(
        "the folder {} had the path {} {side} {}",
        folder.path,
        other.path,
        time::show(at).local
    )
}

/// Sorts the results by time. Those under other paths remain only before and after the typed path, so that the history of a folder that
/// is rotated does not include its predecessors.
fn in_order(mut found: Vec<Traced>) -> Vec<Traced> {
    let own = || found.iter().filter(|it| !it.is_renamed);
    let first = own().map(|it| it.lifetime.from).min();
    let last = own().map(|it| it.lifetime.until).max();
    if let Some((first, last)) = first.zip(last) {
        found.retain(|it| !it.is_renamed || it.lifetime.from < first || it.lifetime.until > last);
    }
    let key = |it: &Traced| {
        let Lifetime { from, path, .. } = &it.lifetime;
        (*from, path.clone(), it.spelling.clone())
    };
    found.sort_by_cached_key(|it| (key(it), it.is_renamed));
    found.dedup_by_key(|it| key(it));
    found
}
