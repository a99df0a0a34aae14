//! A copy of the cluster writes into the archive, until the original takes the archive back with `log start --take-over`.

use pitr_authority::claim::object;
use pitr_catalog::archive;
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_format::claim::{Claim, short_name};
use pitr_format::object_name::META_DIR;
use pitr_tasks::log::move_out::move_out_or_close;

use crate::answers::require_cause;
use crate::model::Model;
use crate::oracle::Interval;
use crate::source::Unflushed;
use crate::storage::Kill;
use crate::world::CLUSTER_ID;
use crate::{Violation, World};

/// The cluster whose archive a copy has. Meanwhile, the model describes the copy, as the archive does.
pub(crate) struct Original {
    pub model: Model,
    unflushed: Unflushed,
    checkpoint: Ts,
    snapshots_elsewhere: usize,
    /// The claim of the copy.
    claim: Claim,
}

/// Whether anything writes the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogState {
    Running,
    /// The copy has ended, and the take-over has not.
    Stopped,
    /// The archive was closed.
    Closed,
}

impl World {
    pub(crate) async fn begin_copy(&mut self) {
        let (storage, now) = (self.shared(), self.tick());
        let Ok(standing) = object::read(&storage).await else {
            return;
        };
        if self.original.is_some() || self.log_state != LogState::Running {
            return;
        }
        let mut claim = claim_of(now, self.is_written_by_tikv);
        claim.begin_term(self.checkpoint);
        object::change(&storage, standing.as_ref(), &claim)
            .await
            .unwrap();
        self.tikv.stop_task();
        (self.writer, self.claim) = (None, short_name(&claim.number));
        self.copy_history.has_forked = true;
        (self.saved_disks, self.unflushed.begun_snapshot) = (None, None);
        self.original = Some(Original {
            model: self.model.clone(),
            unflushed: self.unflushed.clone(),
            checkpoint: self.checkpoint,
            snapshots_elsewhere: self.elsewhere.len(),
            claim,
        });
    }

    /// The process is killed after so many `changes` of the archive, if it makes more.
    pub(crate) async fn take_over(
        &mut self,
        changes: Option<u8>,
        is_twice: bool,
    ) -> Result<(), Violation> {
        let Some(original) = self.original.take() else {
            return Ok(());
        };
        let (before, storage) = (self.storage.fork(), self.storage.clone());
        storage.contents().kill = changes.map(Kill::AfterChanges);
        storage.contents().yields = is_twice;
        let moving = async {
            if !is_twice {
                return self.move_out(&original).await;
            }
            let (one, other) = tokio::join!(self.move_out(&original), self.move_out(&original));
            let is_closed = |ended: &Result<_, Failure>| matches!(ended, Err(failure) if failure.code == Code::HistoryForked);
            if is_closed(&other) || (other.is_ok() && !is_closed(&one)) {
                other
            } else {
                one
            }
        };
        let ended = tokio::select! {
            biased;
            () = storage.killed() => None,
            ended = moving => Some(ended),
        };
        storage.contents().kill = None;
        storage.contents().yields = false;
        self.tikv.stop_task();
        self.copy_history.abandon(&self.model);
        let common_until = original.checkpoint;
        self.copy_history.taken_over =
            Some(Interval::new(common_until, Ts::compose(self.now_ms, 0)));
        let is_foreign = |path: &&String| {
            path.starts_with(META_DIR)
                && self
                    .commits_by_object
                    .get(*path)
                    .is_some_and(|commits| commits.after >= common_until)
        };
        self.foreign_metas
            .extend(storage.contents().harmed.keys().filter(is_foreign).cloned());
        (self.writer, self.checkpoint) = (None, common_until);
        self.model.oracle.log_end = original.model.oracle.log_end;
        self.model
            .oracle
            .bases
            .retain(|base| base.at <= common_until);
        self.target.may_refuse = true;
        self.is_ahead_of_catalog = true;
        match ended {
            Some(Ok(true)) => self.return_to(original, LogState::Running),
            Some(Err(failure)) if failure.code == Code::HistoryForked => {
                self.return_to(original, LogState::Closed);
            }
            unfinished => {
                if let Some(Err(failure)) = unfinished {
                    require_cause(&failure)?;
                }
                (self.original, self.log_state) = (Some(original), LogState::Stopped);
            }
        }
        // The first meta of the copy repeats what the last one of the original proves, and has to go all the same.
        let has_harmed_meta = before
            .contents()
            .harmed
            .keys()
            .any(|path| path.starts_with(META_DIR));
        if has_harmed_meta {
            let after = std::mem::replace(&mut self.storage, storage.fork());
            before.contents().repair();
            self.repair();
            let checked = self
                .check_promises(before, Some(Ts::ZERO), common_until)
                .await;
            self.storage = after;
            return checked;
        }
        self.check_promises(before, Some(Ts::ZERO), common_until)
            .await
    }

    /// Returns false if the claim is lost, without which `log start` refuses the archive.
    async fn move_out(&self, original: &Original) -> Result<bool, Failure> {
        let storage = self.shared();
        let Some(standing) = object::read(&storage).await? else {
            return Ok(false);
        };
        let others = &original.claim.terms;
        move_out_or_close(&storage, &standing, others, original.checkpoint).await?;
        Ok(true)
    }

    /// Then nothing of the original's history is left to be continued.
    pub(crate) async fn has_copy_truncated_the_original(&self) -> bool {
        let info = archive::info(self.storage.as_ref()).await;
        let (Some(original), Ok(info)) = (&self.original, info) else {
            return false;
        };
        info.log_min() > original.checkpoint
    }

    fn return_to(&mut self, original: Original, log_state: LogState) {
        // Pins, snapshots and the records of unlogged changes belong to the archive.
        let of_clone = std::mem::replace(&mut self.model, original.model);
        (self.model.holds, self.model.oracle) = (of_clone.holds, of_clone.oracle);
        self.unflushed = original.unflushed;
        self.elsewhere.truncate(original.snapshots_elsewhere);
        (self.claim, self.log_state) = (0, log_state);
    }
}

/// A claim that is taken at `now`, which makes its number unique.
pub(crate) fn claim_of(now: Ts, by_stores: bool) -> Claim {
    Claim {
        cluster_id: CLUSTER_ID,
        task: "model".to_owned(),
        pd: Vec::new(),
        number: format!("{:016x}", now.get()),
        renewal: 1,
        patience_ms: 0,
        checkpoint: Ts::ZERO,
        holder: String::new(),
        released: false,
        closed: false,
        by_stores,
        terms: Vec::new(),
    }
}
