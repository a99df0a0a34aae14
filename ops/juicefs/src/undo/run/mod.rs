//! The course of one command.

mod limits;
mod locking;
mod other_changes;
mod preparation;
mod presentation;
mod selection;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, slice};

use pitr_buckets::storage::quoted;
use pitr_catalog::When;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_queries::Access;
use pitr_reader::{KeySelection, LogSource};
use pitr_tikv::juicefs::range_of;
use pitr_volume::path::VolumePath;

use self::other_changes::Covered;
use self::presentation::spellings;
use super::changes::Changes;
use super::discovery::{self, Found};
use super::executor::Outcome;
use super::journal::{Target, Undo};
use super::mounted::Mounted;
use super::plan::{Plan, Problem};
use super::planner::{History, Staged};
use super::rounds::{self, Draft, Results};
use super::search::{self, Search};
use super::{Event, Mode, Report, Request, Status, Tally, archive, cannot_write, staging};
use crate::bursts;
use crate::contents::check::State;
use crate::diff::Differences;
use crate::model::volumes;
use crate::search::Archived;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Runs an undo or a revert. After an error or an interruption, the same request continues it.
pub async fn run(request: &Request, events: &dyn Fn(Event<'_>)) -> Result<Report, Failure> {
    let volume = match &request.volume {
        Some(volume) => volume.clone(),
        None => volumes::only(request.source.clone(), &request.options).await?,
    };
    let source = LogSource {
        keys: KeySelection::of(vec![range_of(&volume)]),
        ..request.source.clone()
    };
    let end = Archived::read(&source).await?.end;
    let interval = search::interval(request, end)?;
    let Found { dir, root, path } = {
        let options = request.options.clone().with_access(Access::Lookups);
        let latest = LogSource {
            when: When::at(end),
            ..source.clone()
        };
        let log = Box::pin(Differences::open(latest, &Point::Tso(end), options)).await?;
        let finding = Box::pin(discovery::find(request, log.data(), &volume, end));
        log.data().while_read(finding).await?
    };
    let mount = Mounted::new(
        &dir,
        root.inode,
        root.path,
        request.applies,
        request.threads,
    )
    .map_err(|error| discovery::refusal(&dir, &error.to_string()))?;
    let mut run = Run {
        request,
        events,
        search: Search {
            request,
            source,
            volume,
            end,
            interval,
            paths: vec![request.path.to_string(), path.to_string()],
        },
        dir,
        path,
        mount: Arc::new(mount),
        undos: Vec::new(),
        lock: None,
        tally: Tally::default(),
        named: HashSet::new(),
        kept: BTreeSet::new(),
        covered: Covered::default(),
        spellings: HashMap::new(),
    };
    let result = Box::pin(run.run()).await;
    let restored = if request.applies {
        run.blocking(Mounted::restore_modes).await
    } else {
        Ok(())
    };
    result.and_then(|report| restored.map(|()| report))
}

struct Run<'a> {
    request: &'a Request,
    events: &'a dyn Fn(Event<'_>),
    search: Search<'a>,
    /// The mount point.
    dir: PathBuf,
    /// See [`Found::path`].
    path: VolumePath,
    mount: Arc<Mounted>,
    undos: Vec<Undo>,
    lock: Option<Arc<File>>,
    tally: Tally,
    /// The paths that were reported as having no contents.
    named: HashSet<String>,
    /// The inodes that are not undone, if later work is in the way of any.
    kept: BTreeSet<u64>,
    covered: Covered,
    /// The texts of the paths that would otherwise look like other ones.
    spellings: HashMap<String, String>,
}

/// A signal drops the run, but not its threads.
impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.mount.allowance.store(0, Ordering::Relaxed);
    }
}

impl Run<'_> {
    async fn run(&mut self) -> Result<Report, Failure> {
        self.undos = self.list().await?;
        if self.request.reverts {
            return self.revert().await;
        }
        let (target, earlier) = Box::pin(self.select()).await?;
        if self.request.applies {
            bursts::require_no_gap(target.gap_end.map(Ts::new), &self.search.source.policy)
                .map_err(|failure| failure.effect("nothing was changed"))?;
        }
        let [first, last] = [target.period()[0].next(), target.period()[1]].map(time::line);
        let subject = if target.is_rollback {
            "period"
        } else {
            "burst"
        };
        self.note(&format!(
            "the {subject} from {first} to {last}: {}",
            target.description
        ));
        let arguments = self.search.arguments(target.period());
        if (earlier.as_ref()).is_some_and(|it| it.is_reverting() && it.is_interrupted()) {
            let what = "the revert of this undo is running, or was interrupted";
            return Err(Failure::new(Code::UndoRunning, what).action(advice![
                "wait for it, or complete it with ",
                command!["volumes undo", "{arguments} --revert --yes", Archive]
            ]));
        }
        let mut undo = earlier.filter(|undo| !undo.is_reverting());
        if let Some(undo) = &mut undo {
            let (undos, known, mode) = (self.undos.clone(), undo.clone(), self.request.mode);
            let is_finished =
                move |mount: &Mounted| rounds::is_finished(mount, &undos, &known, mode);
            if self.blocking(is_finished).await? {
                return Ok(self.report(&target, Some(&*undo), Status::AlreadyDone));
            }
            self.attach(undo).await?;
            if undo.is_interrupted() {
                self.resume(undo).await?;
                if !self.request.applies {
                    return Ok(self.report(&target, Some(&*undo), Status::Planned));
                }
            }
        }
        let log = Box::pin(self.open_log(&target)).await?;
        let judged_at = target.period()[1];
        if self.request.applies {
            log.trust_at(judged_at).require_before_use()?;
        }
        let undoing = Box::pin(self.undo(&log, &target, undo));
        let mut report = log.data().while_read(undoing).await?;
        report.trust = Some(log.trust_at(judged_at));
        drop(log);
        Box::pin(self.list_other_changes(&target, &mut report.tally)).await;
        Box::pin(self.name_later_bursts(&target)).await;
        Ok(report)
    }

    async fn open_log(&self, target: &Target) -> Result<Differences, Failure> {
        let (log, warnings) = self.search.open_log(target).await?;
        for warning in &warnings {
            self.warn(warning);
        }
        Ok(log)
    }

    /// Plans a round, and applies it. `undo`: the one that continues.
    async fn undo(
        &mut self,
        log: &Differences,
        target: &Target,
        mut undo: Option<Undo>,
    ) -> Result<Report, Failure> {
        let mut history = self.history(target, undo.as_ref()).await?;
        let changes = Arc::new(self.read_changes(log, target, &mut history).await?);
        let history = Arc::new(history);
        self.spellings = spellings(log, &self.search.volume, &changes).await?;
        if self.request.applies && undo.is_none() {
            self.check_space_for_journal().await?;
            undo = Some(self.create(target).await?);
        }
        let round = undo.as_ref().map_or(0, |undo| undo.rounds.len()) + 1;
        let mut staged = Staged::new();
        let mut draft = self.draft(&changes, &history, &staged, round).await?;
        Box::pin(self.check_space(log, &changes, &draft, undo.as_ref())).await?;
        self.name_lost_quotas(log, &changes).await?;
        let Some(mut undo) = undo.clone().filter(|_| self.request.applies) else {
            let needs = draft
                .needs
                .iter()
                .filter(|it| staging::is_copy(&changes, it));
            let items = needs.map(|need| need.item).collect();
            let unusable = self
                .check(log, &changes, items)
                .await?
                .map(|it| it.unusable());
            let (hidden, lost): (Vec<_>, Vec<_>) =
                (unusable.into_iter().flatten()).partition(|(_, state)| *state == State::Hidden);
            for (item, state) in lost {
                staged.insert(changes.items[item].key, Err(Problem::Contents(state)));
            }
            if !staged.is_empty() {
                draft = self.draft(&changes, &history, &staged, round).await?;
            }
            self.show_plan(&draft.plan);
            self.show_problems(&draft);
            self.name_missing(target, &changes, &hidden);
            return Ok(self.report(target, undo.as_ref(), Status::Planned));
        };
        // Copying takes time, so the volume is looked at again afterwards.
        while !draft.needs.is_empty() {
            staged = Box::pin(self.stage(log, &undo, &changes, draft.needs, staged)).await?;
            draft = self.draft(&changes, &history, &staged, round).await?;
        }
        drop((changes, history, staged));
        self.show_problems(&draft);
        draft.plan.keeps_added = self.request.mode == Mode::KeepAdded;
        let names = count(&draft.plan);
        let apply = move |mount: &Mounted, undo: &mut Undo| rounds::apply(mount, undo, &draft);
        let results = self.execute(&mut undo, names, apply).await?;
        self.show_results(results);
        Ok(self.report(target, Some(&undo), Status::Applied))
    }

    async fn read_changes(
        &mut self,
        log: &Differences,
        target: &Target,
        history: &mut History,
    ) -> Result<Changes, Failure> {
        let (volume, typed) = (&self.search.volume, slice::from_ref(&self.request.path));
        let (paths, notes) = Box::pin(bursts::stored_paths(log, volume, typed)).await?;
        for note in &notes {
            self.note(&format!("note: {note}"));
        }
        let read = |until: Ts| Box::pin(archive::read(log, volume, target, &paths, until));
        let (mut changes, transient) = read(Ts::MAX).await?;
        if target.is_rollback {
            // Its period includes what other undos did. What they restored is right if it had not changed since the start.
            let mut copies = HashMap::new();
            for at in history.returned_to() {
                let (earlier, _) = read(at).await?;
                let unchanged = earlier.objects.iter().filter(|it| it.outdated.is_none());
                copies.extend(
                    unchanged.filter_map(|it| Some((it.inode, history.copy_at(it.inode, at)?))),
                );
            }
            history.returned.clear();
            changes = changes.without_copies(&copies);
        }
        for at in history.returned_to() {
            let (earlier, _) = read(at).await?;
            changes = changes.rewind(earlier, |inode| history.is_returned_to(inode, at));
        }
        if transient > 0 && !target.is_rollback {
            let since = time::argument(target.period()[0]);
            let volume = quoted(volume);
            self.warn(&advice![
                "names that were both created and deleted during the burst are not restored ({transient}). ",
                command!["volumes find", "'*' --deleted --since {since} --volume {volume}", Archive],
                " lists them"
            ]);
        }
        if !target.has_overwritten {
            self.name_late_writes(log, target, &changes).await?;
        }
        if self.request.mode == Mode::KeepAdded {
            changes.keep_added();
        }
        let items = (changes.items.iter()).flat_map(|item| item.from.iter().chain(&item.to));
        let harmed = changes.objects.iter().filter(|it| it.before.is_some());
        let names = items.chain(harmed.flat_map(|it| it.names().into_iter().flatten()));
        self.covered = Covered {
            paths: names.map(|name| name.path.clone()).collect(),
            tops: paths,
        };
        Ok(changes)
    }

    async fn history(&self, target: &Target, undo: Option<&Undo>) -> Result<History, Failure> {
        let current = undo.map(|undo| undo.number);
        let others = self.undos.iter().filter(|it| Some(it.number) != current);
        let (undos, target) = (Vec::from_iter(others.chain(undo).cloned()), target.clone());
        self.blocking(move |mount| rounds::history(mount, &undos, current, &target))
            .await
    }

    async fn draft(
        &self,
        changes: &Arc<Changes>,
        history: &Arc<History>,
        staged: &Staged,
        round: usize,
    ) -> Result<Draft, Failure> {
        let (changes, history, staged) = (changes.clone(), history.clone(), staged.clone());
        let mut draft = self
            .blocking(move |mount| rounds::draft(mount, &changes, &history, &staged, round))
            .await?;
        if draft.shows_past {
            let why = "the mount shows the files as they were before the burst, so it is a view or a restored copy";
            return Err(discovery::refusal(&self.dir, why));
        }
        // The journal gets these texts, because a revert does not read the burst.
        let tasks = draft.plan.stages.iter_mut().flat_map(|it| &mut it.tasks);
        let problems = draft.problems.iter_mut().map(|(change, _)| change);
        for change in tasks.flat_map(|task| &mut task.changes).chain(problems) {
            self.spell(change);
        }
        Ok(draft)
    }

    async fn resume(&mut self, undo: &mut Undo) -> Result<(), Failure> {
        let known = undo.clone();
        let plan = self
            .blocking(move |_| known.plan(known.rounds.len()))
            .await?;
        if !self.request.applies {
            self.note(
                "this undo is running, or was interrupted: some of these changes are made already",
            );
            self.show_plan(&plan);
            return Ok(());
        }
        self.note("resuming the interrupted undo");
        let names = count(&plan);
        drop(plan);
        let mut results = self.execute(undo, names, rounds::resume).await?;
        // The next round reports the others.
        results.retain(|(_, outcome)| *outcome == Outcome::Done);
        self.show_results(results);
        Ok(())
    }

    async fn revert(&mut self) -> Result<Report, Failure> {
        let Some(mut undo) = self.search.to_revert(&self.undos).cloned() else {
            let what = format!("this user has made no such undo of {}", self.request.path);
            return Err(Failure::of_path(Code::NoUndo, &self.dir, what));
        };
        let (target, undos, known) = (undo.target().clone(), self.undos.clone(), undo.clone());
        let rounds = self
            .blocking(move |mount| rounds::to_revert(mount, &undos, &known))
            .await?;
        self.note(&format!(
            "reverting the undo of this burst: {}",
            target.description
        ));
        self.attach(&undo).await?;
        if rounds.is_empty() {
            return Ok(self.report(&target, Some(&undo), Status::AlreadyDone));
        }
        for round in rounds {
            let (known, wanted) = (undo.clone(), round.clone());
            let plan = self
                .blocking(move |_| rounds::inverse(&known, &wanted))
                .await?;
            if self.request.applies {
                let (names, undos) = (count(&plan), self.undos.clone());
                let revert = move |mount: &Mounted, undo: &mut Undo| {
                    rounds::revert(mount, &undos, undo, &round, &plan)
                };
                let results = self.execute(&mut undo, names, revert).await?;
                self.show_results(results);
            } else {
                self.show_plan(&plan);
            }
        }
        let status = if self.request.applies {
            Status::Applied
        } else {
            Status::Planned
        };
        Ok(self.report(&target, Some(&undo), status))
    }

    /// Reports the progress of a plan with so many names.
    async fn execute(
        &self,
        undo: &mut Undo,
        names: u64,
        work: impl FnOnce(&Mounted, &mut Undo) -> io::Result<Results> + Send + 'static,
    ) -> Result<Results, Failure> {
        self.mount.progress.store(0, Ordering::Relaxed);
        let mut changed = undo.clone();
        let mut working = Box::pin(self.blocking(move |mount| {
            let results = work(mount, &mut changed)?;
            Ok((changed, results))
        }));
        loop {
            if let Ok(ended) = tokio::time::timeout(PROGRESS_INTERVAL, &mut working).await {
                let (changed, results) = ended?;
                *undo = changed;
                return Ok(results);
            }
            let done = self.mount.progress.load(Ordering::Relaxed);
            (self.events)(Event::Applying(done, names));
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Mounted) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let (mount, lock) = (self.mount.clone(), self.lock.clone());
        let working = tokio::task::spawn_blocking(move || {
            let result = work(&mount);
            // After a signal, no other run may begin while this thread changes something.
            drop(lock);
            result
        });
        let result = working.await.map_err(Failure::internal)?;
        result.map_err(|error| cannot_write(&self.path, &error))
    }
}

fn count(plan: &Plan) -> u64 {
    plan.tasks().map(|task| task.changes.len() as u64).sum()
}
