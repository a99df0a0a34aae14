//! Carries out each [`Event`].

use std::sync::Arc;

use pitr_catalog::catalog;
use pitr_catalog::states::{Index, Name, PolicyChange, STATES_DIR, store};
use pitr_copy::repair;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_jobs::Step as CheckStep;
use pitr_notation::time;
use pitr_retention::{Keep, Retention, states};
use pitr_storage::StorageErrorKind;
use pitr_storage::fault::{Call, Fault, FaultPlan, FaultyStorage, Rule, When};

use super::checks::succeed;
use super::{Event, Flags, Run};
use crate::answers::require_cause;
use crate::calendar::HOUR_MS;
use crate::commands::expire_locks;
use crate::jobs::check_job;
use crate::storage::Kill;
use crate::world::DAY_MS;
use crate::{Bug, Invariant, Violation};

impl Run<'_> {
    /// Begins an event in the month that ends at `end_ms`.
    pub(super) async fn begin(&mut self, event: Event, end_ms: u64) -> Result<(), Violation> {
        let noon_after = |days: u64| end_ms + days * DAY_MS + 12 * HOUR_MS;
        match event {
            Event::ClockJump(days) => {
                self.world.now_ms = self.world.now_ms.max(noon_after(days.into()));
            }
            Event::Outage(days) => {
                self.next_round_ms = noon_after(days.into());
                self.world.writer = None;
                self.restart(self.flags);
            }
            Event::RangeDelete(hours) => {
                self.advance(end_ms - u64::from(hours) * HOUR_MS).await?;
                let known = self.world.model.oracle.bypasses.len();
                Box::pin(self.world.delete_range()).await;
                let (_, times) = self.world.model.oracle.bypasses[known];
                if self.inexact.last().is_none_or(|(_, to)| *to != Ts::MAX) {
                    self.inexact.push((times.after, Ts::MAX));
                }
            }
            Event::Restart(flags) => {
                if self.world.bug == Some(Bug::RestartForgetsPolicy) {
                    succeed(self.shorten(0).await)?;
                }
                self.restart(flags);
            }
            _ => self.waiting.push(event),
        }
        Ok(())
    }

    /// Runs retention with a fault, and returns false if the event is not one.
    pub(super) async fn disturb_retention(&mut self, event: Event) -> Result<bool, Violation> {
        let storage = self.world.storage.clone();
        match event {
            Event::KilledRetention(changes) => {
                let host = self.world.host();
                storage.contents().kill = Some(Kill::AfterChanges(changes));
                tokio::select! {
                    biased;
                    () = storage.killed() => self.report.kills += 1,
                    ended = host.run_again(&mut self.job) => succeed(ended)?,
                }
                storage.contents().kill = None;
                self.restart(self.flags);
            }
            Event::StorageErrors(every) => {
                let fault = Fault::Error(When::Alternate, StorageErrorKind::Transient);
                let rule = |call| {
                    Rule::every_nth(call, every.into(), fault)
                        .on_names(|path| path.starts_with(STATES_DIR))
                };
                let plan = FaultPlan::none()
                    .with(rule(Call::Write))
                    .with(rule(Call::Delete));
                let host = self
                    .world
                    .host_of(FaultyStorage::new(storage.clone(), plan));
                if let Err(failure) = host.run_again(&mut self.job).await {
                    require_cause(&failure)?;
                    self.report.failures += 1;
                }
            }
            Event::DamagedIndex => {
                let [path, twin] = store::INDEX.paths(self.source().index().await?.generation);
                let mut contents = storage.contents();
                if contents.objects.contains_key(&twin) {
                    contents.harm(&path, Some("damaged".into()));
                }
            }
            _ => return Ok(false),
        }
        expire_locks(&storage);
        Ok(true)
    }

    /// Readers must do without the index, and the next run of retention must bring back the states, their names and the policy.
    pub(super) async fn lose_index(&mut self) -> Result<(), Violation> {
        // Only a state has a record of the policy.
        if self.expected.states.is_empty() {
            return Ok(());
        }
        let storage = self.world.storage.clone();
        storage
            .contents()
            .objects
            .retain(|path, _| !path.starts_with(store::INDEX_DIR));
        self.report.lost_indexes += 1;
        Box::pin(self.source().require_restores(&self.expected)).await?;

        succeed(self.world.host().run_again(&mut self.job).await)?;
        Box::pin(self.check_retention(&self.expected, true)).await?;
        Box::pin(self.source().require_restores(&self.expected)).await
    }

    /// Runs the scheduled verification as if the newest state had been read so many days ago, and the others today. Returns the
    /// states that are damaged afterwards. The job reads the clock of the machine, so the index is changed instead.
    async fn verify_after(&self, days: u64) -> Result<Vec<Ts>, Violation> {
        let now = time::local_now();
        let backdate = |index: &mut Index| {
            for state in &mut index.states {
                state.verified = now;
            }
            if let Some(newest) = index.states.last_mut() {
                newest.verified = now.earlier(days * DAY_MS);
            }
            Ok(())
        };
        succeed(store::update(&self.world.shared(), backdate).await)?;
        succeed(self.world.host().run(check_job(&[CheckStep::States])).await)?;

        let index = self.source().index().await?;
        let damaged = index.states.iter().filter(|state| state.damage.is_some());
        Ok(damaged.map(|state| state.at).collect())
    }

    /// Before any state has been unread for 30 days, verification must report the loss for exactly the states that need the file.
    pub(super) async fn lose_and_repair_file(&mut self) -> Result<(), Violation> {
        let (files, copy) = (self.source().files().await?, self.world.second_copy.clone());
        let most_needed = files
            .into_iter()
            .filter(|(path, _)| copy.contents().objects.contains_key(path))
            .max_by_key(|(_, users)| users.len());
        let Some((path, users)) = most_needed else {
            return Ok(());
        };
        self.world.storage.contents().harm(&path, None);

        if !Box::pin(self.verify_after(20)).await?.is_empty() {
            return Invariant::JobsConverge
                .violated("the states were read again after only 20 days".to_owned());
        }
        let damaged = Box::pin(self.verify_after(29)).await?;
        if damaged != users {
            return Invariant::LossesAreRecorded.violated(format!(
                "{users:?} need the lost {path}, but {damaged:?} are reported"
            ));
        }

        let request = repair::Request {
            archive: self.world.storage.clone(),
            from: copy,
            options: self.world.copy_options(),
            is_dry_run: false,
        };
        let repaired = Box::pin(repair::run(request, Arc::default())).await;
        succeed(repaired.and_then(|report| report.judge()))?;
        self.report.repairs += 1;
        // The copy may have months that a shorter policy has deleted here. They stay deleted.
        self.source().require_states(&self.expected).await?;
        self.source().require_restores(&self.expected).await
    }

    /// Runs the event if it is a command of a user.
    pub(super) async fn run_command(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::Keep(days) => {
                let at = self.world.checkpoint;
                let after = |days: u8| Ts::compose(at.physical_ms() + u64::from(days) * DAY_MS, 0);
                let (name, expires) = (format!("audit-{at}"), days.map(after));
                let new = Name {
                    name: name.clone(),
                    expires: expires.map(Ts::get),
                };
                succeed(self.world.create_state(new, at).await)?;
                let labels = self.expected.states.entry(at).or_default();
                labels.names.insert(name, expires);
            }
            Event::Release => {
                let mut states = self.expected.states.values_mut();
                if let Some((name, _)) = states.find_map(|labels| labels.names.pop_first()) {
                    let archive = succeed(catalog::open(&self.world.shared()).await)?;
                    if !succeed(states::release(&archive, &name).await)? {
                        return Invariant::StatesFollowCalendar
                            .violated(format!("no state has the name `{name}`"));
                    }
                }
            }
            Event::Shorten(monthly) => {
                succeed(self.shorten(monthly.into()).await)?;
                self.restart(Flags::Omitted);
                self.expected.monthly = monthly.into();
                self.expected.expire(self.now());
                self.source().require_states(&self.expected).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn shorten(&self, monthly: u32) -> Result<(), Failure> {
        let change = PolicyChange {
            monthly: Some(monthly),
            may_shorten: true,
            ..PolicyChange::default()
        };
        let timeline = self.world.timeline(self.world.shared()).await?;
        let planned = Box::pin(Retention::plan_with(timeline, Keep::Everything, change)).await?;
        Box::pin(planned.carry_out(|| ())).await?;
        Ok(())
    }
}
