//! `archive copy` and `archive repair`. The copy is never harmed, so all that it calls restorable must be restored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pitr_copy::{Copier, CopyReport, Options, repair};
use pitr_format::Ts;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::Begin;
use pitr_operations::timeline::recovery_window::ArchiveFacts;

use crate::model::Model;
use crate::readers::require_cause;
use crate::steps::{CopyPass, Time};
use crate::storage::{Kill, ModelStorage};
use crate::{Invariant, Violation, World};

/// What the model knows of the second copy.
#[derive(Default)]
pub(crate) struct CopyHistory {
    /// The history that a take-over has removed from the source. The copy may have it until its next pass.
    pub of_clone: Option<Model>,
    /// A clone of the cluster has written to the source.
    pub has_forked: bool,
    /// The times that it has called restorable.
    promised: Vec<Ts>,
}

impl World {
    pub(crate) async fn copy_archive(&mut self, pass: CopyPass) -> Result<(), Violation> {
        if pass == CopyPass::WithLag {
            self.begin_lag().await;
        }
        let (copy, copier) = (self.second_copy.clone(), self.copier());
        let mut source_before = versions(&self.storage);
        copy.contents().states = (pass == CopyPass::CutEverywhere).then(Vec::new);
        if let CopyPass::Killed(changes) | CopyPass::Overtaken(changes, _) = pass {
            copy.contents().kill = Some(Kill::AfterChanges(changes));
        }
        let mut copying = Box::pin(copier.run());
        let mut ended = tokio::select! {
            biased;
            () = copy.killed() => None,
            ended = &mut copying => Some(ended),
        };
        if let (CopyPass::Overtaken(_, command), None) = (pass, &ended) {
            self.run_command(command).await?;
            source_before = versions(&self.storage);
            copy.revive();
            ended = Some(copying.as_mut().await);
        }
        drop(copying);
        copy.contents().kill = None;
        self.end_lag();
        if versions(&self.storage) != source_before {
            return Invariant::CopyOnlyAdds.violated("it has changed the source".to_owned());
        }
        let overwritten = copy
            .contents()
            .objects
            .iter()
            .find(|(_, object)| object.older.is_some())
            .map(|(path, _)| path.clone());
        if let Some(path) = overwritten {
            return Invariant::CopyOnlyAdds.violated(format!("it has overwritten {path}"));
        }
        let states = copy.contents().states.take();
        for objects in states.unwrap_or_default() {
            let cut = ModelStorage::new();
            cut.contents().objects = objects;
            self.check_copy(cut).await?;
        }
        if let Some(Ok(_)) = ended {
            self.copy_history.of_clone = None;
        }
        self.check_copy(copy).await?;
        match ended {
            Some(ended) if matches!(pass, CopyPass::Whole | CopyPass::CutEverywhere) => {
                self.check_progress(ended).await
            }
            Some(Err(failure)) => require_cause(&failure),
            _ => Ok(()),
        }
    }

    pub(crate) async fn retain_copy(&mut self, time: Time) -> Result<(), Violation> {
        let (from, copy) = (self.resolve(time), self.second_copy.clone());
        let Some(end) = self
            .timeline(copy.clone())
            .await
            .ok()
            .and_then(|timeline| timeline.info().log_max)
        else {
            return Ok(());
        };
        self.copy_history.promised.retain(|at| *at >= from.min(end));
        // A TSO just before a millisecond must stay within the period.
        let period = time::lag(end, from.min(end)) + Duration::from_millis(1);
        self.copier()
            .apply_retention(period)
            .await
            .or_else(|failure| require_cause(&failure))?;
        // Unlike a pass, a truncation replaces its own small objects.
        copy.contents()
            .objects
            .values_mut()
            .for_each(|object| object.older = None);
        self.check_copy(copy).await
    }

    pub(crate) async fn repair_from_copy(&mut self) -> Result<(), Violation> {
        let before = self.storage.fork();
        let request = repair::Request {
            archive: self.storage.clone(),
            from: self.second_copy.clone(),
            options: self.copy_options(),
            is_dry_run: false,
        };
        if let Err(failure) = repair::run(request, Arc::default())
            .await
            .and_then(|report| report.judge())
        {
            require_cause(&failure)?;
        }
        self.check_promises(before, Some(Ts::ZERO), self.checkpoint)
            .await?;
        self.check_gaps().await
    }

    /// Without any key.
    fn copier(&self) -> Copier {
        Copier::new(
            self.storage.clone(),
            self.second_copy.clone(),
            self.copy_options(),
        )
    }

    fn copy_options(&self) -> Options {
        Options {
            env: self.process.env(),
            temp_dir: self.temp_dir(),
            concurrency: 2,
            bytes_per_second: 0,
        }
    }

    /// A pass over an archive that was never harmed or taken over must succeed, and reach the newest time that the source can restore.
    async fn check_progress(
        &mut self,
        ended: Result<CopyReport, Failure>,
    ) -> Result<(), Violation> {
        let has_excuse = self.was_harmed || self.copy_history.has_forked;
        let report = match ended {
            Err(failure) if has_excuse => return require_cause(&failure),
            Err(failure) => {
                return Invariant::CopyOnlyAdds.violated(format!("it fails: {failure}"));
            }
            Ok(report) => report,
        };
        let newest = self.edges(self.storage.fork()).await.last().copied();
        if !has_excuse && report.latest() < newest {
            return Invariant::CopyOnlyAdds.violated(format!(
                "the source restores {newest:?}, but the copy reports {report:?}"
            ));
        }
        Ok(())
    }

    /// The first and the last time of each stretch that `status` calls restorable.
    async fn edges(&self, storage: Arc<ModelStorage>) -> Vec<Ts> {
        let reading = async {
            Ok::<_, Failure>(
                ArchiveFacts::read(&self.timeline(storage).await?)
                    .await?
                    .window()
                    .restorable(),
            )
        };
        reading
            .await
            .unwrap_or_default()
            .iter()
            .flat_map(|stretch| [stretch.from.ts(), stretch.to.ts()])
            .collect()
    }

    /// Restores what a state of the copy calls restorable now, and what it has called so before.
    async fn check_copy(&mut self, copy: Arc<ModelStorage>) -> Result<(), Violation> {
        let claimed = self.edges(copy.clone()).await;
        let closed_at = self
            .timeline(copy.clone())
            .await
            .ok()
            .and_then(|timeline| timeline.archive().closed_at());
        let promised = &mut self.copy_history.promised;
        promised.retain(|at| closed_at.is_none_or(|end| *at <= end));
        promised.extend(&claimed);
        promised.sort();
        promised.dedup();
        // The oldest and the newest ones.
        promised.drain(
            promised.len().min(2)..promised.len().saturating_sub(2).max(promised.len().min(2)),
        );
        let mut times = [&promised[..], &claimed].concat();
        times.sort();
        times.dedup();
        let all_keys = self.all_keys();
        let own = (
            std::mem::replace(&mut self.storage, copy),
            std::mem::replace(&mut self.keys, all_keys),
        );
        let mut checked = Ok(());
        for at in times {
            checked = match self.probe_either_history(at).await {
                Ok(Ok(())) => continue,
                Ok(Err(refusal)) if claimed.contains(&at) => Invariant::RestorableIsRestored
                    .violated(format!("the copy calls {at} restorable: {refusal}")),
                Ok(Err(refusal)) => Invariant::NothingPromisedIsDeleted
                    .violated(format!("the copy could restore {at} before: {refusal}")),
                Err(violation) => Err(violation),
            };
            break;
        }
        (self.storage, self.keys) = own;
        checked
    }

    async fn probe_either_history(&mut self, at: Ts) -> Result<Result<(), Failure>, Violation> {
        let probed = self.probe(at, Begin::Newest).await;
        let Some(of_clone) = self
            .copy_history
            .of_clone
            .clone()
            .filter(|_| probed.is_err())
        else {
            return probed;
        };
        let own = std::mem::replace(&mut self.model, of_clone);
        let probed = self.probe(at, Begin::Newest).await;
        self.model = own;
        probed
    }
}

fn versions(storage: &ModelStorage) -> BTreeMap<String, u64> {
    storage
        .contents()
        .objects
        .iter()
        .map(|(path, object)| (path.clone(), object.version))
        .collect()
}
