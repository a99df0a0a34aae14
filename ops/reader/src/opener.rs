//! The program's hook into the library's `open`. It adds facts and caches, explains failures, and records the losses that are found.

use async_trait::async_trait;
use futures::future::OptionFuture;
use parking_lot::Mutex;
use pitr_archive::inventory::{Inventory, Query};
use pitr_archive::plan::{JudgedPlan, WorkFiles};
use pitr_archive::snapshots::folders::list_path;
use pitr_archive::snapshots::head::Head;
use pitr_archive::snapshots::{ListError, Snapshot};
use pitr_archive::states::State as LongTermState;
use pitr_archive::verdict::{Cause, Facts, Gap};
use pitr_archive::{Archive, ArchiveError, Damage, Plan, PlanError};
use pitr_catalog::meanwhile::Watch;
use pitr_catalog::states::{choice, examination};
use pitr_catalog::{base, doubts};
use pitr_failure::{Advice, Code, Failure};
use pitr_format::object_name::{MetaName, oldest_change};
use pitr_restore_worker::State;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::open::{Begin, Hook, OpenError, Start, Time};
use pitr_restore_worker::sst::Tables;
use pitr_storage::StorageError;
use pitr_tikv::cluster::raw_keys;
use tokio::sync::OnceCell;

use crate::checked_state::{CheckedState, LogState, Provenance};
use crate::completeness::proof::LogProof;
use crate::open_failure::{self, of_hook};
use crate::request::{KeySelection, LogSource, RequestedTime};
use crate::warning::{DamagedSnapshot, Warning};

/// Less metadata is fetched faster than an entry of a [`PlanCache`] is validated.
const MIN_CACHED_BYTES: u64 = 8 << 20;
const PAST_CHECKPOINT: &str = "the newest checkpoint is missing, so the log is read as far as its metadata proves it. Later changes may be lost";

/// Plans that earlier commands have proven from the same objects.
#[async_trait]
pub trait PlanCache: Sync {
    /// Returns the plan for a start, with the reason if its completeness was unknown.
    async fn find(&self, start: &Start) -> Result<Option<(Plan, Option<String>)>, Failure>;
}

pub(crate) struct Opener<'a> {
    source: &'a LogSource,
    by_keys: bool,
    cache: Option<&'a dyn PlanCache>,
    /// Set while the plan is from the cache: the warnings that were stored with it.
    cached: Mutex<Option<Vec<Warning>>>,
    watch: OnceCell<Watch>,
}

impl<'a> Opener<'a> {
    pub fn new(source: &'a LogSource, by_keys: bool, cache: Option<&'a dyn PlanCache>) -> Self {
        Opener {
            source,
            by_keys,
            cache,
            cached: Mutex::default(),
            watch: OnceCell::new(),
        }
    }

    /// Runs a step of the library beside the program's own requests. Also returns the warning about a stale checkpoint.
    pub async fn run<T>(
        &self,
        step: impl Future<Output = Result<T, OpenError>>,
    ) -> Result<(T, Option<Advice>), Failure> {
        let is_latest = self.source.when.time() == Time::Latest;
        let archive = self.source.timeline.archive();
        let checking = OptionFuture::from(is_latest.then(|| doubts::stale_checkpoint(archive)));
        let (watch, stale, result) = tokio::join!(self.watch(), checking, step);
        watch?;
        match result {
            Ok(value) => Ok((value, stale.flatten())),
            Err(error) => Err(self.explain(error).await),
        }
    }

    async fn watch(&self) -> Result<&Watch, Failure> {
        let archive = self.source.timeline.archive();
        self.watch.get_or_try_init(|| Watch::of(archive)).await
    }

    async fn report_if_unreadable(&self, error: &OpenError) {
        let timeline = &self.source.timeline;
        if let Some(failed) = storage_error(error)
            && timeline
                .known_damage()
                .iter()
                .all(|it| it.object != failed.path)
        {
            Box::pin(timeline.report_if_unreadable(failed)).await;
        }
    }

    async fn explain(&self, error: OpenError) -> Failure {
        let timeline = &self.source.timeline;
        let uri = &timeline.info().uri;
        self.report_if_unreadable(&error).await;
        let failure = match (error, &self.source.keys) {
            (OpenError::NotLogged, KeySelection::Ranges(keys)) => {
                open_failure::not_logged(keys, timeline.ranges()).at(uri)
            }
            (OpenError::NotLogged, KeySelection::Volume(volume)) => {
                open_failure::volume_not_logged(&volume.from).at(uri)
            }
            (OpenError::UnreadableSnapshot(snapshot, error), _) => {
                self.explain_unreadable(&snapshot, error).await
            }
            (other, _) => open_failure::describe(other, timeline.archive()),
        };
        match self.watch().await {
            Ok(watch) => watch.explain(failure).await,
            Err(_) => failure,
        }
    }

    async fn explain_unreadable(&self, snapshot: &Snapshot, error: ListError) -> Failure {
        let timeline = &self.source.timeline;
        let failure = base::unreadable(error, timeline.storage(), snapshot);
        match &snapshot.long_term {
            Some(state) if failure.code == Code::ArchiveDamaged => {
                let found = Damage::new(list_path(&state.folder), &failure.what);
                Box::pin(examination::explain(timeline, state, &found, failure)).await
            }
            _ => failure,
        }
    }

    fn has_changes_only(&self, start: &Start) -> bool {
        matches!(self.source.policy.begin, Begin::LogOnly) && !start.archive.info.proven_empty()
    }

    pub async fn provenance(
        &self,
        start: &Start,
        stale: Option<Advice>,
    ) -> Result<Provenance, Failure> {
        let mut warnings = Vec::new();
        let long_term = start.snapshot.as_ref().and_then(|it| it.long_term.as_ref());
        if long_term.is_some_and(|state| state.has_volumes) {
            warnings.push(Warning::OldContents);
        }
        if let Some(end) = start.unproven_end {
            let proven = start.window.restored;
            warnings.push(Warning::UnprovenTail { proven, end });
        }
        let avoided = start.avoided.as_ref().and_then(DamagedSnapshot::of);
        warnings.extend(avoided.map(Warning::AvoidedSnapshot));
        if self.has_changes_only(start) {
            warnings.push(Warning::ChangesOnly(start.archive.info.log_min()));
        }
        if start.is_extended {
            warnings.push(Warning::StaleCheckpoint(PAST_CHECKPOINT.into()));
        } else {
            warnings.extend(stale.map(Warning::StaleCheckpoint));
        }
        let policy = &self.source.policy;
        Ok(Provenance {
            timeline: self.source.timeline.with_archive(start.archive.clone()),
            watch: self.watch().await?.clone(),
            facts: start.facts.clone(),
            begin: start.origin,
            snapshot: start.snapshot.clone(),
            consent: policy.consent(),
            checks_volumes: policy.checks_volumes(),
            warnings,
        })
    }

    /// Describes the proof of a state. If it has gaps, records them, and fails unless the user has accepted them.
    pub async fn check(
        &self,
        state: State,
        stale: Option<Advice>,
    ) -> Result<CheckedState, Failure> {
        let State { start, judged, .. } = state;
        let mut provenance = self.provenance(&start, stale).await?;
        let cached = self.cached.lock().take();
        let mut log = None;
        if let Some(warnings) = cached {
            provenance.warnings.extend(warnings);
        } else {
            let describing = LogProof::of(
                &start.archive,
                judged.proof,
                judged.logs_without_meta,
                &judged.facts,
                [start.origin; 2],
            );
            let proof = Box::pin(describing).await?;
            self.report_gaps(&proof, &start, &mut provenance).await?;
            log = Some(LogState {
                timeline: provenance.timeline.clone(),
                changes_only: self.has_changes_only(&start),
                raw_keys: raw_keys::kept(start.archive.storage()).await,
                completeness: proof,
                whole_base: start.whole_base,
            });
        }

        let storage = start.archive.storage().clone();
        let mut state = CheckedState::new(judged.plan, storage, start.archive.env().clone());
        state.base = start.base;
        state.restored = start.window.restored;
        state.requested = RequestedTime::of(self.source.when.point.as_ref());
        state.log = log;
        state.provenance = Some(provenance);
        state.is_part = !matches!(self.source.keys, KeySelection::Logged);
        if let KeySelection::Volume(volume) = &self.source.keys {
            state.volume = Some(volume.clone());
        }
        Ok(state)
    }

    async fn report_gaps(
        &self,
        proof: &LogProof,
        start: &Start,
        provenance: &mut Provenance,
    ) -> Result<(), Failure> {
        if let Err(missing) = proof.require() {
            let refusal = provenance.watch.explain(missing.clone()).await;
            // Beyond the checkpoint, a running log may still fill a gap.
            if !start.is_extended {
                let timeline = &provenance.timeline;
                let until = start.window.restored;
                Box::pin(timeline.report_gaps(&proof.findings, until, &refusal)).await?;
            }
            if !self.source.policy.accept_gaps {
                return Err(refusal);
            }
            let what = format!("{} ({})", missing.what, missing.place);
            provenance.warnings.push(Warning::AcceptedGaps(what));
        }
        let doubt = proof.why_unknown().map(Warning::UnknownCompleteness);
        provenance.warnings.extend(doubt);
        Ok(())
    }

    async fn plan_by_keys(&self, start: &Start, max_bytes: u64) -> Option<JudgedPlan> {
        // A reader that accepts gaps has to know of missing log files in advance.
        if !self.by_keys || self.source.policy.accept_gaps {
            return None;
        }
        let mut limits = self.source.timeline.key_index;
        limits.max_bytes = max_bytes;
        start.plan_by_keys(self.work_files(), limits).await
    }
}

fn storage_error(error: &OpenError) -> Option<&StorageError> {
    match error {
        OpenError::Archive(ArchiveError::Storage(error))
        | OpenError::Plan(PlanError::Storage(error))
        | OpenError::UnreadableSnapshot(_, ListError::Storage(error)) => Some(error),
        _ => None,
    }
}

#[async_trait]
impl Hook for Opener<'_> {
    fn tables(&self) -> Tables {
        self.source.timeline.tables.clone()
    }

    fn work_files(&self) -> WorkFiles<'_> {
        let timeline = &self.source.timeline;
        WorkFiles {
            temp_dir: timeline.temp_dir.as_deref(),
            proof_cache: timeline.completeness_cache.as_deref(),
        }
    }

    async fn inventory(
        &self,
        archive: &Archive,
        mut query: Query,
    ) -> Result<Inventory, ArchiveError> {
        let timeline = &self.source.timeline;
        query.damage = timeline.known_damage();
        timeline.load_inventory(archive, &query).await
    }

    async fn long_term_state(
        &self,
        _: &Archive,
        _: Time,
    ) -> Result<Option<LongTermState>, OpenError> {
        let found = choice::find(&self.source.timeline, &self.source.when).await;
        found.map_err(of_hook)
    }

    async fn head_of(&self, base: &Base) -> Result<Option<Head>, OpenError> {
        let head = base::head_for(base, self.source.timeline.archive()).await;
        head.map_err(of_hook)
    }

    fn add_facts(&self, facts: &mut Facts) {
        let policy = &self.source.policy;
        let doubt = policy.snapshot_doubt.clone().map(Cause::DoubtfulSnapshot);
        facts.add_gaps(doubt.map(Gap::always));
        facts.accepts_range_deletes = policy.accept_destroyed;
        // The records of a JuiceFS volume are read under its new name, but the verdict covers only its old keys.
        facts.has_r_keys |= matches!(self.source.keys, KeySelection::Volume(_));
    }

    async fn quick_plan(&self, start: &Start) -> Result<Option<JudgedPlan>, OpenError> {
        if let Some(cache) = self.cache
            && !start.origin.is_long_term
        {
            if let Some(judged) = self.plan_by_keys(start, MIN_CACHED_BYTES).await {
                return Ok(Some(judged));
            }
            if let Some((plan, doubt)) = cache.find(start).await.map_err(of_hook)? {
                let facts = start.facts.clone();
                let judged = JudgedPlan::of_cached(plan, facts, start.origin, doubt.is_none());
                *self.cached.lock() = Some(Vec::from_iter(doubt.map(Warning::UnknownCompleteness)));
                return Ok(Some(judged));
            }
        }
        Ok(self.plan_by_keys(start, u64::MAX).await)
    }

    async fn review(&self, error: OpenError) -> OpenError {
        *self.cached.lock() = None;
        match error {
            OpenError::Refused(gap, state) => {
                let uri = &self.source.timeline.info().uri;
                let checked = self.check(*state, None).await;
                checked.map_or_else(of_hook, |_| PlanError::of_gap(uri, *gap).into())
            }
            OpenError::Plan(PlanError::Damage(found)) => {
                let refusal = self.explain(PlanError::Damage(found.clone()).into()).await;
                let timeline = &self.source.timeline;
                // Each reader finds the damage of other objects again, and their names show no time.
                if MetaName::parse(&found.object).is_ok() || oldest_change(&found.object).is_some()
                {
                    timeline.report_failure(&found, &refusal).await;
                }
                of_hook(refusal)
            }
            // If another snapshot is tried next, this error is never shown, and every repetition would meet it again.
            other => {
                self.report_if_unreadable(&other).await;
                other
            }
        }
    }
}
