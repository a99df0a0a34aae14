//! Resolves the time of a request, and chooses its snapshot. This takes a few small requests, however long the log is.

use futures::future::BoxFuture;
use pitr_archive::inventory::{Inventory, Query, checkpoint, gaps, tail};
use pitr_archive::snapshots::Snapshot;
use pitr_archive::snapshots::head::has_all;
use pitr_archive::states::State as LongTermState;
use pitr_archive::verdict::{Cause, Facts, Grade, Origin};
use pitr_archive::{Archive, PlanError, Window};
use pitr_format::range::{is_everything, overlap};
use pitr_format::{EncodedRange, RawRange, Ts, r_keys};

use super::error::OpenError;
use super::hook::Hook;
use super::request::{Begin, Request, Time};
use super::start::Start;
use crate::base::Base;

/// Chooses the start of a request. The long-term state of its time replaces a log that is recorded as unusable.
pub async fn choose(
    archive: &Archive,
    request: &Request,
    hook: &dyn Hook,
) -> Result<Start, OpenError> {
    let chosen = choose_as_requested(archive, request, hook).await;
    let is_usable = |start: &Start| start.recorded_verdict().grade < Grade::Refused;
    if chosen.as_ref().is_ok_and(is_usable) {
        return chosen;
    }
    let Some(long_term) = request.as_long_term(archive) else {
        return chosen;
    };
    // The recorded loss of the log may have been repaired, so the log is preferred to a damaged state.
    let is_intact = |start: &Start| start.snapshot.as_ref().and_then(Snapshot::damage).is_none();
    match choose_as_requested(archive, &long_term, hook).await {
        Ok(start) if chosen.is_err() || is_intact(&start) => Ok(start),
        _ => chosen,
    }
}

/// Returns [`Facts::latest`], or the reason why there is no such time.
pub fn latest(archive: &Archive, facts: &Facts) -> Result<Ts, OpenError> {
    let latest = facts.latest().map_err(|gap| OpenError::LostEnd {
        gap: Box::new(gap),
        last: facts.latest_until(Ts::MAX),
    })?;
    let uri = archive.info.uri.clone();
    latest.ok_or(OpenError::Plan(PlanError::NoCheckpoint { uri }))
}

/// Returns the timestamp of a requested time. Fails if the archive has neither a checkpoint nor a snapshot.
pub fn resolve(archive: &Archive, facts: &Facts, time: Time) -> Result<Ts, OpenError> {
    match time.fixed() {
        Some(fixed) if facts.latest_until(Ts::MAX).is_some() => Ok(fixed),
        _ => latest(archive, facts),
    }
}

/// The future is boxed, because every reader would otherwise have several copies of it on its stack.
pub(super) fn choose_as_requested<'a>(
    archive: &'a Archive,
    request: &'a Request,
    hook: &'a dyn Hook,
) -> BoxFuture<'a, Result<Start, OpenError>> {
    Box::pin(async move {
        let is_extended = reads_past_checkpoint(archive, request).await?;
        let archive = if is_extended {
            checkpoint::with_proven_end(archive).await?
        } else {
            archive.clone()
        };
        let logged = archive.info.logged_ranges().unwrap_or_default();
        let keys = match &request.keys {
            Some(keys) if has_all(&logged, keys) => keys,
            Some(_) => return Err(OpenError::NotLogged),
            None => &logged,
        };
        let chooser = Chooser {
            archive: &archive,
            request,
            hook,
            keys,
        };
        let mut start = chooser.find_origin().await?;
        start.is_extended = is_extended;
        chooser.leave_out_unproven_end(&mut start).await?;
        chooser.select_keys(&mut start, *keys != logged).await?;
        hook.add_facts(&mut start.facts);
        Ok(start)
    })
}

async fn reads_past_checkpoint(archive: &Archive, request: &Request) -> Result<bool, OpenError> {
    let info = &archive.info;
    let fixed = request.time.fixed();
    let is_before_log = fixed.is_some_and(|time| time < info.log_min());
    if is_before_log || matches!(request.begin, Begin::After(_) | Begin::LongTerm) {
        return Ok(false);
    }
    // A fixed time needs only the proof of the log up to it, whereas the latest one depends on where the log really ends.
    let needs_damaged = fixed > info.log_max && !info.bad_checkpoints.is_empty();
    // A repair may have added the older checkpoint of a copy, with which none seems to be lost.
    if needs_damaged && archive.catalog().copy.is_none() {
        return Ok(true);
    }
    let is_wanted = needs_damaged || request.tolerance == Grade::Refused;
    Ok(is_wanted && checkpoint::lost_end(archive).await?.is_some())
}

struct Chooser<'a> {
    archive: &'a Archive,
    request: &'a Request,
    hook: &'a dyn Hook,
    keys: &'a [RawRange],
}

impl Chooser<'_> {
    async fn find_origin(&self) -> Result<Start, OpenError> {
        let info = &self.archive.info;
        if info.backup_meta.is_none() {
            let uri = info.uri.clone();
            return Err(PlanError::NoBackupMeta { uri }.into());
        }
        match &self.request.begin {
            Begin::Newest => self.best_snapshot(None).await,
            Begin::Preferred(at) => self.best_snapshot(Some(*at)).await,
            Begin::LongTerm => {
                let state = self.long_term_state().await?;
                self.state_alone(&state.ok_or(OpenError::ExpiredState)?)
                    .await
            }
            Begin::Given(base) => {
                let origin = self.origin_of(base).await?;
                self.given(Some(Base::clone(base)), origin).await
            }
            Begin::External(backup) => {
                let base = backup.open(self.keys, self.hook.tables()).await?;
                let origin = Origin::snapshot(base.ts, base.ts);
                self.given(Some(base), origin).await
            }
            Begin::LogOnly => self.given(None, Origin::state(info.log_min())).await,
            Begin::After(at) => self.given(None, Origin::state(*at)).await,
        }
    }

    async fn best_snapshot(&self, preferred: Option<Ts>) -> Result<Start, OpenError> {
        let archive = self.archive;
        let fixed = self.request.time.fixed();
        if fixed.is_some_and(|time| time < archive.info.log_min()) {
            if let Some(state) = self.long_term_state().await? {
                return self.state_alone(&state).await;
            }
        }

        let mut query = Query::all(archive);
        query.keys = self.keys.to_vec();
        query.time = preferred.or(fixed).or(Some(Ts::MAX));
        let inventory = self.hook.inventory(archive, query).await?;
        let time = resolve(archive, &inventory.facts, self.request.time)?;
        refuse_time_after_log(archive, &inventory, time)?;

        let choice = inventory.choose(archive, time, preferred);
        let mut newest_first = inventory.snapshots.iter().rev();
        let damaged = newest_first
            .find(|snapshot| snapshot.at <= time && snapshot.damage().is_some())
            .cloned();
        let facts = inventory.facts;
        let mut start = match choice.snapshot {
            Some(snapshot) => self.open_snapshot(time, facts, snapshot).await?,
            None => {
                refuse_log_alone(&facts, time, damaged.as_ref())?;
                self.start(time, Origin::state(facts.log_start), facts)
            }
        };
        let chosen_at = start.snapshot.as_ref().map(|snapshot| snapshot.at);
        start.avoided = damaged.filter(|damaged| Some(damaged.at) > chosen_at);
        start.fallback = choice.fallback;
        Ok(start)
    }

    async fn long_term_state(&self) -> Result<Option<LongTermState>, OpenError> {
        self.hook
            .long_term_state(self.archive, self.request.time)
            .await
    }

    async fn state_alone(&self, state: &LongTermState) -> Result<Start, OpenError> {
        let keys = EncodedRange::of_user_keys(self.keys);
        let facts = gaps::of_state(self.archive, state).for_keys(keys);
        self.open_snapshot(state.at, facts, Snapshot::of_state(state))
            .await
    }

    async fn open_snapshot(
        &self,
        time: Ts,
        facts: Facts,
        snapshot: Snapshot,
    ) -> Result<Start, OpenError> {
        let base = match Base::open(self.archive.storage(), &snapshot, self.hook.tables()).await {
            Ok(base) => base,
            Err(error) => return Err(OpenError::UnreadableSnapshot(Box::new(snapshot), error)),
        };
        let origin = snapshot.origin(self.archive);
        Ok(Start {
            whole_base: Some(base),
            snapshot: Some(snapshot),
            ..self.start(time, origin, facts)
        })
    }

    /// A given snapshot may be one of the archive's own, or an export of one. It then has the same history.
    async fn origin_of(&self, base: &Base) -> Result<Origin, OpenError> {
        let unknown = Origin::snapshot(base.ts, base.ts);
        let recorded = &self.archive.catalog().snapshots;
        if recorded.iter().all(|entry| entry.at != base.ts) {
            return Ok(unknown);
        }
        let mut query = Query::all(self.archive);
        query.time = Some(base.ts);
        let snapshots = self.hook.inventory(self.archive, query).await?.snapshots;
        let own = snapshots.iter().find(|snapshot| snapshot.at == base.ts);
        Ok(own.map_or(unknown, |snapshot| snapshot.origin(self.archive)))
    }

    /// Starts from an origin of the request, without reading the snapshots of the archive.
    async fn given(&self, base: Option<Base>, origin: Origin) -> Result<Start, OpenError> {
        let mut facts = gaps::of_catalog(self.archive, EncodedRange::of_user_keys(self.keys));
        checkpoint::examine(self.archive, &mut facts).await?;
        if origin.is_snapshot {
            facts.snapshots.push(origin);
        }
        let time = resolve(self.archive, &facts, self.request.time)?;
        Ok(Start {
            whole_base: base,
            ..self.start(time, origin, facts)
        })
    }

    fn start(&self, time: Ts, origin: Origin, facts: Facts) -> Start {
        let begin = &self.request.begin;
        let has_earlier_data = origin.is_snapshot || matches!(begin, Begin::After(_));
        Start {
            archive: self.archive.clone(),
            window: Window {
                start: has_earlier_data.then_some(origin.at),
                restored: time,
                ranges: Vec::new(),
                log_only: has_earlier_data || matches!(begin, Begin::LogOnly),
            },
            base: None,
            whole_base: None,
            snapshot: None,
            origin,
            facts,
            avoided: None,
            unproven_end: None,
            is_extended: false,
            fallback: None,
        }
    }

    async fn leave_out_unproven_end(&self, start: &mut Start) -> Result<(), OpenError> {
        if self.request.time == Time::Latest {
            let end = start.window.restored;
            if let Some(proven) = tail::proven_end(self.archive, &start.facts, end).await? {
                start.window.restored = proven;
                start.unproven_end = Some(end);
            }
        }
        Ok(())
    }

    /// Restricts the log and the snapshot to the requested keys. With `is_narrowed`, these are fewer than the log has.
    async fn select_keys(&self, start: &mut Start, is_narrowed: bool) -> Result<(), OpenError> {
        let encoded = EncodedRange::of_user_keys(self.keys);
        if is_narrowed || !self.keys.iter().any(is_everything) {
            start.window.ranges.clone_from(&encoded);
        }
        let unlogged = &self.archive.catalog().unlogged;
        start.facts.has_r_keys = unlogged.iter().any(r_keys::is_loss);

        let Some(whole) = &start.whole_base else {
            return Ok(());
        };
        self.check_snapshot(whole, start.snapshot.as_ref()).await?;
        let mut base = whole.clone();
        if is_narrowed {
            base.files
                .retain(|file| overlap(self.keys, &(file.start_key.clone(), file.end_key.clone())));
        }
        base.ranges = encoded;
        start.window.start = Some(base.ts);
        start.base = Some(base);
        Ok(())
    }

    /// Fails unless a snapshot is of the cluster of the log, and has all requested keys.
    async fn check_snapshot(&self, base: &Base, own: Option<&Snapshot>) -> Result<(), OpenError> {
        let head = match own {
            Some(snapshot) => {
                let head = snapshot.read_head(self.archive.storage()).await;
                head.map_err(OpenError::Head)?
            }
            // It has checked the keys itself.
            None if matches!(self.request.begin, Begin::External(_)) => None,
            None => self.hook.head_of(base).await?,
        };
        let log_meta = self.archive.info.backup_meta.as_ref();
        let of_log = log_meta.map_or(0, |meta| meta.cluster_id);
        if base.cluster_id != of_log {
            return Err(OpenError::OtherCluster {
                uri: base.storage.uri(),
                of_snapshot: base.cluster_id,
                of_log,
            });
        }
        // A snapshot without a head has all keys, as those of BR do.
        if head.is_some_and(|head| !has_all(&head.ranges(), self.keys)) {
            return Err(OpenError::FewerKeys {
                uri: base.storage.uri(),
                folder: base.folder.clone(),
            });
        }
        Ok(())
    }
}

/// The changes between the end of the log and a later snapshot were never logged.
fn refuse_time_after_log(
    archive: &Archive,
    inventory: &Inventory,
    time: Ts,
) -> Result<(), OpenError> {
    let facts = &inventory.facts;
    let verdict = facts.judge(time);
    let is_outside = verdict.gaps().any(|gap| gap.cause == Cause::OutsideLog);
    if !is_outside || Some(time) <= facts.log_end {
        return Ok(());
    }
    latest(archive, facts)?;
    match inventory.usable().next_back() {
        Some(newest) if newest.at > time => Err(OpenError::AfterLog {
            time,
            snapshot: newest.at,
        }),
        _ => Ok(()),
    }
}

/// Explains why a log of changes has no snapshot to begin with. An archive without any snapshot is refused by its plan.
fn refuse_log_alone(facts: &Facts, time: Ts, damaged: Option<&Snapshot>) -> Result<(), OpenError> {
    if facts.starts_empty {
        return Ok(());
    }
    if let Some(damaged) = damaged {
        return Err(OpenError::NoUsableSnapshot(Box::new(damaged.clone())));
    }
    match facts.origins().next() {
        Some(first) => Err(OpenError::BeforeFirstSnapshot {
            time,
            first: first.at,
        }),
        None => Ok(()),
    }
}
