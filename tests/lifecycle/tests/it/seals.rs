//! The proof of a log that TiKV writes.

use std::sync::Arc;
use std::time::Duration;

use pitr_archive::coverage::Completeness;
use pitr_archive::seals::Sealer;
use pitr_archive::verdict::Grade;
use pitr_archive::{Archive, Env, PlanError, Window, meta_index, plan};
use pitr_catalog::{Timeline, When};
use pitr_checks::lost_meta;
use pitr_copy::{Copier, Options};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::claim::{self, CLAIM_DIR};
use pitr_format::meta::{decode_metadata, encode_metadata};
use pitr_format::object_name::{META_DIR, MetaName, checkpoint_path};
use pitr_format::seal::{Counters, Round, SEALS_DIR, StoreReading};
use pitr_format::{Ts, checkpoint_ts};
use pitr_lifecycle::steps::{Command, Reader, Sealing, Time, UndatedName};
use pitr_lifecycle::{Setup, Step, World};
use pitr_reader::completeness::LogProof;
use pitr_reader::{LogSource, Purpose};
use pitr_recovery_window::assessment::find_gaps;
use pitr_recovery_window::last_runs::{self, Kind, LastRun};
use pitr_recovery_window::restore_time::ReadAmounts;
use pitr_restore_worker::State;
use pitr_snapshots::{derived_snapshot, due};
use pitr_tasks::log::lost_history;

/// A log with one write in each flush.
fn log(flushes: &[Sealing]) -> World {
    let mut world = World::new(Setup {
        is_written_by_tikv: true,
        ..Setup::default()
    });
    for (sealing, key) in flushes.iter().zip(64..) {
        world
            .run(&[Step::Write(key), Step::FlushSealed(*sealing)])
            .unwrap();
    }
    world
}

fn paths(world: &World, folder: &str) -> Vec<String> {
    let contents = world.storage.contents();
    let paths = contents.objects.keys();
    paths
        .filter(|path| path.starts_with(folder))
        .cloned()
        .collect()
}

fn timeline(world: &World) -> Timeline {
    world
        .block_on(Timeline::open(world.shared(), Env::default()))
        .unwrap()
}

fn gaps(world: &World) -> LogProof {
    world
        .block_on(find_gaps(&timeline(world), &When::default()))
        .unwrap()
        .completeness
}

/// The warnings of a reader of the end of the log.
fn open(world: &World) -> Result<String, Failure> {
    open_at(world, When::at(world.checkpoint))
}

fn open_at(world: &World, when: When) -> Result<String, Failure> {
    let source = LogSource::at(timeline(world), when);
    let state = world.block_on(source.open())?;
    Ok(state.warnings().iter().map(ToString::to_string).collect())
}

#[test]
fn each_sealed_meta_that_is_lost_or_changed_is_named_with_its_keys() {
    let world = log(&[Sealing::AtOnce; 9]);
    assert_eq!(gaps(&world).verdict(), Completeness::Proven);
    assert_eq!(open(&world).unwrap(), "");
    for meta in paths(&world, META_DIR) {
        let mut changed = decode_metadata(&world.storage.contents().objects[&meta].bytes).unwrap();
        changed.file_groups[0].data_files_info[0].region_id += 1;
        for wrong in [None, Some(encode_metadata(&changed))] {
            world.storage.contents().harm(&meta, wrong);
            assert!(open(&world).unwrap_err().what.contains(&meta));
            let report = gaps(&world);
            assert_eq!(
                (report.verdict(), report.missing.len()),
                (Completeness::Gaps, 1)
            );
            assert!(
                pitr_notation::ranges::show(&report.missing[0].keys[0]).len() < 20,
                "{:?}",
                report.missing
            );
            world.storage.contents().repair();
        }
    }
}

#[test]
fn a_meta_that_is_lost_before_its_seal_is_a_gap_until_it_is_back() {
    for position in 0..3 {
        let mut flushes = [Sealing::AtOnce; 3];
        flushes[position] = Sealing::AfterLoss;
        let mut world = log(&flushes);
        let refusal = open(&world).unwrap_err();
        assert!(refusal.what.contains("that no meta names"), "{refusal}");
        world.run(&[Step::Repair]).unwrap();
        assert_eq!(gaps(&world).verdict(), Completeness::Proven);
        world.run(&[Step::Write(70), Step::Flush]).unwrap();
        assert_eq!(open(&world).unwrap(), "");
    }
}

#[test]
fn seals_prove_the_times_around_lost_history_but_not_the_gap() {
    let seals_of = |world: &World| timeline(world).archive().catalog().seals.clone();
    let mut world = log(&[Sealing::AtOnce; 2]);
    let lost_after = seals_of(&world).until;
    let lost_until = lost_after.next();
    let storage = world.shared();
    world
        .block_on(lost_history::record(&storage, lost_after, lost_until))
        .unwrap();

    world.run(&[Step::Write(70), Step::Flush]).unwrap();

    let seals = seals_of(&world);
    let around = [(seals.from, lost_after), (lost_until, seals.until)];
    assert_eq!(seals.counted(), around);
    assert_eq!(gaps(&world).verdict(), Completeness::Gaps);
    assert!(open(&world).is_err());
}

const UNDATED: [Sealing; 2] = [
    Sealing::Undated(UndatedName::Decimal),
    Sealing::Undated(UndatedName::Hex),
];

#[test]
fn an_undated_meta_is_sealed_and_restored_and_its_loss_is_reported() {
    for undated in UNDATED {
        let mut world = log(&[Sealing::AtOnce, undated, undated, Sealing::AtOnce, undated]);
        assert_eq!(timeline(&world).archive().catalog().seals.losses, []);
        assert_eq!(gaps(&world).verdict(), Completeness::Proven);
        assert_eq!(open(&world).unwrap(), "");
        world
            .run(&[Step::Read(Reader::Restore, Time::End)])
            .unwrap();
        let meta = paths(&world, META_DIR).remove(0);
        world.storage.contents().harm(&meta, None);
        assert!(open(&world).unwrap_err().what.contains(&meta));
    }
}

#[test]
fn a_gap_recorded_for_an_overlooked_undated_meta_closes_only_with_the_counted_files() {
    for undated in UNDATED {
        // Earlier versions did not list the meta. The same steps give it the same name.
        let meta = paths(&log(&[Sealing::AtOnce, undated]), META_DIR).remove(0);
        let mut world = log(&[Sealing::AtOnce]);
        world.storage.contents().unlisted.insert(meta.clone());
        world
            .run(&[Step::Write(65), Step::FlushSealed(undated)])
            .unwrap();
        assert_eq!(timeline(&world).archive().catalog().seals.losses.len(), 1);
        world.storage.contents().unlisted.clear();
        assert_eq!(gaps(&world).verdict(), Completeness::Proven);

        let mut other = decode_metadata(&world.storage.contents().objects[&meta].bytes).unwrap();
        other.store_id += 1;
        for wrong in [None, Some(encode_metadata(&other))] {
            world.storage.contents().harm(&meta, wrong);
            assert_eq!(gaps(&world).verdict(), Completeness::Gaps);
            world.storage.contents().repair();
        }
        world.run(&[Step::Write(66), Step::Flush]).unwrap();
        assert_eq!(open(&world).unwrap(), "");
    }
}

/// A standby plans each step like this.
#[test]
fn a_plan_of_the_last_flush_finds_an_undated_meta_without_reading_the_whole_log() {
    let requests = |last| {
        let mut world = log(&[Sealing::AtOnce; 9]);
        let start = Some(world.checkpoint);
        world
            .run(&[Step::Write(65), Step::FlushSealed(last)])
            .unwrap();
        let window = Window {
            start,
            restored: world.checkpoint,
            ranges: Vec::new(),
            log_only: true,
        };
        let timeline = timeline(&world);
        world.storage.contents().requests = 0;
        world
            .block_on(plan::plan_with_scope(timeline.archive(), &window, None))
            .unwrap();
        world.storage.contents().requests
    };
    assert_eq!(UNDATED.map(requests), [requests(Sealing::AtOnce); 2]);
}

#[test]
fn a_running_copy_includes_undated_metas() {
    for undated in UNDATED {
        let (mut world, temp) = (log(&[Sealing::AtOnce]), tempfile::tempdir().unwrap());
        let options = Options {
            env: Env::default(),
            temp_dir: temp.path().to_owned(),
            concurrency: 2,
            bytes_per_second: 0,
        };
        let copier = Copier::new(world.shared(), world.second_copy.clone(), options);
        world.block_on(copier.run()).unwrap();
        world
            .run(&[Step::Write(65), Step::FlushSealed(undated)])
            .unwrap();
        world.block_on(copier.run()).unwrap();
        let meta = paths(&world, META_DIR).remove(0);
        assert!(world.second_copy.contents().objects.contains_key(&meta));
        let copy = world
            .block_on(Archive::open(world.second_copy.clone(), Env::default()))
            .unwrap();
        assert_eq!(copy.info.log_max, Some(world.checkpoint));
    }
}

#[test]
fn truncation_retains_an_undated_meta_until_its_records_are_old() {
    let truncate = [
        Step::Run(Command::TruncateUntil(Time::End)),
        Step::Read(Reader::Restore, Time::End),
    ];
    for undated in UNDATED {
        let mut world = log(&[Sealing::AtOnce]);
        world
            .run(&[Step::Snapshot, Step::Write(65), Step::FlushSealed(undated)])
            .unwrap();
        let meta = paths(&world, META_DIR).remove(0);
        world.run(&truncate).unwrap();
        assert_eq!(paths(&world, META_DIR), std::slice::from_ref(&meta));
        world
            .run(&[Step::Snapshot, Step::Write(66), Step::Flush])
            .unwrap();
        world.run(&truncate).unwrap();
        assert!(!paths(&world, META_DIR).contains(&meta));
    }
}

#[test]
fn idle_rounds_read_neither_empty_metas_nor_old_undated_ones_again() {
    let requests_of_last_round = |sealing, has_empty_meta: bool| {
        let world = log(&[sealing; 2]);
        let seals = timeline(&world).archive().catalog().seals.clone();
        let mut sealer = Sealer::new(world.shared(), Env::default());
        for hour in 1..=3 {
            let now = Ts::compose(seals.until.physical_ms() + hour * 3_600_000, 0);
            if has_empty_meta {
                let empty = pitr_format::meta::build_metadata(1, now, Vec::new());
                world.storage.contents().set(
                    &MetaName::of_flush(now, &empty).write(),
                    encode_metadata(&empty),
                );
            }
            let stores = vec![StoreReading {
                store: 1,
                counters: seals.stores[0].counters,
                ..StoreReading::default()
            }];
            let round = Round {
                registration: seals.registration,
                candidate: now,
                now,
                stores,
                ..Round::default()
            };
            world.storage.contents().requests = 0;
            assert_eq!(world.block_on(sealer.seal(&round)).unwrap(), []);
        }
        let requests = world.storage.contents().requests;
        assert_eq!(timeline(&world).archive().catalog().seals.recent, []);
        requests
    };
    let usual = requests_of_last_round(Sealing::AtOnce, false);
    for undated in UNDATED {
        assert_eq!(requests_of_last_round(undated, true), usual);
    }
}

#[test]
fn a_time_without_a_seal_is_unknown_and_its_log_file_without_a_meta_is_named() {
    let world = log(&[Sealing::AtOnce, Sealing::Later, Sealing::Later]);
    let warning = open(&world).unwrap();
    assert!(
        warning.contains("no coordinator has sealed") && !warning.contains(".log"),
        "{warning}"
    );
    let meta = paths(&world, META_DIR).remove(1);
    world.storage.contents().harm(&meta, None);
    assert!(open(&world).unwrap().contains("A meta is probably lost"));
    assert_eq!(gaps(&world).logs_without_meta.len(), 1);
    // A store that was killed during a flush leaves the same objects.
    assert_eq!(missing_changes(&world, world.checkpoint), None);
}

#[test]
fn latest_is_the_newest_proven_time_unless_many_flushes_are_unproven() {
    let latest = |world: &World| {
        let state = world
            .block_on(LogSource::whole(timeline(world)).open())
            .unwrap();
        let warnings: String = state.warnings().iter().map(ToString::to_string).collect();
        (
            state.restored,
            state.trust(Purpose::Keys).require(),
            warnings,
        )
    };
    let mut world = log(&[Sealing::AtOnce; 2]);
    let sealed = world.checkpoint;
    let unsealed = [Step::Write(70), Step::FlushSealed(Sealing::Later)];
    world.run(&unsealed).unwrap();
    world.run(&unsealed).unwrap();

    let (at, outcome, warnings) = latest(&world);
    assert_eq!((at, outcome), (sealed, Ok(())));
    assert!(
        warnings.contains(&world.checkpoint.to_string()),
        "{warnings}"
    );
    assert_eq!(library_state(&world, None).unwrap(), (sealed, Grade::Exact));
    let assessed = world
        .block_on(find_gaps(&timeline(&world), &When::default()))
        .unwrap();
    assert_eq!(assessed.grade(), Grade::Exact);

    while world.checkpoint.earlier(60_000) < sealed {
        world.run(&unsealed).unwrap();
    }
    let (at, outcome, _) = latest(&world);
    assert_eq!(
        (at, outcome.unwrap_err().code),
        (world.checkpoint, Code::Unproven)
    );
}

#[test]
fn a_log_that_only_br_ran_is_unproven_until_the_user_accepts_that() {
    let world = log(&[Sealing::Later; 3]);
    for claim in paths(&world, CLAIM_DIR) {
        world.storage.contents().objects.remove(&claim);
    }
    let mut source = LogSource::whole(timeline(&world));
    let state = world.block_on(source.open()).unwrap();
    assert_eq!(state.restored, world.checkpoint);
    let trust = state.trust(Purpose::Keys);
    for failure in [trust.require(), trust.require_before_use()].map(Result::unwrap_err) {
        assert_eq!(failure.exit(), Exit::Unverified);
        assert!(
            failure.what.starts_with("nothing is known to be wrong"),
            "{failure}"
        );
        assert!(failure.action.contains("--accept-doubts"), "{failure}");
    }

    source.policy.accept_doubts = true;
    let trust = world.block_on(source.open()).unwrap().trust(Purpose::Keys);
    assert_eq!(trust.require().and(trust.require_before_use()), Ok(()));
    assert!(!trust.is_exact());
}

/// The time and the grade of the state that the library opens.
fn library_state(world: &World, at: Option<Ts>) -> Result<(Ts, Grade), PlanError> {
    let archive = timeline(world).archive().clone();
    let temp = tempfile::tempdir().unwrap();
    let state = match at {
        Some(at) => world.block_on(State::at(&archive, at, temp.path()))?,
        None => world.block_on(State::latest(&archive, temp.path()))?,
    };
    Ok((state.time(), state.verdict().grade))
}

/// Why a restore to this time is known to be wrong.
fn missing_changes(world: &World, at: Ts) -> Option<Failure> {
    let source = LogSource::at(timeline(world), When::at(at));
    let state = world.block_on(source.open()).unwrap();
    state.trust(Purpose::Keys).require_no_known_loss().err()
}

#[test]
fn a_log_file_without_a_meta_leaves_a_restore_unverified_if_it_is_older_than_the_supervision_by_serve()
 {
    let mut world = log(&[Sealing::Later]);
    let before = world.checkpoint;
    for key in [65, 66] {
        world
            .run(&[Step::Write(key), Step::FlushSealed(Sealing::Later)])
            .unwrap();
    }
    let (meta, end) = (paths(&world, META_DIR).remove(1), world.checkpoint);

    // The claim alone shows that `serve` runs.
    world.storage.contents().harm(&meta, None);
    assert_eq!(missing_changes(&world, end), None);
    world.storage.contents().repair();

    for claim in paths(&world, CLAIM_DIR) {
        world.storage.contents().objects.remove(&claim);
    }
    assert_eq!(missing_changes(&world, end), None);

    world.storage.contents().harm(&meta, None);
    let lost = missing_changes(&world, end).unwrap();
    assert_eq!(lost.exit(), Exit::Unverified);
    assert!(lost.what.contains(&gaps(&world).logs_without_meta[0]));
    assert_eq!(missing_changes(&world, before), None);
    let refused = library_state(&world, Some(end)).unwrap_err().to_string();
    assert!(refused.contains("a meta is probably lost"), "{refused}");
    assert_eq!(
        library_state(&world, Some(before)).unwrap().1,
        Grade::Unproven
    );

    // `serve` takes over the log later.
    let round = Round {
        registration: 1,
        begin: end,
        stored: end,
        candidate: end.next(),
        now: end.next(),
        ..Round::default()
    };
    let mut sealer = Sealer::new(world.shared(), Env::default());
    world.block_on(sealer.seal(&round)).unwrap();
    assert_eq!(timeline(&world).archive().catalog().seals.from, end);
    assert_eq!(missing_changes(&world, end), Some(lost));

    world.storage.contents().repair();
    assert_eq!(missing_changes(&world, end), None);
}

/// Removes the second meta, and lets sidecars claim the archive at `claimed`.
fn lose_meta_and_claim(world: &World, claimed: Ts) {
    let mut taken = timeline(world).archive().claim().unwrap().clone();
    taken.by_stores = false;
    taken.begin_term(claimed);
    let encoded = claim::encode(&taken).unwrap();
    let meta = paths(world, META_DIR).remove(1);
    let mut contents = world.storage.contents();
    contents.harm(&meta, None);
    contents.harm(&claim::path(1), Some(encoded));
}

#[test]
fn without_seals_a_lost_meta_is_a_failure_only_before_the_first_claim() {
    let mut world = log(&[Sealing::Later]);
    let before = world.checkpoint;
    let flush = Step::FlushSealed(Sealing::Later);
    world.run(&[Step::Write(65), flush]).unwrap();
    let flush = Step::FlushSealed(Sealing::Later);
    world.run(&[Step::Write(66), flush]).unwrap();
    let end = world.checkpoint;

    for (claimed, expected) in [(before, None), (end, Some(Exit::Unverified))] {
        lose_meta_and_claim(&world, claimed);
        assert_eq!(gaps(&world).logs_without_meta.len(), 1);
        let exit = missing_changes(&world, end).map(|lost| lost.exit());
        assert_eq!(exit, expected);
        world.storage.contents().repair();
    }
}

#[test]
fn a_lost_meta_is_not_hidden_by_a_derived_snapshot_and_its_alert_ends_with_one_of_the_cluster() {
    let mut world = log(&[Sealing::Later; 3]);
    let end = world.checkpoint;
    let is_due = |world: &World| {
        let timeline = timeline(world);
        world.block_on(due::needs_replacement(&timeline)).unwrap()
    };
    let verified_time = |world: &World| {
        let timeline = timeline(world);
        world
            .block_on(lost_meta::time_to_verify(&timeline, end))
            .unwrap()
    };

    lose_meta_and_claim(&world, end);
    let temp = tempfile::tempdir().unwrap();
    let source = LogSource::whole(timeline(&world));
    let making = derived_snapshot::make(source, temp.path().to_owned(), Arc::default());
    let refusal = world.block_on(Box::pin(making)).unwrap_err();
    assert_eq!(refusal.code, Code::LogNotProven);
    assert_eq!((is_due(&world), verified_time(&world)), (false, end));

    let lost = missing_changes(&world, end).unwrap();
    let read = ReadAmounts {
        snapshot_bytes: 0,
        log_bytes: 1,
        log_milliseconds: 1,
    };
    let run = LastRun::of(Kind::Restore, end, read, Duration::ZERO, Err(&lost)).unwrap();
    world.block_on(async {
        let timeline = Timeline::open(world.shared(), Default::default())
            .await
            .unwrap();
        last_runs::record(&timeline, &run, |_| ()).await.unwrap();
    });
    assert!(run.is_lost_meta() && is_due(&world));

    // The steps of the model expect an intact archive.
    world.storage.contents().repair();
    let flush = Step::FlushSealed(Sealing::Later);
    world
        .run(&[Step::Snapshot, Step::Write(70), flush])
        .unwrap();
    assert_eq!(verified_time(&world), end);

    lose_meta_and_claim(&world, end);
    let later = verified_time(&world);
    assert!(later > end && !is_due(&world));
    assert_eq!(missing_changes(&world, later), None);
    assert_eq!(missing_changes(&world, end), Some(lost));
}

#[test]
fn a_lost_or_damaged_seal_makes_its_time_unknown_and_a_snapshot_follows() {
    let mut world = log(&[Sealing::AtOnce; 3]);
    // The grade of new commits, and the two questions of the snapshot job.
    let state = |world: &World| {
        let timeline = timeline(world);
        let inventory = world.block_on(timeline.inventory(None)).unwrap();
        let is_due = world.block_on(due::needs_replacement(&timeline)).unwrap();
        let is_taken = is_due
            && world
                .block_on(due::is_needed(&timeline, world.checkpoint, None))
                .unwrap();
        (inventory.facts.judge_present().grade, is_taken)
    };
    assert!(!state(&world).1);

    let part = paths(&world, SEALS_DIR).remove(0);
    let intact = world.storage.contents().objects[&part].bytes.to_vec();
    let middle = intact.len() / 2;
    let mut flipped = intact.clone();
    flipped[middle] ^= 1;
    let cut = intact[..middle].to_vec();

    for wrong in [Some(Vec::new()), Some(cut), Some(flipped), None] {
        world.storage.contents().harm(&part, wrong.map(Into::into));
        assert!(open(&world).unwrap().contains(SEALS_DIR));
        assert_eq!(gaps(&world).verdict(), Completeness::Unknown);
        assert_eq!(state(&world), (Grade::Unproven, true));
    }

    world.run(&[Step::Snapshot]).unwrap();
    assert_eq!(state(&world), (Grade::Exact, false));
}

#[test]
fn snapshots_are_made_of_a_sealed_log_and_not_across_a_range_delete() {
    let mut world = log(&[Sealing::AtOnce]);
    let generation = [
        Step::Write(66),
        Step::Flush,
        Step::Run(Command::MakeBase(Time::End)),
        Step::Run(Command::KeepDaily(1)),
        Step::Read(Reader::Restore, Time::End),
    ];
    let newest = |world: &World| {
        timeline(world)
            .archive()
            .catalog()
            .snapshots
            .last()
            .unwrap()
            .at
    };
    for _ in 0..3 {
        world.run(&generation).unwrap();
        assert_eq!(newest(&world), world.checkpoint);
    }
    let before = newest(&world);
    world.run(&[Step::DeleteRange]).unwrap();
    world.run(&generation).unwrap();
    assert_eq!(newest(&world), before);
    assert!(open(&world).unwrap().contains("The deleted keys reappear"));
    world.run(&[Step::Snapshot, Step::Flush]).unwrap();
    assert_eq!(open(&world).unwrap(), "");
}

#[test]
fn a_copy_with_an_old_checkpoint_says_that_its_log_goes_on() {
    let mut world = log(&[Sealing::AtOnce]);
    let old = checkpoint_ts::encode(world.checkpoint).to_vec();
    for _ in 0..4 {
        world.run(&[Step::Write(65); 10]).unwrap();
        world.run(&[Step::Flush]).unwrap();
    }
    assert_eq!(open_at(&world, When::default()).unwrap(), "");
    world
        .storage
        .contents()
        .set(&checkpoint_path(1), old.into());
    assert!(
        open_at(&world, When::default())
            .unwrap()
            .contains("v1/global_checkpoint/")
    );
    let found = world
        .block_on(find_gaps(&timeline(&world), &When::default()))
        .unwrap();
    assert!(found.stale_checkpoint.is_some());
}

#[test]
fn thirty_days_of_flushes_are_opened_in_at_most_100_requests() {
    const FLUSH_MS: u64 = 3 * 60 * 1000;
    const FLUSHES_PER_SEAL: u64 = 40;
    let world = log(&[Sealing::AtOnce]);
    let first = paths(&world, META_DIR).remove(0);
    let mut metadata = decode_metadata(&world.storage.contents().objects[&first].bytes).unwrap();
    let archive = world
        .block_on(Archive::open(world.shared(), Env::default()))
        .unwrap();
    let seals = &archive.catalog().seals;
    let mut counters: Counters = seals.stores[0].counters.unwrap();
    let (mut sealer, mut stored) = (Sealer::new(world.shared(), Env::default()), seals.until);
    for number in 1..=30 * 24 * 20 {
        let now = Ts::compose(world.checkpoint.physical_ms() + number * FLUSH_MS, 0);
        // All of them name the log file of the first flush, which a plan does not read.
        let group = &mut metadata.file_groups[0];
        let slice = &mut group.data_files_info[0];
        (slice.min_ts, slice.max_ts, slice.min_begin_ts_in_default_cf) =
            (now.get(), now.get(), now.get());
        (group.min_ts, group.max_ts) = (now.get(), now.get());
        (counters.files, counters.bytes) = (counters.files + 1, counters.bytes + group.length);
        (metadata.min_ts, metadata.max_ts) = (now.get(), now.get());
        let path = MetaName::of_flush(now, &metadata).write();
        world
            .storage
            .contents()
            .set(&path, encode_metadata(&metadata));
        if number % FLUSHES_PER_SEAL == 0 {
            let round = Round {
                registration: seals.registration,
                stored,
                candidate: now,
                now,
                stores: vec![StoreReading {
                    store: 1,
                    counters: Some(counters),
                    ..StoreReading::default()
                }],
                ..Round::default()
            };
            assert_eq!(world.block_on(sealer.seal(&round)).unwrap(), []);
            stored = now;
        }
    }
    let end = checkpoint_ts::encode(stored).to_vec();
    world
        .storage
        .contents()
        .set(&checkpoint_path(1), end.into());
    let (storage, env) = (world.shared(), Env::default());
    while !world
        .block_on(meta_index::extend(&storage, &env))
        .unwrap()
        .is_done
    {}
    assert!(paths(&world, SEALS_DIR).len() < 30);

    world.storage.contents().requests = 0;
    let report = gaps(&world);
    assert_eq!(
        (report.verdict(), report.metas),
        (Completeness::Proven, 14_401)
    );
    let requests = world.storage.contents().requests;
    assert!(requests <= 100, "{requests}");
}
