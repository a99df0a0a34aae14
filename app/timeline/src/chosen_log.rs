//! What of a log a restore reads. Some small requests are enough to know it, however long the log is.

use futures::future::OptionFuture;
use pitr_archive::inventory::{checkpoint, tail};
use pitr_archive::plan::{JudgedPlan, PlanError, WorkFiles};
use pitr_archive::verdict::{Cause, Gap, Grade, Verdict};
use pitr_archive::{Archive, Damage};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::{EncodedRange, Ts, r_keys};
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
use super::{
    Begin, CheckedState, Choice, KeySelection, LogSource, Policy, RequestedTime, VolumeRename,
    Warning, When, base, begin, doubts,
};

const PAST_CHECKPOINT: &str = "the newest checkpoint is missing, so the log is read as far as its metadata proves it. Later changes may be lost";

/// See the module.
pub struct ChosenLog {
    origin: Origin,
    source: LogSource,
    /// The log is read beyond its checkpoint, which is missing.
    is_extended: bool,
    changes_only: bool,
    /// The snapshot with which the restore begins: with all files, and with those of the keys.
    whole_base: Option<Base>,
    base: Option<Base>,
    window: Window,
    volume: Option<VolumeRename>,
    /// A snapshot that was avoided. It may have been repaired, and be the only way past a gap.
    fallback: Option<Ts>,
    /// The result of [`ChosenLog::plan_by_keys`].
    planned: Option<JudgedPlan>,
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
    /// Resolves the time, and chooses the snapshot with which a restore to it begins.
    pub(super) async fn of(source: &LogSource) -> Result<Self, Failure> {
        let chosen = Box::pin(Self::new(source)).await;
        let is_offered = |log: &Self| log.verdict().grade < Grade::Refused;
        if !chosen.as_ref().is_ok_and(is_offered)
&& let Some(other) = source.as_long_term()
&& let Ok(state) = Box::pin(Self::new(&other)).await
// The recorded loss of the log may have been repaired.
&& (chosen.is_err() || state.origin.snapshot.iter().all(|it| it.damage().is_none()))
        {
            return Ok(state);
        }
        chosen
    }

    /// The verdict by what earlier checks have recorded.
    fn verdict(&self) -> Verdict {
        (self.origin.facts).judge_from(self.origin.begin, self.window.restored)
    }

    async fn new(source: &LogSource) -> Result<Self, Failure> {
        let LogSource { when, policy, .. } = source;
        let mut timeline = source.timeline.clone();
        let is_extended = !matches!(policy.begin, Begin::After(_) | Begin::LongTerm)
            && when
                .fixed()
                .is_none_or(|at| at >= timeline.info().log_min())
            && reads_past_checkpoint(timeline.archive(), when, policy).await?;
        if is_extended {
            timeline.archive = checkpoint::with_proven_end(timeline.archive()).await?;
        }
        let timeline = &timeline;
        let (archive, logged) = (timeline.archive(), timeline.ranges());
        let uri = &archive.info.uri;
        let (ranges, volume) = match &source.keys {
            KeySelection::Logged => (logged.to_vec(), None),
            KeySelection::Ranges(keys) if base::has_all(logged, keys) => (keys.clone(), None),
            KeySelection::Ranges(keys) => return Err(not_logged(keys, logged, uri)),
            KeySelection::Volume(volume) => (
                vec![logged_volume(volume, logged, uri)?],
                Some(volume.clone()),
            ),
        };
        let is_latest = RequestedTime::of(when.point.as_ref()) == RequestedTime::Latest;
        let (watch, stale, start) = tokio::join!(
            Watch::of(archive),
            OptionFuture::from(is_latest.then(|| doubts::stale_checkpoint(archive))),
            begin::choose(timeline, &ranges, when, &policy.begin),
        );
        let watch = watch?;
        let mut start = watch.explained(start).await?;
        let mut unproven_tail = None;
        if is_latest
            && let Some(proven) = tail::proven_end(archive, &start.facts, start.restored).await?
        {
            let end = std::mem::replace(&mut start.restored, proven);
            unproven_tail = Some(Warning::UnprovenTail { proven, end });
        }
        let is_narrowed = ranges != logged;
        let base = match &start.base {
            Some(whole) => {
                let head = match &start.snapshot {
                    Some(snapshot) => snapshot.read_head(archive.storage()).await?,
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
        let long_term = start.snapshot.as_ref().and_then(|it| it.long_term.as_ref());
        let warnings = [
            long_term
                .filter(|state| state.has_volumes)
                .map(|_| Warning::OldContents),
            unproven_tail,
            start.avoided.map(Warning::AvoidedSnapshot),
            changes_only.then(|| Warning::ChangesOnly(archive.info.log_min())),
            is_extended.then(|| Warning::StaleCheckpoint(PAST_CHECKPOINT.into())),
            stale.flatten().map(Warning::StaleCheckpoint),
        ];
        let after = match policy.begin {
            Begin::After(at) => Some(at),
            _ => base.as_ref().map(|base| base.ts),
        };
        let doubt = policy.snapshot_doubt.clone().map(Cause::DoubtfulSnapshot);
        start.facts.add_gaps(doubt.map(Gap::always));
        start.facts.accepts_range_deletes = policy.accept_destroyed;
        // The records of a volume are read under its new name, but the verdict covers only its old keys.
        start.facts.has_r_keys =
            volume.is_some() || archive.catalog().unlogged.iter().any(r_keys::is_loss);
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
                facts: start.facts,
                begin: start.origin,
                snapshot: start.snapshot,
                consent: policy.consent(),
                checks_volumes: policy.checks_volumes(),
                warnings: warnings.into_iter().flatten().collect(),
            },
            source: source.clone(),
            is_extended,
            changes_only,
            whole_base: start.base,
            base,
            window,
            volume,
            fallback: start.fallback,
            planned: None,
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
        self.origin.begin.is_long_term
    }

    /// What was chosen, without anything that could be read.
    pub(super) fn into_choice(self) -> Choice {
        let mut warnings = self.origin.warnings(self.window.restored);
        let verdict = self.verdict();
        // No proof can end these.
        let blind = verdict
            .gaps()
            .find(|gap| matches!(gap.cause, Cause::Unmonitored(_) | Cause::Unconfirmed));
        warnings.extend(
            blind.map(|gap| {
                Warning::UnknownCompleteness(format!("because {}", doubts::describe(gap)))
            }),
        );
        Choice {
            is_long_term: self.is_long_term(),
            restored: self.window.restored,
            base: self.base,
            warnings,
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
        if !self.source.policy.accept_gaps && self.fallback.is_none() && self.planned.is_none() {
            let mut limits = self.origin.timeline.key_index;
            limits.max_bytes = max_bytes;
            let planning = JudgedPlan::by_keys(
                self.archive(),
                &self.window,
                self.origin.facts.clone(),
                self.origin.begin,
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

    /// Reads the metadata of the log, and refuses gaps that the policy does not accept. Only that may show that another snapshot is needed.
    pub async fn check(self) -> Result<CheckedState, Failure> {
        let avoided = self
            .fallback
            .map(|at| self.source.with_begin(Begin::Preferred(at)));
        let others = [avoided, self.source.as_long_term()];
        let mut checked = Box::pin(self.check_chosen()).await;
        for other in others.iter().flatten() {
            if checked.is_err() {
                let checking = async { Self::new(other).await?.check_chosen().await };
                checked = Box::pin(checking).await.or(checked);
            }
        }
        checked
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
            if !self.source.policy.accept_gaps {
                return Err(refusal);
            }
            let what = format!("{} ({})", missing.what, missing.place);
            self.origin.warnings.push(Warning::AcceptedGaps(what));
        }

        let doubt = log.completeness.why_unknown();
        self.origin
            .warnings
            .extend(doubt.map(Warning::UnknownCompleteness));
        Ok(self.into_state(slices, Some(log)))
    }

    /// The state with slices that [`ChosenLog::check`] has found to be complete before, in the same objects, unless it had a `doubt`.
    pub fn with_cached_slices(mut self, slices: Plan, doubt: Option<String>) -> CheckedState {
        // The cached proof replaces what earlier checks have recorded.
        self.origin.facts.supersede_proofs(Ts::MAX);
        self.origin.facts.supersede_damage();
        let times = (self.origin.begin.at, self.window.restored);
        self.origin
            .facts
            .add_gaps(doubt.is_some().then(|| Gap::new(times, Cause::Unsealed)));

        self.origin
            .warnings
            .extend(doubt.map(Warning::UnknownCompleteness));
        self.into_state(slices, None)
    }

    async fn plan(&mut self, planned: Option<JudgedPlan>) -> Result<(Plan, LogState), Failure> {
        let archive = self.archive();
        let judged = match planned {
            Some(judged) => judged,
            None => {
                let (facts, files) = (self.origin.facts.clone(), self.work_files());
                match JudgedPlan::new(archive, &self.window, facts, self.origin.begin, files).await
                {
                    Err(PlanError::Damage(damage)) => {
                        return Err(Box::pin(self.refuse_damage(damage)).await);
                    }
                    judged => judged.map_err(plan_failure)?,
                }
            }
        };
        let origins = [self.origin.begin; 2];
        let strays = judged.logs_without_meta;
        let completeness =
            Completeness::of(archive, judged.proof, strays, &judged.facts, origins).await?;
        self.origin.facts = judged.facts;
        let log = LogState {
            changes_only: self.changes_only,
            raw_keys: raw_keys::kept(self.archive().storage()).await,
            completeness,
            whole_base: self.whole_base.clone(),
            timeline: self.origin.timeline.clone(),
        };
        Ok((judged.plan, log))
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
            requested: RequestedTime::of(self.source.when.point.as_ref()),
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
