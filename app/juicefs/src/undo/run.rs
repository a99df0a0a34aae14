//! The course of one command.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pitr_failure::{Code, Failure, advice, command};
use pitr_foundation::juicefs::range_of;
use pitr_foundation::storage::quoted;
use pitr_foundation::time::{self, Point};
use pitr_operations::past::Access;
use pitr_timeline::{KeySelection, LogSource, When};
use pitr_volume::path::VolumePath;

use super::changes::Changes;
use super::contents::Copies;
use super::discovery::{self, Found};
use super::executor::Outcome;
use super::journal::{self, Target, Undo};
use super::mounted::{Handle, Mounted};
use super::plan::{Change, Plan, Problem};
use super::planner::{History, Need, Staged};
use super::rounds::{self, Draft, Results};
use super::search::{self, Search};
use super::{Event, Report, Request, Status, Tally, UNDO_FOLDER, archive, cannot_write, staging};
use crate::bursts::{self, Choice};
use crate::contents::check::State;
use crate::diff::Differences;
use crate::model::tree::Tree;
use crate::model::volumes;
use crate::search::Archived;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
const CHANGED_MEANWHILE: &str = "it, its folder or its other name was changed meanwhile";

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
        let [first, last] = [target.period()[0].next(), target.period()[1]].map(time::line);
        self.note(&format!(
            "the burst from {first} to {last}: {}",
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
        if undo.as_ref().is_some_and(Undo::is_complete) {
            return Ok(self.report(&target, undo.as_ref(), Status::AlreadyDone));
        }
        if let Some(undo) = &mut undo {
            self.attach(undo).await?;
            if undo.is_interrupted() {
                self.resume(undo).await?;
                if !self.request.applies {
                    return Ok(self.report(&target, Some(&*undo), Status::Planned));
                }
            }
        }
        let log = Box::pin(self.open_log(&target)).await?;
        let undoing = Box::pin(self.undo(&log, &target, undo));
        log.data().while_read(undoing).await
    }

    /// Returns the burst, and the latest undo of it.
    async fn select(&self) -> Result<(Target, Option<Undo>), Failure> {
        let (search, undos) = (&self.search, &self.undos);
        let earlier = match search.obvious(undos) {
            Some(undo) => undo,
            None => match search.choose().await {
                Ok(choice) => {
                    self.explain(&choice);
                    match search.earlier(undos, &choice.burst) {
                        Some(undo) => undo,
                        None => return Ok((search.target(&choice.burst), None)),
                    }
                }
                Err(failure) if failure.code == Code::KeyNotInLog => {
                    search.candidates(undos).first().copied().ok_or(failure)?
                }
                Err(failure) => return Err(failure),
            },
        };
        Ok((earlier.target().clone(), Some(earlier.clone())))
    }

    fn explain(&self, choice: &Choice) {
        let Choice { burst, reason, .. } = choice;
        let first = time::show(burst.first).to_second();
        self.note(&format!("the burst of {first} was chosen because {reason}"));
        for other in &choice.alternatives {
            let first = time::show(other.first).to_second();
            let arguments = self.search.arguments([other.before(), other.last]);
            self.note(&advice![
                "another burst, which is not undone: {other}, from {first}: ",
                command!["volumes undo", "{arguments}", Archive]
            ]);
        }
        for warning in &choice.warnings {
            self.warn(warning);
        }
        for part in burst.divisions.iter().flatten() {
            let (counts, arguments) = (part.counts, self.search.arguments(part.period));
            self.note(&advice![
                "to undo only a part ({counts}): ",
                command!["volumes undo", "{arguments}", Archive]
            ]);
        }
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
        let changes = Arc::new(self.read_changes(log, target).await?);
        self.spellings = spellings(log, &self.search.volume, &changes).await?;
        let history = Arc::new(self.history(target, undo.as_ref()).await?);
        if self.request.applies && undo.is_none() {
            undo = Some(self.create(target).await?);
        }
        let round = undo.as_ref().map_or(0, |undo| undo.rounds.len()) + 1;
        let mut staged = Staged::new();
        let mut draft = self.draft(&changes, &history, &staged, round).await?;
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
            self.show_problems(&draft.problems);
            self.name_missing(target, &changes, &hidden);
            return Ok(self.report(target, undo.as_ref(), Status::Planned));
        };
        // Copying takes time, so the volume is looked at again afterwards.
        while !draft.needs.is_empty() {
            staged = Box::pin(self.stage(log, &undo, &changes, draft.needs, staged)).await?;
            draft = self.draft(&changes, &history, &staged, round).await?;
        }
        drop((changes, history, staged));
        self.show_problems(&draft.problems);
        let names = count(&draft.plan);
        let apply = move |mount: &Mounted, undo: &mut Undo| rounds::apply(mount, undo, &draft);
        let results = self.execute(&mut undo, names, apply).await?;
        self.show_results(results);
        Ok(self.report(target, Some(&undo), Status::Applied))
    }

    async fn read_changes(&self, log: &Differences, target: &Target) -> Result<Changes, Failure> {
        let (volume, typed) = (&self.search.volume, slice::from_ref(&self.request.path));
        let (paths, notes) = Box::pin(bursts::stored_paths(log, volume, typed)).await?;
        for note in &notes {
            self.note(&format!("note: {note}"));
        }
        let (changes, transient) = Box::pin(archive::read(log, volume, target, &paths)).await?;
        if transient > 0 {
            let (since, volume) = (target.period()[0], quoted(volume));
            self.warn(&advice![
                "names that were both created and deleted during the burst are not restored ({transient}). ",
                command!["volumes find", "'*' --deleted --since {since} --volume {volume}", Archive],
                " lists them"
            ]);
        }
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

    fn spell(&self, change: &mut Change) {
        for path in change.from.iter_mut().chain([&mut change.path]) {
            if let Some(text) = self.spellings.get(path.as_str()) {
                path.clone_from(text);
            }
        }
    }

    fn missing_change(&self, changes: &Changes, item: usize) -> Change {
        let item = &changes.items[item];
        let before = changes.object(item).before.as_ref();
        let mut change = item.change(before.map_or(0, |version| version.stamp.length));
        self.spell(&mut change);
        change
    }

    /// `None` if nothing is copied.
    async fn check<'c>(
        &'c self,
        log: &'c Differences,
        changes: &Changes,
        items: Vec<usize>,
    ) -> Result<Option<Copies<'c>>, Failure> {
        if items.is_empty() {
            return Ok(None);
        }
        let volume = &self.search.volume;
        let checking = Copies::check(self.request, log, volume, changes, items, self.events);
        Box::pin(checking).await.map(Some)
    }

    /// Reports contents that are not in the bucket, without counting them.
    fn name_missing(&self, target: &Target, changes: &Changes, items: &[(usize, State)]) {
        for (item, state) in items {
            let change = self.missing_change(changes, *item);
            (self.events)(Event::Change(&change, Some(&Problem::Contents(*state))));
        }
        if items.iter().any(|(_, state)| *state == State::Hidden) {
            let (path, volume) = (
                quoted(&self.request.path.to_string()),
                quoted(&self.search.volume),
            );
            let at = target.period()[0];
            self.note(&advice![
                "the bucket retains the `hidden` contents. `--yes` undeletes them for the time of the copy, like ",
                command!["volumes undelete", "{path} --volume {volume} --at {at}", Archive]
            ]);
        }
    }

    /// Returns `staged` with each of `needs`.
    async fn stage(
        &mut self,
        log: &Differences,
        undo: &Undo,
        changes: &Arc<Changes>,
        needs: Vec<Need>,
        mut staged: Staged,
    ) -> Result<Staged, Failure> {
        let (shared, wanted) = (changes.clone(), needs.clone());
        let (dir, items) = self
            .blocking(move |mount| {
                let dir = staging::folder(mount)?;
                let items = staging::missing_copies(&dir, &shared, &wanted)?;
                Ok((dir, items))
            })
            .await?;
        let (mut copied, mut unusable) = (Tally::default(), Vec::new());
        if let Some(copies) = self.check(log, changes, items).await? {
            unusable = copies.unusable();
            self.name_missing(undo.target(), changes, &unusable);
            let to = (&*dir, undo.identity.reader.as_str());
            let copying = copies.copy(
                self.request,
                changes,
                to,
                &mut staged,
                &mut copied,
                self.events,
            );
            Box::pin(copying).await?;
        }
        let paths: Vec<_> = (unusable.iter())
            .map(|it| self.missing_change(changes, it.0).path)
            .collect();
        self.named.extend(paths);
        let shared = changes.clone();
        let (staged, without_attributes) = self
            .blocking(move |mount| {
                let without_attributes = staging::complete(mount, &shared, &needs, &mut staged)?;
                Ok((staged, without_attributes))
            })
            .await?;
        self.tally.without_attributes += copied.without_attributes + without_attributes;
        Ok(staged)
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
        let (target, rounds) = (undo.target().clone(), rounds::to_revert(&undo));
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
                let names = count(&plan);
                let revert = move |mount: &Mounted, undo: &mut Undo| {
                    rounds::revert(mount, undo, &round, &plan)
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

    async fn list(&self) -> Result<Vec<Undo>, Failure> {
        let path = self.path.clone();
        self.blocking(move |mount| Undo::list(mount, &path)).await
    }

    /// Also fails if another run has changed the records since they were read.
    async fn lock(&mut self, home: Arc<Handle>) -> Result<(), Failure> {
        let place = self.local(&home);
        self.lock = self
            .blocking(move |_| journal::lock(&home))
            .await?
            .map(Arc::new);
        let records = |undos: &[Undo]| -> Vec<_> {
            let records = undos.iter().map(|undo| (undo.number, undo.rounds.clone()));
            records.collect()
        };
        if self.lock.is_none() || records(&self.list().await?) != records(&self.undos) {
            return Err(Failure::of_path(
                Code::UndoRunning,
                &place,
                "another undo is running",
            ));
        }
        Ok(())
    }

    async fn attach(&mut self, undo: &Undo) -> Result<(), Failure> {
        if self.request.applies {
            self.lock(undo.home.clone()).await?;
        }
        let dir = undo.dir.clone();
        self.blocking(move |mount| mount.attach(&dir)).await
    }

    async fn create(&mut self, target: &Target) -> Result<Undo, Failure> {
        let path = self.path.clone();
        let Some(home) = self
            .blocking(move |mount| journal::create_home(mount, &path))
            .await?
        else {
            let what = format!(
                "this user cannot create {UNDO_FOLDER} in {} or above it",
                self.path
            );
            return Err(Failure::of_path(Code::CannotWriteFile, &self.dir, what)
                .effect("nothing was changed")
                .action("specify a folder that you can write, or run the command as its owner or as root"));
        };
        self.lock(home.clone()).await?;
        let (number, target) = (
            self.undos.last().map_or(0, |it| it.number) + 1,
            target.clone(),
        );
        self.blocking(move |mount| {
            let undo = Undo::create(mount, home, number, target)?;
            mount.attach(&undo.dir).map(|()| undo)
        })
        .await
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

    fn show(&mut self, change: &Change, problem: Option<&Problem>) {
        self.tally.add(change, problem);
        if !(matches!(problem, Some(Problem::Contents(_))) && self.named.contains(&change.path)) {
            (self.events)(Event::Change(change, problem));
        }
    }

    fn show_plan(&mut self, plan: &Plan) {
        let mut changes: Vec<_> = plan.tasks().flat_map(|task| &task.changes).collect();
        changes.sort_by(|a, b| a.path.cmp(&b.path));
        for change in changes {
            self.show(change, None);
        }
    }

    /// The worst come last, where they are seen.
    fn show_problems(&mut self, problems: &[(Change, Problem)]) {
        let mut sorted = Vec::from_iter(problems);
        sorted.sort_by_key(|(_, problem)| match problem {
            Problem::Unreadable => 0,
            Problem::Kept(_) => 1,
            Problem::Contents(_) | Problem::Failed(_) => 2,
        });
        for (change, problem) in sorted {
            self.show(change, Some(problem));
        }
    }

    fn show_results(&mut self, mut results: Results) {
        results.sort_by(|a, b| {
            (a.1 != Outcome::Done, &a.0.path).cmp(&(b.1 != Outcome::Done, &b.0.path))
        });
        for (change, outcome) in results {
            let problem = match outcome {
                Outcome::Done => None,
                Outcome::Kept => Some(Problem::Kept(CHANGED_MEANWHILE)),
                Outcome::Failed(error) => Some(Problem::Failed(error)),
            };
            self.show(&change, problem.as_ref());
        }
    }

    fn note(&self, text: &str) {
        (self.events)(Event::Note(text));
    }

    fn warn(&self, text: &str) {
        (self.events)(Event::Warning(text));
    }

    fn local(&self, folder: &Handle) -> PathBuf {
        (folder.path.names().into_iter())
            .skip(self.mount.root.path.names().len())
            .fold(self.dir.clone(), |path, name| {
                path.join(OsStr::from_bytes(name))
            })
    }

    fn report(&self, target: &Target, undo: Option<&Undo>, status: Status) -> Report {
        Report {
            volume: self.search.volume.clone(),
            period: target.period(),
            arguments: self.search.arguments(target.period()),
            mount: self.dir.clone(),
            folder: undo.map(|undo| self.local(&undo.dir)),
            status,
            tally: self.tally.clone(),
        }
    }
}

fn count(plan: &Plan) -> u64 {
    plan.tasks().map(|task| task.changes.len() as u64).sum()
}

/// See [`Run::spellings`].
async fn spellings(
    log: &Differences,
    volume: &str,
    changes: &Changes,
) -> Result<HashMap<String, String>, Failure> {
    let [from, to] = log.moments();
    let mut speller = Tree::new(log.data(), volume, from).speller(to);
    let mut texts = HashMap::new();
    for object in &changes.objects {
        for name in object.names().into_iter().flatten() {
            let (plain, text) = (name.path.to_string(), speller.text(&name.path).await?);
            if plain != text {
                texts.insert(plain, text);
            }
        }
    }
    Ok(texts)
}
