//! Proves the whole log of an archive, for `gaps`, `verify data`, `keep` and retention, and records the result.

use pitr_archive::Damage;
use pitr_archive::coverage::{self, ProofScope};
use pitr_archive::inventory::{Inventory, LastCheck, gaps};
use pitr_archive::verdict::{Cause, Gap, Grade, Origin};
use pitr_failure::{Advice, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::RawRange;
use pitr_storage::ObjectVersion;

use super::completeness::{Completeness, Verdict};
use super::last_proof::{self, Look};
use super::recovery_window::ArchiveFacts;
use super::states::{self, State, choice};
use super::{Begin, Timeline, When, begin, doubts, snapshot_folders};

/// The result of [`assess`].
pub struct Assessment {
    /// What a restore to the assessed time lacks.
    pub completeness: Completeness,
    /// The facts about all times, including those of the proof.
    pub archive: ArchiveFacts,
    /// A warning that the log continues far beyond its checkpoint. Only [`find_gaps`] checks that.
    pub stale_checkpoint: Option<Advice>,
    /// The objects in the folders of snapshots, on which all of this is based.
    pub listed: Vec<ObjectVersion>,
    /// The completeness of the log, whatever the state of the snapshots is.
    log: Verdict,
    /// The assessed time is that of a long-term state, of which the facts know nothing.
    is_long_term: bool,
}

/// What is known of the bytes of records and snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// All have just been read. The caller reports what is damaged in the log.
    JustRead {
        /// Snapshots with a damaged file.
        damaged_snapshots: Vec<Ts>,
    },
    /// What `verify data` found the last time.
    AsLastRead,
}

/// Finds all points in time that can be restored. The completeness is that of a restore to `until`.
pub async fn assess(
    timeline: &Timeline,
    until: Ts,
    content: Content,
) -> Result<Assessment, Failure> {
    let archive = timeline.archive();
    let proof = coverage::examine(
        archive,
        &ProofScope::up_to(until),
        timeline.completeness_cache.as_deref(),
    )
    .await?;
    let last_check = match content {
        Content::JustRead { damaged_snapshots } => Some(LastCheck {
            damaged_snapshots: damaged_snapshots.into_iter().map(Ts::get).collect(),
            ..LastCheck::default()
        }),
        Content::AsLastRead => LastCheck::read(timeline.storage()).await?,
    };
    let listed = snapshot_folders::objects(timeline.storage()).await?;
    let mut inventory = Inventory::load_with(
        archive,
        &timeline.query(timeline.ranges(), None),
        last_check,
        &listed,
    )
    .await?;
    gaps::add_proof(&mut inventory.facts, &proof);
    let (facts, log_alone) = (&inventory.facts, Origin::state(inventory.facts.log_start));
    let first = facts.origins().next().unwrap_or(log_alone);
    let verdict = facts.from_origin(facts.at(until).origin.unwrap_or(first), until);
    let mut completeness = Completeness::of(archive, proof, facts, first, verdict).await?;
    let log = completeness.verdict();
    let archive = ArchiveFacts::of(timeline, inventory);
    completeness.add_other_times(&archive, first);
    Ok(Assessment {
        is_long_term: false,
        completeness,
        archive,
        stale_checkpoint: None,
        listed,
        log,
    })
}

impl Assessment {
    /// The result of a restore to the assessed time, or to a newer snapshot at the end of the log.
    pub fn grade(&self) -> Grade {
        if self.is_long_term {
            return self.completeness.findings.grade;
        }

        let facts = &self.archive.inventory.facts;
        let until = Some(self.completeness.until);
        let time = if until == facts.log_end {
            self.archive.window().latest()
        } else {
            until
        };
        time.map_or(Grade::Refused, |time| facts.at(time).grade)
    }

    /// The changes that bypassed the log before the assessed time, or that affect a restore to it.
    pub fn unlogged_changes(&self) -> impl Iterator<Item = &Gap> {
        let log = &self.completeness;
        self.archive.inventory.facts.gaps.iter().filter(move |gap| {
            let is_relevant =
                gap.after < log.until || log.findings.gaps().any(|found| found == *gap);
            gap.cause.change().is_some() && is_relevant
        })
    }

    /// Whether objects are missing or damaged, although the assessed time can be restored.
    pub fn has_earlier_losses(&self) -> bool {
        let log = &self.completeness;
        let is_damaged = !log.damage.is_empty() || !self.archive.damaged_snapshots.is_empty();
        let is_lost = log.missing.iter().any(|interval| !interval.is_ingested);
        log.verdict() != Verdict::Gaps && (is_damaged || is_lost)
    }

    /// Records it as the last check of the whole archive, if the caller may write. `found_damage`: the command has read damaged records.
    pub async fn record(&self, timeline: &Timeline, verb: &str, found_damage: bool) {
        let (facts, archive) = (&self.archive.inventory.facts, timeline.archive());
        let mut check = self.look(verb).into_check();
        if found_damage
            || self
                .completeness
                .findings
                .gaps()
                .any(|gap| gap.cause == Cause::Corrupt)
        {
            LastCheck::DAMAGED.clone_into(&mut check.outcome);
        }
        let times = |gap: &Gap| (gap.after.get(), gap.up_to.get());
        let corrupt = facts
            .gaps
            .iter()
            .filter(|gap| gap.cause == Cause::Corrupt)
            .map(times);
        check.damaged_time = corrupt.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        check.damaged_snapshots.extend(
            self.archive
                .inventory
                .last_check
                .iter()
                .flat_map(|last| &last.damaged_snapshots),
        );
        // The end of TiKV's log may still be sealed.
        let seals = &archive.catalog().seals;
        let is_being_sealed =
            !seals.is_empty() && archive.claim().is_some_and(|claim| claim.by_stores);
        let settled = if is_being_sealed {
            seals.until.get()
        } else {
            u64::MAX
        };
        let unproven = facts
            .gaps
            .iter()
            .filter(|gap| gap.cause.is_lack_of_proof())
            // The catalog has these, and may withdraw them.
            .filter(|gap| !matches!(gap.cause, Cause::Unmonitored(_)))
            .map(times);
        check.unproven = last_proof::joined(
            unproven
                .map(|(after, up_to)| (after, up_to.min(settled)))
                .filter(|(after, up_to)| after < up_to),
        );
        last_proof::replace(timeline.storage(), &check).await;
    }

    fn look<'a>(&self, verb: &'a str) -> Look<'a> {
        Look {
            verb,
            until: self.completeness.until,
            outcome: self.log.as_str(),
            holes: self.completeness.holes(),
        }
    }
}

/// `gaps`: [`assess`] up to a time, or up to the end of the log. The result is recorded for `status`.
pub async fn find_gaps(timeline: &Timeline, when: &When) -> Result<Assessment, Failure> {
    let archive = timeline.archive();
    if archive.info.log_max.is_none() {
        begin::latest(archive, &timeline.inventory(Some(Ts::MAX)).await?.facts)?;
    }
    if let Some(state) = Box::pin(choice::before_log(timeline, when, &Begin::Newest)).await? {
        return Box::pin(assess_state(timeline, state)).await;
    }
    let until = begin::checkpoint_or(archive, when.point.as_ref(), when.now)?;
    let mut assessed = assess(timeline, until, Content::AsLastRead).await?;
    // The report lists a lost snapshot, but has no place for a lost checkpoint.
    if assessed.archive.inventory.facts.lost_end.is_some() {
        begin::resolve(archive, &assessed.archive.inventory.facts, when)?;
    }
    assessed.stale_checkpoint = doubts::stale_checkpoint(archive).await;
    if when.point.is_none() {
        assessed.record(timeline, "gaps", false).await;
    } else {
        last_proof::keep(timeline.storage(), assessed.look("gaps")).await;
    }
    Ok(assessed)
}

/// [`assess`] for the time of a long-term state.
async fn assess_state(timeline: &Timeline, state: State) -> Result<Assessment, Failure> {
    let archive = timeline.archive();
    states::open::list(archive.storage(), &state).await?;
    let defect = match state.damage {
        Some(damage) => Some(Cause::Damaged(Damage::new(damage.object, damage.what))),
        None => state.doubt.map(Cause::Unmonitored),
    };

    let end = archive.info.log_max.unwrap_or(archive.info.log_min());
    let mut assessed = assess(timeline, end, Content::AsLastRead).await?;
    assessed.completeness = Completeness::of_state(archive, state.at, defect);
    assessed.is_long_term = true;
    Ok(assessed)
}

/// Fails if the plan with this scope lacks changes of `keys` after a time.
pub async fn refuse_gaps(
    timeline: &Timeline,
    scope: &ProofScope,
    keys: &[RawRange],
    after: Ts,
) -> Result<(), Failure> {
    let (archive, origin) = (timeline.archive(), Origin::state(after));
    let proof = coverage::examine(archive, scope, timeline.completeness_cache.as_deref()).await?;
    let mut facts = gaps::of_catalog(archive, EncodedRange::of_user_keys(keys));
    gaps::add_proof(&mut facts, &proof);
    let verdict = facts.from_origin(origin, proof.objects.until);
    Completeness::of(archive, proof, &facts, origin, verdict)
        .await?
        .require()
}
