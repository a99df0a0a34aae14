//! The second copy at every point of its work, and the repair of every object from it.

use pitr_archive::Env;
use pitr_copy::{Copier, Options};
use pitr_lifecycle::steps::{Command, CopyPass, Reader, Time};
use pitr_lifecycle::{Setup, Step, World};

/// Two snapshots of the cluster, one that refers to their files, and a log around them.
const HISTORY: [Step; 13] = [
    Step::Snapshot,
    Step::Write(64),
    Step::Flush,
    Step::Write(33),
    Step::Flush,
    Step::Snapshot,
    Step::Write(66),
    Step::Flush,
    Step::Run(Command::MakeBase(Time::End)),
    Step::Write(39),
    Step::Flush,
    Step::Write(68),
    Step::Flush,
];

/// Sidecars write the log in plaintext, or TiKV writes it encrypted.
fn worlds() -> impl Iterator<Item = World> {
    [false, true].into_iter().map(|is_second| {
        let mut world = World::new(Setup {
            has_older_data: true,
            is_written_by_tikv: is_second,
            is_encrypted: is_second,
            ..Setup::default()
        });
        world.run(&HISTORY).unwrap();
        world
    })
}

#[test]
fn the_estimate_for_the_progress_display_is_close_to_what_a_pass_writes() {
    let mut world = worlds().next().unwrap();
    for _ in 0..2 {
        let temp = tempfile::tempdir().unwrap();
        let options = Options {
            env: Env::default(),
            temp_dir: temp.path().to_owned(),
            concurrency: 2,
            bytes_per_second: 0,
        };
        let copier = Copier::new(world.shared(), world.second_copy.clone(), options);
        let estimate = world.block_on(copier.estimate_total()).unwrap();
        let written = world.block_on(copier.run()).unwrap().bytes;
        assert!(
            (written / 2..=2 * written).contains(&estimate),
            "estimated {estimate}, wrote {written}"
        );
        world.run(&[Step::Write(65), Step::Flush]).unwrap();
    }
}

#[test]
fn the_copy_restores_what_it_claims_after_each_of_its_objects() {
    let cut = Step::CopyArchive(CopyPass::CutEverywhere);
    for mut world in worlds() {
        world
            .run(&[
                cut,
                Step::Write(70),
                Step::Flush,
                Step::Snapshot,
                Step::Flush,
                Step::RotateKey,
                cut,
            ])
            .unwrap();
        world
            .run(&[
                Step::Write(71),
                Step::Flush,
                Step::Snapshot,
                Step::Flush,
                Step::Run(Command::TruncateUntil(Time::End)),
                cut,
            ])
            .unwrap();
        // Everything that the source has deleted is still there.
        assert!(
            world
                .second_copy
                .contents()
                .objects
                .keys()
                .filter(|path| path.ends_with(".log"))
                .count()
                >= 6
        );
        assert!(
            world
                .storage
                .contents()
                .objects
                .keys()
                .filter(|path| path.ends_with(".log"))
                .count()
                <= 1
        );
    }
}

#[test]
fn the_source_can_be_truncated_after_any_object_of_the_copy() {
    for number in 0..2 {
        for changes in 0.. {
            let mut world = worlds().nth(number).unwrap();
            let objects = world.storage.contents().objects.len();
            world
                .run(&[Step::CopyArchive(CopyPass::Overtaken(
                    changes,
                    Command::TruncateUntil(Time::End),
                ))])
                .unwrap();
            if world.storage.contents().objects.len() == objects {
                assert!(changes > 15, "the pass has ended after {changes} changes");
                break;
            }
            world
                .run(&[Step::CopyArchive(CopyPass::Whole)])
                .unwrap_or_else(|violation| panic!("after {changes} changes: {violation:?}"));
        }
    }
}

#[test]
fn a_repair_brings_back_every_log_file_meta_and_snapshot_file() {
    for mut world in worlds() {
        world.run(&[Step::CopyArchive(CopyPass::Whole)]).unwrap();
        let objects = world.storage.contents().objects.clone();
        let is_data = |path: &String| {
            [".log", ".meta", ".sst", "backupmeta"]
                .iter()
                .any(|end| path.ends_with(end))
        };
        for (number, (path, object)) in objects.iter().filter(|(path, _)| is_data(path)).enumerate()
        {
            let mut changed = object.bytes.to_vec();
            changed[object.bytes.len() / 2] ^= 1;
            // Nothing has a digest of the head of the log.
            let wrong = (number % 2 == 1 && path != "backupmeta").then(|| changed.into());
            world.storage.contents().harm(path, wrong);
            world
                .run(&[Step::RepairFromCopy, Step::Read(Reader::Restore, Time::End)])
                .unwrap_or_else(|violation| panic!("{path}: {violation:?}"));
            assert_eq!(
                world
                    .storage
                    .contents()
                    .objects
                    .get(path)
                    .map(|found| found.bytes.clone()),
                Some(object.bytes.clone()),
                "{path}"
            );
        }
    }
}
