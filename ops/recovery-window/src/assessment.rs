//! Proves the whole log of an archive, for `gaps`, `verify data`, `keep` and retention, and records the result.

use pitr_archive::coverage::{self, Completeness, ProofScope};
use pitr_archive::inventory::{Inventory, gaps, lost_metas, tail};
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{self, Cause, Gap, Grade, Origin};
use pitr_catalog::states::{choice, examination, losses, store};
use pitr_catalog::time_gate::Limit;
use pitr_catalog::{Timeline, When, doubts, snapshot_folders};
use pitr_failure::{Advice, Code, Exit, Failure};
use pitr_format::catalog::evidence::{Listing, joined_holes};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_notation::time;
use pitr_reader::completeness::LogProof;
use pitr_reader::tidb::archived;
use pitr_reader::{Consent, LogSource, RequestedTime, Trust, Warning};
use pitr_storage::ObjectVersion;

use crate::facts::ArchiveFacts;

/// The result of [`assess`].
pub struct Assessment {
    /// What a restore to the assessed time lacks.
    pub completeness: LogProof,
    /// The facts about all times, including those of the proof.
    pub archive: ArchiveFacts,
    /// A warning that the log continues far beyond its checkpoint. Only [`find_gaps`] checks that.
    pub stale_checkpoint: Option<Advice>,
    /// A warning that the verdict is that of an earlier time than the end of the log. Only [`find_gaps`] checks that.
    pub unproven_tail: Option<Warning>,
    /// The objects in the folders of snapshots, on which all of this is based.
    pub listed: Vec<ObjectVersion>,
    /// The completeness of the log, whatever the state of the snapshots is.
    log: Completeness,
    /// The long-term states that are missing or damaged. Only [`find_gaps`] checks that.
    pub damaged_states: Vec<String>,
    /// The verdict on a time that the user has specified.
    requested: Option<verdict::Verdict>,
}

/// Finds all points in time that can be restored. The completeness is that of a restore to `until`.
pub async fn assess(timeline: &Timeline, until: Ts) -> Result<Assessment, Failure> {
    let archive = timeline.archive();
    let proof = coverage::examine(
        archive,
        &ProofScope::up_to(until),
        timeline.completeness_cache.as_deref(),
    )
    .await?;
    let listed = snapshot_folders::objects(timeline.storage()).await?;
    let mut inventory =
        Inventory::load_with(archive, &timeline.query(timeline.ranges(), None), &listed).await?;
    gaps::add_proof(&mut inventory.facts, &proof);
    let facts = &mut inventory.facts;
    Box::pin(archived::review(timeline, until, facts)).await;
    let first = facts
        .origins()
        .next()
        .unwrap_or(Origin::state(facts.log_start));
    let origins = [first, facts.judge(until).origin().unwrap_or(first)];
    let strays = lost_metas::add(archive, &proof, facts, first).await?;
    let mut completeness = LogProof::of(archive, proof, strays, facts, origins).await?;
    let log = completeness.verdict();
    let archive = ArchiveFacts::of(timeline, inventory);
    let restorable = archive.window().stretches();
    let newest_damaged = archive.damaged_snapshots.last();
    completeness.add_other_times(&archive.inventory.facts, &restorable, newest_damaged, first);
    Ok(Assessment {
        damaged_states: Vec::new(),
        requested: None,
        completeness,
        archive,
        stale_checkpoint: None,
        unproven_tail: None,
        listed,
        log,
    })
}

impl Assessment {
    /// The result of a restore to the assessed time, or to a newer snapshot at the end of the log.
    pub fn grade(&self) -> Grade {
        self.verdict()
            .map_or(Grade::Refused, |verdict| verdict.grade)
    }

    /// How that restore would end. If it needs an external snapshot, only the log is judged.
    pub fn trust(&self, timeline: &Timeline, consent: Consent) -> Trust {
        let verdict = self
            .verdict()
            .filter(|verdict| verdict.grade < Grade::Refused)
            .unwrap_or_else(|| self.completeness.findings.clone());
        Trust::of(verdict, Some(timeline.archive()), consent)
    }

    fn verdict(&self) -> Option<verdict::Verdict> {
        if self.requested.is_some() {
            return self.requested.clone();
        }

        let facts = &self.archive.inventory.facts;
        let until = Some(self.completeness.until);
        let time = if until == facts.log_end {
            self.archive.window().latest()
        } else {
            until
        };
        time.map(|time| facts.judge(time))
    }

    /// The changes that bypassed the log before the assessed time, or that affect a restore to it.
    pub fn unlogged_changes(&self) -> impl Iterator<Item = &Gap> {
        let log = &self.completeness;
        let recorded = self.archive.inventory.facts.gaps().iter();
        let earlier = recorded.filter(|gap| {
            gap.after < log.needed_after() && log.findings.gaps().all(|found| found != *gap)
        });
        earlier.chain(log.findings.gaps()).filter(|gap| {
            gap.cause.change().is_some() || matches!(gap.cause, Cause::DoubtfulSnapshot(_))
        })
    }

    /// Whether objects are missing or damaged, although the assessed time can be restored.
    pub fn has_earlier_losses(&self) -> bool {
        let log = &self.completeness;
        let is_damaged = !log.damage.is_empty()
            || !self.damaged_states.is_empty()
            || !self.archive.damaged_snapshots.is_empty();
        let is_lost = log.missing.iter().any(|interval| !interval.is_ingested);
        log.verdict() != Completeness::Gaps && (is_damaged || is_lost)
    }

    /// Records it as the last check of the whole archive. `found_damage`: the command has read damaged records.
    pub async fn record(
        &self,
        timeline: &Timeline,
        verb: &str,
        found_damage: bool,
    ) -> Result<(), Failure> {
        let (facts, archive) = (&self.archive.inventory.facts, timeline.archive());
        let mut check = self.listing(timeline, verb);
        if found_damage
            || self
                .completeness
                .findings
                .gaps()
                .any(|gap| gap.cause == Cause::Corrupt)
        {
            Listing::DAMAGED.clone_into(&mut check.outcome);
        }
        // The end of TiKV's log may still be sealed.
        let seals = &archive.catalog().seals;
        let is_being_sealed =
            !seals.is_empty() && archive.claim().is_some_and(|claim| claim.by_stores);
        let settled = if is_being_sealed {
            seals.until
        } else {
            Ts::MAX
        };
        let unproven = facts
            .gaps()
            .iter()
            .filter(|gap| gap.cause.is_lack_of_proof())
            // The catalog has these, and may withdraw them.
            .filter(|gap| !matches!(gap.cause, Cause::Unmonitored(_) | Cause::Unconfirmed))
            .map(|gap| (gap.after, gap.up_to.min(settled)));
        check.unproven = joined_holes(unproven.filter(|(after, up_to)| after < up_to));
        timeline
            .record_evidence(|evidence| evidence.listing = Some(check.clone()))
            .await
    }

    fn listing(&self, timeline: &Timeline, verb: &str) -> Listing {
        let log = &self.completeness;
        Listing::new(
            verb,
            timeline.now(),
            log.until,
            self.log.as_str(),
            &log.holes(),
        )
    }
}

/// `gaps`: [`assess`] up to a time, or up to the end of the log. The result is recorded for `status`.
pub async fn find_gaps(timeline: &Timeline, when: &When) -> Result<Assessment, Failure> {
    let archive = timeline.archive();
    // The log has nothing after its checkpoint, which is no loss.
    let end = archive.info.log_max.unwrap_or(archive.info.log_min());
    let is_state = choice::before_log(timeline, when).await?.is_some();
    let asked = when
        .point
        .as_ref()
        .map(|it| it.resolve(when.now, Some(end)))
        .transpose()?
        .unwrap_or(end);
    let until = if is_state { end } else { asked.min(end) };
    let mut assessed = assess(timeline, until).await?;
    let facts = &assessed.archive.inventory.facts;
    assessed.requested = when.fixed().map(|at| facts.judge(at));
    if assessed
        .requested
        .iter()
        .any(|it| asked > end || it.grade == Grade::Refused)
        && let Some(of_snapshot) = Box::pin(assess_snapshot(timeline, when, is_state)).await?
    {
        assessed.requested = Some(of_snapshot.findings.clone());
        assessed.completeness = of_snapshot;
        return Ok(assessed);
    }
    // The report lists a lost snapshot, but has no place for a lost checkpoint.
    if facts.log_end.is_none() {
        pitr_reader::latest(archive, facts)?;
        pitr_reader::checkpoint_or(archive, None, when.now)?;
    } else if facts.lost_end.is_some() {
        pitr_reader::resolve(archive, facts, when)?;
    }
    Limit::Checkpoint(&archive.info).check(asked)?;
    if RequestedTime::of(when.point.as_ref()) == RequestedTime::Latest
        && let Ok(Some(end)) = facts.latest()
        && let Some(proven) = tail::proven_end(archive, facts, end).await?
    {
        assessed.requested = Some(facts.judge(proven));
        assessed.unproven_tail = Some(Warning::UnprovenTail { proven, end });
    }
    assessed.damaged_states = Box::pin(damaged_states(timeline)).await?;
    assessed.stale_checkpoint = doubts::stale_checkpoint(archive).await;
    if when.point.is_none() {
        assessed.record(timeline, "gaps", false).await?;
    } else {
        let listing = assessed.listing(timeline, "gaps");
        timeline
            .record_evidence(|evidence| evidence.put_partial_listing(&listing))
            .await?;
    }
    Ok(assessed)
}

/// Returns the result for a time that a restore reads from a snapshot of any kind, without the log.
async fn assess_snapshot(
    timeline: &Timeline,
    when: &When,
    is_state: bool,
) -> Result<Option<LogProof>, Failure> {
    let mut opened = match LogSource::at(timeline.clone(), when.clone()).open().await {
        Ok(opened) if opened.snapshot().is_some_and(|it| it.at == opened.restored) => opened,
        Err(failure) if is_state => return Err(failure),
        _ => return Ok(None),
    };
    let states = Vec::from_iter(opened.long_term().cloned());
    let examined = examination::examine(timeline, &states).await?;
    if let Some(what) = examined.iter().find_map(describe_damage) {
        return Err(Failure::new(Code::ArchiveDamaged, what).at(&timeline.info().uri));
    }
    let is_intact = !states.is_empty() || !opened.is_snapshot_in_doubt();
    let log = opened.log.take().filter(|_| is_intact);
    Ok(log.map(|log| log.completeness))
}

async fn damaged_states(timeline: &Timeline) -> Result<Vec<String>, Failure> {
    let index = match store::read(timeline.storage()).await {
        Err(failure) if failure.exit() != Exit::TryAgain => return Ok(vec![failure.what]),
        read => read?,
    };
    if timeline.archive().catalog().long_term.is_none()
        && index.generation > 0
        && !timeline.is_read_only
    {
        losses::register(timeline.storage(), &index).await;
    }
    let lost = losses::check(timeline.archive(), &index)
        .err()
        .map(|it| it.what);
    let examined = examination::examine(timeline, &index.states).await?;
    Ok(examined
        .iter()
        .filter_map(describe_damage)
        .chain(lost)
        .collect())
}

fn describe_damage(state: &Snapshot) -> Option<String> {
    let (time, what) = (time::line(state.at), state.damage()?);
    Some(format!("the long-term state of {time} is damaged: {what}"))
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
    // A meta that is only probably lost is no reason to refuse.
    LogProof::of(archive, proof, Vec::new(), &facts, [origin; 2])
        .await?
        .require()
}
