//! Everything before the commit of a promotion. Its rule: the cluster gets what `restore point` would give, or the user is told first.

use std::time::Duration;

use pitr_archive::inventory::tail;
use pitr_catalog::{Timeline, When, base};
use pitr_failure::{Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::{ranges, time};
use pitr_reader::{Begin, KeySelection, LogSource, Policy, Purpose, RequestedTime, Warning};
use pitr_tikv::cluster::raw_keys::{self, RawKeys};
use tokio::time::timeout;

use super::reach::Obstacle;
use super::{Promoter, archive_unreadable, refusal, switchover};
use crate::cluster::SourceCluster;
use crate::readiness::{self, Freshness};
use crate::state::{Cause, Promotion, Request, Role, SourceProof, Unproven};
use crate::{Source, clients, plan};

pub(super) const STOP_CLIENT: &str = "stop all clients of the standby, and run the command again";
/// The time for a proof of the log that the standby has proven and applied before. It can only add a warning.
const OLD_LOG_TIMEOUT: Duration = Duration::from_secs(2);

impl Promoter<'_> {
    /// Brings the standby to the point in time, and returns the promotion to commit.
    pub(super) async fn decide(&mut self) -> Result<Promotion, Failure> {
        let (options, request) = (self.options, self.store_request().await?);
        let freshness = Freshness {
            // A dry run does not repeat the check.
            is_preliminary: !options.dry_run,
            ..Freshness::NOW
        };
        readiness::check(self.seat, freshness).await?.require()?;
        let mut idle_since = None;
        match (&options.source, &options.origin) {
            (None, _) => self.stay().await?,
            (Some(source), None) => Box::pin(self.fail_over(source, request)).await?,
            (Some(source), Some(origin)) => {
                idle_since = Some(Box::pin(self.switch_over(source, origin.as_ref())).await?)
            }
        }
        let promotion = Box::pin(self.check_again(idle_since)).await?;
        if !options.dry_run {
            for reason in promotion.doubts.iter().chain(&promotion.warnings) {
                tracing::warn!(reason, "promoting despite a warning");
            }
        }
        Ok(promotion)
    }

    /// Repeats every check, because the steps may have taken hours.
    async fn check_again(&mut self, idle_since: Option<Ts>) -> Result<Promotion, Failure> {
        let (seat, options) = (self.seat, self.options);
        let accepted = seat.state().data.doubts;
        // In a dry run, the locks of a discarded client are still there.
        let max_age = if options.dry_run {
            Duration::MAX
        } else {
            Duration::ZERO
        };
        let mut limits = Vec::new();
        if let Some(origin) = &options.origin {
            // Before the archive is read, because the coordinator may record a range delete at any time.
            limits =
                switchover::check_coverage(origin.as_ref(), &seat.state(), &mut self.source_counts)
                    .await?;
        }
        if let Some(source) = &options.source {
            let timeline = self
                .standby
                .open(source)
                .await
                .map_err(archive_unreadable)?;
            let raw_keys = raw_keys::kept(timeline.storage()).await;
            limits.extend(raw_keys.filter(RawKeys::were_found).map(|found| {
                format!("the source has RawKV data ({found}), which the standby lacks")
            }));
            let bypass = plan::revalidate(seat, &timeline).await?;
            if let Some(origin) = &options.origin {
                switchover::require_writer(origin.as_ref(), &seat.state(), &timeline).await?;
                bypass.map_or(Ok(()), |bypass| Err(switchover::lossy(&bypass.what)))?;
            }
        }
        let of_source = async {
            let (Some(origin), Some(since)) = (&options.origin, idle_since) else {
                return Ok(None);
            };
            switchover::prove_idle(origin.as_ref(), &seat.state(), since)
                .await
                .map(Some)
        };
        let (readiness, checked_until) = tokio::try_join!(
            readiness::check(
                seat,
                Freshness {
                    max_age,
                    ..Freshness::NOW
                }
            ),
            of_source
        )?;
        let data = seat.state().data;
        if let Some(new) = data
            .doubts
            .iter()
            .find(|doubt| accepted.iter().all(|known| known.cause != doubt.cause))
        {
            let action = if new.cause == Cause::Client {
                STOP_CLIENT
            } else {
                "run the command again, because this is new"
            };
            return Err(refusal(&new.reason, action));
        }
        let position = data.position().cloned().unwrap_or_default();
        let was_watched =
            seat.state().unwatched_until.is_none() && seat.state().unmonitored.is_none();
        let is_complete =
            !options.dry_run && was_watched && limits.is_empty() && position.unproven.is_none();
        let raised = self.executor.clock_raised.as_secs();
        let raised = (raised > 0)
            .then(|| format!("the clock of PD was {raised} s behind the source, and was raised"));
        let mut warnings = Vec::new();
        for warning in raised
            .into_iter()
            .chain(self.warnings.drain(..))
            .chain(limits)
            .chain(readiness.require()?)
        {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        let mut doubts: Vec<_> = data.doubts.into_iter().map(|doubt| doubt.reason).collect();
        if let Some(unproven) = position.unproven.filter(|_| !options.accept_doubts) {
            doubts.push(format!(
                "{}; `--accept-doubts` accepts that",
                unproven.reason
            ));
        }
        Ok(Promotion {
            at: position.at,
            form: Some(match seat.state().role {
                Role::Requested(request) => request.form,
                _ => RequestedTime::of(None),
            }),
            doubts,
            warnings,
            source: idle_since
                .zip(checked_until)
                .map(|(idle_since, checked_until)| SourceProof {
                    idle_since,
                    checked_until,
                    is_complete,
                }),
        })
    }

    /// Keeps the position. Undoing an open step also discards the writes of clients.
    pub(super) async fn stay(&mut self) -> Result<(), Failure> {
        if self.seat.state().data.step().is_some() {
            self.discard_client().await?;
        }
        self.executor.undo().await
    }

    pub(super) async fn discard_client(&mut self) -> Result<(), Failure> {
        let data = self.seat.state().data;
        self.warnings.extend(
            data.doubt(Cause::Client)
                .map(|client| format!("{client}; its writes are discarded")),
        );
        clients::discard(self.seat).await
    }

    /// Reaches exactly the requested time, or fails: nothing is left out without the user's consent.
    async fn fail_over(
        &mut self,
        source: &Source,
        request: Option<Request>,
    ) -> Result<(), Failure> {
        let state = self.seat.state();
        if request.is_none() && self.options.at.is_none() {
            if state.delay_ms > 0 {
                let position = time::line(state.at().unwrap_or_default());
                return Err(refusal(
                    "the standby is delayed, and no point in time was specified",
                    format!(
                        "specify `--at` with a time before the accident; the standby is at {position}. `--at latest` applies everything"
                    ),
                ));
            }
            if let Some(client) = state.data.doubt(Cause::Client) {
                return Err(refusal(
                    client,
                    "`--at latest` discards its writes, and applies the whole archive. `--without-archive` keeps them, and applies nothing more",
                ));
            }
        }
        let timeline = self.open(source).await?;
        let at = match request {
            Some(request) => request.at,
            None => self.latest(&timeline).await?,
        };
        let when = if request.is_none() && Some(at) == self.proven_end.or(self.archive_end) {
            When::default()
        } else {
            When::at(at)
        };
        let Some(obstacle) = self.match_restore(&timeline, at, &when).await? else {
            return Ok(());
        };
        // Naming the exact position accepts it as it is, like `--without-archive`.
        let names_position = state.at() == Some(at)
            && request.is_some_and(|request| request.form == RequestedTime::Absolute);
        if self.seat.state().at() == Some(at) && (names_position || self.options.accept_doubts) {
            if let Obstacle::Inexact(what) = &obstacle {
                self.seat.add_doubt(Cause::Bypass, what.clone(), at).await?;
            }
            self.warnings.push(format!(
                "the archive cannot confirm the standby: {}",
                obstacle.what()
            ));
            return self.stay().await;
        }
        Err(Box::pin(self.advise(&timeline, at, obstacle)).await?)
    }

    /// Returns the time since which the source has to stay idle.
    async fn switch_over(
        &mut self,
        source: &Source,
        origin: &dyn SourceCluster,
    ) -> Result<Ts, Failure> {
        let (timeline, state) = (self.open(source).await?, self.seat.state());
        if let Some(doubt) = state
            .data
            .doubt(Cause::Client)
            .or(state.data.doubt(Cause::Difference))
        {
            return Err(switchover::lossy(doubt).action(advice![
                "run ",
                command!["standby reload", Cluster],
                ", and then this command again"
            ]));
        }
        switchover::require_writer(origin, &state, &timeline).await?;
        let since = switchover::wait_for_last_write(
            self.standby,
            &state,
            source,
            origin,
            self.options,
            &mut self.source_counts,
        )
        .await?;
        let timeline = self.open(source).await?;
        let when = When::at(since);
        match self.match_restore(&timeline, since, &when).await? {
            Some(obstacle) => Err(switchover::lossy(obstacle.what())),
            None => Ok(since),
        }
    }

    /// Brings the standby to `at`, and takes over what `restore point` would report there.
    async fn match_restore(
        &mut self,
        timeline: &Timeline,
        at: Ts,
        when: &When,
    ) -> Result<Option<Obstacle>, Failure> {
        if let Some(obstacle) = Box::pin(self.reach(timeline, at)).await? {
            return Ok(Some(obstacle));
        }
        let state = self.seat.state();
        let unproven = state
            .data
            .position()
            .and_then(|position| position.unproven.as_ref());
        // Following the log shows neither the findings of a long-term state nor a running DDL job.
        let needs_verdict = unproven.is_some()
            || at < timeline.info().log_min()
            || !timeline.archive().catalog().logged_ddl.is_empty();
        let limit = if needs_verdict {
            Duration::MAX
        } else {
            OLD_LOG_TIMEOUT
        };
        let planning = plan::restored_state(timeline, when, Begin::Newest);
        let warnings = match timeout(limit, planning).await {
            Ok(Ok(Ok(mut restored))) => {
                if let Some(unproven) = unproven {
                    if plan::proven_until(&restored) > unproven.after {
                        if self.options.accept_doubts {
                            self.seat
                                .add_doubt(Cause::Bypass, unproven.reason.clone(), at)
                                .await?;
                        } else if let Some(obstacle) = self
                            .reload(
                                timeline,
                                at,
                                "the archive can now replace log that had no proof",
                            )
                            .await?
                        {
                            return Ok(Some(obstacle));
                        }
                    }
                    // Older sidecars did not log these keys, which a restore reports only if there are any.
                    if self.has_keys(ranges::prefix_range(b"r")).await? {
                        restored.volumes().note_r_key();
                    }
                }
                if needs_verdict {
                    restored.review_schema_changes(&self.standby.temp_dir).await;
                    let trust = restored.trust(Purpose::Keys);
                    match trust.require_no_known_loss().err() {
                        Some(missing) if !self.options.accept_doubts => {
                            return Ok(Some(Obstacle::Inexact(missing.what)));
                        }
                        Some(missing) => {
                            self.seat.add_doubt(Cause::Bypass, missing.what, at).await?
                        }
                        None => {
                            if let Err(doubt) = trust.require() {
                                let unproven = Unproven {
                                    after: plan::snapshot_of(&restored),
                                    until: at,
                                    reason: doubt.what,
                                };
                                self.seat
                                    .update(|state| state.data.add_unproven(unproven.clone()))
                                    .await?;
                            }
                        }
                    }
                }
                Ok(restored.warnings())
            }
            Ok(Ok(Err(why))) => Err(why),
            Ok(Err(failure)) => Err(failure.one_line()),
            Err(_) => LogSource::new(timeline, when, &KeySelection::Logged, &Policy::default())
                .choose()
                .await
                .map(|choice| choice.warnings)
                .map_err(|failure| failure.one_line()),
        };
        match warnings {
            Ok(warnings) => self
                .warnings
                .extend(warnings.iter().map(Warning::to_string)),
            Err(why) => self.warnings.push(format!(
                "the standby has this time, but a restore from the archive would fail: {why}"
            )),
        }
        Ok(None)
    }

    async fn open(&mut self, source: &Source) -> Result<Timeline, Failure> {
        let mut timeline = self
            .standby
            .open(source)
            .await
            .map_err(archive_unreadable)?;
        self.seat
            .state()
            .lineage(&timeline)
            .await
            .map_err(archive_unreadable)?;
        timeline.is_read_only = self.options.dry_run;
        // A missing key is not a gap in the archive.
        base::data_key(timeline.archive()).await?;
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        self.archive_end = facts.latest_until(Ts::MAX);
        self.proven_end = match self.archive_end {
            Some(end) => tail::proven_end(timeline.archive(), &facts, end).await?,
            None => None,
        };
        self.lost_end = facts.latest().err().map(|lost| lost.up_to);
        Ok(timeline)
    }
}
