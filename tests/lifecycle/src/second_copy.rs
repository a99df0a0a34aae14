//! `archive copy` and `archive repair`. All that the copy calls restorable must be restored, with the data of one history. Only a loss
//! since its last pass excuses it.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use pitr_copy::{Copier, CopyReport, Options, Schedule, repair};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::{CATALOG_DIR, Catalog};
use pitr_notation::time;
use pitr_reader::Begin;
use pitr_recovery_window::ArchiveFacts;
use pitr_retention::stored_period;

use crate::answers::{Answer, require_cause};
use crate::model::Model;
use crate::oracle::{Interval, Quality, Selection};
use crate::steps::{CopyPass, Time};
use crate::storage::{Kill, ModelStorage, Object};
use crate::{Invariant, Violation, World};

/// What the model knows of the second copy.
#[derive(Default)]
pub(crate) struct CopyHistory {
    /// The histories that take-overs and rollbacks have removed from the source. The copy may still have one of them.
    abandoned: Vec<Model>,
    /// The job of `serve`, which caches what it has copied.
    job: Option<Rc<Copier>>,
    /// The copy has lost an object at some time.
    was_harmed: bool,
    /// Its own retention has given up all earlier times.
    retained_from: Ts,
    /// The source has had two histories since the copy began.
    pub has_forked: bool,
    /// The times that a take-over has removed, including snapshots that the original took after its checkpoint.
    pub taken_over: Option<Interval>,
    /// Snapshots whose head may have been copied with a damaged field.
    older_heads: Vec<Ts>,
    /// When the source was rolled back.
    pub rolled_back_at: Ts,
    /// The times that it has called restorable.
    promised: Vec<Ts>,
    /// The restores so far, by the fingerprint of the copy and the time.
    answers: BTreeMap<(u64, Ts), Result<Answer, Failure>>,
}

impl CopyHistory {
    pub fn abandon(&mut self, history: &Model) {
        self.abandoned.push(history.clone());
    }
}

impl World {
    /// Removes an object of the log or of a snapshot from the copy.
    pub(crate) fn lose_in_copy(&mut self, kind: u8, object: u8) {
        let endings = [".log", ".meta", ".sst", "/backupmeta", ".ts"];
        let mut contents = self.second_copy.contents();
        let paths: Vec<_> = contents
            .objects
            .keys()
            .filter(|path| path.ends_with(endings[usize::from(kind) % endings.len()]))
            .cloned()
            .collect();
        let unprovable = self.unprovable_objects(true);
        if let Some(path) = paths
            .get(usize::from(object) % paths.len().max(1))
            .filter(|path| !unprovable.contains(*path))
        {
            contents.harm(path, None);
            self.copy_history.was_harmed = true;
        }
    }

    pub(crate) fn copy_archive(
        &mut self,
        pass: CopyPass,
    ) -> LocalBoxFuture<'_, Result<(), Violation>> {
        Box::pin(async move {
            if pass == CopyPass::WithLag {
                self.begin_lag().await;
            }
            let (copy, mut copier) = (self.second_copy.clone(), Rc::new(self.copier()));
            if pass == CopyPass::Job {
                copier = self.copy_history.job.get_or_insert(copier).clone();
            }
            // The copy does not get a seal that is damaged in the source.
            let faults = self.faults(&self.storage);
            self.ever_unsealed.extend(faults.seals);
            self.copy_history.older_heads.extend(faults.older_heads);
            let lost = copy.contents().harmed.clone();
            let mut source_before = protected_state(&self.storage);
            copy.contents().states = (pass == CopyPass::CutEverywhere).then(Vec::new);
            if let CopyPass::Killed(changes) | CopyPass::Overtaken(changes, _) = pass {
                copy.contents().kill = Some(Kill::AfterChanges(changes));
            }
            let mut copying = Box::pin(async {
                if pass == CopyPass::Job {
                    first_report(&copier).await
                } else {
                    copier.run().await
                }
            });
            let mut ended = tokio::select! {
                biased;
                () = copy.killed() => None,
                ended = &mut copying => Some(ended),
            };
            if let (CopyPass::Overtaken(_, command), None) = (pass, &ended) {
                self.run_command(command).await?;
                source_before = protected_state(&self.storage);
                copy.revive();
                ended = Some(copying.as_mut().await);
            }
            drop(copying);
            copy.contents().kill = None;
            self.end_lag();
            if protected_state(&self.storage) != source_before {
                return Invariant::CopyOnlyAdds.violated("it has changed the source".to_owned());
            }
            for path in lost.keys() {
                if let Some(object) = copy.contents().objects.get_mut(path) {
                    object.older = None;
                }
            }
            // An object without a digest may have been copied while it was truncated in the source.
            let is_completed =
                |older: &[u8], object: &Object| self.was_harmed && older.len() < object.bytes.len();
            let overwritten = copy
                .contents()
                .objects
                .iter()
                .find(|(_, object)| {
                    object
                        .older
                        .as_ref()
                        .is_some_and(|older| !is_completed(older, object))
                })
                .map(|(path, _)| path.clone());
            if let Some(path) = overwritten {
                return Invariant::CopyOnlyAdds.violated(format!("it has overwritten {path}"));
            }
            let states = copy.contents().states.take();
            for objects in states.unwrap_or_default() {
                let cut = ModelStorage::new();
                cut.contents().objects = objects;
                cut.contents().harmed.clone_from(&lost);
                self.check_copy(cut).await?;
            }
            self.check_copy(copy).await?;
            match ended {
                Some(ended)
                    if matches!(
                        pass,
                        CopyPass::Whole | CopyPass::CutEverywhere | CopyPass::Job
                    ) =>
                {
                    self.check_progress(ended, pass).await
                }
                Some(Err(failure)) => require_cause(&failure),
                _ => Ok(()),
            }
        })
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
        self.copy_history.retained_from = self.copy_history.retained_from.max(from.min(end));
        // A TSO just before a millisecond must stay within the period.
        let period = time::lag(end, from.min(end)) + Duration::from_millis(1);
        self.allow_failed_audits();
        let truncating = async {
            let timeline = self.timeline(copy.clone()).await?;
            stored_period::shorten(timeline.archive(), period).await?;
            self.copier().apply_retention(period).await
        };
        truncating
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
        // Until the cluster logs again, only the user knows that it was rolled back too. The refusal of the copy explains both cases.
        if self.checkpoint < self.copy_history.rolled_back_at {
            return Ok(());
        }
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
    pub(crate) fn copier(&self) -> Copier {
        Copier::new(
            self.storage.clone(),
            self.second_copy.clone(),
            self.copy_options(),
        )
    }

    pub(crate) fn copy_options(&self) -> Options {
        Options {
            env: self.process.env(),
            temp_dir: self.temp_dir(),
            concurrency: 2,
            bytes_per_second: 0,
        }
    }

    /// A pass over an archive that was never harmed or taken over must succeed, and offer every time that the source can restore.
    async fn check_progress(
        &mut self,
        ended: Result<CopyReport, Failure>,
        pass: CopyPass,
    ) -> Result<(), Violation> {
        let has_excuse = self.was_harmed || self.copy_history.has_forked;
        let report = match ended {
            Err(failure) if has_excuse => return require_cause(&failure),
            Err(failure) => {
                return Invariant::CopyOnlyAdds.violated(format!("it fails: {failure}"));
            }
            Ok(report) => report,
        };
        let (copy, history) = (self.second_copy.clone(), &self.copy_history);
        // The job looks for losses only at intervals.
        if history.was_harmed && pass != CopyPass::Job && report.judge().is_ok() {
            for at in report
                .restorable
                .iter()
                .flat_map(|stretch| [stretch.from.ts(), stretch.to.ts()])
            {
                if let Err(refusal) = self.read_copy(&copy, at).await {
                    return Invariant::RestorableIsRestored.violated(format!(
                        "the pass has succeeded, and calls {at} restorable: {refusal}"
                    ));
                }
            }
        }
        if has_excuse || !copy.contents().harmed.is_empty() {
            return Ok(());
        }
        let oracle = &self.model.oracle;
        let is_due = |at: &Ts| {
            *at >= self.copy_history.retained_from
                && oracle.worst(Selection::All, *at, &Default::default()) < Quality::Inexact
        };
        let due: Vec<_> = self.times.iter().copied().filter(is_due).collect();
        let is_offered = |at: &Ts| {
            report
                .restorable
                .iter()
                .any(|stretch| (stretch.from.ts()..=stretch.to.ts()).contains(at))
        };
        if let Some(at) = due.iter().find(|at| !is_offered(at)) {
            return Invariant::CopyOnlyAdds.violated(format!(
                "the source restores {at}, but the copy reports {report:?}"
            ));
        }
        if let Some(&at) = due.last() {
            let answer = self.read_copy(&copy, at).await;
            self.judge(&self.question(&copy, Some(at), Selection::All), answer)
                .map(drop)?;
        }
        Ok(())
    }

    async fn read_copy(&mut self, copy: &ModelStorage, at: Ts) -> Result<Answer, Failure> {
        let fingerprint = copy.contents().fingerprint();
        if let Some(answer) = self.copy_history.answers.get(&(fingerprint, at)) {
            return answer.clone();
        }
        let all_keys = self.all_keys();
        let own_keys = std::mem::replace(&mut self.keys, all_keys);
        let answer = self
            .restore(
                copy.fork(),
                &self.question(copy, Some(at), Selection::All),
                Begin::Newest,
            )
            .await;
        self.keys = own_keys;
        self.copy_history
            .answers
            .insert((fingerprint, at), answer.clone());
        answer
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
        let taken_over = self.copy_history.taken_over;
        promised.retain(|at| {
            taken_over.is_none_or(|times| !times.overlaps(Interval::new(at.prev(), *at)))
        });
        promised.extend(&claimed);
        promised.sort();
        promised.dedup();
        // The oldest and the newest ones.
        promised.drain(
            promised.len().min(2)..promised.len().saturating_sub(2).max(promised.len().min(2)),
        );
        let mut times = [&promised[..], &claimed].concat();
        // The edges of a stretch do not show that it wrongly spans an unlogged change.
        let changes = self
            .model
            .oracle
            .bypasses
            .iter()
            .map(|(_, times)| times.up_to);
        times.extend(changes.filter(|at| {
            claimed
                .chunks(2)
                .any(|stretch| (stretch[0]..stretch[1]).contains(at))
        }));
        times.sort();
        times.dedup();
        let mut answers = Vec::new();
        for at in times {
            let mut question = self.question(&copy, Some(at), Selection::All);
            let answer = self.read_copy(&copy, at).await;
            if let Err(refusal) = &answer
                && !question.faults.begins_by(at)
            {
                return if claimed.contains(&at) {
                    Invariant::RestorableIsRestored
                        .violated(format!("the copy calls {at} restorable: {refusal}"))
                } else {
                    Invariant::NothingPromisedIsDeleted
                        .violated(format!("the copy could restore {at} before: {refusal}"))
                };
            }
            // The seals of the copy may be older than those of the source.
            question.faults.seals.extend(&self.ever_unsealed);
            question
                .faults
                .older_heads
                .extend(&self.copy_history.older_heads);
            answers.push((question.unpromised(), answer));
        }
        let judge_all = |history: &Model| -> Result<Vec<_>, _> {
            answers
                .iter()
                .map(|(question, answer)| self.judge_by(history, question, answer.clone()))
                .collect()
        };
        let judged = judge_all(&self.model).or_else(|violation| {
            self.copy_history
                .abandoned
                .iter()
                .find_map(|history| judge_all(history).ok())
                .ok_or(violation)
        })?;
        judged
            .iter()
            .for_each(|judged| self.counts.borrow_mut().add_answer(judged));
        Ok(())
    }
}

/// Runs the job of `serve` until it has made one pass.
async fn first_report(copier: &Copier) -> Result<CopyReport, Failure> {
    let (sender, mut reports) = tokio::sync::mpsc::channel(1);
    let schedule = Schedule {
        interval: Duration::from_secs(3600),
        retention: None,
        by_serve: true,
    };
    let report = async |pass| sender.send(pass).await.unwrap();
    tokio::select! {
        never = copier.follow(schedule, &report) => match never {},
        first = reports.recv() => first.unwrap(),
    }
}

/// What a copy must not change in its source: everything but its own entry in the catalog, and the damage that it finds.
fn protected_state(storage: &ModelStorage) -> (BTreeMap<String, u64>, Option<Catalog>) {
    let contents = storage.contents();
    let objects = contents
        .objects
        .iter()
        .filter(|(path, _)| !path.starts_with(CATALOG_DIR));
    let versions = objects.map(|(path, object)| (path.clone(), object.version));
    let catalog = contents.newest_catalog().map(|mut catalog| {
        catalog.generation = 0;
        catalog.damage.clear();
        catalog.promises.copies.clear();
        catalog
    });
    (versions.collect(), catalog)
}
