//! What of a log a restore reads. Some small requests are enough to know it, however long the log is.

use std::collections::BTreeSet;

use futures::future::OptionFuture;
use pitr_archive::inventory::checkpoint;
use pitr_archive::plan::{JudgedPlan, PlanError, WorkFiles};
use pitr_archive::verdict::{self, Cause, Facts, Gap};
use pitr_archive::{Archive, Damage};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{EncodedRange, Ts};
use pitr_foundation::cluster::raw_keys;
use pitr_foundation::ranges::{self, RawRange};
use pitr_foundation::time::Point;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::{Plan, Window};

use super::checked_state::Origin;
use super::completeness::Completeness;
use super::meanwhile::Watch;
use super::plan::{LogState, RestorePlan};
use super::snapshot_head::Head;
use super::states::{self, State, choice};
use super::{
    Begin, CheckedState, Choice, KeySelection, LogSource, Policy, RequestedTime, Timeline,
    VolumeRename, Warning, When, base, begin, doubts, rounded,
};

/// See the module.
pub struct ChosenLog {
    origin: Origin,
    facts: Facts,
    begin: verdict::Origin,
    accept_gaps: bool,
    /// The log is read beyond its checkpoint, which is missing.
    is_extended: bool,
    changes_only: bool,
    /// The snapshot with which the restore begins: with all files, and with those of the keys.
    whole_base: Option<Base>,
    base: Option<Base>,
    window: Window,
    requested: RequestedTime,
    volume: Option<VolumeRename>,
    /// The same state from a snapshot that was avoided. It may have been repaired, and be the only way past a gap.
    fallback: Option<LogSource>,
    /// The result of [`ChosenLog::plan_by_keys`].
    planned: Option<JudgedPlan>,
    /// What to read if the log lacks data.
    replacement: Option<Box<Replacement>>,
}

/// The request for a long-term state that may exist at a time of the log.
struct Replacement {
    timeline: Timeline,
    at: Ts,
    keys: KeySelection,
    policy: Policy,
}

impl Replacement {
    /// Returns `refusal` unless there is such a state, and it can be opened.
    async fn choose(&self, refusal: Failure) -> Result<ChosenLog, Failure> {
        let archive = self.timeline.archive();
        let Some(mut state) = choice::instead_of_log(archive, self.at, &refusal).await else {
            return Err(refusal);
        };
        // The state was made from this log, and only a truncation records what has been found wrong with that since.
        if state.doubt.is_none()
            && let Ok(inventory) = Box::pin(self.timeline.inventory(Some(self.at))).await
        {
            let findings = archive.catalog().findings();
            state.doubt = states::doubt::find(&state, &inventory.facts, findings);
        }

        let when = When::at(self.at);
        let choosing = ChosenLog::new(&self.timeline, &when, &self.keys, &self.policy, Some(state));
        Box::pin(choosing).await.or(Err(refusal))
    }
}

/// Returns whether the log is read as far as its metadata proves it, because its newest checkpoint is lost.
async fn reads_past_checkpoint(
    archive: &Archive,
    when: &When,
    policy: &Policy,
) -> Result<bool, Failure> {
    // A fixed time needs only the proof of the log up to it, whereas other times depend on where the log really ends.
    let log_max = archive.info.log_max;
    let is_later = match when.point {
        Some(Point::Tso(time)) => Some(time) > log_max,
        Some(Point::Instant(ms)) => Some(ms) > log_max.map(Ts::physical_ms),
        _ => false,
    };
    let needs_damaged = is_later && !archive.info.bad_checkpoints.is_empty();

    // A repair may have added the older checkpoint of a copy, with which none seems to be lost.
    if needs_damaged && archive.catalog().copy.is_none() {
        return Ok(true);
    }
    Ok((needs_damaged || policy.accept_gaps) && checkpoint::lost_end(archive).await?.is_some())
}

impl ChosenLog {
    /// Resolves the moment, and chooses the snapshot with which a restore to it begins.
    pub async fn of(
        timeline: &Timeline,
        when: &When,
        keys: &KeySelection,
        policy: &Policy,
    ) -> Result<Self, Failure> {
        let state = Box::pin(choice::before_log(timeline, when, &policy.begin)).await?;
        let at = choice::replaceable(timeline.archive(), when, &policy.begin);
        let replacement = at.filter(|_| state.is_none()).map(|at| {
            Box::new(Replacement {
                timeline: timeline.clone(),
                at,
                keys: keys.clone(),
                policy: policy.clone(),
            })
        });
        let chosen = Box::pin(Self::new(timeline, when, keys, policy, state)).await;
        match (chosen, replacement) {
            (Ok(chosen), replacement) => Ok(ChosenLog {
                replacement,
                ..chosen
            }),
            (Err(refusal), Some(replacement)) => Box::pin(replacement.choose(refusal)).await,
            (Err(refusal), None) => Err(refusal),
        }
    }

    /// `long_term`: the state that is read instead of the log.
    async fn new(
        timeline: &Timeline,
        when: &When,
        keys: &KeySelection,
        policy: &Policy,
        long_term: Option<State>,
    ) -> Result<Self, Failure> {
        let mut timeline = timeline.clone();
        let is_extended = long_term.is_none()
            && !matches!(policy.begin, Begin::After(_))
            && reads_past_checkpoint(timeline.archive(), when, policy).await?;
        if is_extended {
            timeline.archive = checkpoint::with_proven_end(timeline.archive()).await?;
        }
        let timeline = &timeline;
        let (archive, logged) = (timeline.archive(), timeline.ranges());
        let uri = &archive.info.uri;
        let (ranges, volume) = match keys {
            KeySelection::Logged => (logged.to_vec(), None),
            KeySelection::Ranges(keys) if base::has_all(logged, keys) => (keys.clone(), None),
            KeySelection::Ranges(keys) => return Err(not_logged(keys, logged, uri)),
            KeySelection::Volume(volume) => (
                vec![logged_volume(volume, logged, uri)?],
                Some(volume.clone()),
            ),
        };
        let is_latest = RequestedTime::of(when.point.as_ref()) == RequestedTime::Latest;
        let point_in_log = when.point.as_ref().filter(|_| long_term.is_none());
        let starting = async {
            match &long_term {
                Some(state) => Box::pin(begin::of_state(timeline, state)).await,
                None => begin::choose(timeline, &ranges, when, &policy.begin).await,
            }
        };
        let (watch, stale, rounded, start) = tokio::join!(
            Watch::of(archive),
            OptionFuture::from(is_latest.then(|| doubts::stale_checkpoint(archive))),
            rounded::warning(archive, point_in_log),
            starting,
        );
        let watch = watch?;
        let start = watch.explained(start).await?;
        let is_narrowed = ranges != logged;
        let base = match &start.base {
            Some(whole) => {
                let head = match &long_term {
                    Some(state) => Some(states::open::head(archive.storage(), state)?),
                    // It has checked its keys itself.
                    None if matches!(policy.begin, Begin::Tables(_)) => None,
                    None => base::head_for(whole, archive).await?,
                };
                Some(base_of(
                    whole,
                    head.as_ref(),
                    archive,
                    &ranges,
                    is_narrowed,
                )?)
            }
            None => None,
        };
        let log_only = matches!(policy.begin, Begin::LogOnly);
        let changes_only = log_only && !archive.info.proven_empty();
        let fallback = start.fallback.map(|at| LogSource {
            timeline: timeline.clone(),
            when: when.clone(),
            keys: keys.clone(),
            policy: Policy {
                begin: Begin::Preferred(at),
                ..policy.clone()
            },
        });
        let state_doubt = long_term.as_ref().and_then(|state| state.doubt.clone());
        let has_old_volumes = long_term.as_ref().is_some_and(|state| state.has_volumes);
        let warnings = [
            state_doubt.map(Warning::DoubtfulSnapshot),
            has_old_volumes.then_some(Warning::OldContents),
            rounded.map(Warning::Rounded),
            start.avoided.map(Warning::AvoidedSnapshot),
            policy.snapshot_doubt.clone().map(Warning::DoubtfulSnapshot),
            changes_only.then(|| Warning::ChangesOnly(archive.info.log_min())),
is_extended.then(|| Warning::StaleCheckpoint("the newest checkpoint is missing, so the log is read as far as its metadata proves it. Later changes may be lost".into())),
            stale.flatten().map(Warning::StaleCheckpoint),
        ];
        let after = match policy.begin {
            Begin::After(at) => Some(at),
            _ => base.as_ref().map(|base| base.ts),
        };
        let verdict = start.facts.from_origin(start.origin, start.restored);
        let mut kinds = BTreeSet::new();
        let changes = verdict.gaps().filter_map(|gap| gap.cause.change());
        let unlogged: Vec<_> = changes.filter(|change| kinds.insert(change.kind)).collect();
        // All other keys of the target are ignored.
        let is_part = is_narrowed || !ranges.iter().any(ranges::is_everything);
        let window = Window {
            start: after,
            restored: start.restored,
            ranges: if is_part {
                EncodedRange::of_user_keys(&ranges)
            } else {
                Vec::new()
            },
            log_only: log_only || after.is_some(),
        };
        Ok(ChosenLog {
            origin: Origin {
                timeline: timeline.clone(),
                watch,
                verdict,
                warnings: warnings
                    .into_iter()
                    .flatten()
                    .chain(unlogged.into_iter().map(Warning::Unlogged))
                    .collect(),
                accept_destroyed: policy.accept_destroyed,
                is_snapshot_in_doubt: start.is_in_doubt,
                long_term: long_term.map(Box::new),
            },
            facts: start.facts,
            begin: start.origin,
            accept_gaps: policy.accept_gaps,
            is_extended,
            changes_only,
            whole_base: start.base,
            base,
            window,
            requested: RequestedTime::of(when.point.as_ref()),
            volume,
            fallback,
            planned: None,
            replacement: None,
        })
    }

    /// The archive.
    pub fn archive(&self) -> &Archive {
        self.origin.timeline.archive()
    }

    /// The snapshot with which the restore begins.
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// Whether a long-term state is read, and nothing of the log.
    pub fn is_long_term(&self) -> bool {
        self.origin.long_term.is_some()
    }

    /// What was chosen, without anything that could be read.
    pub(super) fn into_choice(self) -> Choice {
        Choice {
            is_long_term: self.is_long_term(),
            restored: self.window.restored,
            base: self.base,
            warnings: self.origin.warnings,
        }
    }

    /// The times and keys.
    pub fn window(&self) -> &Window {
        &self.window
    }

    /// Tries to plan from at most `max_bytes` of metadata about the selected keys, which saves [`ChosenLog::check`] from reading all.
    /// A long-term state needs none.
    pub async fn plan_by_keys(&mut self, max_bytes: u64) -> bool {
        if self.is_long_term() {
            return true;
        }

        // Both need to know of missing log files in advance.
        if !self.accept_gaps && self.fallback.is_none() && self.planned.is_none() {
            let mut limits = self.origin.timeline.key_index;
            limits.max_bytes = max_bytes;
            let planning = JudgedPlan::by_keys(
                self.archive(),
                &self.window,
                self.facts.clone(),
                self.begin,
                self.work_files(),
                limits,
            );
            self.planned = Box::pin(planning).await;
        }
        self.planned.is_some()
    }

    fn work_files(&self) -> WorkFiles<'_> {
        let timeline = &self.origin.timeline;
        WorkFiles {
            temp_dir: timeline.temp_dir.as_deref(),
            proof_cache: timeline.completeness_cache.as_deref(),
        }
    }

    /// Reads the metadata of the log, and refuses gaps that the policy does not accept.
    pub async fn check(mut self) -> Result<CheckedState, Failure> {
        let (fallback, replacement) = (self.fallback.take(), self.replacement.take());
        let checked = match (Box::pin(self.check_chosen()).await, fallback) {
            (Err(refusal), Some(fallback)) => {
                let checking = async { fallback.choose().await?.check_chosen().await };
                Box::pin(checking).await.or(Err(refusal))
            }
            (checked, _) => checked,
        };
        match (checked, replacement) {
            (Err(refusal), Some(replacement)) => {
                let checking = async { replacement.choose(refusal).await?.check_chosen().await };
                Box::pin(checking).await
            }
            (checked, _) => checked,
        }
    }

    async fn check_chosen(mut self) -> Result<CheckedState, Failure> {
        let planned = self.planned.take();
        // On the heap, because each caller's frame would otherwise hold a copy of this large future.
        let plan = Box::pin(self.plan(planned)).await;
        let (slices, log) = self.origin.watch.explained(plan).await?;
        if let Err(missing) = log.completeness.require() {
            let refusal = self.origin.watch.explain(missing.clone()).await;
            // Beyond the checkpoint, a running log may still fill a hole.
            if !self.is_extended {
                let (verdict, until) = (&log.completeness.findings, self.window.restored);
                Box::pin(self.origin.timeline.record_gaps(verdict, until, &refusal)).await;
            }
            if !self.accept_gaps {
                return Err(refusal);
            }
            let what = format!("{} ({})", missing.what, missing.place);
            self.origin.warnings.push(Warning::AcceptedGaps(what));
        }
        self.origin.verdict = log.completeness.findings.clone();
        let doubt = log.completeness.why_unknown();
        self.origin
            .warnings
            .extend(doubt.map(Warning::UnknownCompleteness));
        Ok(self.into_state(slices, Some(log)))
    }

    /// The state with slices that [`ChosenLog::check`] has found to be complete before, in the same objects, unless it had a `doubt`.
    pub fn with_cached_slices(mut self, slices: Plan, doubt: Option<String>) -> CheckedState {
        // The cached proof replaces what earlier checks have recorded.
        self.facts.gaps.retain(|gap| {
            gap.cause.change().is_some() || matches!(gap.cause, Cause::Unmonitored(_))
        });
        let times = (self.begin.at, self.window.restored);
        self.facts
            .gaps
            .extend(doubt.is_some().then(|| Gap::new(times, Cause::Unsealed)));
        self.origin.verdict = self.facts.from_origin(self.begin, self.window.restored);
        self.origin
            .warnings
            .extend(doubt.map(Warning::UnknownCompleteness));
        self.into_state(slices, None)
    }

    async fn plan(&self, planned: Option<JudgedPlan>) -> Result<(Plan, LogState), Failure> {
        let archive = self.archive();
        if self.is_long_term() {
            let at = self.window.restored;
            let mut plan = Plan::of_snapshot(archive.info.uri.clone(), at, archive.env());
            plan.ranges.clone_from(&self.window.ranges);
            let completeness = Completeness::of_state(archive, at, None);
            return Ok((plan, self.log_state(completeness).await));
        }

        let judged = match planned {
            Some(judged) => judged,
            None => {
                let (facts, files) = (self.facts.clone(), self.work_files());
                match JudgedPlan::new(archive, &self.window, facts, self.begin, files).await {
                    Err(PlanError::Damage(damage)) => {
                        return Err(Box::pin(self.refuse_damage(damage)).await);
                    }
                    judged => judged.map_err(plan_failure)?,
                }
            }
        };
        let completeness = Completeness::of(
            archive,
            judged.proof,
            &self.facts,
            self.begin,
            judged.verdict,
        )
        .await?;
        Ok((judged.plan, self.log_state(completeness).await))
    }

    async fn log_state(&self, completeness: Completeness) -> LogState {
        LogState {
            changes_only: self.changes_only,
            raw_keys: raw_keys::kept(self.archive().storage()).await,
            completeness,
            whole_base: self.whole_base.clone(),
            timeline: self.origin.timeline.clone(),
        }
    }

    async fn refuse_damage(&self, damage: Damage) -> Failure {
        let refusal = self
            .origin
            .watch
            .explain(plan_failure(damage.clone().into()))
            .await;
        self.origin
            .timeline
            .record_log_damage(&damage, &refusal)
            .await;
        refusal
    }

    fn into_state(self, slices: Plan, log: Option<LogState>) -> CheckedState {
        let archive = self.origin.timeline.archive();
        let plan = RestorePlan {
            slices,
            storage: archive.storage().clone(),
            env: archive.env().clone(),
            base: self.base,
            restored: self.window.restored,
            requested: self.requested,
            volume: self.volume,
            log,
        };
        CheckedState::new(plan, Some(self.origin))
    }
}

/// The part of a snapshot that the restore of these ranges of a log begins with.
fn base_of(
    base: &Base,
    head: Option<&Head>,
    archive: &Archive,
    ranges: &[RawRange],
    is_narrowed: bool,
) -> Result<Base, Failure> {
    let meta = archive.info.backup_meta.as_ref();
    let source = meta.map(|meta| meta.cluster_id);
    if source != Some(base.cluster_id) {
        let what = format!(
            "the snapshot belongs to cluster {}, the log to cluster {}",
            base.cluster_id,
            source.unwrap_or_default()
        );
        return Err(Failure::new(Code::OtherClustersArchive, what).at(base.storage.uri()));
    }
    base::refuse_fewer_keys(base, head, ranges)?;
    let mut base = base.clone();
    base.ranges = EncodedRange::of_user_keys(ranges);
    if is_narrowed {
        base.files.retain(|file| {
            let held = (file.start_key.clone(), file.end_key.clone());
            ranges::overlap(ranges, &held)
        });
    }
    Ok(base)
}

fn not_logged(keys: &[RawRange], logged: &[RawRange], uri: &str) -> Failure {
    let what = format!("the log does not cover {}", ranges::show_all_as_text(keys));
    Failure::new(Code::OtherRanges, what)
        .at(uri)
        .effect("the archive has no data for these keys")
        .action(format!(
            "choose keys among {}",
            ranges::show_all_as_text(logged)
        ))
}

/// The keys of the volume, if the log covers them.
fn logged_volume(
    volume: &VolumeRename,
    logged: &[RawRange],
    uri: &str,
) -> Result<RawRange, Failure> {
    let keys = volume.source();
    if base::has_all(logged, std::slice::from_ref(&keys)) {
        return Ok(keys);
    }
    let what = format!("the log does not cover the volume {:?}", volume.from);
    Err(Failure::new(Code::OtherRanges, what)
        .at(uri)
        .effect("nothing was written")
        .action(advice![
            "specify the path from the volume's metadata URL, as ",
            command!["volumes", Archive],
            " shows it"
        ]))
}
