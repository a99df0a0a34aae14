//! The paths and the pattern of a recovery, and the files and folders that they stood for.
//!
//! Each is recovered under the path that it had in the volume, and each path only once. So no two can get the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_volume::keys::Kind;
use pitr_volume::path::{self, VolumePath};
use xxhash_rust::xxh3::Xxh3;

use super::absent::OtherTimes;
use super::list::{Listed, MAX_PATHS, Origin};
use super::{Event, Problem, Request};
use crate::diff::Differences;
use crate::model::forest::Forest;
use crate::model::lookup::LastLink;
use crate::model::mounts;
use crate::model::tree::{Node, Tree};
use crate::search::Pattern;

/// Paths that are looked up at a time.
pub(super) const BATCH_PATHS: usize = 4096;
const MAX_NOTES: usize = 10;
pub(super) const NOT_FOUND_ADVICE: &str = "write each path from the root of the volume: a mount point in front is recognized only while \
     the volume is mounted there. If the files existed at different times, give `--paths-from` the output of `volumes find`";

/// What the user has asked for.
#[derive(Clone, Debug)]
pub struct Selection {
    /// Sorted, without repetitions.
    paths: Vec<Listed>,
    pattern: Option<String>,
    single: Option<VolumePath>,
}

impl Selection {
    /// A pattern narrows the paths down. Without paths, it is applied to the whole volume.
    pub fn new(
        arguments: &[VolumePath],
        list: Option<Vec<Listed>>,
        pattern: Option<String>,
    ) -> Self {
        let single = match (arguments, &list, &pattern) {
            ([path], None, None) => Some(path.clone()),
            _ => None,
        };
        let mut paths = list.unwrap_or_default();
        paths.extend(arguments.iter().map(Listed::argument));
        paths.sort_unstable();
        paths.dedup();
        Selection {
            paths,
            pattern,
            single,
        }
    }

    /// The path, if it is one argument and nothing else. Only then is it copied without the folders above it.
    pub fn single(&self) -> Option<&VolumePath> {
        self.single.as_ref()
    }

    /// The times that listed paths have of their own.
    pub(super) fn own_times(&self) -> impl Iterator<Item = Ts> {
        self.paths.iter().filter_map(|listed| listed.at)
    }

    /// The paths that have no time of their own.
    pub(super) fn without_time(&self) -> impl Iterator<Item = &Listed> {
        self.paths.iter().filter(|listed| listed.at.is_none())
    }

    /// Whether any path, or the pattern alone, has no time of its own.
    pub fn needs_time(&self) -> bool {
        self.paths.is_empty() || self.without_time().next().is_some()
    }

    pub(super) fn pattern(&self) -> Option<Pattern> {
        self.pattern.as_ref().map(|text| Pattern::new(text, false))
    }

    /// Whether any path, taken as a local one, is at or below one of these.
    pub(super) fn has_path_in(&self, points: Vec<VolumePath>) -> bool {
        let of_root = |point: VolumePath| (point, VolumePath::default());
        let mounts = Mounts::with(points.into_iter().map(of_root).collect());
        let mut readings = self.paths.iter().flat_map(|listed| &listed.readings);
        readings.any(|text| mounts.in_volume(text).is_some())
    }

    /// Every typed path that those without a time of their own may mean.
    pub(super) fn paths_without_time(&self, mounts: &Mounts) -> Vec<VolumePath> {
        let listed = self.without_time();
        let mut paths: BTreeSet<_> = listed.flat_map(|it| mounts.meanings(it)).collect();
        if self.paths.is_empty() {
            paths.extend(self.pattern().as_ref().map(folder_of));
        }
        paths.into_iter().collect()
    }

    /// Is equal for two requests if one may continue the other. `uses_own_times`: no `--at` overrides them.
    pub(super) fn identity(&self, uses_own_times: bool) -> String {
        if let Some(path) = &self.single {
            return path.to_string();
        }
        let mut digest = Xxh3::new();
        let mut add = |bytes: &[u8]| {
            digest.update(&(bytes.len() as u64).to_le_bytes());
            digest.update(bytes);
        };
        add(self.pattern.as_deref().unwrap_or_default().as_bytes());
        for listed in &self.paths {
            add(&listed.readings.join(&0u8));
            let at = listed.at.filter(|_| uses_own_times).unwrap_or_default();
            add(&at.get().to_le_bytes());
        }
        format!("[selection {:016x}]", digest.digest())
    }
}

/// The typed folder to which a pattern is limited. Brackets may stand for several folders.
fn folder_of(pattern: &Pattern) -> VolumePath {
    let folder = Some(pattern.folder()).filter(|it| !it.as_bytes().contains(&b'['));
    folder.cloned().unwrap_or_default()
}

/// Where the volume is mounted on this machine.
#[derive(Default)]
pub(super) struct Mounts {
    /// Each mount point, and the folder that it shows.
    points: Vec<(VolumePath, VolumePath)>,
    current_dir: Option<VolumePath>,
}

impl Mounts {
    pub async fn of(setting: &[u8]) -> Self {
        Self::with(mounts::all(setting).await)
    }

    fn with(points: Vec<(VolumePath, VolumePath)>) -> Self {
        let dir = std::env::current_dir().ok();
        Mounts {
            points,
            current_dir: dir
                .map(|dir| VolumePath::of_names(&path::split(dir.as_os_str().as_bytes()))),
        }
    }

    /// The paths in the volume that an entry may mean, the most likely first.
    pub fn meanings(&self, listed: &Listed) -> Vec<VolumePath> {
        let mut paths = Vec::new();
        for text in &listed.readings {
            let own = VolumePath::parse(text);
            let meanings = match (listed.origin, self.in_volume(text)) {
                (Origin::Output, _) | (_, None) => vec![own],
                (Origin::Argument, Some(mounted)) => vec![own, mounted],
                (Origin::List, Some(mounted)) if text.starts_with(b"/") => vec![mounted, own],
                (Origin::List, Some(mounted)) => vec![mounted],
            };
            for path in meanings {
                if !paths.contains(&path) {
                    paths.push(path);
                }
            }
        }
        paths
    }

    /// Converts a local path, if it is in a mount.
    fn in_volume(&self, text: &[u8]) -> Option<VolumePath> {
        let (bytes, mut names) = (path::unescape(text), Vec::new());
        if !bytes.starts_with(b"/") {
            names = self.current_dir.as_ref()?.names();
        }
        names.extend(path::split(&bytes));
        let local = VolumePath::simplified(&names);
        let local_names = local.names();
        let (point, folder) = self
            .points
            .iter()
            .filter(|(point, _)| local_names.starts_with(&point.names()))
            .max_by_key(|(point, _)| point.as_bytes().len())?;
        let inside = &local_names[point.names().len()..];
        Some(
            inside
                .iter()
                .fold(folder.clone(), |path, name| path.join(name)),
        )
    }
}

/// What a [`Selection`] stood for.
pub(super) struct Selected {
    pub forest: Arc<Forest>,
    /// The stored path that the destination stands for.
    pub base: VolumePath,
    /// The folders between that and the tops of the forest. Each comes before those in it.
    pub folders_above: Vec<(Ts, Node)>,
    /// What was asked for and is not in the forest. Each has been reported.
    pub problems: Vec<Problem>,
}

impl Selected {
    /// `tree` is at `at`, the time of the paths that have none of their own. Fails if nothing is found.
    pub async fn find(
        request: &Request,
        log: &Differences,
        tree: &Tree<'_>,
        at: Ts,
        other_times: &OtherTimes,
        events: &dyn Fn(Event<'_>),
    ) -> Result<Self, Failure> {
        let (selection, latest) = (&request.selection, log.moments()[1]);
        let mut finder = Finder {
            tree,
            at,
            other_times,
            latest,
            uses_own_times: request.at.is_none(),
            mounts: Mounts::of(&tree.setting_for(latest).await?).await,
            events,
            notes: BTreeSet::new(),
            has_noted_mount: false,
            problems: Vec::new(),
        };
        if let Some(path) = selection.single() {
            let node = finder.find_single(path).await?;
            return Ok(Selected {
                base: node.path.clone(),
                forest: Arc::new(Forest::new(vec![(at, node)])),
                folders_above: Vec::new(),
                problems: Vec::new(),
            });
        }
        let mut tops = finder.find_all(&selection.paths).await?;
        if let Some(pattern) = selection.pattern() {
            let mut stored = None;
            if selection.paths.is_empty() {
                let typed = folder_of(&pattern);
                let folder = finder.resolve(&typed, at, LastLink::Follow).await?;
                stored = (typed == *pattern.folder()).then(|| folder.path.clone());
                tops.push((at, folder));
            }
            let is_match = |path: &VolumePath| match &stored {
                Some(folder) => pattern.matches_below(folder, path),
                None => pattern.matches(path),
            };
            tops = matches_in(&Forest::new(tops), tree, is_match).await?;
        }
        if tops.is_empty() {
            return Err(nothing_found(selection, tree.volume(), at));
        }
        let forest = Forest::new(tops);
        Ok(Selected {
            folders_above: find_folders_above(&forest, tree).await?,
            forest: Arc::new(forest),
            base: VolumePath::default(),
            problems: finder.problems,
        })
    }
}

fn nothing_found(selection: &Selection, volume: &str, at: Ts) -> Failure {
    let (what, action) = match &selection.pattern {
        Some(pattern) => (
            format!("no path that matches `{pattern}`"),
            "give `--paths-from` the output of `volumes find` for this pattern, which searches all times",
        ),
        None => ("none of the paths".to_owned(), NOT_FOUND_ADVICE),
    };
    let what = format!("the volume {volume:?} had {what} at {}", time::line(at));
    Failure::new(Code::KeyNotInLog, what)
        .effect("nothing was changed")
        .action(action)
}

struct Finder<'a> {
    tree: &'a Tree<'a>,
    at: Ts,
    other_times: &'a OtherTimes,
    latest: Ts,
    uses_own_times: bool,
    mounts: Mounts,
    events: &'a dyn Fn(Event<'_>),
    /// Those that were shown.
    notes: BTreeSet<String>,
    has_noted_mount: bool,
    problems: Vec<Problem>,
}

impl Finder<'_> {
    async fn find_single(&mut self, typed: &VolumePath) -> Result<Node, Failure> {
        let (at, listed) = (self.at, Listed::argument(typed));
        let meanings = self.mounts.meanings(&listed);
        let path = self.first_known(&meanings, at).await?.unwrap_or(typed);
        let node = self.resolve(path, at, LastLink::Keep).await?;
        self.note_meaning(&listed, path);
        Ok(node)
    }

    /// Returns one node for each stored path: that of the latest time.
    async fn find_all(&mut self, paths: &[Listed]) -> Result<Vec<(Ts, Node)>, Failure> {
        let mut found = Vec::new();
        for batch in paths.chunks(BATCH_PATHS) {
            let meanings: Vec<_> = batch.iter().map(|it| self.mounts.meanings(it)).collect();
            let mut asked = Vec::new();
            for (listed, meanings) in batch.iter().zip(&meanings) {
                let at = self.time_of(listed);
                asked.extend(meanings.iter().map(|path| (at, path.clone())));
            }
            let mut nodes = self.tree.find_many(&asked).await?.into_iter();
            for (listed, meanings) in batch.iter().zip(&meanings) {
                let exact: Vec<_> = nodes.by_ref().take(meanings.len()).flatten().collect();
                let first = exact.into_iter().next();
                match self.find_listed(listed, meanings, first).await {
                    Ok(node) => found.push((self.time_of(listed), node)),
                    Err(failure)
                        if failure.code == Code::KeyNotInLog && is_internal(listed, meanings) =>
                    {
                        self.note(format!(
                            "{} is skipped: JuiceFS shows it in every mount",
                            listed.shown()
                        ));
                    }
                    Err(failure)
                        if matches!(failure.code, Code::KeyNotInLog | Code::BadArguments) =>
                    {
                        self.report(&listed.shown(), Problem::NotFound(failure.what));
                    }
                    Err(failure) => return Err(failure),
                }
            }
        }
        found.sort_unstable_by(|a, b| a.1.path.cmp(&b.1.path).then(b.0.cmp(&a.0)));
        found.dedup_by(|(earlier_at, earlier), (at, node)| {
            let is_repeated = earlier.path == node.path;
            if is_repeated && earlier_at != at && !is_same_file(earlier, node) {
                self.report(&earlier.path, Problem::Superseded(*earlier_at));
            }
            is_repeated
        });
        Ok(found)
    }

    /// `exact`: what had the very bytes of one of the meanings.
    async fn find_listed(
        &mut self,
        listed: &Listed,
        meanings: &[VolumePath],
        exact: Option<Node>,
    ) -> Result<Node, Failure> {
        let at = self.time_of(listed);
        if at > self.latest {
            let what = format!(
                "its time is after the end of the archive, {}",
                time::line(self.latest)
            );
            return Err(Failure::new(Code::KeyNotInLog, what));
        }
        if let Some(node) = exact {
            self.note_meaning(listed, &node.path);
            return Ok(node);
        }
        // The error of `resolve` would search for similar names, which is too slow for a long list.
        let Some(path) = self.first_known(meanings, at).await? else {
            let absent = format!("it did not exist at {}", time::line(at));
            let what = crate::model::with_encoding_hint(absent, &listed.shown());
            return Err(Failure::new(Code::KeyNotInLog, what));
        };
        self.resolve(path, at, LastLink::Keep).await
    }

    /// The first of some typed paths that led to anything from `at` on.
    async fn first_known<'p>(
        &self,
        meanings: &'p [VolumePath],
        at: Ts,
    ) -> Result<Option<&'p VolumePath>, Failure> {
        let tree = self.tree.at(at);
        for path in meanings {
            let results = tree.search(path, LastLink::Keep, self.latest).await?;
            if !results.found.is_empty() || results.obstacle.is_some() {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }

    async fn resolve(
        &mut self,
        typed: &VolumePath,
        at: Ts,
        last: LastLink,
    ) -> Result<Node, Failure> {
        let resolved = self.tree.at(at).resolve(typed, last, self.latest).await?;
        for note in resolved.notes {
            self.note(note);
        }
        Ok(resolved.node)
    }

    fn time_of(&self, listed: &Listed) -> Ts {
        let own = listed.at.filter(|_| self.uses_own_times);
        own.or_else(|| self.other_times.get(listed).copied())
            .unwrap_or(self.at)
    }

    /// Names the first path that was taken for one in a mount, as an example.
    fn note_meaning(&mut self, listed: &Listed, meaning: &VolumePath) {
        let is_own = |text: &Vec<u8>| VolumePath::parse(text) == *meaning;
        if !self.has_noted_mount && !listed.readings.iter().any(is_own) {
            self.has_noted_mount = true;
            self.note(format!(
                "paths in a mount are recovered by their paths in the volume: {} is {meaning}",
                listed.shown()
            ));
        }
    }

    fn note(&mut self, note: String) {
        if self.notes.len() < MAX_NOTES && self.notes.insert(note.clone()) {
            (self.events)(Event::Note(&note));
        }
    }

    fn report(&mut self, path: &VolumePath, problem: Problem) {
        (self.events)(Event::Problem(&path.to_string(), &problem));
        self.problems.push(problem);
    }
}

/// Whether it is one of the names that a listing of a mount has besides the files of the volume.
pub(super) fn is_internal(listed: &Listed, meanings: &[VolumePath]) -> bool {
    let is_special = |path: &VolumePath| {
        let bytes = path.as_bytes();
        let name = bytes.strip_prefix(b"/.jfs").or(bytes.strip_prefix(b"/"));
        matches!(
            name,
            Some(b".accesslog" | b".config" | b".control" | b".stats" | b".trash")
        )
    };
    listed.origin == Origin::List && meanings.iter().any(is_special)
}

/// The contents of a folder may differ although its attributes do not.
fn is_same_file(one: &Node, other: &Node) -> bool {
    let version = |node: &Node| {
        (
            node.inode,
            node.attributes.map(|it| (it.length, it.modified)),
        )
    };
    one.kind != Kind::Folder && version(one) == version(other)
}

async fn matches_in(
    forest: &Forest,
    tree: &Tree<'_>,
    is_match: impl Fn(&VolumePath) -> bool,
) -> Result<Vec<(Ts, Node)>, Failure> {
    let (mut walk, mut matches) = (forest.walk(tree), Vec::new());
    while let Some((at, mut nodes)) = walk.next_names().await? {
        nodes.retain(|node| is_match(&node.path));
        matches.extend(nodes.into_iter().map(|node| (at, node)));
        if matches.len() > MAX_PATHS {
            let what = format!("the pattern matches more than {MAX_PATHS} paths");
            return Err(Failure::new(Code::BadArguments, what)
                .effect("nothing was changed")
                .action("recover whole folders without `--match`, or fewer folders at a time"));
        }
    }
    Ok(matches)
}

/// Each folder is taken at the latest time at which it is needed.
async fn find_folders_above(forest: &Forest, tree: &Tree<'_>) -> Result<Vec<(Ts, Node)>, Failure> {
    let mut times = BTreeMap::new();
    for (at, top) in forest.tops().iter().rev() {
        let mut folder = top.path.parent();
        while !folder.as_bytes().is_empty() && !times.contains_key(&folder) {
            let parent = folder.parent();
            times.insert(std::mem::replace(&mut folder, parent), *at);
        }
    }
    let paths: Vec<_> = times.into_iter().map(|(path, at)| (at, path)).collect();
    let mut folders = Vec::new();
    for batch in paths.chunks(BATCH_PATHS) {
        for ((at, path), node) in batch.iter().zip(tree.find_many(batch).await?) {
            let folder = match node {
                Some(node) => node,
                // The trash has no entry.
                None => tree.at(*at).require(path).await?,
            };
            folders.push((*at, folder));
        }
    }
    Ok(folders)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recover::read_list;

    fn path(text: &str) -> VolumePath {
        VolumePath::parse(text.as_bytes())
    }

    fn list(text: &str) -> Vec<Listed> {
        read_list(text.as_bytes(), "list").unwrap()
    }

    #[test]
    fn a_path_in_a_mount_means_the_file_that_is_mounted_there() {
        let meanings = |current_dir: &str, listed: &Listed| -> Vec<String> {
            let mounts = Mounts {
                points: vec![(path("/mnt/vol"), path("/")), (path("/data"), path("/pvc"))],
                current_dir: Some(path(current_dir)),
            };
            mounts
                .meanings(listed)
                .iter()
                .map(VolumePath::to_string)
                .collect()
        };
        let of_line = |current_dir: &str, line: &str| meanings(current_dir, &list(line)[0]);
        assert_eq!(of_line("/root", "/mnt/vol/a"), ["/a", "/mnt/vol/a"]);
        assert_eq!(of_line("/root", "/data/a"), ["/pvc/a", "/data/a"]);
        assert_eq!(of_line("/root", "/mnt/volume/a"), ["/mnt/volume/a"]);
        assert_eq!(of_line("/root", "./a"), ["/a"]);
        assert_eq!(of_line("/mnt", "vol/a"), ["/a"]);
        assert_eq!(of_line("/mnt/vol/b/c", "../a"), ["/b/a"]);
        assert_eq!(of_line("/root", r#"{"path": "/data/a"}"#), ["/data/a"]);
        let argument = Listed::argument(&path("/data/a"));
        assert_eq!(meanings("/root", &argument), ["/data/a", "/pvc/a"]);
    }

    #[test]
    fn only_the_same_selection_has_the_same_identity() {
        let identity = |text: &str, pattern: Option<&str>, uses_own_times: bool| {
            Selection::new(&[], Some(list(text)), pattern.map(str::to_owned))
                .identity(uses_own_times)
        };
        let plain = identity("/a\n/b", None, true);
        assert_eq!(identity("/b\r\n/a\r\n/b\r\n", None, false), plain);
        let timed = "/a\n2026-11-22 09:10:28 +00:00 to the end  /b --at 470648220876799999";
        assert_eq!(identity(timed, None, false), plain);
        for other in [
            identity(timed, None, true),
            identity("/a", None, true),
            identity("/a\n/b", Some("*"), true),
        ] {
            assert_ne!(other, plain);
        }
        // Released versions have stored this.
        assert_eq!(
            Selection::new(&[path("a/b")], None, None).identity(true),
            "/a/b"
        );
    }
}
