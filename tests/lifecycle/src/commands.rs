//! Runs the commands that change the archive, and checks that what was promised can be restored after them if it could before.

use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use pitr_archive::catalog::migrate;
use pitr_archive::sorted::StoreMetas;
use pitr_archive::sorted::pace::Limits;
use pitr_catalog::{When, base, catalog, holds, snapshot_folders};
use pitr_checks::data;
use pitr_failure::Failure;
use pitr_format::lock::TRUNCATING;
use pitr_format::object_name::{ROOT_DIR, checkpoint_path};
use pitr_format::sorted_part::SORTED_DIR;
use pitr_format::{Ts, checkpoint_ts};
use pitr_jobs::{
    BrBackups, DerivedSnapshots, Flushes, Index, LogSorting, RetentionJob, Step as CheckStep,
    Summaries, VolumeSorting,
};
use pitr_notation::time::lag;
use pitr_proto::backup::BackupMeta;
use pitr_reader::{Begin, LogSource};
use pitr_recovery_window::pinning;
use pitr_retention::stored_period;
use pitr_retention::{Keep, Retention};
use pitr_snapshots::derived_snapshot;
use pitr_storage::SharedStorage;
use pitr_tasks::log::compact::compact;
use prost::Message;
use serde_json::{Value, json};

use crate::answers::{Judged, require_cause};
use crate::copy::LogState;
use crate::jobs::check_job;
use crate::oracle::{Base, Oracle, Quality, Selection};
use crate::steps::{Command, Sealing, Step, Time};
use crate::storage::{Kill, ModelStorage};
use crate::{Bug, Invariant, Violation, World};

/// The advice that the model follows by itself.
const REPEAT: &str = "run the command again";
/// Each repetition may find one more damaged snapshot.
const MAX_REPETITIONS: usize = 12;

impl World {
    /// Runs a command, again if its failure advises that.
    pub(crate) async fn run_command(&mut self, command: Command) -> Result<(), Violation> {
        let before = self.storage.fork();
        let mut promised_from = None;
        let mut ended = self.execute(command, &mut promised_from).await;
        for _ in 0..MAX_REPETITIONS {
            match &ended {
                Err(failure) if failure.action.starts_with(REPEAT) => {
                    ended = self.execute(command, &mut promised_from).await
                }
                _ => break,
            }
        }
        match ended {
            Err(failure) if failure.action.starts_with(REPEAT) => {
                return Invariant::AdviceWorks
                    .violated(format!("repeating it does not help: {failure}"));
            }
            ended => self.check_outcome(command, ended)?,
        }
        self.check_promises(before, promised_from, self.checkpoint)
            .await
    }

    /// A command may fail only for a reason that the model has given it, and `keep` must fail for a time that cannot be restored.
    fn check_outcome(&self, command: Command, ended: Result<(), Failure>) -> Result<(), Violation> {
        let (oracle, at) = (&self.model.oracle, self.resolve(Time::Again));
        let quality = |at| oracle.worst(Selection::All, at, &Default::default());
        let Err(failure) = ended else {
            // An archive without snapshots may rely on an external one.
            if matches!(command, Command::Keep(..))
                && quality(at) == Quality::Refused
                && oracle.log_end.is_some()
                && at >= oracle.retained_from
                && !oracle.bases.is_empty()
                && !self.was_harmed
                && self.log_state == LogState::Running
            {
                return Invariant::RestorableIsRestored
                    .violated(format!("{at} was pinned, but cannot be restored"));
            }
            return Ok(());
        };
        let latest = oracle
            .latest(Selection::All, &Default::default())
            .unwrap_or(at);
        let cannot_derive = |at| quality(at) > Quality::Exact || self.model.at(at).is_empty();
        let has_reason = match command {
            Command::MakeBase(Time::End) | Command::DeriveJob => cannot_derive(latest),
            Command::MakeBase(_) => cannot_derive(at),
            Command::Keep(name, _) => quality(at) == Quality::Refused || self.has_pin(name),
            Command::KeepOnly(..) => quality(at) > Quality::Exact,
            Command::Release(name) => !self.has_pin(name),
            Command::TruncateUntil(_) => at > self.checkpoint,
            Command::VerifyData | Command::VerifyJob => {
                oracle.bases.is_empty()
                    || !oracle.bypasses.is_empty()
                    || !oracle.unsealed.is_empty()
                    || !oracle.blind.is_empty()
            }
            _ => false,
        };
        if has_reason {
            require_cause(&failure)
        } else {
            self.check_failure(&failure)
        }
    }

    /// Accepts a failure only in an archive that was damaged, or whose log does not run.
    pub(crate) fn check_failure(&self, failure: &Failure) -> Result<(), Violation> {
        if self.was_harmed
            || self.log_state != LogState::Running
            || self.model.oracle.log_end.is_none()
        {
            return require_cause(failure);
        }
        Invariant::NoFalseAlarm.violated(format!("it fails in an intact archive: {failure}"))
    }

    pub(crate) async fn run_command_with_lag(&mut self, command: Command) -> Result<(), Violation> {
        self.begin_lag().await;
        let (before, mut promised_from) = (self.storage.fork(), None);
        before.contents().unlisted.clear();
        let has_silent_damage = self.has_silent_damage;
        let ended = self.execute(command, &mut promised_from).await;
        // It has not read what it did not see.
        self.has_silent_damage = has_silent_damage;
        if matches!(
            command,
            Command::VerifyData | Command::VerifyJob | Command::GapsJob
        ) {
            // These record what they did not see as lost, until the next check.
            let contents = &mut *self.storage.contents();
            contents
                .once_harmed
                .extend(contents.unlisted.iter().cloned());
            self.was_harmed |= !contents.unlisted.is_empty();
        }
        self.end_lag();
        ended.or_else(|failure| require_cause(&failure))?;
        self.check_promises(before, promised_from, self.checkpoint)
            .await
    }

    pub(crate) async fn interrupt_command(
        &mut self,
        command: Command,
        changes: u8,
    ) -> Result<(), Violation> {
        let (before, storage, mut promised_from) =
            (self.storage.fork(), self.storage.clone(), None);
        storage.contents().kill = Some(Kill::AfterChanges(changes));
        tokio::select! {
            biased;
            () = storage.killed() => {}
            _ = self.execute(command, &mut promised_from) => {}
        }
        storage.contents().kill = None;
        self.is_ahead_of_catalog = true;
        if self.bug != Some(Bug::LockNeverExpires) {
            expire_locks(&storage);
        }
        self.check_promises(before, promised_from, self.checkpoint)
            .await
    }

    /// With every object back, `verify data`, a new snapshot and a truncation must lead to an archive that restores the present.
    pub(crate) async fn check_recovery(&mut self) -> Result<(), Violation> {
        let has_lost_history = self.has_copy_truncated_the_original().await;
        self.take_over(None, false).await?;
        if self.log_state == LogState::Closed || has_lost_history {
            // The advice is to begin another archive.
            return self.check_gaps().await;
        }
        // The first flush ends an open transaction.
        for step in [Step::Snapshot, Step::Flush, Step::Flush] {
            self.step(step).await?;
        }
        let truncated = self
            .execute(Command::TruncateUntil(Time::End), &mut None)
            .await;
        match truncated.and(self.probe(self.checkpoint).await?) {
            Ok(_) => Ok(()),
            Err(failure) => Invariant::AdviceWorks.violated(failure.to_string()),
        }
    }

    /// Sets `promised_from` before anything is removed: every time from there on has to stay.
    fn execute<'a>(
        &'a mut self,
        command: Command,
        promised_from: &'a mut Option<Ts>,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (storage, env) = (self.shared(), self.process.env());
            match command {
                Command::MakeBase(time) => {
                    *promised_from = Some(Ts::ZERO);
                    let at = (time != Time::End).then_some(self.resolve(time));
                    let when = at.map_or(When::default(), When::at);
                    let source = LogSource::at(self.timeline(storage).await?, when);
                    derived_snapshot::make(source, self.temp_dir(), Arc::default()).await?;
                }
                Command::Compact => {
                    *promised_from = Some(Ts::ZERO);
                    let timeline = self.timeline(storage).await?;
                    compact(
                        timeline.archive(),
                        self.temp_dir(),
                        Limits::default(),
                        |_| (),
                    )
                    .await?;
                }
                Command::TruncateUntil(time) => {
                    self.truncate(Keep::Since(self.resolve(time)), promised_from)
                        .await?
                }
                Command::Retain(time) | Command::RetainForBr(time) => {
                    let period = lag(self.checkpoint, self.resolve(time));
                    let has_br = matches!(command, Command::RetainForBr(_));
                    if has_br {
                        self.list_br_backups(period).await?;
                    }
                    *promised_from = Some(
                        self.give_up_before(self.checkpoint.earlier(period.as_millis() as u64)),
                    );
                    stored_period::shorten(&catalog::open(&self.shared()).await?, period).await?;
                    self.host()
                        .run(RetentionJob::new(period, Duration::ZERO).with_br_backups(has_br))
                        .await?;
                }
                Command::KeepDailyAndSince(days, time) => {
                    let keep = Keep::SinceAndDaily(self.resolve(time), days.into());
                    self.truncate(keep, promised_from).await?
                }
                Command::KeepDaily(days) => {
                    self.truncate(Keep::Daily(days.into()), promised_from)
                        .await?
                }
                Command::Keep(name, time) => {
                    let (name, at) = (format!("hold{name}"), self.resolve(time));
                    pinning::keep(&catalog::open(&storage).await?, &name, at).await?;
                    let held = self.model.holds.entry(name).or_insert(at);
                    *held = at.min(*held);
                }
                Command::KeepNow(name) => {
                    let (name, now) = (format!("hold{name}"), self.tick());
                    let archive = catalog::open(&storage).await?;
                    let wait = async |at| {
                        self.model.holds.insert(name.clone(), at);
                        self.truncate(Keep::Daily(1), promised_from).await?;
                        // An open transaction blocks the first one.
                        for _ in 0..2 {
                            Box::pin(self.flush(Sealing::AtOnce)).await;
                        }
                        Ok(())
                    };
                    Box::pin(pinning::keep_ahead(&archive, &name, now, wait)).await?;
                }
                Command::Release(name) => {
                    let name = format!("hold{name}");
                    self.model.holds.remove(&name);
                    holds::release(&catalog::open(&storage).await?, &name).await?;
                }
                Command::KeepOnly(name, time) => {
                    *promised_from = Some(Ts::ZERO);
                    let at = self.resolve(time);
                    self.keep_only(name, at).await?;
                }
                Command::ReleaseState(name) => self.release_state(name).await?,
                Command::KeepMonthly => self.keep_monthly().await?,
                Command::VerifyData => {
                    let checked =
                        data::check_with_key(storage, None, env, &self.temp_dir(), |_| ()).await?;
                    self.has_silent_damage = false;
                    checked.judge()?;
                    let mut contents = self.storage.contents();
                    contents.once_harmed = contents.harmed.keys().cloned().collect();
                }
                Command::Upkeep => {
                    migrate(storage.as_ref(), &*pitr_archive::Env::default().clock).await?;
                    self.host().run(Index::default()).await?
                }
                Command::SortJob => {
                    *promised_from = Some(Ts::ZERO);
                    let flushes = Flushes::of_store(Arc::new(StoreMetas::new(1)));
                    self.host()
                        .run(LogSorting::new(flushes, Limits::default(), 1))
                        .await?;
                }
                Command::VolumeSortJob => {
                    *promised_from = Some(Ts::ZERO);
                    let job = VolumeSorting::new(Limits::default(), 1, Duration::ZERO);
                    self.host().run(job.with_volume_keys(|_| true)).await?;
                }
                Command::DeriveJob => {
                    *promised_from = Some(Ts::ZERO);
                    self.host()
                        .run(DerivedSnapshots::new(1, 1, Duration::ZERO))
                        .await?;
                }
                Command::SummaryJob => {
                    *promised_from = Some(Ts::ZERO);
                    // One group of files in each step.
                    self.host().run_until_idle(Summaries::new(1)).await?;
                }
                Command::GapsJob => self.host().run(check_job(&[CheckStep::Listing])).await?,
                Command::VerifyJob => {
                    self.host()
                        .run(check_job(&[CheckStep::TestRestore]))
                        .await?
                }
            }
            Ok(())
        })
    }

    /// From then on, the backup that the start of the period needs counts as a pin.
    async fn list_br_backups(&mut self, period: Duration) -> Result<(), Failure> {
        let backups = ModelStorage::new();
        for (at, _) in &self.elsewhere {
            let meta = BackupMeta {
                cluster_id: crate::world::CLUSTER_ID,
                end_version: at.get(),
                ..Default::default()
            };
            backups
                .contents()
                .set(&format!("{at}/backupmeta"), meta.encode_to_vec().into());
        }
        self.model.holds.remove("br");
        let open = move || Ok(backups.clone() as SharedStorage);
        self.host()
            .run(BrBackups::new(
                "local:///full".to_owned(),
                open,
                Some(period),
                Duration::ZERO,
            ))
            .await?;
        let start = self.checkpoint.earlier(period.as_millis() as u64);
        let needed = self
            .elsewhere
            .iter()
            .map(|(at, _)| *at)
            .rfind(|at| (self.model.oracle.retained_from..=start).contains(at));
        self.model
            .holds
            .extend(needed.map(|at| ("br".to_owned(), at)));
        Ok(())
    }

    fn has_pin(&self, name: u8) -> bool {
        self.storage
            .contents()
            .pins()
            .contains(&format!("hold{name}"))
    }

    /// Allows a truncation up to `time`, as far as no pin prevents it. Returns the first time that must stay.
    fn give_up_before(&mut self, time: Ts) -> Ts {
        // It may remove the snapshot of an interrupted restore.
        self.target.may_refuse = true;
        self.tikv.lose_count();
        let from = self.model.holds.values().copied().fold(time, Ts::min);
        self.allow_failed_audits();
        self.model.states.before_truncation(&self.model.oracle);
        self.model.oracle.expire_before(from);
        from
    }

    /// Adds the snapshots that a command has derived, even if it was killed afterwards. Each raises what the oracle expects.
    fn add_derived_snapshots(&mut self, before: &ModelStorage) {
        let before = before.contents();
        for path in self.storage.contents().objects.keys() {
            if !before.objects.contains_key(path)
                && !before.harmed.contains_key(path)
                && let Some((at, folder)) = snapshot_folders::folder_of(path)
                && *path == snapshot_folders::list_path(&folder)
            {
                self.model.oracle.bases.push(Base {
                    is_derived: true,
                    ..Base::new(at, Some(folder))
                });
            }
        }
    }

    /// `--keep-daily` counts back from the end of the archive. After an unfinished take-over, or with a damaged checkpoint, that is not the
    /// end of the model's log.
    fn start_of_stored_days(&self, days: usize) -> Ts {
        if self.log_state != LogState::Stopped && !self.faults(&self.storage).affects_checkpoint {
            return Ts::ZERO;
        }
        let contents = self.storage.contents();
        let snapshots = contents.objects.keys().filter_map(|path| {
            snapshot_folders::folder_of(path)
                .filter(|(_, folder)| *path == snapshot_folders::list_path(folder))
        });
        let stored = Oracle {
            bases: snapshots
                .map(|(at, folder)| Base::new(at, Some(folder)))
                .collect(),
            log_end: contents
                .objects
                .get(&checkpoint_path(1))
                .and_then(|object| checkpoint_ts::decode(&object.bytes).ok()),
            ..Oracle::default()
        };
        stored.start_of_days(days, self.start)
    }

    async fn truncate(
        &mut self,
        keep: Keep,
        promised_from: &mut Option<Ts>,
    ) -> Result<(), Failure> {
        let planned = Retention::plan(self.timeline(self.shared()).await?, keep).await?;
        let from = match keep {
            Keep::Since(ts) | Keep::Period(ts) => ts,
            Keep::Everything => Ts::ZERO,
            Keep::SinceAndDaily(ts, days) => {
                self.model.oracle.expire_within_days();
                let of_model = self.model.oracle.start_of_days(days, self.start);
                ts.min(of_model.max(self.start_of_stored_days(days)))
            }
            Keep::Daily(days) => {
                self.model.oracle.expire_within_days();
                self.model
                    .oracle
                    .start_of_days(days, self.start)
                    .max(self.start_of_stored_days(days))
            }
        };
        *promised_from = Some(self.give_up_before(from));
        planned.carry_out(|| ()).await?;
        if self.bug == Some(Bug::TruncationRemovesTooMuch) {
            let objects = &mut self.storage.contents().objects;
            let oldest = objects.keys().find(|path| path.ends_with(".log")).cloned();
            objects.remove(&oldest.unwrap_or_default());
        }
        Ok(())
    }

    /// Restores some of the promised times up to `until`. Each must satisfy the oracle, and be no worse than `before`.
    pub(crate) async fn check_promises(
        &mut self,
        before: Arc<ModelStorage>,
        promised_from: Option<Ts>,
        until: Ts,
    ) -> Result<(), Violation> {
        self.add_derived_snapshots(&before);
        let is_removed = |path: &String| !self.storage.contents().objects.contains_key(path);
        let is_changed = before.contents().objects.keys().any(is_removed)
            || before.contents().objects.len() != self.storage.contents().objects.len();
        let Some(retained_from) = promised_from.filter(|_| is_changed) else {
            return Ok(());
        };
        let held_from = self.model.holds.values().min().copied();
        let from = retained_from.min(held_from.unwrap_or(Ts::MAX));
        let times: Vec<_> = self
            .times
            .iter()
            .copied()
            .filter(|at| (from..=until).contains(at))
            .collect();
        let mut samples: Vec<_> = (0..3)
            .filter_map(|third| times.get(times.len() * third / 3).copied())
            .collect();
        samples.extend(self.model.holds.values().chain([&until]));
        samples.retain(|at| (from..=until).contains(at));
        samples.sort();
        samples.dedup();
        for at in samples {
            let mut begins = vec![Begin::Newest];
            // The archive does not know such snapshots, so only a hold can protect the log that they need.
            if let Some((_, storage)) = self
                .elsewhere
                .iter()
                .rfind(|(taken, _)| *taken <= at && held_from.is_some_and(|held| held <= at))
            {
                let storage: SharedStorage = storage.clone();
                begins.push(Begin::of(base::open(&storage, "").await.ok(), false));
            }
            let (after, repaired) = (self.storage.clone(), |storage: &ModelStorage| {
                let copy = storage.fork();
                copy.contents().repair();
                copy
            });
            let mut versions = vec![(before.clone(), after.clone())];
            // What is intact must also stay if it can only be used once a damaged object is back.
            if !before.contents().harmed.is_empty() {
                versions.push((repaired(&before), repaired(&after)));
            }
            for (before, after) in versions {
                let now = self.probe_best(&after, at, &begins, true).await?;
                if now == Ok(Quality::Exact)
                    || now
                        .as_ref()
                        .is_err_and(|refusal| was_read_from_sorted_part(refusal, &before))
                {
                    continue;
                }
                if let Ok(earlier) = self.probe_best(&before, at, &begins, false).await?
                    && earlier < *now.as_ref().unwrap_or(&Quality::Refused)
                {
                    // The command may have recorded damage, which a reader avoids even after its repair.
                    if now.is_ok() && !after.contents().once_harmed.is_empty() {
                        let checked = after.fork();
                        let _ = Box::pin(data::check_with_key(
                            self.keys.open(checked.clone()),
                            None,
                            self.process.env(),
                            &self.temp_dir(),
                            |_| (),
                        ))
                        .await;
                        if self
                            .probe_best(&checked, at, &begins, true)
                            .await?
                            .is_ok_and(|quality| quality <= earlier)
                        {
                            continue;
                        }
                    }
                    return Invariant::NothingPromisedIsDeleted
                        .violated(format!("{at} was {earlier:?}, and is now {now:?}"));
                }
            }
        }
        Ok(())
    }

    /// The best result with any of `begins`. The oracle describes only the current archive, without external snapshots.
    async fn probe_best(
        &self,
        storage: &ModelStorage,
        at: Ts,
        begins: &[Begin],
        is_current: bool,
    ) -> Judged {
        let mut results = Vec::new();
        for begin in begins {
            let mut question = self.question(storage, Some(at), Selection::All);
            if !is_current || !matches!(begin, Begin::Newest) {
                question = question.unpromised();
            }
            let answer = self.restore(storage.fork(), &question, begin.clone()).await;
            match self.judge(&question, answer) {
                Ok(Ok(Quality::Exact)) => return Ok(Ok(Quality::Exact)),
                Err(Violation {
                    invariant: Invariant::NoFalseAlarm,
                    what,
                }) => return Invariant::NothingPromisedIsDeleted.violated(what),
                judged => results.push(judged?),
            }
        }
        Ok(results
            .into_iter()
            .min_by_key(|result| *result.as_ref().unwrap_or(&Quality::Refused))
            .unwrap())
    }
}

/// A sorted part is a cache: it hides a damaged log file or meta only as long as it is there and a restore chooses it. Such a time must still be
/// restorable with the object back.
fn was_read_from_sorted_part(refusal: &Failure, before: &ModelStorage) -> bool {
    let before = before.contents();
    let is_named = |path: &String| path.starts_with(ROOT_DIR) && refusal.what.contains(path);
    before
        .objects
        .keys()
        .any(|path| path.starts_with(SORTED_DIR))
        && before.harmed.keys().any(is_named)
}

/// The lease of a lock runs by the clock of the machine, so the time that passes until its end is written into it.
pub(crate) fn expire_locks(storage: &ModelStorage) {
    expire_locks_if(storage, |_| true);
}

/// Lets the day pass for which the replacement of a damaged lock is valid.
pub(crate) fn expire_replaced_locks(storage: &ModelStorage) {
    expire_locks_if(storage, |lock| lock["locker_pid"] == 0);
}

fn expire_locks_if(storage: &ModelStorage, is_wanted: impl Fn(&Value) -> bool) {
    let mut contents = storage.contents();
    let locks = contents
        .objects
        .iter_mut()
        .filter(|(path, _)| path.starts_with(TRUNCATING));
    for (_, object) in locks {
        if let Ok(mut lock) = serde_json::from_slice::<Value>(&object.bytes)
            && is_wanted(&lock)
        {
            lock["expire_at"] = json!("2025-01-01T00:00:00Z");
            object.bytes = lock.to_string().into();
        }
    }
}
