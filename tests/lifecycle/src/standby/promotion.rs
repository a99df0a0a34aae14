//! Judges a promotion by the model, and by a restore of the same time.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time::Point;
use pitr_reader::Begin;
use pitr_standby::state::Role;
use pitr_standby::{PromoteOptions, Promoted};

use super::source::ModelSource;
use super::{ModelStandby, run_process};
use crate::answers::{Data, UNLOGGED_WARNING, UNPROVEN_WARNING, require_cause, text_of};
use crate::commands::expire_replaced_locks;
use crate::copy::LogState;
use crate::model::Model;
use crate::oracle::{Quality, Selection};
use crate::steps::{Attempt, Disturbance, PromoteTo, Sealing};
use crate::{Invariant, Violation, World};

/// The time between a killed command and its repetition.
const RETRY_AFTER_MS: u64 = 7000;
/// Each refusal has another cause.
const MAX_REFUSALS: usize = 8;

#[derive(Clone, Debug, Default)]
struct Flags {
    at: Option<Point>,
    without_archive: bool,
    is_planned: bool,
    accept_doubts: bool,
    dry_run: bool,
}

type Outcome = Result<Promoted, Failure>;

fn wrong<T>(what: String) -> Result<T, Violation> {
    Invariant::StandbyEqualsSource.violated(what)
}

impl World {
    pub(crate) async fn promote(
        &mut self,
        target: PromoteTo,
        attempt: Attempt,
    ) -> Result<(), Violation> {
        if self.standby.state().await.at().is_none() {
            return Ok(());
        }
        let flags = Flags {
            at: match target {
                PromoteTo::At(time) => Some(Point::Tso(self.resolve(time))),
                PromoteTo::SecondsAgo(seconds) => {
                    Some(Point::Ago(Duration::from_secs(seconds.into())))
                }
                PromoteTo::LatestWithDoubts => Some(Point::Latest),
                PromoteTo::Latest | PromoteTo::Position | PromoteTo::Source => None,
            },
            without_archive: target == PromoteTo::Position,
            is_planned: target == PromoteTo::Source,
            accept_doubts: target == PromoteTo::LatestWithDoubts,
            dry_run: false,
        };
        let before = self.standby.cluster.lock().clone();
        match attempt {
            Attempt::Killed(kill) => drop(self.interrupt_promotion(&flags, kill).await?),
            Attempt::KilledEverywhere => {
                for kill in 0.. {
                    *self.standby.cluster.lock() = before.clone();
                    if !self.interrupt_promotion(&flags, kill).await? {
                        break;
                    }
                }
            }
            Attempt::Cancelled(kill) => {
                self.run_promotion(&flags, Some(kill)).await?;
                match self.standby.state().await.role {
                    Role::Requested(_) => self.disturb_standby(Disturbance::Reload).await?,
                    Role::Committed(_) | Role::Promoted(_) => *self.standby.cluster.lock() = before,
                    Role::Following | Role::Refused { .. } => {}
                }
                return Ok(());
            }
            Attempt::Undisturbed => self.promote_after_dry_run(flags).await?,
            Attempt::WithStandbyClient | Attempt::WithSourceClient => {
                self.standby.cluster.conditions.lock().client = Some(attempt);
                let outcome = self.run_promotion(&flags, None).await?.unwrap();
                self.follow_advice(flags, outcome).await?;
            }
        }
        let ModelStandby {
            promotions,
            promoted_at,
            ..
        } = self.standby;
        self.standby = ModelStandby {
            promotions,
            promoted_at,
            ..ModelStandby::new(self.tables.clone())
        };
        Ok(())
    }

    async fn promote_after_dry_run(&mut self, flags: Flags) -> Result<(), Violation> {
        // The dry run of a planned switch makes the source flush.
        let is_archive_idle = !flags.is_planned;
        let contents = |world: &World| {
            (
                format!("{:?}", world.standby.cluster.lock()),
                is_archive_idle.then(|| world.storage.contents().fingerprint()),
            )
        };
        let before = contents(self);
        let predicted = self
            .run_promotion(
                &Flags {
                    dry_run: true,
                    ..flags.clone()
                },
                None,
            )
            .await?
            .unwrap();
        if contents(self) != before {
            return wrong("the dry run has changed something".to_owned());
        }
        let outcome = self.run_promotion(&flags, None).await?.unwrap();
        let summary = |outcome: &Outcome| {
            outcome
                .as_ref()
                .map(|done| (done.promoted_at.ts().physical_ms(), done.verified))
                .map_err(Failure::exit)
        };
        if !flags.is_planned && summary(&predicted) != summary(&outcome) {
            return wrong(format!(
                "the dry run gave {predicted:?}, and the promotion {outcome:?}"
            ));
        }
        self.follow_advice(flags, outcome).await
    }

    /// Returns whether the command was killed.
    async fn interrupt_promotion(&mut self, flags: &Flags, kill: u8) -> Result<bool, Violation> {
        let first = self.run_promotion(flags, Some(kill)).await?;
        let is_killed = first.is_none();
        let now = self
            .standby
            .cluster
            .timestamp()
            .physical_ms()
            .max(self.now_ms);
        let outcome = match first {
            Some(outcome) => outcome,
            None => {
                self.now_ms += RETRY_AFTER_MS;
                if kill.is_multiple_of(3) {
                    self.run_follower(None, None).await?;
                }
                self.run_promotion(flags, None).await?.unwrap()
            }
        };
        // A command that is killed before its first write leaves no trace.
        if let (Ok(promoted), Some(Point::Ago(span)), 1..) = (&outcome, &flags.at, kill)
            && promoted.promoted_at.ts().physical_ms() + span.as_millis() as u64 > now
        {
            return wrong(format!("{span:?} before {now} has become {promoted:?}"));
        }
        self.follow_advice(flags.clone(), outcome)
            .await
            .map(|()| is_killed)
    }

    /// The source flushes whenever the command asks for that.
    async fn run_promotion(
        &mut self,
        flags: &Flags,
        kill: Option<u8>,
    ) -> Result<Option<Outcome>, Violation> {
        let ((standby, source), cluster) = (self.standby_command(), self.standby.cluster.clone());
        let origin = Arc::new(ModelSource {
            data: self.production().clone().into(),
            writes_archive: self.original.is_none() && self.log_state == LogState::Running,
            flush_requested: Default::default(),
            standby: cluster.clone(),
        });
        let options = PromoteOptions {
            source: (!flags.without_archive).then_some(source),
            at: flags.at.clone(),
            origin: flags.is_planned.then(|| origin.clone() as _),
            timeout: Duration::from_secs(6),
            keep_counters: false,
            accept_doubts: flags.accept_doubts,
            dry_run: flags.dry_run,
        };
        let mut promoting = pin!(run_process(
            cluster.clone(),
            kill,
            Box::pin(pitr_standby::promote(&standby, &options))
        ));
        loop {
            tokio::select! {
                biased;
                ended = &mut promoting => return ended,
                () = origin.flush_requested.notified() => {}
            }
            Box::pin(self.flush(Sealing::AtOnce)).await;
            self.standby_command();
            *origin.data.lock() = self.production().clone();
        }
    }

    fn production(&self) -> &Model {
        self.original
            .as_ref()
            .map_or(&self.model, |original| &original.model)
    }

    /// Every refusal must have a cause, and its advice must lead to a promotion.
    async fn follow_advice(
        &mut self,
        mut flags: Flags,
        mut outcome: Outcome,
    ) -> Result<(), Violation> {
        for _ in 0..MAX_REFUSALS {
            let failure = match outcome {
                Ok(promoted) => return Box::pin(self.check_promoted(&flags, &promoted)).await,
                Err(failure) => failure,
            };
            require_cause(&failure)?;
            if self.standby.state().await.role.promotion().is_some() {
                return wrong(format!("it has failed after the commit: {failure}"));
            }
            self.counts.get_mut().refused += 1;
            flags = Box::pin(self.advised_flags(flags, &failure)).await?;
            outcome = self.run_promotion(&flags, None).await?.unwrap();
        }
        Invariant::AdviceWorks.violated(format!("{flags:?} still gives {outcome:?}"))
    }

    async fn advised_flags(&mut self, flags: Flags, failure: &Failure) -> Result<Flags, Violation> {
        let (advice, stores) = (&failure.action, self.standby.cluster.lock().clone());
        let at = |point| Flags {
            at: Some(point),
            ..Flags::default()
        };
        if advice.contains("add disk space")
            && std::mem::take(&mut self.standby.cluster.lock().is_full)
            || advice.contains("clients of the standby") && stores.had_client
        {
            return Ok(flags);
        }
        if advice.contains("was damaged, and expires") {
            expire_replaced_locks(&self.storage);
            return Ok(flags);
        }
        // A damaged lock never expires until it is replaced.
        if let Some(lock) = advice
            .split('`')
            .find(|name| name.starts_with("truncating.lock"))
            && self.storage.contents().harmed.remove(lock).is_some()
        {
            self.storage.contents().objects.remove(lock);
            return Ok(flags);
        }
        if advice.contains("`--at latest`") && flags.at.is_none() {
            return Ok(at(Point::Latest));
        }
        if flags.is_planned {
            let is_lossless = !self.was_harmed
                && !stores.had_client
                && self.original.is_none()
                && self.log_state == LogState::Running
                && self.model.oracle.future() == Quality::Exact;
            if is_lossless && !failure.what.contains("clients still write") {
                return Invariant::NoFalseAlarm.violated(failure.to_string());
            }
            return Ok(Flags::default());
        }
        let advised = advice
            .split("`--at ")
            .nth(1)
            .and_then(|rest| rest.split([' ', '`']).next()?.parse().ok())
            .map(Ts::new);
        let asked = match flags.at {
            Some(Point::Tso(ts)) => ts,
            Some(Point::Ago(_)) => Ts::ZERO,
            _ => Ts::MAX,
        };
        let floor = advised
            .filter(|advised| *advised < asked)
            .unwrap_or(asked.prev());
        for time in self
            .times
            .iter()
            .chain([&asked])
            .filter(|time| floor < **time && **time <= asked.min(self.checkpoint))
        {
            if matches!(self.probe(*time).await?, Ok(Quality::Exact)) {
                return Invariant::AdviceWorks.violated(format!(
                    "{time} can be restored, but {flags:?} gives: {failure:?}"
                ));
            }
        }
        match advised {
            Some(time) => Ok(Flags {
                accept_doubts: advice.contains(&format!("{time} --accept-doubts")),
                ..at(Point::Tso(time))
            }),
            None if advice.contains("`--without-archive`") => Ok(Flags {
                without_archive: true,
                ..Flags::default()
            }),
            None => Invariant::AdviceWorks
                .violated(format!("no way to continue after {flags:?}: {failure:?}")),
        }
    }

    async fn check_promoted(
        &mut self,
        flags: &Flags,
        promoted: &Promoted,
    ) -> Result<(), Violation> {
        let (at, cluster) = (promoted.promoted_at.ts(), self.standby.cluster.clone());
        let (found, stores) = (cluster.read_as_client(), cluster.lock().clone());
        let differs = |what: &str| {
            wrong(format!(
                "{what}: {flags:?} gives {} and {promoted:?}",
                text_of(found.clone())
            ))
        };
        self.standby.promotions += 1;
        self.standby.promoted_at = at;
        let latest = self.question(&self.storage, None, Selection::All);
        let is_right_time = match flags.at {
            Some(Point::Tso(asked)) => at == asked,
            Some(Point::Ago(_)) => true,
            _ => {
                flags.without_archive
                    || flags.is_planned
                    || Some(at) >= self.model.oracle.latest(Selection::All, &latest.faults)
                    || self.is_latest(&self.model, &latest, at)
// A damaged checkpoint limits a restore, but the standby does not give up the later data that it has.
|| latest.wrong_checkpoint.is_some_and(|wrong| wrong < at) && promoted.warnings.iter().any(|warning| warning.contains("would fail"))
            }
        };
        if !is_right_time || stores.is_full {
            return differs("another time, or full disks");
        }
        if promoted.nothing_lost
            && (found != self.production().at(Ts::MAX)
                || cluster.conditions.lock().has_late_source_write)
        {
            return differs("a write of the source is lost");
        }
        // A lack of proof needs no consent, and the data is checked like any other.
        let is_only_unproven = |doubt: &String| doubt.ends_with("`--accept-doubts` accepts that");
        if !promoted.doubts.iter().all(is_only_unproven) {
            self.counts.get_mut().warned += 1;
            let has_consent = flags.accept_doubts
                || flags.without_archive
                || matches!(flags.at, Some(Point::Tso(_)));
            return if has_consent {
                Ok(())
            } else {
                differs("doubts without consent")
            };
        }
        let is_success = promoted.judge().is_ok();
        if is_success && !promoted.verified && !flags.accept_doubts {
            return Invariant::SuccessIsExact.violated(format!("{flags:?} gives {promoted:?}"));
        }
        self.counts.get_mut().exact += 1;
        let warns_of = |text| {
            promoted
                .warnings
                .iter()
                .any(|warning| warning.contains(text))
        };
        // After a rollback of the archive, nothing shows that a later position was discarded.
        let is_unconfirmed = flags.without_archive
            || at > self.checkpoint && warns_of("a restore from the archive would fail");
        if stores.has_lock
            || found != self.model.at(at) && !(is_unconfirmed && self.was_ever_true(at, &found))
        {
            return differs(&format!("the source had {}", text_of(self.model.at(at))));
        }
        let question = self.question(&self.storage, Some(at), Selection::All);
        match self
            .restore(self.storage.fork(), &question, Begin::Newest)
            .await
        {
            _ if flags.without_archive => Ok(()),
            // Only reading all old objects again could show their damage.
            Err(failure)
                if failure.code == Code::ArchiveDamaged
                    || warns_of("a restore from the archive would fail") =>
            {
                Ok(())
            }
            Err(failure) => differs(&format!(
                "no warning, but a restore fails with {}",
                failure.what
            )),
            Ok(answer) => {
                let restore_warns =
                    |text| answer.warnings.iter().any(|warning| warning.contains(text));
                if restore_warns("is damaged and is not used") {
                    Ok(())
                } else if [UNPROVEN_WARNING, UNLOGGED_WARNING]
                    .into_iter()
                    .any(|text| restore_warns(text) && !warns_of(text))
                {
                    differs(&format!("a restore warns of {:?}", answer.warnings))
                } else if !restore_warns(UNLOGGED_WARNING)
                    && !matches!(&answer.data, Data::Pairs(pairs) if *pairs == found)
                {
                    differs("a restore has other data")
                } else {
                    Ok(())
                }
            }
        }
    }
}
