//! Undoes bursts in a temporary directory. Snapshots of it stand for the archive.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use pitr_format::Ts;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::changes::{Changes, Folder, Name, Object, Version};
use super::executor::{Outcome, execute};
use super::journal::{self, Target, Undo};
use super::mounted::Mounted;
use super::plan::{Place, Problem, Raw, Slot, Stamp, Time, Work, staged_name};
use super::planner::{CHANGED, LATER, MOVED, OCCUPIED, ONLY_COPY, Staged};
use super::{UNDO_FOLDER, rounds, staging};
use crate::contents::check::State;

#[derive(Clone, Debug)]
struct Inode {
    kind: Kind,
    version: Version,
    contents: Vec<u8>,
    changed: Time,
}

type Snapshot = BTreeMap<u64, Inode>;
/// The kind, mode and contents of each path.
type Listing = BTreeMap<String, (Kind, u32, String)>;
/// The paths that were not undone, and why.
type Problems = BTreeMap<String, Problem>;

struct World {
    dir: TempDir,
    seed: u64,
    counter: u64,
    before: Snapshot,
    after: Snapshot,
    /// Paths whose contents are not in the bucket.
    lost: Vec<&'static str>,
    /// Deleted files are not copied, but left in the trash for the plan.
    uses_trash: bool,
    /// Folders whose deletion after the burst has reached the archive.
    deleted_later: Vec<u64>,
    /// The states that [`World::mark`] has recorded. The position of each is its point in time.
    marks: Vec<Snapshot>,
    /// The points in time of `before` and `after`, if they are among those.
    period: [u64; 2],
}

impl World {
    fn new(seed: u64) -> Self {
        // The journal waits for the disk.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
        let world = World {
            dir: dir.unwrap(),
            seed,
            counter: 0,
            before: Snapshot::new(),
            after: Snapshot::new(),
            lost: Vec::new(),
            uses_trash: false,
            deleted_later: Vec::new(),
            marks: Vec::new(),
            period: [0; 2],
        };
        fs::create_dir(world.root()).unwrap();
        fs::create_dir(world.dir.path().join("trash")).unwrap();
        world
    }

    /// Runs the commands of [`World::run`] before and during a burst.
    fn with(setup: &str, burst: &str) -> Self {
        let mut world = World::new(0);
        world.run(setup);
        world.before = world.snapshot();
        world.run(burst);
        world.after = world.snapshot();
        world
    }

    fn random(seed: u64) -> Self {
        let mut world = World::new(seed);
        world.run(
            "mkdir a; mkdir a/b; mkdir a/b/c; mkdir b; write a/a; write a/b/a; write b/c; write c",
        );
        world.run_random(12);
        world.before = world.snapshot();
        world.run_random(4 + seed % 24);
        world.after = world.snapshot();
        world
    }

    fn root(&self) -> PathBuf {
        self.dir.path().join("volume")
    }

    fn local(&self, path: &str) -> PathBuf {
        self.root().join(path.trim_start_matches('/'))
    }

    fn run(&mut self, commands: &str) {
        for command in commands.split(';') {
            self.try_run(command).expect(command);
        }
    }

    fn try_run(&mut self, command: &str) -> io::Result<()> {
        self.counter += 1;
        let words: Vec<_> = command.split_whitespace().collect();
        let (path, last) = (self.local(words[1]), words[words.len() - 1]);
        let is_link = path.is_symlink();
        // As in JuiceFS, no inode is used twice.
        let trash = self.dir.path().join(format!("trash/{}", self.counter));
        match words[0] {
            "write" | "chmod" if is_link => Ok(()),
            "write" => {
                fs::write(&path, format!("text {}", self.counter))?;
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(self.counter);
                File::open(path)?.set_modified(time)
            }
            "chmod" => {
                let mode = u32::from_str_radix(last, 8).unwrap();
                fs::set_permissions(path, Permissions::from_mode(mode))
            }
            "mkdir" => fs::create_dir(path),
            "rm" => fs::rename(path, trash),
            "mv" if self.local(last).symlink_metadata().is_ok() => {
                Err(ErrorKind::AlreadyExists.into())
            }
            "mv" => fs::rename(path, self.local(last)),
            "ln" => fs::hard_link(path, self.local(last)),
            "symlink" => {
                symlink(last, &path)?;
                // Within one tick of the clock, two links would have the same stamp.
                let time = Timespec {
                    tv_sec: self.counter.cast_signed(),
                    tv_nsec: 0,
                };
                let times = Timestamps {
                    last_access: time,
                    last_modification: time,
                };
                rustix::fs::utimensat(CWD, &path, &times, AtFlags::SYMLINK_NOFOLLOW)
                    .map_err(Into::into)
            }
            other => panic!("{other}"),
        }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.counter += 1;
        (xxh3_64_with_seed(&self.counter.to_le_bytes(), self.seed) % limit as u64) as usize
    }

    /// There are few names, so they are often used again.
    fn run_random(&mut self, count: u64) {
        for _ in 0..count {
            let listing = self.listing();
            let mut folders = vec![""];
            let inner = listing.iter().filter(|(_, it)| it.0 == Kind::Folder);
            folders.extend(inner.map(|(path, _)| path.as_str()));
            let folder = folders[self.below(folders.len())];
            let new = format!("{folder}/{}", ["a", "b", "c", "d"][self.below(4)]);
            let paths: Vec<_> = listing.keys().chain([&new]).collect();
            let [old, other] = [0, 1].map(|_| paths[self.below(paths.len())]);
            let swap = format!("/swap{}", self.counter);
            let commands = match self.below(12) {
                0 => format!("write {new}"),
                1 => format!("write {old}"),
                2 | 3 => format!("mkdir {new}"),
                4 => format!("rm {old}"),
                5..=7 => format!("mv {old} {new}"),
                8 => format!("mv {old} {swap}; mv {other} {old}; mv {swap} {other}"),
                9 => format!("chmod {old} {}", ["700", "750", "555"][self.below(3)]),
                10 => format!("ln {old} {new}"),
                _ => format!("symlink {new} missing/{}", self.counter),
            };
            for command in commands.split(';') {
                // Many combinations are impossible.
                let _ = self.try_run(command);
            }
        }
    }

    fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::new();
        add_folder(&mut snapshot, &self.root(), &VolumePath::default(), false);
        snapshot
    }

    fn listing(&self) -> Listing {
        listing_of(&self.snapshot())
    }

    fn mount(&self, allowance: u64) -> Mounted {
        let inode = self.root().metadata().unwrap().ino();
        // Only one thread makes the same steps before each interruption.
        let threads = if allowance == u64::MAX { 3 } else { 1 };
        let mut mount =
            Mounted::new(&self.root(), inode, VolumePath::default(), true, threads).unwrap();
        mount.opens_folders = true;
        mount.allowance.store(allowance, Ordering::Relaxed);
        mount
    }

    /// The archive ends with the burst.
    fn changes(&self) -> Changes {
        self.changes_until(&self.after)
    }

    fn changes_until(&self, end: &Snapshot) -> Changes {
        let (mut objects, mut folders) = (Vec::new(), BTreeMap::new());
        let mut all = self.before.clone();
        all.extend(end.clone());
        for (inode, Inode { kind, .. }) in all {
            let [old, new] = [&self.before, end].map(|it| it.get(&inode));
            let [before, after] = [old, new].map(|it| it.map(|it| it.version.clone()));
            if kind == Kind::Folder {
                let names = before.iter().chain(&after).map(|it| &it.names[0]);
                let folder = Folder {
                    slots: names.map(|name| name.slot.clone()).collect(),
                    after: after.as_ref().map(|it| it.names[0].clone()),
                    is_current: after.is_some() && !self.deleted_later.contains(&inode),
                    modified: [old, new].map(|it| it.map(|it| it.version.stamp.modified)),
                };
                folders.insert(inode, folder);
            }
            if before != after {
                objects.push(Object {
                    inode,
                    kind,
                    before,
                    after,
                    is_overwritten: old.zip(new).is_some_and(|(a, b)| a.contents != b.contents),
                    has_other_changes: false,
                    changed: new.map(|it| it.changed),
                    outdated: None,
                    deleted_intact: None,
                });
            }
        }
        Changes::new(objects, folders, (i64::MAX, 0))
    }

    /// What the command does with `--yes`, as a new process that is killed after so many changes.
    fn try_undo(&self, allowance: u64) -> io::Result<Problems> {
        let (mount, path) = (self.mount(allowance), VolumePath::default());
        let mut changes = self.changes();
        let mut undos = Undo::list(&mount, &path)?;
        let target = Target {
            inodes: changes.objects.iter().map(|it| it.inode).collect(),
            period: self.period,
            ..Target::default()
        };
        let same = undos.iter().rposition(|undo| {
            let old = undo.target();
            !undo.is_reverting() && old.inodes == target.inodes && old.period == target.period
        });
        let mut undo = match same {
            Some(position) => undos.remove(position),
            None => {
                let home = journal::create_home(&mount, &path)?.unwrap();
                Undo::create(&mount, home, 1, target.clone())?.unwrap()
            }
        };
        mount.attach(&undo.dir)?;
        if undo.is_interrupted() {
            rounds::resume(&mount, &mut undo)?;
        }
        undos.push(undo.clone());
        let history = rounds::history(&mount, &undos, Some(undo.number), &target)?;
        for at in history.returned_to() {
            let end = Ts::new(self.period[1]).min(at).get();
            let earlier = self.changes_until(&self.marks[end as usize]);
            changes = changes.rewind(earlier, |inode| history.is_returned_to(inode, at));
        }
        let (mut staged, round) = (Staged::new(), undo.rounds.len() + 1);
        let mut draft = rounds::draft(&mount, &changes, &history, &staged, round)?;
        while !draft.needs.is_empty() {
            let dir = staging::folder(&mount)?;
            let missing = staging::missing_copies(&mount, &changes, &draft.needs)?;
            self.copy(&changes, &missing, &dir.local(), &mut staged);
            staging::complete(&mount, &changes, &draft.needs, &mut staged)?;
            draft = rounds::draft(&mount, &changes, &history, &staged, round)?;
        }
        for (change, outcome) in rounds::apply(&mount, &mut undo, &draft)? {
            match outcome {
                Outcome::Done => {}
                Outcome::Kept => draft
                    .problems
                    .push((change, Problem::Kept("by the executor"))),
                Outcome::Failed(error) => panic!("seed {}: {change:?}: {error}", self.seed),
            }
        }
        let problems = draft.problems.into_iter();
        Ok(problems.map(|(change, why)| (change.path, why)).collect())
    }

    fn undo(&self) -> Problems {
        self.try_undo(u64::MAX).unwrap()
    }

    /// Records the present state for [`World::undo_period`].
    fn mark(&mut self) {
        self.marks.push(self.snapshot());
    }

    /// Runs the commands, and marks the state after each list of them.
    fn marked(lists: [&str; 3]) -> Self {
        let mut world = World::new(0);
        for commands in lists {
            world.run(commands);
            world.mark();
        }
        world
    }

    /// Undoes the burst between two marks. The archive ends at the last mark.
    fn undo_period(&mut self, period: [u64; 2]) -> Problems {
        [self.before, self.after] = period.map(|at| self.marks[at as usize].clone());
        let latest = self.marks.last().unwrap();
        let inodes = self.marks.iter().flat_map(|mark| mark.keys().copied());
        self.deleted_later = inodes.filter(|it| !latest.contains_key(it)).collect();
        self.period = period;
        self.undo()
    }

    /// Edits a file so that only its change time shows it. That becomes later than the change time of `earlier`.
    fn edit_secretly(&self, path: &str, earlier: &str) -> String {
        let changed = |path: &str| {
            let found = self.local(path).metadata().unwrap();
            (found.ctime(), found.ctime_nsec())
        };
        let earlier = changed(earlier);
        let modified = self.local(path).metadata().unwrap().modified().unwrap();
        let edited = self.text(path).to_uppercase();
        fs::write(self.local(path), &edited).unwrap();
        let file = File::open(self.local(path)).unwrap();
        file.set_modified(modified).unwrap();
        // The clock of the file system may advance only every few milliseconds.
        while changed(path) <= earlier {
            file.set_modified(modified).unwrap();
        }
        edited
    }

    fn copy(&self, changes: &Changes, items: &[usize], dir: &Path, staged: &mut Staged) {
        let mut first_names = HashMap::<u64, PathBuf>::new();
        for item in items.iter().map(|item| &changes.items[*item]) {
            let (inode, path) = (changes.object(item).inode, dir.join(staged_name(item.key)));
            let Inode {
                kind,
                version,
                contents,
                ..
            } = &self.before[&inode];
            if self
                .lost
                .contains(&item.path().unwrap().to_string().as_str())
            {
                staged.insert(item.key, Err(Problem::Contents(State::Lost)));
                continue;
            }
            if let Some(place) = self.place_in_trash(item.key, version) {
                staged.insert(item.key, Ok((version.stamp, place)));
                continue;
            }
            if let Some(first) = first_names.get(&inode) {
                fs::hard_link(first, &path).unwrap();
            } else if *kind == Kind::Link {
                symlink(OsStr::from_bytes(contents), &path).unwrap();
            } else {
                fs::write(&path, contents).unwrap();
                let seconds = Duration::from_secs(version.stamp.modified.0.cast_unsigned());
                let file = File::open(&path).unwrap();
                file.set_modified(SystemTime::UNIX_EPOCH + seconds).unwrap();
                file.set_permissions(Permissions::from_mode(version.stamp.mode))
                    .unwrap();
            }
            first_names.entry(inode).or_insert(path);
        }
    }

    fn place_in_trash(&self, key: u64, version: &Version) -> Option<Place> {
        if !self.uses_trash || version.names.len() > 1 {
            return None;
        }
        let mut entries = fs::read_dir(self.dir.path().join("trash")).ok()?;
        entries.find_map(|entry| {
            let entry = entry.unwrap();
            let seen = entry.metadata().unwrap();
            let path = Raw([b"../trash/", entry.file_name().as_bytes()].concat());
            let changed = (seen.ctime(), seen.ctime_nsec().try_into().unwrap());
            let is_intact = (seen.ino(), seen.len()) == (version.stamp.inode, version.stamp.length);
            is_intact.then(|| Place::trashed(key, path, changed))
        })
    }

    /// Returns the paths that were not reverted.
    fn try_revert(&self, allowance: u64) -> io::Result<Vec<String>> {
        let (mount, mut paths) = (self.mount(allowance), Vec::new());
        let undos = Undo::list(&mount, &VolumePath::default())?;
        let latest = undos.iter().rfind(|it| it.target().period == self.period);
        if let Some(mut undo) = latest.cloned() {
            mount.attach(&undo.dir)?;
            for round in rounds::to_revert(&mount, &undos, &undo)? {
                let plan = rounds::inverse(&undo, &round)?;
                let results = rounds::revert(&mount, &undos, &mut undo, &round, &plan)?;
                let left = results.into_iter().filter(|it| it.1 != Outcome::Done);
                paths.extend(left.map(|(change, _)| change.path));
            }
        }
        Ok(paths)
    }

    fn revert(&self) -> Vec<String> {
        self.try_revert(u64::MAX).unwrap()
    }

    fn text(&self, path: &str) -> String {
        fs::read_to_string(self.local(path)).expect(path)
    }

    fn paths(&self) -> String {
        Vec::from_iter(self.listing().into_keys()).join(" ")
    }

    #[track_caller]
    fn assert_is(&self, expected: &Snapshot, what: &str) {
        let (now, seed) = (self.snapshot(), self.seed);
        assert_eq!(
            listing_of(&now),
            listing_of(expected),
            "seed {seed}: {what}"
        );
        assert_eq!(links_of(&now), links_of(expected), "seed {seed}: {what}");
    }

    /// The contents of all files, with those in the undo folder.
    fn all_contents(&self) -> Vec<Vec<u8>> {
        let mut all = Snapshot::new();
        add_folder(&mut all, &self.root(), &VolumePath::default(), true);
        all.into_values().map(|inode| inode.contents).collect()
    }
}

/// An ordinary user cannot empty a read-only folder.
impl Drop for World {
    fn drop(&mut self) {
        let mut folders = vec![self.dir.path().to_owned()];
        while let Some(folder) = folders.pop() {
            let _ = fs::set_permissions(&folder, Permissions::from_mode(0o700));
            let entries = fs::read_dir(folder).into_iter().flatten().flatten();
            folders.extend(
                entries
                    .map(|it| it.path())
                    .filter(|it| it.is_dir() && !it.is_symlink()),
            );
        }
    }
}

fn add_folder(snapshot: &mut Snapshot, dir: &Path, path: &VolumePath, has_undos: bool) {
    let folder = dir.metadata().unwrap().ino();
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|it| it.unwrap().file_name()).collect();
    names.retain(|name| has_undos || name != UNDO_FOLDER);
    names.sort();
    for name in names {
        let (local, path) = (dir.join(&name), path.join(name.as_bytes()));
        let found = local.symlink_metadata().unwrap();
        let (kind, contents) = if found.is_dir() {
            add_folder(snapshot, &local, &path, has_undos);
            (Kind::Folder, Vec::new())
        } else if found.is_symlink() {
            let target = fs::read_link(&local).unwrap();
            (Kind::Link, target.as_os_str().as_bytes().to_vec())
        } else {
            (Kind::File, fs::read(&local).unwrap())
        };
        let stamp = Stamp {
            inode: found.ino(),
            is_folder: found.is_dir(),
            mode: found.mode() & 0o7777,
            uid: found.uid(),
            gid: found.gid(),
            length: if found.is_file() { found.len() } else { 0 },
            modified: (found.mtime(), found.mtime_nsec() as u32),
        };
        let inode = snapshot.entry(stamp.inode).or_insert(Inode {
            kind,
            version: Version {
                stamp,
                extended: Vec::new(),
                names: Vec::new(),
            },
            contents,
            changed: (found.ctime(), found.ctime_nsec() as u32),
        });
        let slot = Slot::new(folder, name.as_bytes());
        inode.version.names.push(Name { slot, path });
    }
}

fn listing_of(snapshot: &Snapshot) -> Listing {
    let mut listing = Listing::new();
    for inode in snapshot.values() {
        for name in &inode.version.names {
            let text = String::from_utf8_lossy(&inode.contents).into_owned();
            let entry = (inode.kind, inode.version.stamp.mode, text);
            listing.insert(name.path.to_string(), entry);
        }
    }
    listing
}

/// The paths of each inode.
fn links_of(snapshot: &Snapshot) -> Vec<Vec<&VolumePath>> {
    let mut links: Vec<Vec<_>> = (snapshot.values())
        .map(|inode| inode.version.names.iter().map(|name| &name.path).collect())
        .collect();
    links.sort();
    links
}

fn kept(paths: &[(&str, &'static str)]) -> Problems {
    let problems = paths.iter();
    problems
        .map(|it| (it.0.to_owned(), Problem::Kept(it.1)))
        .collect()
}

#[test]
fn any_burst_is_undone_and_the_undo_is_reverted() {
    for seed in 0..300 {
        let world = World::random(seed);
        for _ in 0..2 {
            assert_eq!(world.undo(), Problems::new(), "seed {seed}");
            world.assert_is(&world.before, "undone");
            for (number, inode) in world.snapshot() {
                let is_copy = !world.before.contains_key(&number);
                let original = world
                    .before
                    .values()
                    .find(|it| it.version.names[0].path == inode.version.names[0].path);
                let left = world.after.get(&original.unwrap().version.stamp.inode);
                let has_survived = left.is_some_and(|it| it.contents == inode.contents);
                assert_ne!(is_copy, has_survived, "seed {seed}: {inode:?}");
            }
            assert_eq!(world.revert(), [""; 0], "seed {seed}");
            world.assert_is(&world.after, "reverted");
            assert!(
                world.snapshot().keys().eq(world.after.keys()),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn later_work_is_never_displaced_and_nothing_is_destroyed() {
    for seed in 0..300 {
        let mut world = World::random(seed);
        world.run_random(1 + seed % 8);
        let (live, contents) = (world.snapshot(), world.all_contents());
        world.undo();
        let (undone, all) = (world.snapshot(), world.all_contents());
        assert!(contents.iter().all(|it| all.contains(it)), "seed {seed}");
        for (number, inode) in &live {
            let (stamp, left) = (inode.version.stamp, world.after.get(number));
            let is_later = left.is_none_or(|it| {
                it.contents != inode.contents || it.version.stamp.mode != stamp.mode
            });
            if is_later {
                let now = undone
                    .get(number)
                    .map(|it| (&it.contents, it.version.stamp.mode));
                assert_eq!(
                    now,
                    Some((&inode.contents, stamp.mode)),
                    "seed {seed}: {inode:?}"
                );
            }
        }
        assert_eq!(world.revert(), [""; 0], "seed {seed}");
        world.assert_is(&live, "reverted");
    }
}

#[test]
fn an_undo_that_is_killed_at_any_step_is_resumed_or_reverted() {
    for seed in 16..28 {
        for steps in 1.. {
            let world = World::random(seed);
            let Err(error) = world.try_undo(steps) else {
                break;
            };
            assert_eq!(error.kind(), ErrorKind::Interrupted, "seed {seed}");
            assert_eq!(world.undo(), Problems::new(), "seed {seed}, step {steps}");
            world.assert_is(&world.before, &format!("resumed after {steps} steps"));

            let other = World::random(seed);
            let _ = other.try_undo(steps);
            let undos = Undo::list(&other.mount(u64::MAX), &VolumePath::default()).unwrap();
            if undos.iter().any(|undo| !undo.rounds.is_empty()) {
                assert_eq!(other.revert(), [""; 0], "seed {seed}, step {steps}");
                other.assert_is(&other.after, &format!("reverted after {steps} steps"));
            }
        }
    }
}

/// Kills an undo of files in the trash after each number of steps, and passes what it left to `check`.
fn kill_undos_from_the_trash(check: impl Fn(&mut World, &str)) {
    for steps in 1.. {
        let mut world = World::with(
            "mkdir d; write d/a; write d/b; write c; write e",
            "rm d/a; rm d/b; rm d; rm c; rm e; write e",
        );
        world.uses_trash = true;
        let is_complete = world.try_undo(steps).is_ok();
        check(&mut world, &format!("after {steps} steps"));
        if is_complete {
            assert!(steps > 6);
            break;
        }
    }
}

#[test]
fn an_undo_from_the_trash_is_resumed_without_a_copy() {
    kill_undos_from_the_trash(|world, when| {
        assert_eq!(world.undo(), Problems::new(), "{when}");
        world.assert_is(&world.before, when);
        for (number, inode) in world.snapshot() {
            let is_original = world.before.contains_key(&number);
            assert!(is_original || inode.kind == Kind::Folder, "{when}");
        }
    });
}

#[test]
fn an_undo_from_the_trash_is_reverted_at_any_step() {
    kill_undos_from_the_trash(|world, when| {
        assert_eq!(world.revert(), [""; 0], "{when}");
        world.assert_is(&world.after, when);
    });
}

#[test]
fn a_resumed_undo_leaves_what_users_did_with_files_from_the_trash() {
    kill_undos_from_the_trash(|world, when| {
        let mut expected = listing_of(&world.before);
        for (number, inode) in world.snapshot() {
            if world.before.contains_key(&number) && inode.kind != Kind::Folder {
                let path = inode.version.names[0].path.to_string();
                world.run(&format!("mv {path} {path}2"));
                let file = expected.remove(&path).unwrap();
                expected.insert(format!("{path}2"), file);
            }
        }
        world.undo();
        assert_eq!(world.listing(), expected, "{when}");
    });
}

#[test]
fn a_resumed_undo_copies_what_has_left_the_trash() {
    kill_undos_from_the_trash(|world, when| {
        let dir = world.dir.path();
        fs::rename(dir.join("trash"), dir.join("emptied")).unwrap();
        assert_eq!(world.undo(), Problems::new(), "{when}");
        world.assert_is(&world.before, when);
    });
}

#[test]
fn a_resumed_undo_copies_what_was_edited_in_the_trash() {
    kill_undos_from_the_trash(|world, when| {
        for entry in fs::read_dir(world.dir.path().join("trash")).unwrap() {
            let path = entry.unwrap().path();
            if path.is_file() {
                fs::write(path, "edited in the trash").unwrap();
            }
        }
        assert_eq!(world.undo(), Problems::new(), "{when}");
        world.assert_is(&world.before, when);
    });
}

#[test]
fn a_journal_without_the_members_of_later_releases_is_resumed_and_reverted() {
    for steps in 3.. {
        let world = World::with(
            "write a; write b; write c",
            "rm a; write b; mv c d; write e",
        );
        if world.try_undo(steps).is_ok() {
            assert!(steps > 3);
            break;
        }
        for (name, member) in [("undo.json", "is_rollback"), ("1.plan", "keeps_added")] {
            let path = world.local(&format!("{UNDO_FOLDER}/1/{name}"));
            if let Ok(text) = fs::read_to_string(&path) {
                let released = (text.replace(&format!(r#","{member}":false"#), ""))
                    .replace(r#","added_since":null"#, "");
                assert_ne!(released, text);
                fs::write(path, released).unwrap();
            }
        }
        assert_eq!(world.undo(), Problems::new(), "step {steps}");
        world.assert_is(&world.before, &format!("resumed after {steps} steps"));
        assert_eq!(world.revert(), [""; 0], "step {steps}");
        world.assert_is(&world.after, &format!("reverted after {steps} steps"));
    }
}

#[test]
fn a_revert_that_is_killed_at_any_step_is_resumed() {
    for seed in 40..48 {
        for steps in 1.. {
            let world = World::random(seed);
            world.undo();
            if world.try_revert(steps).is_ok() {
                break;
            }
            assert_eq!(world.revert(), [""; 0], "seed {seed}, step {steps}");
            world.assert_is(&world.after, &format!("resumed after {steps} steps"));
        }
    }
}

#[test]
fn folders_are_swapped_turned_inside_out_and_exchanged_for_files() {
    for burst in [
        "mv a t; mv c a; mv t c",
        "mv a/b t; mv a t/b; mv t a",
        "mv a/b/f t; rm a; mv t a",
        "mv c t; mkdir c; mv t c/c",
        "mv c t; mkdir c; mv a c/a; mv t a",
        "rm a; mkdir a; chmod a 700; write a/b",
    ] {
        let world = World::with("mkdir a; mkdir a/b; write a/b/f; write c", burst);
        assert_eq!(world.undo(), Problems::new(), "{burst}");
        world.assert_is(&world.before, burst);
        assert_eq!(world.revert(), [""; 0], "{burst}");
        world.assert_is(&world.after, burst);
    }
}

#[test]
fn what_changed_after_the_burst_is_kept_and_listed() {
    let mut world = World::with(
        "write edited; write modes; write moved; write recreated; write plain",
        "write edited; chmod modes 700; write moved; rm recreated; write plain; mkdir new; write new/note",
    );
    world.run("write edited; chmod modes 750; mv moved elsewhere; write recreated; write new/mine");
    let live = world.listing();
    let mut problems = world.undo();
    assert!(matches!(problems.remove("/new"), Some(Problem::Kept(_))));
    let expected = [
        ("/edited", CHANGED),
        ("/modes", CHANGED),
        ("/moved", MOVED),
        ("/recreated", OCCUPIED),
        ("/new/mine", LATER),
    ];
    assert_eq!(problems, kept(&expected));
    let mut undone = live.clone();
    undone.remove("/new/note");
    undone.insert("/plain".into(), listing_of(&world.before)["/plain"].clone());
    assert_eq!(world.listing(), undone);

    let own = format!("{UNDO_FOLDER}/1");
    for path in ["/new/note", "/plain"] {
        assert_eq!(world.text(&format!("{own}/aside{path}")), live[path].2);
    }
    assert_eq!(world.local(&own).metadata().unwrap().mode() & 0o077, 0);
}

#[test]
fn lost_files_go_into_a_folder_that_was_renamed_or_created_again() {
    let mut world = World::with("mkdir a; write a/f; mkdir b; write b/f", "rm a/f; rm b");
    world.run("mv a renamed; mkdir b; write b/new");
    assert_eq!(Vec::from_iter(world.undo().into_keys()), ["/a", "/b"]);
    assert_eq!(world.paths(), "/b /b/f /b/new /renamed /renamed/f");
}

#[test]
fn two_bursts_of_the_same_files_are_undone_from_the_newest() {
    let mut world = World::with(
        "mkdir a; write a/f; write a/g; write a/h",
        "rm a/f; write a/g; mv a/h a/h.locked; chmod a/h.locked 700",
    );
    let first = (world.before.clone(), world.after.clone());
    world.run("rm a");
    (world.before, world.after) = (first.1.clone(), world.snapshot());
    assert_eq!(world.undo(), Problems::new());

    (world.before, world.after) = first;
    world.deleted_later = world.after.keys().copied().collect();
    assert_eq!(world.undo(), Problems::new());
    world.assert_is(&world.before, "both undone");
}

/// Each has a state, and two bursts that harm the same files.
const SUCCESSIVE: [[&str; 3]; 5] = [
    [
        "write a; ln a b; ln a c; write d",
        "write a; mv a a.locked; write d",
        "write b; mv b b.locked",
    ],
    [
        "write a; write b",
        "mv a x; chmod x 700; chmod b 700",
        "mv x y; chmod y 750; write b",
    ],
    [
        "mkdir a; write a/f; write a/g",
        "mv a b; chmod b 700; rm b/f; write b/g",
        "rm b",
    ],
    ["write f", "mkdir new; write new/note; mv f new/f", "rm new"],
    ["write a; ln a b; ln a c", "rm a; chmod b 700", "rm b; rm c"],
];

#[test]
fn a_later_burst_is_undone_and_then_the_one_before_it_or_around_it() {
    for lists in SUCCESSIVE {
        for older in [[0, 1], [0, 2]] {
            let (mut world, what) = (World::marked(lists), format!("{lists:?} {older:?}"));
            for period in [[1, 2], older] {
                assert_eq!(world.undo_period(period), Problems::new(), "{what}");
                world.assert_is(&world.before, &what);
            }
            for (period, mark) in [(older, 1), ([1, 2], 2)] {
                world.period = period;
                assert_eq!(world.revert(), [""; 0], "{what}");
                world.assert_is(&world.marks[mark], &what);
            }
        }
    }
}

#[test]
fn an_undo_keeps_what_a_later_burst_changed_and_continues_when_that_is_undone() {
    let mut world = World::marked(SUCCESSIVE[0]);
    let problems = world.undo_period([0, 1]);
    let paths = Vec::from_iter(problems.keys().map(String::as_str));
    assert_eq!(paths, ["/a.locked", "/b", "/c"]);
    assert_eq!(world.undo_period([1, 2]), Problems::new());
    assert_eq!(world.undo_period([0, 1]), Problems::new());
    world.assert_is(&world.before, "all names are one file again");
}

#[test]
fn an_edit_between_two_undos_is_kept() {
    for older in [[0, 1], [0, 2]] {
        let mut world = World::marked(["write f", "write f", "write f"]);
        world.undo_period([1, 2]);
        let edited = world.edit_secretly("f", &format!("{UNDO_FOLDER}/1/1.done"));
        assert_eq!(world.undo_period(older), kept(&[("/f", CHANGED)]));
        assert_eq!(world.text("f"), edited);
    }
}

#[test]
fn a_file_that_lost_a_hard_link_and_was_edited_secretly_keeps_its_name_and_mode() {
    let world = World::with("write a; ln a b", "rm a; mv b c; chmod c 700");
    let lost = World::with("write a; ln a b", "rm a; chmod b 700");
    for (world, name) in [(world, "c"), (lost, "b")] {
        let edited = world.edit_secretly(name, name);
        // The link that the first undo restores must not hide the edit from the second.
        for _ in 0..2 {
            let problems = world.undo();
            assert!(
                problems.values().any(|it| *it == Problem::Kept(CHANGED)),
                "{name}"
            );
            assert_eq!(world.text(name), edited);
            assert_eq!(world.local(name).metadata().unwrap().mode() & 0o777, 0o700);
            assert_eq!(world.revert(), [""; 0]);
        }
    }
}

#[test]
fn a_symbolic_link_in_the_place_of_a_folder_is_not_followed() {
    let mut world = World::with(
        "mkdir a; write a/f; mkdir b; write b/f; mkdir other",
        "rm a/f; rm b",
    );
    world.run("rm a; symlink a other; symlink b other");
    let problems = world.undo();
    assert!(matches!(problems["/a/f"], Problem::Failed(_)));
    assert_eq!(problems["/b"], Problem::Kept(OCCUPIED));
    assert_eq!(world.paths(), "/a /b /other");
}

#[test]
fn what_replaced_lost_contents_stays_until_a_later_run_can_restore_them() {
    let mut world = World::with(
        "write a.txt; write b.txt; write c.txt",
        "write a.txt.gz; rm a.txt; write b.txt.gz; rm b.txt; write c.txt",
    );
    world.lost = vec!["/a.txt", "/c.txt"];
    let mut expected = kept(&[("/a.txt.gz", ONLY_COPY)]);
    for path in &world.lost {
        expected.insert((*path).into(), Problem::Contents(State::Lost));
    }
    assert_eq!(world.undo(), expected);
    assert_eq!(world.paths(), "/a.txt.gz /b.txt /c.txt");
    let is_complete = |world: &World| {
        let undos = Undo::list(&world.mount(u64::MAX), &VolumePath::default());
        undos.unwrap()[0].is_complete()
    };
    assert!(!is_complete(&world));

    world.lost.clear();
    assert_eq!(world.undo(), Problems::new());
    world.assert_is(&world.before, "the second round");
    assert!(is_complete(&world));
    assert_eq!(world.revert(), [""; 0]);
    world.assert_is(&world.after, "both rounds reverted");
}

#[test]
fn a_file_that_is_edited_between_the_kill_and_the_resume_is_kept() {
    for steps in 1.. {
        let mut world = World::with("write f", "write f; mkdir new; write new/note");
        if world.try_undo(steps).is_ok() {
            break;
        }
        world.run("write f");
        let _ = world.try_run("write new/note");
        let live = world.listing();
        world.undo();
        assert_eq!(world.listing(), live, "step {steps}");
    }
}

#[test]
fn an_edit_after_a_revert_is_kept_even_with_the_same_length_and_modification_time() {
    let world = World::with("write f", "write f");
    world.undo();
    world.revert();
    let edited = world.edit_secretly("f", &format!("{UNDO_FOLDER}/1/1.reverted"));
    assert_eq!(world.undo(), kept(&[("/f", CHANGED)]));
    assert_eq!(world.text("f"), edited);
}

#[test]
fn a_revert_keeps_what_changed_after_the_undo() {
    let mut world = World::with("mkdir a; write a/f; write a/g; write h", "rm a; write h");
    world.undo();
    world.run("write a/f; write h");
    let edited = world.text("h");
    let mut left = world.revert();
    left.sort();
    assert_eq!(left, ["/a", "/a/f", "/h"]);
    assert_eq!(world.paths(), "/a /a/f /h");
    assert_eq!(world.text("h"), edited);
}

#[test]
fn a_revert_keeps_an_edit_with_the_same_length_and_modification_time() {
    for (burst, left) in [
        ("write a/f", "/a/f"),
        ("rm a/f", "/a/f"),
        ("rm a", "/a /a/f"),
    ] {
        let world = World::with("mkdir a; write a/f", burst);
        world.undo();
        let edited = world.edit_secretly("a/f", &format!("{UNDO_FOLDER}/1/1.done"));
        let mut paths = world.revert();
        paths.sort();
        assert_eq!(paths.join(" "), left, "{burst}");
        assert_eq!(world.text("a/f"), edited, "{burst}");
    }
}

#[test]
fn a_resumed_revert_keeps_an_edit_with_the_same_length_and_modification_time() {
    for steps in 1.. {
        let world = World::with("write f; write g", "write f; write g");
        world.undo();
        let edited = world.edit_secretly("f", &format!("{UNDO_FOLDER}/1/1.done"));
        if world.try_revert(steps).is_ok() {
            assert!(steps > 1);
            break;
        }
        assert_eq!(world.revert(), ["/f"], "step {steps}");
        assert_eq!(world.text("f"), edited, "step {steps}");
    }
}

#[test]
fn reverts_in_the_wrong_order_are_completed_by_repeating_the_first() {
    let mut world = World::marked(["write f", "write f", "write f"]);
    let damaged = world.text("f");
    for period in [[1, 2], [0, 1]] {
        assert_eq!(world.undo_period(period), Problems::new());
    }
    for (period, left) in [([1, 2], "/f"), ([0, 1], ""), ([1, 2], "")] {
        world.period = period;
        assert_eq!(world.revert().join(" "), left, "{period:?}");
    }
    assert_eq!(world.text("f"), damaged);
}

#[test]
fn a_revert_does_not_take_a_file_away_whose_predecessor_is_gone() {
    let mut world = World::with("write f", "write f");
    world.undo();
    world.run(&format!("rm {UNDO_FOLDER}/1/aside"));
    for _ in 0..2 {
        assert_eq!(world.revert(), ["/f"]);
        world.assert_is(&world.before, "not reverted");
    }
}

#[test]
fn read_only_folders_are_opened_for_the_run_and_get_their_modes_and_times() {
    let world = World::with(
        "mkdir a; mkdir a/b; write a/b/f; chmod a/b 555; mkdir c; write c/f; chmod c 555",
        "chmod a/b 755; rm a/b; chmod a 500; chmod c 755; mv c/f c/g; chmod c 555",
    );
    assert_eq!(world.undo(), Problems::new());
    world.assert_is(&world.before, "undone");
    for folder in world.before.values().filter(|it| it.kind == Kind::Folder) {
        let path = folder.version.names[0].path.to_string();
        let now = world.local(&path).metadata().unwrap();
        let time = (now.mtime(), now.mtime_nsec() as u32);
        assert_eq!(time, folder.version.stamp.modified, "{path}");
    }
}

#[test]
fn folders_without_any_permission_are_undone_and_closed_again_by_the_revert() {
    let mut world = World::with(
        "mkdir a; mkdir a/b; write a/b/f; write a/g",
        "chmod a/b/f 700; rm a/g",
    );
    // An ordinary user cannot take a snapshot of them.
    world.run("chmod a/b 0; chmod a 0");
    for folder in world
        .after
        .values_mut()
        .filter(|it| it.kind == Kind::Folder)
    {
        folder.version.stamp.mode = 0;
    }
    assert_eq!(world.undo(), Problems::new());
    world.assert_is(&world.before, "undone");

    assert_eq!(world.revert(), [""; 0]);
    for path in ["a", "a/b"] {
        assert_eq!(
            world.local(path).metadata().unwrap().mode() & 0o777,
            0,
            "{path}"
        );
        world.run(&format!("chmod {path} 700"));
    }
    assert_eq!(world.paths(), "/a /a/b /a/b/f");
}

/// Only the plan is checked: not every user can set owners, and not every file system has extended attributes.
#[test]
fn the_owner_and_extended_attributes_are_reset_unless_the_file_changed_later() {
    let mut world = World::with("write f", "chmod f 700");
    let before = &mut world.before.values_mut().next().unwrap().version;
    before.stamp.uid ^= 1;
    before.extended = vec![(b"user.tag".to_vec(), b"old".to_vec())];
    let expected = before.stamp;
    let (mut changes, mount) = (world.changes(), world.mount(u64::MAX));
    let draft = |changes: &Changes| {
        rounds::draft(&mount, changes, &Default::default(), &Staged::new(), 1).unwrap()
    };

    let plan = draft(&changes).plan;
    let works: Vec<_> = plan.tasks().map(|task| &task.work).collect();
    let [Work::Reset(reset)] = &works[..] else {
        panic!("{works:?}");
    };
    assert_eq!(reset.to, expected);
    assert_eq!(reset.extended.len(), 1);
    assert_eq!(reset.extended[0].from, None);
    assert_eq!(reset.extended[0].to.as_ref().unwrap().0, b"old");

    changes.objects[0].has_other_changes = true;
    let later = draft(&changes);
    assert_eq!(later.plan.tasks().count(), 0);
    assert_eq!(later.problems[0].1, Problem::Kept(CHANGED));
}

#[test]
fn a_mount_of_a_subfolder_reports_what_was_moved_out_of_it_as_failed() {
    let world = World::with(
        "mkdir a; mkdir b; write a/f; write a/g",
        "mv a/f a/h; mv a/g b/g",
    );
    let (dir, path) = (world.local("a"), VolumePath::parse(b"/a"));
    let mount = Mounted::new(&dir, dir.metadata().unwrap().ino(), path, true, 1).unwrap();
    let (changes, staged) = (world.changes(), Staged::new());
    let draft = rounds::draft(&mount, &changes, &Default::default(), &staged, 1).unwrap();
    let [(change, Problem::Failed(_))] = &draft.problems[..] else {
        panic!("{:?}", draft.problems);
    };
    assert_eq!(change.path, "/a/g");
    assert_eq!(
        execute(&mount, &draft.plan, false, &HashSet::new()).unwrap(),
        [Outcome::Done]
    );
    assert_eq!(world.paths(), "/a /a/f /b /b/g");
}

#[test]
fn a_mount_of_the_past_is_recognized() {
    let mut world = World::with("write f", "mv f g");
    let shows_past = |world: &World| {
        let (mut changes, mount) = (world.changes(), world.mount(u64::MAX));
        changes.objects[0].outdated = world.snapshot().values().next().map(|it| it.changed);
        let draft = rounds::draft(&mount, &changes, &Default::default(), &Staged::new(), 1);
        draft.unwrap().shows_past
    };
    assert!(!shows_past(&world));
    world.run("mv g f");
    assert!(shows_past(&world));
}

#[test]
fn one_undo_runs_at_a_time_and_a_journal_that_others_can_write_is_ignored() {
    let mut world = World::with("write f", "rm f");
    world.undo();
    let list = |world: &World| Undo::list(&world.mount(u64::MAX), &VolumePath::default()).unwrap();
    let home = list(&world)[0].home.clone();
    let lock = journal::lock(&home).unwrap().unwrap();
    assert!(journal::lock(&home).unwrap().is_none());
    lock.unlock().unwrap();
    assert!(journal::lock(&home).unwrap().is_some());

    world.run(&format!("chmod {UNDO_FOLDER}/1 777"));
    assert!(list(&world).is_empty());
}
