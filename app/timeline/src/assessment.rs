//! Proves the whole log of an archive, for `gaps`, `verify data`, `keep` and retention, and records the result.

use pitr_archive::coverage::{self, ProofScope};
use pitr_archive::inventory::{Inventory, LastCheck, gaps};
use pitr_archive::verdict::{Cause, Gap, Origin};
use pitr_failure::Failure;
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::ranges::RawRange;
use pitr_storage::ObjectVersion;

use super::completeness::{CompletenessReport, Verdict};
use super::last_proof::{self, Look};
use super::recovery_window::ArchiveFacts;
use super::{Timeline, When, begin, doubts, snapshot_folders};

/// The result of [`assess`].
pub struct Assessment {
    /// What `gaps` prints.
    pub report: CompletenessReport,
    /// The facts, including those of the proof.
    pub inventory: Inventory,
    /// The objects in the folders of snapshots, on which all of this is based.
    pub listed: Vec<ObjectVersion>,
    /// The completeness of the log, whatever the state of the snapshots is.
    log: Verdict,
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

/// Finds all points in time that can be restored. The report judges a restore to `until`.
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
    let mut report = CompletenessReport::of(archive, proof, facts, first, verdict).await?;
    let (log, shown) = (report.completeness, ArchiveFacts::of(timeline, inventory));
    report.add_other_times(&shown, first);
    Ok(Assessment {
        report,
        inventory: shown.inventory,
        listed,
        log,
    })
}

impl Assessment {
    /// Records it as the last check of the whole archive, if the caller may write. `found_damage`: the command has read damaged records.
    pub async fn record(&self, timeline: &Timeline, verb: &str, found_damage: bool) {
        let (facts, archive) = (&self.inventory.facts, timeline.archive());
        let mut check = self.look(verb).into_check();
        if found_damage
            || self
                .report
                .answer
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
            self.inventory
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
            until: self.report.until.ts(),
            outcome: self.log.as_str(),
            holes: self.report.holes(),
        }
    }
}

/// `gaps`: [`assess`] up to a time, or up to the end of the log. The result is recorded for `status`.
pub async fn find_gaps(timeline: &Timeline, when: &When) -> Result<CompletenessReport, Failure> {
    let archive = timeline.archive();
    if archive.info.log_max.is_none() {
        begin::latest(archive, &timeline.inventory(Some(Ts::MAX)).await?.facts)?;
    }
    let until = begin::checkpoint_or(archive, when.point.as_ref(), when.now)?;
    let mut assessed = assess(timeline, until, Content::AsLastRead).await?;
    // The report lists a lost snapshot, but has no place for a lost checkpoint.
    if assessed.inventory.facts.lost_end.is_some() {
        begin::resolve(archive, &assessed.inventory.facts, when)?;
    }
    assessed
        .report
        .warnings
        .extend(doubts::stale_checkpoint(archive).await);
    if when.point.is_none() {
        assessed.record(timeline, "gaps", false).await;
    } else {
        last_proof::keep(timeline.storage(), assessed.look("gaps")).await;
    }
    Ok(assessed.report)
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
    CompletenessReport::of(archive, proof, &facts, origin, verdict)
        .await?
        .judge()
}
