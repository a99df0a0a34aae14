//! Passes plans, results and remarks to the caller, and counts them for the report.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use pitr_failure::Failure;
use pitr_format::Ts;

use super::Run;
use crate::diff::Differences;
use crate::model::tree::Tree;
use crate::undo::changes::Changes;
use crate::undo::executor::Outcome;
use crate::undo::journal::{Target, Undo};
use crate::undo::mounted::Handle;
use crate::undo::plan::{Change, Plan, Problem};
use crate::undo::rounds::{Draft, Results};
use crate::undo::{Event, Report, Status};

const CHANGED_MEANWHILE: &str = "it, its folder or its other name was changed meanwhile";

impl Run<'_> {
    pub(super) fn spell(&self, change: &mut Change) {
        for path in change.from.iter_mut().chain([&mut change.path]) {
            if let Some(text) = self.spellings.get(path.as_str()) {
                path.clone_from(text);
            }
        }
    }

    fn show(&mut self, change: &Change, problem: Option<&Problem>) {
        self.tally.add(change, problem);
        if !(matches!(problem, Some(Problem::Contents(_))) && self.named.contains(&change.path)) {
            (self.events)(Event::Change(change, problem));
        }
    }

    pub(super) fn show_plan(&mut self, plan: &Plan) {
        let mut changes: Vec<_> = plan.tasks().flat_map(|task| &task.changes).collect();
        changes.sort_by(|a, b| a.path.cmp(&b.path));
        for change in changes {
            self.show(change, None);
        }
    }

    /// The worst come last, where they are seen.
    pub(super) fn show_problems(&mut self, draft: &Draft) {
        let mut sorted = Vec::from_iter(&draft.problems);
        if sorted
            .iter()
            .any(|(_, problem)| matches!(problem, Problem::Kept(_)))
        {
            self.kept.clone_from(&draft.plan.unfinished);
        }
        sorted.sort_by_key(|(_, problem)| match problem {
            Problem::Unreadable => 0,
            Problem::Kept(_) | Problem::Added => 1,
            Problem::Contents(_) | Problem::Failed(_) => 2,
        });
        for (change, problem) in sorted {
            self.show(change, Some(problem));
        }
    }

    pub(super) fn show_results(&mut self, mut results: Results) {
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

    pub(super) fn note(&self, text: &str) {
        (self.events)(Event::Note(text));
    }

    pub(super) fn warn(&self, text: &str) {
        (self.events)(Event::Warning(text));
    }

    pub(super) fn local(&self, folder: &Handle) -> PathBuf {
        (folder.path.names().into_iter())
            .skip(self.mount.root.path.names().len())
            .fold(self.dir.clone(), |path, name| {
                path.join(OsStr::from_bytes(name))
            })
    }

    pub(super) fn report(&self, target: &Target, undo: Option<&Undo>, status: Status) -> Report {
        Report {
            trust: None,
            gap_end: target
                .gap_end
                .filter(|_| !self.request.reverts)
                .map(Ts::new),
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

/// See [`Run::spellings`].
pub(super) async fn spellings(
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
