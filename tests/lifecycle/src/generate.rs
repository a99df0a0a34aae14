//! Draws the sequence of a seed.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::steps::{
    Accident, Attempt, Change, Command, CopyPass, Disturbance, FileWork, Harm, PromoteTo, Query,
    Reader, Request, RequestedTime, Sealing, Sequence, Setup, Step, TableWork, Time, UndatedName,
    UndoTimes,
};

/// One of so many seeds restores into a cluster, which costs as much as many other sequences.
const SEEDS_PER_CLUSTER: u64 = 51;
/// All seeds from this one up to those for standbys have an index of the metas.
const INDEX_SEEDS: u64 = 900_000;
/// All seeds from this one on have a standby, and neither a second copy nor a target cluster.
const FIRST_STANDBY_SEED: u64 = 1_000_000;

impl Sequence {
    /// The same seed gives the same sequence.
    pub fn of_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut setup = Setup {
            has_older_data: rng.random_bool(0.6),
            is_begun_by_released: rng.random_bool(0.25),
            is_written_by_tikv: seed % 8 >= 6,
            has_target_cluster: seed % SEEDS_PER_CLUSTER == 1 && seed < FIRST_STANDBY_SEED,
            is_encrypted: seed.is_multiple_of(5),
        };
        setup.is_begun_by_released &= !setup.is_encrypted;
        let has_second_copy = seed.is_multiple_of(3) && seed < FIRST_STANDBY_SEED;
        // Promotions and restores into a cluster treat a volume specially, which the model does not follow.
        let has_volume = seed % 29 == 2 && seed < INDEX_SEEDS && !setup.has_target_cluster;
        let mut steps = Vec::new();
        if setup.has_older_data && rng.random_bool(0.8) {
            steps.push(Step::Snapshot);
        }
        // First a history, and then mostly trouble: commands and faults mean little in an empty archive.
        for _ in 0..rng.random_range(2..6) {
            steps.extend([Step::Write(rng.random()), grow(rng), Step::Flush]);
        }
        if seed % 50 == 31 {
            steps.extend(live_audit_episode(rng));
        }
        let (first, last) = (rng.random_range(1..6), rng.random_range(1..6));
        steps.extend(trouble(rng, first));
        if setup.has_target_cluster || rng.random_bool(0.1) {
            steps.extend(interrupted_restore(rng));
        } else if rng.random_bool(0.25) {
            steps.extend(copy_episode(rng));
        } else if rng.random_bool(0.2) {
            steps.extend(rollback_episode(rng, has_second_copy));
        } else if rng.random_bool(0.35) {
            steps.extend(unlogged_episode(rng));
        }
        steps.extend(trouble(rng, last));
        if setup.is_encrypted && rng.random() {
            steps.insert(rng.random_range(0..steps.len()), Step::RotateKey);
        }
        if setup.is_encrypted
            && let Some(flush) = steps
                .iter_mut()
                .filter(|step| matches!(step, Step::Flush))
                .nth(1)
        {
            *flush = pick(rng, [Step::UseSecondKey, Step::UseUnsharedKey]);
            for _ in 0..rng.random_range(0..4) {
                steps.insert(rng.random_range(0..steps.len()), Step::SwitchKey);
            }
        }
        if has_second_copy {
            add_second_copy(rng, &mut steps);
        }
        if !has_volume && (seed % 4 == 2 || seed % 8 == 7 || seed >= FIRST_STANDBY_SEED) {
            add_standby(rng, &mut steps);
        }
        if seed % 16 == 5 && seed < FIRST_STANDBY_SEED {
            add_br_backups(rng, &mut steps);
        }
        if matches!(seed % 32, 9 | 14) && seed < FIRST_STANDBY_SEED
            || (INDEX_SEEDS..FIRST_STANDBY_SEED).contains(&seed)
        {
            add_index(rng, &mut steps);
        }
        if seed % 20 == 11 || seed % 40 == 30 {
            add_volume_sorting(rng, &mut steps);
        }
        if seed % 3 == 1 {
            add_summaries(rng, &mut steps);
        }
        if matches!(seed % 16, 3 | 4 | 15) {
            add_detectors(rng, &mut steps);
        }
        if seed % 20 == 1 || seed % 40 == 31 {
            steps.extend(blind_episode(rng));
        }
        add_damaged_write_records(rng, &mut steps);
        if has_volume {
            add_volume(rng, &mut steps);
        }
        // None of the recorded seeds is among these.
        if seed % 23 == 7 && seed < INDEX_SEEDS {
            steps.extend(long_term_episode(rng, has_second_copy));
        }
        // Nor among these. A restore into a cluster would judge the changes of the schema, which the oracle does not follow.
        if seed % 17 == 3 && !setup.has_target_cluster {
            steps.extend(table_episode(rng));
        }
        // At the end, so that the steps of recorded seeds stay as they are.
        if seed % 4 == 1 {
            steps.extend(rewind_episode(rng));
        }
        Sequence { setup, steps }
    }
}

/// Keys are written and rewound while the log is intact, or lacks some changes. A restore then has to include the rewind.
fn rewind_episode(rng: &mut StdRng) -> Vec<Step> {
    let mut steps = vec![Step::Flush, Step::Snapshot];
    for _ in 0..3 {
        steps.extend((0..3).map(|_| Step::Write(rng.random())));
        steps.push(pick(
            rng,
            [
                Step::Flush,
                Step::Flush,
                Step::Flush,
                Step::DeleteRange,
                Step::LoseLogFile,
            ],
        ));
    }
    let until = rng
        .random_bool(0.5)
        .then(|| Time::Back(rng.random_range(1..6)));
    let rewind = Step::Rewind(Time::Back(rng.random_range(6..14)), until);
    steps.extend([Step::Flush, rewind, Step::Flush, Step::Gaps]);
    steps
}

/// A table of TiDB is written, repaired and dropped. It is exported before and after a change of the archive.
fn table_episode(rng: &mut StdRng) -> Vec<Step> {
    let (flush, snapshot) = (Step::Flush, Step::Snapshot);
    let mut steps = vec![Step::ChangeTable(TableWork::Create)];
    for end in [snapshot, flush, Step::ChangeTable(TableWork::Drop)] {
        steps.extend((0..4).map(|_| Step::ChangeTable(TableWork::Write(rng.random()))));
        steps.extend([flush, end]);
    }
    // Before the drop.
    steps.insert(steps.len() - 1, Step::UndoTable(Time::Back(8)));
    steps.extend([flush, Step::ExportTable(None)]);

    steps.extend(match rng.random_range(0..4) {
        0 => vec![Step::LoseLogFile],
        1 => vec![Step::Run(truncation(rng))],
        2 => vec![Step::Days(1), flush, Step::Run(Command::SortJob)],
        _ => vec![Step::Run(Command::MakeBase(time(rng)))],
    });
    let earlier = Time::Back(rng.random_range(0..16));
    steps.extend([Some(earlier), None].map(Step::ExportTable));
    steps
}

/// A named state and the end of a month outlast their log, and the name is released.
fn long_term_episode(rng: &mut StdRng, has_second_copy: bool) -> Vec<Step> {
    let (flush, snapshot) = (Step::Flush, Step::Snapshot);
    let (keep, truncate) = (
        Command::KeepOnly(0, time(rng)),
        Command::TruncateUntil(Time::End),
    );
    let mut steps = vec![snapshot, Step::Write(rng.random()), flush];
    if rng.random() {
        steps.push(Step::Interrupt(keep, rng.random_range(0..20)));
    }
    steps.extend([keep, Command::KeepMonthly].map(Step::Run));

    steps.extend([Step::Write(rng.random()), Step::Days(35)]);
    steps.extend([Step::Write(rng.random()), flush, snapshot, flush]);
    if rng.random() {
        steps.push(Step::Interrupt(truncate, rng.random_range(0..40)));
    }
    steps.extend([Step::Run(truncate), Step::ReadStates]);
    if has_second_copy {
        steps.push(Step::CopyArchive(CopyPass::Whole));
    }

    let count = rng.random_range(0..4);
    steps.extend(trouble(rng, count));
    steps.extend([Step::ReadStates, Step::Run(Command::ReleaseState(0))]);
    steps.extend([snapshot, flush, Step::Run(truncate), Step::ReadStates]);
    steps
}

/// An accident at any place, with a stall in which the archive changes. It is searched for at once, and after all other steps.
fn add_volume(rng: &mut StdRng, steps: &mut Vec<Step>) {
    use Accident::{Chmod, Delete, Overwrite, Rename};
    let kind = pick(rng, [Delete, Overwrite, Rename, Chmod]);
    let mut accident = vec![Step::ChangeVolume(FileWork::Begin(kind))];
    let (flush, snapshot) = (Step::Flush, Step::Snapshot);
    match rng.random_range(0..6) {
        0 => accident.extend([flush, snapshot, flush, Step::Run(truncation(rng))]),
        1 => accident.extend([flush, Step::LoseLogFile, snapshot, flush, Step::Gaps]),
        2 => accident.extend([flush, Step::Run(Command::MakeBase(Time::End))]),
        3 => accident.push(snapshot),
        _ => {}
    }
    let bursts = Step::ReadVolume(Query::Bursts);
    accident.extend([Step::ChangeVolume(FileWork::Continue), flush, bursts]);

    let place = rng.random_range(1..steps.len());
    if rng.random() {
        let later = rng.random_range(place..=steps.len());
        steps.insert(later, Step::ChangeVolume(FileWork::EditLater));
    }
    steps.splice(place..place, accident);
    steps.insert(0, Step::ChangeVolume(FileWork::Format));
    let undo = Query::Undo(pick(rng, UndoTimes::ALL));
    steps.extend([flush, Step::ReadVolume(undo)]);
}

/// Only a killed follower leaves records of its writes.
fn add_damaged_write_records(rng: &mut StdRng, steps: &mut Vec<Step>) {
    for position in (0..steps.len()).rev() {
        if matches!(steps[position], Step::Follow(_, Some(_))) && rng.random_bool(0.6) {
            let harm = pick(rng, [Harm::Lost, Harm::Cut, Harm::Changed]);
            let damage = Disturbance::DamageWriteRecord(harm, rng.random());
            steps.insert(position + 1, Step::Disturb(damage));
        }
    }
}

/// No snapshot confirms the log for so long that the audit reads the cluster.
fn live_audit_episode(rng: &mut StdRng) -> Vec<Step> {
    vec![
        Step::Snapshot,
        Step::Write(rng.random()),
        Step::Flush,
        Step::Days(9),
        pick(
            rng,
            [
                Step::LiveAuditJob,
                Step::LiveAuditOfHiddenCommit,
                Step::RotationJob,
                Step::RotationOfHiddenCommit,
            ],
        ),
    ]
}

/// The same times are read before, during and after an interval in which a detector is blind.
fn blind_episode(rng: &mut StdRng) -> Vec<Step> {
    let reader = pick(rng, [Reader::Restore, Reader::Scan, Reader::Library]);
    let (latest, again) = (
        Step::Read(reader, Time::End),
        Step::Read(reader, Time::Again),
    );
    let mut other_step = || {
        let truncation = Step::Run(truncation(rng));
        let derivation = Step::Run(Command::MakeBase(Time::End));
        pick(
            rng,
            [
                Step::Snapshot,
                Step::Gaps,
                Step::StoreAsFormat1,
                truncation,
                derivation,
            ],
        )
    };
    let (during, after) = (other_step(), other_step());
    let end = pick(rng, [Step::EndBlindness, Step::WithdrawBlindness]);

    let mut steps = vec![Step::Flush, latest, Step::BeginBlindness, again];
    steps.extend([Step::Write(rng.random()), during, Step::Flush]);
    steps.extend([latest, end, again]);
    steps.extend([Step::Flush, after, Step::Flush, latest]);
    steps
}

/// Audits, a finding that is migrated, and a loss that only the check of the latest state can report.
fn add_detectors(rng: &mut StdRng, steps: &mut Vec<Step>) {
    steps.insert(rng.random_range(0..=steps.len()), Step::AuditJob);
    if rng.random() {
        steps.extend([Step::FindDifference, Step::StoreAsFormat1]);
        if rng.random() {
            steps.push(Step::Interrupt(Command::Upkeep, rng.random_range(0..6)));
        }
        steps.push(Step::Read(Reader::Restore, Time::End));
    }
    steps.extend([
        Step::Snapshot,
        Step::Write(rng.random()),
        Step::Flush,
        Step::AuditJob,
    ]);
    if rng.random() {
        steps.extend([Step::LoseLogFile, Step::LatestCheckJob]);
    }
}

/// Enough flushes for an index object, and queries before and after it is damaged.
fn add_index(rng: &mut StdRng, steps: &mut Vec<Step>) {
    let query =
        |rng: &mut StdRng| Step::Read(pick(rng, [Reader::ScanPart, Reader::Scan]), time(rng));
    let mut indexing: Vec<_> = (0..18)
        .flat_map(|_| [Step::Write(rng.random()), Step::Flush])
        .collect();
    indexing.extend([Step::Run(Command::Upkeep), query(rng)]);
    let place = rng.random_range(0..steps.len());
    steps.splice(place..place, indexing);
    let promotion = steps.pop_if(|step| matches!(step, Step::Promote(..)));
    steps.extend([
        query(rng),
        Step::DamageIndex(rng.random()),
        query(rng),
        Step::Run(Command::Upkeep),
        query(rng),
    ]);
    steps.extend(promotion);
}

fn add_summaries(rng: &mut StdRng, steps: &mut Vec<Step>) {
    let killed = Step::Interrupt(Command::SummaryJob, rng.random_range(0..3));
    for job in [killed, Step::Run(Command::SummaryJob)] {
        steps.insert(rng.random_range(steps.len() / 3..=steps.len()), job);
    }
}

/// The job waits for a pause in the writes.
fn add_volume_sorting(rng: &mut StdRng, steps: &mut Vec<Step>) {
    for job in [
        Step::Run(Command::VolumeSortJob),
        Step::Interrupt(Command::VolumeSortJob, rng.random_range(0..2)),
    ] {
        let place = rng.random_range(0..steps.len());
        steps.splice(
            place..place,
            [Step::Flush, Step::Minutes(5), Step::Flush, job],
        );
    }
}

fn add_br_backups(rng: &mut StdRng, steps: &mut Vec<Step>) {
    for _ in 0..2 {
        steps.insert(rng.random_range(0..=steps.len()), Step::SnapshotElsewhere);
    }
    let killed = Step::Interrupt(Command::RetainForBr(time(rng)), rng.random_range(0..12));
    steps.insert(rng.random_range(steps.len() / 2..=steps.len()), killed);
    steps.extend([
        Step::Snapshot,
        Step::Flush,
        Step::Run(Command::RetainForBr(time(rng))),
        Step::Run(Command::TruncateUntil(Time::End)),
    ]);
}

/// A standby follows at any places, and is promoted at the end.
fn add_standby(rng: &mut StdRng, steps: &mut Vec<Step>) {
    for _ in 0..rng.random_range(2..7) {
        let limit = if rng.random_bool(0.7) {
            Time::End
        } else {
            time(rng)
        };
        let step = Step::Follow(
            limit,
            rng.random_bool(0.25).then(|| rng.random_range(0..16)),
        );
        steps.insert(rng.random_range(0..=steps.len()), step);
    }
    for _ in 0..rng.random_range(0..4) {
        let step = match rng.random_range(0..12) {
            0..2 => Step::Disturb(Disturbance::ClientWrites(rng.random())),
            2 => Step::Disturb(pick(
                rng,
                [Disturbance::ClientLocks, Disturbance::ClientDeletesRange],
            )),
            3..5 => Step::Disturb(Disturbance::Skew(pick(rng, [-20, -1, 1, 20]))),
            5..8 => Step::Disturb(pick(
                rng,
                [
                    Disturbance::StoreDown,
                    Disturbance::DisksFull,
                    Disturbance::LargeSteps,
                ],
            )),
            8..10 => Step::Disturb(Disturbance::Reload),
            _ => Step::Promote(
                PromoteTo::At(time(rng)),
                Attempt::Cancelled(rng.random_range(2..20)),
            ),
        };
        steps.insert(rng.random_range(0..=steps.len()), step);
    }
    let target = match rng.random_range(0..12) {
        0..3 => PromoteTo::Latest,
        3..6 => PromoteTo::At(time(rng)),
        6 => PromoteTo::SecondsAgo(rng.random_range(1..12)),
        7 => PromoteTo::LatestWithDoubts,
        8 => PromoteTo::Position,
        _ => PromoteTo::Source,
    };
    let attempt = match rng.random_range(0..60) {
        0 => Attempt::KilledEverywhere,
        1..22 => Attempt::Killed(rng.random_range(0..28)),
        22..30 => Attempt::WithStandbyClient,
        30..40 => Attempt::WithSourceClient,
        _ => Attempt::Undisturbed,
    };
    steps.push(Step::Promote(target, attempt));
}

/// Passes of a second copy at any places, and a last one at the end.
fn add_second_copy(rng: &mut StdRng, steps: &mut Vec<Step>) {
    for _ in 0..rng.random_range(1..4) {
        let step = match rng.random_range(0..16) {
            0 => Step::CopyArchive(CopyPass::CutEverywhere),
            1..4 => Step::CopyArchive(CopyPass::Killed(rng.random_range(0..24))),
            4..8 => Step::CopyArchive(CopyPass::Overtaken(
                rng.random_range(0..24),
                truncation(rng),
            )),
            8 => Step::CopyArchive(CopyPass::Overtaken(rng.random_range(0..24), command(rng))),
            9 => Step::CopyArchive(CopyPass::WithLag),
            10 => Step::RetainCopy(time(rng)),
            11..13 => Step::CopyArchive(CopyPass::Job),
            _ => Step::CopyArchive(CopyPass::Whole),
        };
        steps.insert(rng.random_range(0..=steps.len()), step);
    }
    if rng.random_bool(0.3) {
        steps.push(Step::LoseInCopy(rng.random(), rng.random()));
    }
    if rng.random() {
        steps.push(Step::RepairFromCopy);
    }
    steps.push(Step::CopyArchive(CopyPass::Whole));
    if rng.random_bool(0.2) {
        steps.push(Step::RetainCopy(time(rng)));
    }
}

/// About `count` steps of any kind.
fn trouble(rng: &mut StdRng, count: usize) -> Vec<Step> {
    let mut steps = Vec::new();
    for _ in 0..count {
        let step = any(rng);
        // These would rarely find anything to do.
        match step {
            Step::Run(Command::SortJob) => steps.extend([Step::Days(1), Step::Flush]),
            Step::Run(Command::Release(name)) => {
                steps.push(Step::Run(Command::Keep(name, time(rng))))
            }
            _ => {}
        }
        steps.push(step);
        // What the damage does to the next truncation or reader is what matters most.
        if matches!(step, Step::Damage(..) | Step::LoseCheckpoint) {
            let next = [
                Step::Run(truncation(rng)),
                Step::Read(
                    pick(rng, [Reader::Restore, Reader::Restore, Reader::Library]),
                    time(rng),
                ),
                Step::Gaps,
            ];
            steps.push(next[rng.random_range(0..next.len())]);
        }
    }
    steps
}

/// A restore is interrupted, something happens, and it is repeated with at most one other argument.
fn interrupted_restore(rng: &mut StdRng) -> Vec<Step> {
    let (first, other) = (request(rng), request(rng));
    let mut steps = vec![Step::InterruptRestore(first, rng.random_range(0..8))];
    match rng.random_range(0..6) {
        0 => steps.push(Step::ChangeTarget(Change::Remove)),
        1 => steps.push(Step::ChangeTarget(Change::Add)),
        2..4 => steps.extend([Step::Write(rng.random()), grow(rng), Step::Flush]),
        4 => steps.push(Step::Run(command(rng))),
        _ => steps.extend(trouble(rng, 2)),
    }
    let mut second = first;
    match rng.random_range(0..6) {
        0 => second.time = other.time,
        1 => second.is_part ^= true,
        2 => second.is_other_archive ^= true,
        _ => {}
    }
    steps.push(Step::Restore(second));
    steps
}

/// A copy writes, its times are used, and they are used again after the take-over.
fn copy_episode(rng: &mut StdRng) -> Vec<Step> {
    let mut steps = vec![Step::BeginCopy, Step::Write(rng.random())];
    steps.extend([grow(rng), Step::Flush]);
    let count = rng.random_range(0..3);
    steps.extend(trouble(rng, count));
    let uses = [
        |time| Step::Read(Reader::Scan, time),
        |time| Step::Read(Reader::Restore, time),
        |time| Step::Run(Command::MakeBase(time)),
        |_| Step::Run(Command::Compact),
        |_| Step::Run(Command::Upkeep),
    ];
    let using: fn(Time) -> Step = uses[rng.random_range(0..uses.len())];
    steps.push(using(Time::Back(0)));
    if rng.random_bool(0.3) {
        steps.push(Step::InterruptTakeOver(rng.random_range(0..10)));
        steps.push(any(rng));
    }
    let take_over = [Step::TakeOver, Step::TwoTakeOvers][usize::from(count == 1)];
    steps.extend([take_over, Step::Write(rng.random()), Step::Flush]);
    steps.extend([using(Time::Again), Step::Read(Reader::Restore, Time::Again)]);
    steps
}

/// The times of a discarded history are read or copied, and again after the rollback.
fn rollback_episode(rng: &mut StdRng, has_second_copy: bool) -> Vec<Step> {
    let (first, again) = if has_second_copy {
        let pass = Step::CopyArchive(pick(rng, [CopyPass::Whole, CopyPass::Job]));
        (pass, pass)
    } else {
        let reader = pick(rng, [Reader::Scan, Reader::Restore]);
        (
            Step::Read(reader, Time::Back(0)),
            Step::Read(reader, Time::Again),
        )
    };
    vec![
        Step::SaveDisks,
        Step::Write(rng.random()),
        grow(rng),
        Step::Flush,
        first,
        Step::RollBack,
        Step::Write(rng.random()),
        grow(rng),
        Step::Flush,
        again,
    ]
}

/// A change bypasses the log, possibly during a snapshot. Then the times around it are read, or pinned and truncated.
fn unlogged_episode(rng: &mut StdRng) -> Vec<Step> {
    let change = pick(
        rng,
        [
            Step::DeleteRange,
            Step::DeleteRange,
            Step::Bypass,
            Step::FindDifference,
            Step::FindUncapturedKey,
        ],
    );
    let mut steps = if rng.random() {
        vec![
            Step::BeginSnapshot,
            Step::Write(rng.random()),
            change,
            pick(rng, [Step::ResumeSnapshot, Step::SnapshotJob]),
        ]
    } else {
        vec![
            change,
            pick(rng, [Step::Snapshot, Step::SnapshotJob, Step::Flush]),
        ]
    };
    let recent = Time::Back(rng.random_range(0..8));
    steps.push(Step::Flush);
    if rng.random() {
        let truncations = [truncation(rng), Command::KeepDaily(7)];
        steps.extend([
            Step::Run(Command::Keep(0, recent)),
            Step::Write(rng.random()),
            Step::Snapshot,
            Step::Flush,
            Step::Run(pick(rng, truncations)),
        ]);
    } else {
        steps.push(Step::Read(
            pick(rng, [Reader::Restore, Reader::RestorePart, Reader::Library]),
            recent,
        ));
    }
    steps
}

pub(crate) fn pick<T: Copy, const N: usize>(rng: &mut StdRng, choices: [T; N]) -> T {
    choices[rng.random_range(0..N)]
}

fn request(rng: &mut StdRng) -> Request {
    Request {
        time: if rng.random_bool(0.3) {
            RequestedTime::SecondsAgo(rng.random_range(2..10))
        } else {
            RequestedTime::At(time(rng))
        },
        is_part: rng.random_bool(0.2),
        is_other_archive: rng.random_bool(0.1),
    }
}

fn grow(rng: &mut StdRng) -> Step {
    match rng.random_range(0..21) {
        0..4 => Step::Snapshot,
        4 => Step::SnapshotJob,
        5..7 => Step::Run(Command::MakeBase(Time::End)),
        7..9 => Step::Bypass,
        9 => Step::SnapshotDuringBypass,
        10 => Step::SnapshotElsewhere,
        11..13 => Step::Days(rng.random_range(1..4)),
        13..15 => Step::BeginLongTransaction(rng.random()),
        15 => Step::Restart,
        16 => Step::Run(Command::Keep(rng.random_range(0..2), time(rng))),
        17 => Step::FlushSealed([Sealing::Later, Sealing::AfterLoss][rng.random_range(0..2)]),
        18 if rng.random_bool(0.3) => Step::DeleteRange,
        18 => Step::FlushSealed(Sealing::Undated(UndatedName::Hex)),
        19 => pick(
            rng,
            [
                Step::BeginSnapshot,
                Step::BeginSnapshot,
                Step::ResumeSnapshot,
                Step::FindUncapturedKey,
            ],
        ),
        _ => Step::Write(rng.random()),
    }
}

fn any(rng: &mut StdRng) -> Step {
    match rng.random_range(0..100) {
        0..12 => grow(rng),
        12..20 => Step::Flush,
        20..44 => Step::Run(command(rng)),
        44..52 => Step::Interrupt(command(rng), rng.random_range(0..16)),
        52..55 => Step::RunWithLag(command(rng)),
        55..57 => Step::StoreAsFormat1,
        57..61 => Step::Gaps,
        61..63 => Step::Read(Reader::Library, time(rng)),
        63..66 => Step::Read(Reader::Restore, time(rng)),
        66..68 => Step::Read(Reader::RestorePart, time(rng)),
        68 => Step::Read(Reader::Verify, time(rng)),
        69..72 => Step::Read(Reader::Scan, Time::End),
        72 => Step::Restore(request(rng)),
        73..76 => Step::ReadWithLag(time(rng)),
        76..78 => Step::DamageCache(rng.random()),
        78..80 => Step::Repair,
        80 => Step::LoseCheckpoint,
        _ => {
            let harms = [
                Harm::Lost,
                Harm::Lost,
                Harm::Cut,
                Harm::Changed,
                Harm::Oversized,
                Harm::Outdated,
            ];
            Step::Damage(
                harms[rng.random_range(0..harms.len())],
                rng.random(),
                rng.random(),
                rng.random(),
            )
        }
    }
}

fn command(rng: &mut StdRng) -> Command {
    match rng.random_range(0..19) {
        0..3 => Command::MakeBase(time(rng)),
        3 => Command::Compact,
        4..10 => truncation(rng),
        10..12 => Command::Keep(rng.random_range(0..2), time(rng)),
        12 => Command::Release(rng.random_range(0..2)),
        13..15 => Command::VerifyData,
        15 => Command::Upkeep,
        16 => Command::SortJob,
        _ => pick(
            rng,
            [Command::DeriveJob, Command::GapsJob, Command::VerifyJob],
        ),
    }
}

fn truncation(rng: &mut StdRng) -> Command {
    if rng.random() {
        match time(rng) {
            start @ Time::Back(steps) if steps % 3 == 0 => Command::Retain(start),
            until => Command::TruncateUntil(until),
        }
    } else {
        match rng.random_range(0..4_usize) {
            0 => Command::KeepDailyAndSince(1, Time::Back(5)),
            other => Command::KeepDaily([1, 2, 7][other - 1]),
        }
    }
}

pub(crate) fn time(rng: &mut StdRng) -> Time {
    if rng.random_bool(0.4) {
        Time::End
    } else {
        Time::Back(rng.random())
    }
}
