//! Detection on a simulated volume, whose keys are written as JuiceFS writes them.

use std::collections::BTreeMap;

use pitr_format::Ts;
use pitr_queries::scan::{VersionSpan, VersionVisitor};
use pitr_volume::keys::{self, Kind, ROOT_INODE};
use pitr_volume::path::VolumePath;

use super::changes::Changes;
use super::choice::paths_of_other_times;
use super::collector::{Collector, Purpose};
use super::{Amount, Burst, Choice, Earlier, Removal, Start, detect, histogram, own_losses};
use crate::model::lifetimes::Lifetime;

const FILE: u8 = 1;
const FOLDER: u8 = 2;
const START_MS: u64 = 1_800_000_000_000;
const DAY_MS: u64 = 86_400_000;

/// The versions of a key, oldest first.
type Versions = Vec<(Ts, Option<Vec<u8>>)>;

#[derive(Clone, Default)]
struct Inode {
    kind: u8,
    mode: u16,
    length: u32,
    parent: u64,
    modified: u64,
    chunk: Vec<u8>,
}

struct Volume {
    keys: BTreeMap<Vec<u8>, Versions>,
    /// The root has the empty path.
    paths: BTreeMap<String, u64>,
    inodes: BTreeMap<u64, Inode>,
    commits: Vec<Ts>,
    now_ms: u64,
    chance: u64,
}

impl Volume {
    fn new(seed: u64) -> Self {
        Volume {
            keys: BTreeMap::new(),
            paths: BTreeMap::from([(String::new(), ROOT_INODE)]),
            inodes: BTreeMap::new(),
            commits: Vec::new(),
            now_ms: START_MS,
            chance: seed,
        }
    }

    /// A volume with so many files in three folders of `/photos`.
    fn with_photos(seed: u64, files: u64) -> Self {
        let mut volume = Volume::new(seed);
        for folder in ["/photos", "/photos/0", "/photos/1", "/photos/2"] {
            volume.mkdir(folder);
        }
        for number in 0..files {
            volume.put(&format!("/photos/{}/photo-{number}.jpg", number % 3), 0o644);
        }
        volume
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.chance = (self.chance.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
        (self.chance >> 33) % limit
    }

    fn now(&self) -> Ts {
        Ts::compose(self.now_ms, 0)
    }

    fn wait(&mut self, ms: u64) {
        self.now_ms += ms;
    }

    /// The time between two commands of a test or a script.
    fn pause(&mut self) {
        let ms = 1000 + self.below(1000);
        self.wait(ms);
    }

    fn begin(&mut self) {
        let ms = 5 + self.below(30);
        self.wait(ms);
        self.commits.push(self.now());
    }

    fn set(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        let at = self.now();
        self.keys.entry(key).or_default().push((at, value));
    }

    fn update(&mut self, number: u64, change: impl FnOnce(&mut Inode)) {
        let inode = self.inodes.entry(number).or_default();
        change(inode);
        let value = [
            &[0][..],
            &((u16::from(inode.kind) << 12) | inode.mode).to_be_bytes(),
            &[0; 20],
            &inode.modified.to_be_bytes(),
            &[0; 16],
            &1u32.to_be_bytes(),
            &u64::from(inode.length).to_be_bytes(),
            &[0; 4],
            &inode.parent.to_be_bytes(),
        ]
        .concat();
        self.set(keys::attributes_key("vol", number), Some(value));
    }

    /// Returns the folder.
    fn set_entry(&mut self, path: &str, inode: Option<(u8, u64)>) -> u64 {
        let (folder, name) = path.rsplit_once('/').unwrap();
        let parent = self.paths[folder];
        let value = inode.map(|(kind, number)| [&[kind][..], &number.to_be_bytes()].concat());
        self.set(keys::entry_key("vol", parent, name.as_bytes()), value);
        let replaced = match inode {
            Some((_, number)) => self.paths.insert(path.to_owned(), number),
            None => self.paths.remove(path),
        };
        if let Some(replaced) = replaced.filter(|_| inode.is_some()) {
            self.set(keys::attributes_key("vol", replaced), None);
        }
        parent
    }

    fn create(&mut self, path: &str, kind: u8, mode: u16) {
        self.begin();
        let number = self.inodes.len() as u64 + 2;
        let parent = self.set_entry(path, Some((kind, number)));
        self.update(number, |inode| {
            (inode.kind, inode.mode, inode.parent) = (kind, mode, parent);
        });
    }

    fn mkdir(&mut self, path: &str) {
        self.create(path, FOLDER, 0o755);
    }

    fn put(&mut self, path: &str, mode: u16) {
        self.create(path, FILE, mode);
        self.write(path, 0, 100);
    }

    fn set_chunk(&mut self, number: u64) {
        let key = [&keys::chunk_range("vol", number).0[..], &[0; 4]].concat();
        self.set(key, Some(self.inodes[&number].chunk.clone()));
    }

    /// A hole from the start is a truncation.
    fn add_slice(&mut self, path: &str, position: u32, bytes: u32, is_hole: bool) {
        self.begin();
        let (number, now_ms) = (self.paths[path], self.now_ms);
        self.update(number, |inode| {
            inode
                .chunk
                .extend(slice(position, if is_hole { 0 } else { now_ms }, bytes));
            inode.length = if is_hole {
                0
            } else {
                inode.length.max(position + bytes)
            };
            inode.modified = now_ms;
        });
        self.set_chunk(number);
    }

    fn write(&mut self, path: &str, position: u32, bytes: u32) {
        self.add_slice(path, position, bytes, false);
    }

    fn length(&self, path: &str) -> u32 {
        self.inodes[&self.paths[path]].length
    }

    fn truncate(&mut self, path: &str) {
        self.add_slice(path, 0, self.length(path), true);
    }

    fn compact(&mut self, path: &str) {
        self.begin();
        let number = self.paths[path];
        let compacted = slice(0, self.now_ms, self.length(path));
        self.inodes.get_mut(&number).unwrap().chunk = compacted;
        self.set_chunk(number);
    }

    fn chmod(&mut self, path: &str, mode: u16) {
        self.begin();
        self.update(self.paths[path], |inode| inode.mode = mode);
    }

    fn remove(&mut self, path: &str) {
        self.begin();
        self.set(keys::attributes_key("vol", self.paths[path]), None);
        self.set_entry(path, None);
    }

    fn rename(&mut self, path: &str, to: &str) {
        self.begin();
        let number = self.paths[path];
        self.set_entry(path, None);
        let parent = self.set_entry(to, Some((FILE, number)));
        self.update(number, |inode| inode.parent = parent);
    }

    /// The paths of a kind at and below a folder, sorted.
    fn list(&self, folder: &str, kind: u8) -> Vec<String> {
        self.paths
            .iter()
            .filter(|(path, number)| path.starts_with(folder) && self.inodes[*number].kind == kind)
            .map(|(path, _)| path.clone())
            .collect()
    }

    fn bursts_between(&self, path: &str, period: [Ts; 2]) -> Vec<Burst> {
        self.bursts_of(&[VolumePath::parse(path.as_bytes())], period)
    }

    fn bursts_of(&self, paths: &[VolumePath], [from, to]: [Ts; 2]) -> Vec<Burst> {
        let mut collector = Collector::new(from, Purpose::Subtree);
        for (key, all) in &self.keys {
            let versions = &all[..all.partition_point(|(at, _)| *at <= to)];
            for (position, (committed, value)) in versions.iter().enumerate().rev() {
                let until = versions.get(position + 1).map_or(Ts::MAX, |(at, _)| *at);
                let earlier = versions[..position].last().filter(|_| *committed > from);
                let version = VersionSpan {
                    key,
                    committed: *committed,
                    started: committed.prev(),
                    until,
                    value: value.as_deref(),
                    earlier: earlier.and_then(|(_, value)| value.as_deref()),
                };
                assert!(until <= from || collector.visit(&version).is_continue());
            }
        }
        collector.flush();
        collector.activity.index();
        let changes = Changes::of(&collector.activity, paths);
        detect::bursts(&changes, [from, to])
    }

    /// From the start to the next flush.
    fn period(&self) -> [Ts; 2] {
        [START_MS, self.now_ms + 60_000].map(|ms| Ts::compose(ms, 0))
    }

    fn bursts(&self, path: &str) -> Vec<Burst> {
        self.bursts_between(path, self.period())
    }

    fn choice(&self, path: &str) -> Choice {
        let [from, to] = self.period();
        Choice::among(self.bursts(path), new_archive(from), to).unwrap()
    }

    /// Returns the first and last commit of some work.
    fn timed(&mut self, work: impl FnOnce(&mut Self)) -> [Ts; 2] {
        let first = self.commits.len();
        work(self);
        [self.commits[first], self.now()]
    }

    fn remove_all(&mut self, folder: &str) -> [Ts; 2] {
        self.timed(|volume| {
            for path in volume.list(folder, FILE) {
                volume.remove(&path);
            }
        })
    }

    /// One step of a build, an editor or a log rotation.
    fn background_work(&mut self) {
        match self.below(4) {
            0 => {
                self.put("/build/main.o", 0o644);
                self.remove("/build/main.o");
            }
            1 => {
                self.put("/docs/.plan.txt.tmp", 0o644);
                self.rename("/docs/.plan.txt.tmp", "/docs/plan.txt");
            }
            2 => {
                self.remove("/logs/app.log.1");
                self.rename("/logs/app.log", "/logs/app.log.1");
                self.put("/logs/app.log", 0o644);
            }
            _ => self.write("/logs/app.log", self.length("/logs/app.log"), 10),
        }
    }

    /// More temporary files than any accident has victims, and a person who adds, deletes and edits a photo.
    fn ordinary_work(&mut self, new_name: &str) {
        let objects: Vec<_> = (0..60).map(|it| format!("/build/{it}.o")).collect();
        for path in &objects {
            self.put(path, 0o644);
        }
        for path in &objects {
            self.remove(path);
            self.background_work();
        }
        self.work_on_photos(new_name);
    }

    fn work_on_photos(&mut self, new_name: &str) {
        if let [deleted, .., edited] = &self.list("/photos", FILE)[..] {
            self.put(&format!("/photos/1/{new_name}"), 0o644);
            self.remove(deleted);
            self.write(edited, 0, 10);
        }
    }

    /// Receives a file as `rsync` does.
    fn sync(&mut self, path: &str) {
        let (folder, name) = path.rsplit_once('/').unwrap();
        let temporary = format!("{folder}/.{name}.Xy12Zq");
        self.put(&temporary, 0o600);
        self.chmod(&temporary, 0o644);
        self.rename(&temporary, path);
    }

    fn harm(&mut self, accident: Accident, number: usize, path: &str) {
        match accident {
            Accident::Remove => self.remove(path),
            Accident::EncryptAndRename => {
                self.write(path, 0, 120);
                self.rename(path, &format!("{path}.locked"));
            }
            Accident::WriteAndDelete => {
                self.put(&format!("{path}.locked"), 0o644);
                self.remove(path);
            }
            Accident::Gzip => {
                self.put(&format!("{path}.gz"), 0o600);
                self.chmod(&format!("{path}.gz"), 0o644);
                self.remove(path);
            }
            Accident::Overwrite => self.write(path, 0, 100),
            Accident::TruncateAndWrite => {
                self.truncate(path);
                self.write(path, 0, 50);
            }
            Accident::Truncate => self.truncate(path),
            Accident::Rsync if number.is_multiple_of(2) => self.sync(path),
            Accident::Rsync => self.remove(path),
            Accident::Chmod => self.chmod(path, 0o777),
        }
    }

    fn run(&mut self, accident: Accident, pace: Pace, victims: &[String]) {
        let folders = self.list("/photos", FOLDER);
        for folder in folders.iter().filter(|_| accident == Accident::Chmod) {
            self.chmod(folder, 0o777);
        }
        for (number, path) in victims.iter().enumerate() {
            if number > 0 {
                self.background_work();
                match pace {
                    Pace::Slow => self.pause(),
                    Pace::Interrupted if number == victims.len() / 2 => self.wait(20_000),
                    Pace::Fast | Pace::Interrupted => {}
                }
            }
            self.harm(accident, number, path);
        }
        for folder in folders
            .iter()
            .rev()
            .filter(|_| accident == Accident::Remove)
        {
            self.remove(folder);
        }
    }
}

fn new_archive(at: Ts) -> Start {
    let earlier = Earlier::Unarchived;
    Start { at, earlier }
}

fn slice(position: u32, id: u64, bytes: u32) -> Vec<u8> {
    let length = bytes.to_be_bytes();
    [
        &position.to_be_bytes()[..],
        &id.to_be_bytes(),
        &length,
        &[0; 4],
        &length,
    ]
    .concat()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accident {
    Remove,
    EncryptAndRename,
    WriteAndDelete,
    Gzip,
    Overwrite,
    TruncateAndWrite,
    Truncate,
    Rsync,
    Chmod,
}

#[derive(Clone, Copy, Debug)]
enum Pace {
    Fast,
    Slow,
    Interrupted,
}

/// Deleted, overwritten, truncated, renamed, with changed permissions, and added.
fn files(burst: &Burst) -> [u64; 6] {
    let counts = burst.counts;
    [
        counts.deleted,
        counts.overwritten,
        counts.truncated,
        counts.renamed,
        counts.permissions,
        counts.added,
    ]
    .map(|amount| amount.files)
}

fn check_scenario(seed: u64, accident: Accident, pace: Pace) {
    let mut volume = Volume::with_photos(seed, 16 + 3 * seed);
    for folder in ["/build", "/docs", "/logs"] {
        volume.mkdir(folder);
    }
    for path in ["/docs/plan.txt", "/logs/app.log", "/logs/app.log.1"] {
        volume.put(path, 0o644);
    }
    volume.wait(if seed.is_multiple_of(2) {
        1000
    } else {
        2 * DAY_MS
    });
    volume.ordinary_work("before.jpg");
    volume.pause();
    let victims = volume.list("/photos", FILE);
    let mut harmed: Vec<_> = victims.iter().map(|path| volume.paths[path]).collect();
    let bounds = volume.timed(|volume| volume.run(accident, pace, &victims));
    harmed.extend(
        volume
            .list("/photos", FILE)
            .iter()
            .map(|path| volume.paths[path]),
    );
    if accident == Accident::Rsync {
        // Nothing shows whether the accident has added it.
        volume.sync("/photos/2/foreign-or-later.jpg");
    }
    volume.pause();
    volume.work_on_photos("after.jpg");
    volume.ordinary_work("later.jpg");

    let all = victims.len() as u64;
    let expected = match accident {
        Accident::Remove => [all + 4, 0, 0, 0, 0, 0],
        Accident::EncryptAndRename => [0, all, 0, all, 0, 0],
        Accident::WriteAndDelete | Accident::Gzip => [all, 0, 0, 0, 0, all],
        Accident::Overwrite | Accident::TruncateAndWrite => [0, all, 0, 0, 0, 0],
        Accident::Truncate => [0, 0, all, 0, 0, 0],
        Accident::Rsync => [all / 2, all.div_ceil(2), 0, 0, 0, 0],
        Accident::Chmod => [0, 0, 0, 0, all + 4, 0],
    };
    // The last search is that of the printed command.
    for (path, period) in [
        ("/", volume.period()),
        ("/photos", volume.period()),
        ("/photos", [bounds[0].prev(), bounds[1]]),
    ] {
        let burst = volume.bursts_between(path, period).remove(0);
        let case = format!("seed {seed}, {accident:?}, {pace:?}, {path}: {burst:?}");
        assert_eq!([burst.first, burst.last], bounds, "{case}");
        assert_eq!(files(&burst), expected, "{case}");
        assert_eq!(burst.folder.to_string(), "/photos", "{case}");
        assert!(harmed.iter().all(|inode| burst.includes(*inode)), "{case}");
        for (path, inode) in &volume.paths {
            let is_other = !path.starts_with("/photos") || path.ends_with("ter.jpg");
            assert!(!(is_other && burst.includes(*inode)), "{path}, {case}");
        }
    }
}

#[test]
fn each_accident_is_found_exactly_between_and_during_ordinary_work() {
    for seed in 0..6 {
        for accident in [
            Accident::Remove,
            Accident::EncryptAndRename,
            Accident::WriteAndDelete,
            Accident::Gzip,
            Accident::Overwrite,
            Accident::TruncateAndWrite,
            Accident::Truncate,
            Accident::Rsync,
            Accident::Chmod,
        ] {
            for pace in [Pace::Fast, Pace::Slow, Pace::Interrupted] {
                check_scenario(seed, accident, pace);
            }
        }
    }
}

#[test]
fn an_accident_without_a_pause_after_the_creation_of_its_files_has_all_of_them() {
    for seed in 0..20 {
        for accident in [Accident::Remove, Accident::Gzip, Accident::Overwrite] {
            let mut volume = Volume::with_photos(seed, 0);
            volume.put("/photos/draft", 0o644);
            volume.remove("/photos/draft");
            let victims: Vec<_> = (0..6 + 2 * seed)
                .map(|it| format!("/photos/{it}.jpg"))
                .collect();
            for path in &victims {
                volume.put(path, 0o644);
            }
            let bounds = volume.timed(|volume| {
                for path in victims.iter().rev() {
                    volume.harm(accident, 0, path);
                }
            });
            let burst = volume.choice("/photos").burst;
            assert_eq!(
                ([burst.first, burst.last], burst.names),
                (bounds, victims.len() as u64),
                "seed {seed}, {accident:?}"
            );
        }
    }
}

#[test]
fn the_last_work_on_files_is_no_part_of_their_deletion_even_without_a_pause() {
    let mut volume = Volume::with_photos(1, 3);
    volume.wait(DAY_MS);
    volume.write("/photos/0/photo-0.jpg", 0, 10);
    volume.chmod("/photos", 0o700);
    let [first, _] = volume.remove_all("/photos");
    assert_eq!(volume.choice("/photos").burst.first, first);
}

#[test]
fn other_kinds_of_changes_to_other_files_are_no_part_of_an_accident_but_are_reported() {
    type Work = fn(&mut Volume, &str);
    let overwrite: Work = |volume, path| volume.write(path, 0, 100);
    let rename: Work = |volume, path| volume.rename(path, &path.replace("photo-", "picture-"));
    let save: Work = |volume, path| {
        volume.put("/photos/draft", 0o644);
        volume.rename("/photos/draft", path);
    };
    for (accident, valid) in [
        (Accident::Remove, overwrite),
        (Accident::Remove, rename),
        (Accident::Remove, save),
        (Accident::Gzip, overwrite),
        (Accident::Overwrite, Volume::remove),
        (Accident::Overwrite, rename),
    ] {
        // The valid work is done before the victims at these positions.
        for positions in [&[0][..], &[4], &[0, 0, 0, 0], &[1, 2, 4, 5, 7]] {
            let mut volume = Volume::with_photos(1, 13);
            volume.wait(DAY_MS);
            let files = volume.list("/photos", FILE);
            let (victims, others) = files.split_at(8);
            let inodes = Vec::from_iter(files.iter().map(|path| volume.paths[path]));
            for (position, victim) in victims.iter().enumerate() {
                for (_, path) in (positions.iter().zip(others)).filter(|it| *it.0 == position) {
                    valid(&mut volume, path);
                }
                volume.harm(accident, position, victim);
            }

            let choice = volume.choice("/photos");
            let case = format!("{accident:?}, {positions:?}: {choice:?}");
            let included = inodes.iter().filter(|inode| choice.burst.includes(**inode));
            assert!(included.eq(&inodes[..8]), "{case}");
            assert!(choice.alternatives[0].includes(inodes[8]), "{case}");
            assert!(choice.warnings[0].contains("same accident"), "{case}");
        }
    }
}

#[test]
fn a_larger_cleanup_of_new_files_does_not_hide_an_accident_whatever_their_names() {
    let mut volume = Volume::with_photos(1, 12);
    volume.pause();
    let [first, _] = volume.remove_all("/photos");
    volume.pause();
    volume.mkdir("/job");
    for number in 0..300 {
        volume.put(&format!("/job/part{number}"), 0o644);
    }
    volume.remove_all("/job");
    let choice = volume.choice("/");
    assert_eq!((choice.burst.first, choice.burst.names), (first, 12));
    assert_eq!(choice.alternatives[0].names, 300);
    assert!(choice.warnings[0].contains("another burst"), "{choice:?}");
}

#[test]
fn two_accidents_in_a_row_are_two_bursts_and_the_choice_warns() {
    let mut volume = Volume::with_photos(2, 12);
    volume.wait(DAY_MS);
    let encrypted = volume.timed(|volume| {
        for path in volume.list("/photos", FILE) {
            volume.harm(Accident::WriteAndDelete, 0, &path);
        }
    });
    volume.pause();
    let removed = volume.remove_all("/photos");
    let choice = volume.choice("/photos");
    let bounds = |burst: &Burst| [burst.first, burst.last];
    assert_eq!(bounds(&choice.burst), encrypted);
    assert_eq!(
        Vec::from_iter(choice.alternatives.iter().map(bounds)),
        [removed]
    );
    assert_eq!(choice.warnings.len(), 1, "{choice:?}");
    let bars = histogram(&volume.bursts("/"));
    assert_eq!(bars.iter().map(|bar| bar.changes).sum::<u64>(), 24);
}

#[test]
fn a_single_deletion_shortly_before_is_not_joined_but_reported() {
    let mut volume = Volume::with_photos(3, 13);
    volume.wait(DAY_MS);
    volume.remove("/photos/0/photo-0.jpg");
    volume.pause();
    let [first, _] = volume.remove_all("/photos");
    let choice = volume.choice("/photos");
    assert_eq!(choice.burst.first, first);
    let (files, bytes) = (12, 1200);
    assert_eq!(choice.burst.counts.deleted, Amount { files, bytes });
    assert!(choice.warnings[0].contains("files may be missing"));
    assert_eq!(
        choice.alternatives[0].to_string(),
        "1 deleted (100 B) in /photos/0"
    );
}

#[test]
fn new_files_with_unrelated_names_are_no_part_of_the_burst() {
    let mut volume = Volume::with_photos(4, 12);
    volume.pause();
    for (number, path) in volume.list("/photos", FILE).iter().enumerate() {
        volume.put(&format!("{}/{number}.enc", &path[..9]), 0o644);
        volume.remove(path);
    }
    volume.put("/photos/HOW_TO_DECRYPT.txt", 0o644);
    let choice = volume.choice("/");
    assert_eq!(files(&choice.burst), [12, 0, 0, 0, 0, 0]);
    assert!(choice.warnings.is_empty(), "{choice:?}");
}

#[test]
fn files_with_a_suffix_are_substitutes_only_without_a_pause_before_the_deletions() {
    for (pause_ms, added) in [(0, 12), (900_000, 0)] {
        let mut volume = Volume::with_photos(4, 12);
        volume.wait(DAY_MS);
        let photos = volume.list("/photos", FILE);
        let [copied, _] = volume.timed(|volume| {
            for path in &photos {
                volume.put(&format!("{path}.xmp"), 0o644);
            }
        });
        volume.wait(pause_ms);
        let [deleted, _] = volume.timed(|volume| photos.iter().for_each(|it| volume.remove(it)));
        let burst = volume.choice("/").burst;
        assert_eq!(files(&burst), [12, 0, 0, 0, 0, added]);
        let expected = if added == 0 {
            (deleted, Some(copied))
        } else {
            (copied, None)
        };
        assert_eq!((burst.first, burst.earlier_copy), expected);
    }
}

#[test]
fn the_copy_of_a_file_with_a_longer_name_is_not_taken_for_that_of_the_shorter_one() {
    for ending in ["~", ".bak"] {
        let mut volume = Volume::with_photos(4, 12);
        volume.put(&format!("/photos/1/photo-4.jpg{ending}"), 0o644);
        volume.wait(DAY_MS);
        let bounds = volume.timed(|volume| {
            for path in volume.list("/photos", FILE) {
                volume.harm(Accident::WriteAndDelete, 0, &path);
            }
        });
        let bursts = volume.bursts("/photos");
        assert_eq!(bursts.len(), 1, "{ending}: {bursts:?}");
        assert_eq!([bursts[0].first, bursts[0].last], bounds, "{ending}");
        assert_eq!(files(&bursts[0]), [13, 0, 0, 0, 0, 13], "{ending}");
    }
}

#[test]
fn a_burst_that_touches_an_end_of_the_search_gets_a_warning() {
    let mut volume = Volume::with_photos(5, 12);
    volume.wait(DAY_MS);
    volume.remove_all("/photos");
    let ([from, to], middle) = (volume.period(), volume.commits[volume.commits.len() - 6]);
    for (period, warning) in [
        ([middle, to], "started before"),
        ([from, middle], "continue after"),
    ] {
        let found = volume.bursts_between("/photos", period);
        let choice = Choice::among(found, new_archive(period[0]), period[1]);
        let warnings = choice.unwrap().warnings;
        assert!(
            warnings.len() == 1 && warnings[0].contains(warning),
            "{warnings:?}"
        );
    }
}

#[test]
fn a_burst_that_stalled_at_the_start_of_the_search_is_cut_unless_the_archive_is_new() {
    let mut volume = Volume::with_photos(5, 12);
    volume.wait(DAY_MS);
    volume.remove_all("/photos/0");
    let at = volume.now();
    volume.wait(20_000);
    volume.remove_all("/photos");
    let to = volume.period()[1];
    let found = volume.bursts_between("/photos", [at, to]);
    let lost = [Lifetime {
        path: VolumePath::parse(b"/photos"),
        kind: Kind::Folder,
        inode: volume.paths["/photos"],
        from: at,
        until: volume.now(),
    }];
    for (earlier, is_cut, can_widen) in [
        (Earlier::Unarchived, false, false),
        (Earlier::Unsearched, true, true),
        (Earlier::Missing, true, false),
    ] {
        let start = Start { at, earlier };
        assert_eq!(start.may_cut(&found[0]), is_cut, "{earlier:?}");
        assert_eq!(start.advice().contains("--since"), can_widen, "{earlier:?}");
        let choice = Choice::among(found.clone(), start, to).unwrap();
        for warnings in [choice.warnings, own_losses(&found, &lost, start).warnings] {
            let warns = warnings.iter().any(|it| it.contains("started before"));
            assert_eq!(warns, is_cut, "{earlier:?}: {warnings:?}");
        }
    }
}

#[test]
fn the_deletion_of_a_file_is_chosen_before_its_edits() {
    let mut volume = Volume::new(6);
    volume.put("/plan.txt", 0o644);
    volume.wait(DAY_MS);
    volume.write("/plan.txt", 0, 10);
    volume.wait(120_000);
    volume.remove("/plan.txt");
    let Choice {
        burst, warnings, ..
    } = volume.choice("/plan.txt");
    assert_eq!(
        (burst.first, burst.removal),
        (volume.now(), Some(Removal::Deleted))
    );
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn appends_compactions_new_files_and_our_own_work_destroy_nothing() {
    let mut volume = Volume::with_photos(7, 3);
    volume.pause();
    volume.write("/photos/0/photo-0.jpg", 100, 10);
    volume.compact("/photos/0/photo-0.jpg");
    volume.sync("/photos/new.jpg");
    for folder in ["/photos/.tikv-pitr-recover", "/.tikv-pitr-undo"] {
        volume.mkdir(folder);
    }
    volume.put("/photos/.tikv-pitr-recover/1", 0o644);
    volume.pause();
    volume.rename("/photos/.tikv-pitr-recover/1", "/photos/1/photo-1.jpg");
    volume.remove("/photos/.tikv-pitr-recover");
    volume.rename("/photos/2/photo-2.jpg", "/.tikv-pitr-undo/2");
    let bursts = volume.bursts("/");
    assert!(bursts.is_empty(), "{bursts:?}");
}

#[test]
fn an_undo_of_permissions_and_renames_is_no_accident() {
    let mut volume = Volume::with_photos(8, 6);
    volume.wait(DAY_MS);
    let victims = volume.list("/photos", FILE);
    for path in &victims {
        volume.chmod(path, 0);
        volume.rename(path, &format!("{path}.locked"));
    }
    volume.pause();
    volume.mkdir("/.tikv-pitr-undo");
    for path in &victims {
        volume.rename(&format!("{path}.locked"), path);
        volume.chmod(path, 0o644);
    }
    let choice = volume.choice("/");
    assert_eq!(files(&choice.burst), [0, 0, 0, 6, 6, 0]);
    assert!(choice.alternatives.is_empty(), "{choice:?}");
}

#[test]
fn similar_work_after_a_pause_gets_a_warning_and_each_part_can_be_selected() {
    for accident in [Accident::Remove, Accident::Overwrite, Accident::Gzip] {
        let mut volume = Volume::with_photos(9, 15);
        volume.wait(DAY_MS);
        let files = volume.list("/photos", FILE);
        let parts = [&files[..12], &files[12..]].map(|paths| {
            volume.wait(30_000);
            let [first, last] = volume.timed(|volume| {
                for path in paths {
                    volume.harm(accident, 0, path);
                }
            });
            [first.prev(), last]
        });
        let choice = volume.choice("/photos");
        let warning = choice.warnings.last().unwrap();
        assert!(warning.contains("other work"), "{choice:?}");
        assert_eq!(choice.burst.divisions.len(), 1, "{choice:?}");
        assert_eq!(choice.burst.divisions[0].map(|part| part.period), parts);
        for (period, names) in parts.into_iter().zip([12, 3]) {
            let burst = volume.bursts_between("/photos", period).remove(0);
            assert_eq!(([burst.before(), burst.last], burst.names), (period, names));
            assert!(burst.divisions.is_empty(), "{burst:?}");
        }
    }
}

#[test]
fn a_stall_between_the_two_steps_of_the_first_file_gets_a_warning() {
    for others in 4..8 {
        let mut volume = Volume::with_photos(10, others + 1);
        volume.wait(DAY_MS);
        let files = volume.list("/photos", FILE);
        volume.write(&files[0], 0, 120);
        let first = volume.now();
        volume.pause();
        volume.rename(&files[0], &format!("{}.locked", files[0]));
        for path in &files[1..] {
            volume.harm(Accident::EncryptAndRename, 0, path);
        }
        let choice = volume.choice("/photos");
        assert!(choice.warnings[0].contains("may be missing"), "{choice:?}");
        assert_eq!(choice.alternatives[0].first, first);
    }
}

#[test]
fn a_listed_path_that_another_burst_has_harmed_is_named_with_its_time() {
    let mut volume = Volume::with_photos(11, 12);
    volume.put("/plan.txt", 0o644);
    volume.put("/notes.txt", 0o644);
    volume.wait(DAY_MS);
    volume.write("/plan.txt", 0, 100);
    let advice = format!("`--at {}`", volume.now().prev());
    volume.wait(600_000);
    volume.remove_all("/photos");
    let paths = ["/notes.txt", "/photos", "/plan.txt"].map(|it| VolumePath::parse(it.as_bytes()));
    let found = volume.bursts_of(&paths, volume.period());
    let warnings = paths_of_other_times(&found, &paths);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("/plan.txt") && warnings[0].ends_with(&advice));
    assert!(warnings[1].contains("/notes.txt"), "{warnings:?}");
    assert!(paths_of_other_times(&found[..1], &[]).is_empty());
}

#[test]
fn a_listed_path_that_was_overwritten_and_then_deleted_is_named_with_the_earlier_time() {
    let mut volume = Volume::with_photos(11, 12);
    volume.put("/plan.txt", 0o644);
    volume.wait(DAY_MS);
    volume.write("/plan.txt", 0, 100);
    let advice = format!("`--at {}`", volume.now().prev());
    let mut listed = volume.list("/photos", FILE);
    listed.push("/plan.txt".to_owned());
    volume.wait(3_600_000);
    volume.remove("/plan.txt");
    volume.wait(3_600_000);
    volume.remove_all("/photos");
    let paths = Vec::from_iter(listed.iter().map(|it| VolumePath::parse(it.as_bytes())));
    let found = volume.bursts_of(&paths, volume.period());
    let warnings = paths_of_other_times(&found, &[]);
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].ends_with(&advice), "{warnings:?}");
}

/// A user's files are deleted ten minutes after they were saved in a folder.
fn lose_young_files(volume: &mut Volume, folder: &str) -> Ts {
    volume.mkdir(folder);
    for number in 0..6 {
        volume.put(&format!("{folder}/letter-{number}.txt"), 0o644);
    }
    volume.wait(600_000);
    volume.remove_all(folder)[0]
}

#[test]
fn a_named_folder_is_no_ordinary_work_because_of_its_name_or_of_one_above_it() {
    for folder in ["/build", "/tmp/letters"] {
        let mut volume = Volume::new(12);
        volume.mkdir("/tmp");
        let first = lose_young_files(&mut volume, folder);
        let Choice {
            burst, warnings, ..
        } = volume.choice(folder);
        assert_eq!((burst.first, burst.names), (first, 6), "{folder}");
        assert!(!burst.is_routine && warnings.is_empty(), "{warnings:?}");
    }
}

#[test]
fn a_burst_that_is_passed_over_for_the_name_of_its_folder_is_reported() {
    let mut volume = Volume::with_photos(13, 12);
    volume.wait(DAY_MS);
    volume.remove_all("/photos");
    let first = lose_young_files(&mut volume, "/build");
    volume.wait(120_000);
    volume.put("/build/main.o", 0o644);
    volume.pause();
    volume.remove("/build/main.o");
    let choice = volume.choice("/");
    assert_eq!(choice.burst.names, 12);
    let others: Vec<_> = choice.alternatives.iter().map(|it| it.first).collect();
    assert_eq!(others, [first]);
    assert_eq!(choice.warnings.len(), 1, "{choice:?}");
    assert!(choice.warnings[0].contains("in /build"), "{choice:?}");
}

#[test]
fn each_lost_path_gets_the_time_before_its_own_burst() {
    let mut volume = Volume::with_photos(14, 12);
    volume.put("/plan.txt", 0o644);
    let (created, inodes) = (volume.now(), volume.paths.clone());
    let lifetime = |path: &str, kind: Kind, end: Ts| Lifetime {
        path: VolumePath::parse(path.as_bytes()),
        kind,
        inode: inodes[path],
        from: created,
        until: end.prev(),
    };
    volume.wait(DAY_MS);
    volume.write("/plan.txt", 0, 100);
    volume.wait(DAY_MS);
    volume.remove("/plan.txt");
    let deleted = volume.now();
    volume.wait(DAY_MS);
    let [emptied, _] = volume.remove_all("/photos");
    volume.wait(DAY_MS);
    for folder in volume.list("/photos", FOLDER).iter().rev() {
        volume.remove(folder);
    }
    let lost = [
        lifetime("/photos", Kind::Folder, volume.now()),
        lifetime("/plan.txt", Kind::File, deleted),
    ];
    let paths = lost.clone().map(|it| it.path);
    let start = new_archive(volume.period()[0]);
    let losses = own_losses(&volume.bursts_of(&paths, volume.period()), &lost, start);
    assert_eq!(losses.times, [Some(emptied.prev()), Some(deleted.prev())]);
    assert_eq!((losses.notes.len(), losses.warnings.len()), (2, 1));
    assert!(losses.warnings[0].starts_with("/photos"), "{losses:?}");
    assert_eq!(own_losses(&[], &lost, start).times, [None, None]);
}
