//! The part of a truncation that creates and deletes [long-term states](pitr_catalog::states).
//!
//! A state is created by the truncation that would delete its log, so audits and seals have judged its time. `due` decides
//! which ones those are, and `expiry` deletes the others afterwards.

pub(super) mod due;
mod expiry;
mod report;

use std::sync::Arc;

use jiff::Timestamp;
use pitr_archive::Archive;
use pitr_catalog::catalog;
use pitr_catalog::running::Lock;
use pitr_catalog::snapshot_folders::read_list;
use pitr_catalog::states::unindexed::Unindexed;
use pitr_catalog::states::{
    Index, KeepPolicy, PolicyChange, losses, record_updates, recovery, store,
};
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_storage::SharedStorage;

use self::due::{Due, with_states};
pub(super) use self::expiry::remove_expired;
pub use self::report::{LongTermPlan, PlannedState, StateAction};
use pitr_checks::audit::{self, Outcome};
use pitr_checks::snapshots::SnapshotReader;

use super::promises::{self, Promises};
use super::removal::Leftovers;
use super::{Retention, outdated_plan};
use crate::states;

/// Stores a change of the policy, and returns the policy that applies. A lower count without a confirmation is ignored with a warning.
pub async fn store_policy(
    storage: &SharedStorage,
    change: &PolicyChange,
) -> Result<KeepPolicy, Failure> {
    let mut index = store::read(storage).await?;
    if change.apply(&index.policy) != index.policy {
        // First, because the policy may differ only because the index has lost entries.
        recovery::adopt(storage).await?;
        index = store::update(storage, |index| apply(change, index)).await?;
        record_updates::update_all(&catalog::open(storage).await?, &index).await;
    }
    if change.needs_confirmation(&index.policy) {
        tracing::warn!("{}", not_shortened(&index.policy));
    }
    Ok(index.policy)
}

pub(super) fn apply(change: &PolicyChange, index: &mut Index) -> Result<(), Failure> {
    let policy = change.apply(&index.policy);
    if policy != index.policy {
        policy.zone()?;
        index.policy = policy;
    }
    Ok(())
}

fn not_shortened(policy: &KeepPolicy) -> String {
    format!(
        "the archive retains more long-term states than requested: {policy}. Only `log truncate` with the lower counts and \
         `--shorten-policy` reduces them"
    )
}

/// The time at which names expire. Neither a clock that has jumped ahead nor a damaged checkpoint advances it alone.
pub(super) fn now(archive: &Archive) -> Ts {
    let checkpoint = archive.info.log_max.unwrap_or_default();
    checkpoint.min(time::local_now())
}

/// Deletes the states that have expired although the log is not cut, such as one whose name was released.
pub(super) async fn expire_without_cut(archive: &Archive) -> Result<(), Failure> {
    let storage = archive.storage();
    let stored = store::read(storage).await?;
    let mut expired = stored.clone();
    expiry::expire(&mut expired, archive);
    if !stored.is_lost() && expired == stored {
        return Ok(());
    }
    recovery::adopt(storage).await?;

    let mut lock = Lock::take(storage, Timestamp::now()).await?;
    let mut leftovers = Leftovers::default();
    let removed = remove_expired(archive, &mut lock, &mut leftovers).await;
    lock.release(storage).await;
    removed?;
    leftovers.into_result()
}

/// Reads the index with everything that it may have lost. Changes nothing.
pub(super) async fn read_index(archive: &Archive) -> Result<Index, Failure> {
    let (storage, mut index) = (archive.storage(), Index::default());
    if !store::is_unused(storage).await? {
        index = store::read(storage).await?;
        Unindexed::find(storage, &index).await?.apply(&mut index);
    }
    if archive.catalog().long_term.is_some() {
        losses::recover_policy(storage, &mut index).await?;
    }
    Ok(index)
}

impl Retention {
    /// Returns how the planned cut keeps the promises of an index. Fails if it cannot.
    fn promises(&self, archive: &Archive, index: Index) -> Result<Promises, Failure> {
        let promises = Promises::with_states(archive, &self.history, self.choice.clone(), index)?;
        promises.map_err(|_| self.states_changed("one of them needs the log"))
    }

    fn states_changed(&self, consequence: &str) -> Failure {
        let what = format!(
            "the policy or the long-term states changed after the deletion was planned, and {consequence}"
        );
        outdated_plan(Code::TruncationRunning, &what, &self.report.archive)
    }

    /// Reads the states that replace the log, and runs their pending audits, while it still exists. Plans again if either finds anything.
    pub(super) async fn examine_states(self) -> Result<Self, Failure> {
        if self.report.long_term.is_none() {
            return Ok(self);
        }
        let (timeline, temp_dir) = (&self.timeline, self.temp_dir());
        let mut index = recovery::adopt(timeline.storage()).await?;
        losses::register(timeline.storage(), &index).await;
        if self.change.needs_confirmation(&index.policy) {
            return Err(unconfirmed(&index.policy, timeline.storage()));
        }
        apply(&self.change, &mut index)?;
        let promises = self.promises(timeline.archive(), index)?;
        let mut reader = SnapshotReader::new(timeline.archive().env(), &temp_dir);
        reader.summarizes = false;
        reader.read_states(timeline, &promises.relied_on).await?;
        // Only damage has to be recorded, so that a full storage can be truncated.
        let mut is_outdated = !reader.damage.is_empty();
        if is_outdated {
            reader.record(timeline, time::local_now()).await?;
        }
        for snapshot in promises.unaudited {
            let auditing = audit::audit(timeline, &self.history.facts, snapshot, &temp_dir);
            is_outdated |= match Box::pin(auditing).await? {
                Outcome::Differs(_) | Outcome::NotCompared(_) => true,
                Outcome::Confirmed => {
                    let evidence = &timeline.archive().catalog().evidence;
                    evidence.unconfirmed_since().is_some()
                }
            };
        }
        if !is_outdated {
            return Ok(self);
        }
        let timeline = self.timeline.reopen().await?;
        let safeguards = self.history.safeguards;
        Box::pin(Retention::plan_guarded(
            timeline,
            self.keep,
            safeguards,
            self.change,
        ))
        .await
    }

    /// Returns `None` if the archive has nothing of long-term states, and gets no policy. Changes nothing.
    pub(super) async fn plan_states(
        &self,
        stored: &Index,
        promises: &Promises,
    ) -> Result<Option<LongTermPlan>, Failure> {
        let (archive, storage) = (self.timeline.archive(), self.timeline.storage());
        let Promises { index, due, .. } = promises;
        if *index == Index::default() {
            return Ok(None);
        }
        let after = with_states(index, &due.states, |state| state.is_discarded(archive));
        let mut plan = self.describe(index, &after, due).await?;
        plan.changes_policy = stored.policy != index.policy;
        if self.change.needs_confirmation(&stored.policy) {
            plan.notes.push(not_shortened(&stored.policy));
        }
        for (position, state) in after.states.iter().enumerate() {
            let snapshot = self.usable.iter().rfind(|(at, _)| *at <= state.at);
            if let Some((_, folder)) = snapshot.filter(|_| state.folder.is_empty()) {
                let list = read_list(storage, folder).await?;
                let bytes = list.files.iter().map(|file| file.size).sum();
                plan.states[position].full_bytes = Some(bytes);
            }
        }
        Ok(Some(plan))
    }

    async fn describe(
        &self,
        before: &Index,
        after: &Index,
        due: &Due,
    ) -> Result<LongTermPlan, Failure> {
        let created: Vec<_> = (after.states.iter())
            .filter(|state| before.state(&state.folder).is_none())
            .map(|state| state.at)
            .collect();
        let mut plan = LongTermPlan::of(self.timeline.archive(), after, &created).await?;
        plan.notes.extend(due.missed.iter().map(|period| {
            let name = period.name();
            format!("{name} has no state, because no time in it or in the next period is exact")
        }));
        Ok(plan)
    }

    /// Stores the policy, and creates the states that it requires. Returns what was done and what is about to expire.
    pub(super) async fn create_states(&self) -> Result<Option<LongTermPlan>, Failure> {
        let Some(planned) = &self.report.long_term else {
            return Ok(None);
        };
        let (archive, storage) = (self.timeline.archive(), self.timeline.storage());
        let index = store::update(storage, |index| {
            apply(&self.change, index)?;
            promises::update(index, archive, self.sweep.truncation.until);
            Ok(())
        })
        .await?;
        record_updates::update_all(archive, &index).await;
        let (due, temp_dir) = (self.promises(archive, index.clone())?.due, self.temp_dir());
        for new in &due.states {
            let creating = states::create(&self.timeline, new, &temp_dir, Arc::default());
            if let Err(failure) = Box::pin(creating).await {
                // Each attempt writes another folder, so repeated failures would fill the storage.
                if let Err(other) = Box::pin(expiry::remove_retired(storage)).await {
                    let reason = other.one_line();
                    tracing::warn!(reason, "the files of an unfinished long-term state remain");
                }
                return Err(not_created(failure, new.at));
            }
        }

        let after = store::read(storage).await?;
        let mut done = self.describe(&index, &after, &due).await?;
        done.changes_policy = planned.changes_policy;
        Ok(Some(done))
    }

    /// Fails if a promised time of the log that is about to be deleted has no state. `now` may have newer findings than the plan.
    pub(super) async fn require_states(&self, now: &Archive) -> Result<(), Failure> {
        if self.sweep.truncation.until <= self.history.facts.log_start {
            return Ok(());
        }
        let stored = store::read(now.storage()).await?;
        let promises = self.promises(now, stored.clone())?;
        if let Some(new) = promises.due.states.first() {
            let time = time::line(new.at);
            return Err(self.states_changed(&format!("a state of {time} is needed first")));
        }
        let defects = promises.index.states.iter().map(|state| &state.inherited);
        if !defects.eq(stored.states.iter().map(|state| &state.inherited)) {
            return Err(self.states_changed("a new finding concerns one of them"));
        }
        Ok(())
    }
}

/// Damage that the metadata does not show makes every attempt fail, until it is recorded and the verdict refuses this time.
fn not_created(failure: Failure, at: Ts) -> Failure {
    let stop = if failure.action.ends_with('.') {
        ""
    } else {
        "."
    };
    let action = advice![
        &failure.action,
        stop,
        " If the state still cannot be created, run ",
        command!["verify data", Archive],
        ": it records any damage, and the next truncation then uses the nearest exact time. Do not lower the policy, which \
         deletes older states"
    ];
    let time = time::line(at);
    let effect = format!("the long-term state of {time} was not created, so nothing was removed");
    failure.effect(effect).action(action)
}

fn unconfirmed(stored: &KeepPolicy, storage: &SharedStorage) -> Failure {
    let what = format!("the archive retains more long-term states than requested: {stored}");
    Failure::new(Code::BadArguments, what)
        .at(storage.uri())
        .effect("nothing was removed")
        .action("omit the lower count, or add `--shorten-policy` to delete the older states")
}

#[cfg(test)]
mod tests {
    use pitr_catalog::snapshot_folders::{list_path, of_whole, publish};
    use pitr_catalog::states::{STATES_DIR, State, folder_of};
    use pitr_checks::data;
    use pitr_format::snapshot_meta::SnapshotMeta;
    use pitr_proto::backup::File;
    use pitr_storage::fault::{FaultPlan, FaultyStorage, When};

    use super::*;
    use crate::Keep;
    use crate::fixture::{self, open};

    fn ts(date: &str) -> Ts {
        let at: Timestamp = format!("2020-{date}T12:00:00Z").parse().unwrap();
        Ts::compose(at.as_millisecond().try_into().unwrap(), 0)
    }

    /// An archive from January to April, with an empty snapshot in each month.
    async fn log() -> SharedStorage {
        let storage = fixture::log(ts("01-10"), true, Default::default()).await;
        fixture::set_checkpoint(&storage, ts("04-20")).await;
        // Without a log, only the times of snapshots are exact.
        for date in ["01-30", "02-28", "03-30", "04-10"] {
            let meta = SnapshotMeta {
                cluster_id: 7,
                cluster_version: "8.5.4".to_owned(),
                ts: ts(date),
                files: Vec::new(),
            };
            let folder = of_whole(meta.ts);
            let published = publish(&storage, &folder, &meta, "test", None);
            published.await.unwrap();
        }
        storage
    }

    fn monthly(count: u32, may_shorten: bool) -> PolicyChange {
        PolicyChange {
            monthly: Some(count),
            may_shorten,
            ..PolicyChange::default()
        }
    }

    async fn plan(storage: &SharedStorage, keep: Keep, change: PolicyChange) -> Retention {
        let planned = Retention::plan_with(open(storage).await, keep, change);
        Box::pin(planned).await.unwrap()
    }

    async fn labels(storage: &SharedStorage) -> Vec<String> {
        let index = store::read(storage).await.unwrap();
        let last = |state: &State| state.periods.last().unwrap().label.clone();
        index.states.iter().map(last).collect()
    }

    #[tokio::test]
    async fn states_are_created_before_the_cut_and_only_a_confirmation_deletes_them() {
        let storage = log().await;
        let planned = plan(&storage, Keep::Since(ts("04-11")), monthly(2, false)).await;
        assert_eq!(store::is_unused(&storage).await, Ok(true));
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        assert_eq!(labels(&storage).await, ["2020-02", "2020-03"]);
        let february = store::read(&storage).await.unwrap().states.remove(0);

        let policy = store_policy(&storage, &monthly(1, false)).await.unwrap();
        assert_eq!(policy.monthly, 2);
        let planned = plan(&storage, Keep::Everything, monthly(1, false)).await;
        let refused = Box::pin(planned.carry_out(|| ())).await.unwrap_err();
        assert_eq!(refused.code, Code::BadArguments);

        let planned = plan(&storage, Keep::Everything, monthly(1, true)).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        assert_eq!(labels(&storage).await, ["2020-03"]);
        assert!(storage.list(&february.folder).await.unwrap().is_empty());
        assert!(store::read(&storage).await.unwrap().retired.is_empty());
    }

    /// Returns the policy after the loss of the index and a run without flags.
    async fn recovered_policy(storage: &SharedStorage) -> KeepPolicy {
        for object in storage.list(store::INDEX_DIR).await.unwrap() {
            storage.delete(&object.path).await.unwrap();
        }
        let timeline = open(storage).await;
        let expired = Box::pin(expire_without_cut(timeline.archive())).await;
        expired.unwrap();
        store::read(storage).await.unwrap().policy
    }

    #[tokio::test]
    async fn the_current_policy_survives_the_loss_of_the_index() {
        let storage = log().await;
        let planned = plan(&storage, Keep::Since(ts("04-11")), monthly(12, false)).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        assert_eq!(recovered_policy(&storage).await.monthly, 12);

        store_policy(&storage, &monthly(84, false)).await.unwrap();
        assert_eq!(recovered_policy(&storage).await.monthly, 84);

        let planned = plan(&storage, Keep::Everything, monthly(2, true)).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        assert_eq!(recovered_policy(&storage).await.monthly, 2);
        assert_eq!(labels(&storage).await, ["2020-02", "2020-03"]);
    }

    #[tokio::test]
    async fn the_verification_reads_the_states_of_a_lost_index_and_records_their_damage() {
        let storage = log().await;
        let planned = plan(&storage, Keep::Since(ts("04-11")), monthly(12, false)).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        let first = store::read(&storage).await.unwrap().states.remove(0);
        for object in storage.list(store::INDEX_DIR).await.unwrap() {
            storage.delete(&object.path).await.unwrap();
        }
        let list = list_path(&first.folder);
        storage.put(&list, "damaged".into()).await.unwrap();

        let timeline = open(&storage).await;
        let dir = tempfile::tempdir().unwrap();
        let later = Ts::compose(time::local_now().physical_ms() + 30 * 86_400_000, 0);
        let verifying = states::verify_due(&timeline, dir.path(), later);
        assert_eq!(Box::pin(verifying).await.unwrap()[0].object, list);

        let index = store::read(&storage).await.unwrap();
        let sound: Vec<_> = index.states.iter().map(State::is_sound).collect();
        assert_eq!(sound, [false, true, true]);
        assert!(!index.is_lost());
    }

    #[tokio::test]
    async fn the_advice_for_a_state_that_cannot_be_created_lets_the_truncation_continue() {
        let storage = log().await;
        let meta = SnapshotMeta {
            cluster_id: 7,
            cluster_version: "8.5.4".to_owned(),
            ts: ts("02-29"),
            files: vec![File {
                name: "1_write.sst".to_owned(),
                cf: "write".to_owned(),
                size: 7,
                ..File::default()
            }],
        };
        let folder = of_whole(meta.ts);
        let path = format!("{folder}1_write.sst");
        storage.put(&path, "damaged".into()).await.unwrap();
        let published = publish(&storage, &folder, &meta, "test", None);
        published.await.unwrap();

        let planned = plan(&storage, Keep::Since(ts("04-11")), monthly(12, false)).await;
        let failure = Box::pin(planned.carry_out(|| ())).await.unwrap_err();
        assert!(failure.action.contains("verify data"), "{failure}");

        let env = open(&storage).await.archive().env().clone();
        let dir = tempfile::tempdir().unwrap();
        let checking = data::check_with_key(storage.clone(), None, env, dir.path(), |_| ());
        assert!(Box::pin(checking).await.unwrap().judge().is_err());

        let planned = plan(&storage, Keep::Since(ts("04-11")), PolicyChange::default()).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap();
        let states = store::read(&storage).await.unwrap().states;
        let times: Vec<_> = states.iter().map(|state| state.at).collect();
        assert_eq!(times, ["01-30", "02-28", "03-30"].map(ts));
    }

    #[tokio::test]
    async fn a_failed_creation_deletes_its_own_objects_and_no_log() {
        let storage = log().await;
        let faults = FaultPlan::failing_writes(When::Before, |path| {
            folder_of(path).is_some_and(|folder| path == list_path(folder))
        });
        let faulty: SharedStorage = FaultyStorage::new(storage.clone(), faults);
        let planned = plan(&faulty, Keep::Since(ts("04-11")), monthly(2, false)).await;
        Box::pin(planned.carry_out(|| ())).await.unwrap_err();

        assert!(open(&storage).await.info().truncate_safepoint.is_zero());
        for object in storage.list(STATES_DIR).await.unwrap() {
            assert_eq!(folder_of(&object.path), None);
        }
    }

    #[tokio::test]
    async fn a_policy_that_is_stored_after_the_plan_prevents_the_cut() {
        let storage = log().await;
        let planned = plan(&storage, Keep::Since(ts("04-11")), PolicyChange::default()).await;
        assert_eq!(planned.report().long_term, None);
        store_policy(&storage, &monthly(2, false)).await.unwrap();

        let refused = Box::pin(planned.carry_out(|| ())).await.unwrap_err();
        assert_eq!(refused.code, Code::TruncationRunning);
        assert!(open(&storage).await.info().truncate_safepoint.is_zero());
    }
}
