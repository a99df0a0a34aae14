//! Lists the changes around a burst that an undo leaves. The log does not record who made them, so the user decides.

use std::collections::{BTreeMap, HashSet};

use pitr_buckets::storage::quoted;
use pitr_catalog::When;
use pitr_failure::{Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, Point};
use pitr_reader::LogSource;
use pitr_volume::keys::{Attributes, Kind, Part};
use pitr_volume::path::VolumePath;

use super::Run;
use crate::bursts::places;
use crate::diff::{self, Detail, Difference, Differences, FileDifference};
use crate::undo::archive::{self, is_working_path};
use crate::undo::changes::Changes;
use crate::undo::journal::Target;
use crate::undo::plan::{Action, Change, Problem};
use crate::undo::planner::LATER;
use crate::undo::{Event, MAX_OTHER_CHANGES, Tally, rounds};

/// A program may add files just before it destroys the first one, and go on after the last.
const BEFORE_MS: u64 = 750;
const AFTER_MS: u64 = 60_000;
const AFTER_PERIOD: &str = "it was changed after the end of the period";
/// The files with late writes that get a warning of their own.
const MAX_LATE_WRITES: usize = 10;

/// The first paths in order, and how many there are.
#[derive(Default)]
struct Others {
    listed: BTreeMap<VolumePath, (Change, Problem)>,
    tally: Tally,
    /// A point in time before all of them, and before the burst.
    since: Ts,
    /// The paths that other undos have repaired.
    undone: HashSet<String>,
}

/// What an undo covers.
#[derive(Default)]
pub(super) struct Covered {
    /// The stored forms of its path.
    pub tops: Vec<VolumePath>,
    /// The paths that its plan decides about.
    pub paths: HashSet<VolumePath>,
}

impl Covered {
    fn contains(&self, path: &VolumePath) -> bool {
        let is_inside = |top: &VolumePath| places::contains(top.as_bytes(), path.as_bytes());
        self.tops.iter().any(is_inside) && !is_working_path(path)
    }

    /// The path and the action that would undo a difference, unless it is elsewhere or a part of the plan.
    fn remainder<'d>(&self, file: &'d FileDifference) -> Option<(&'d VolumePath, Action)> {
        let (path, action) = match (file.change, &file.moved_to) {
            (_, Some(new)) if !self.contains(&file.path) => (new, Action::MoveAside),
            (_, Some(_)) => (&file.path, Action::Rename),
            (diff::Change::Added, _) => (&file.path, Action::MoveAside),
            (diff::Change::Deleted, _) => (&file.path, Action::Restore),
            _ if is_compaction(file) => return None,
            _ => (&file.path, Action::Replace),
        };
        let is_undo = is_working_path(&file.path);
        (self.contains(path) && !self.paths.contains(path) && !is_undo).then_some((path, action))
    }
}

fn is_compaction(file: &FileDifference) -> bool {
    let [Some(old), Some(new @ Attributes { accessed, .. })] = file.attributes else {
        return false;
    };
    new == (Attributes { accessed, ..old }) && !file.parts.contains(&Part::ExtendedAttribute)
}

impl Run<'_> {
    /// Adds them to `tally`. The result of the undo does not depend on this search.
    pub(super) async fn list_other_changes(&self, target: &Target, tally: &mut Tally) {
        let found = match Box::pin(self.find_other_changes(target)).await {
            Ok(found) => found,
            Err(failure) => {
                let what = failure.what;
                return self.warn(&format!("it is not known what else has changed: {what}"));
            }
        };
        for (change, problem) in found.listed.values() {
            (self.events)(Event::Change(change, Some(problem)));
        }
        tally.added += found.tally.added;
        tally.kept += found.tally.kept;
        let typed = &self.request.path;
        let since = time::argument(found.since);
        let (path, volume) = (quoted(&typed.to_string()), quoted(&self.search.volume));
        let (count, listed) = (found.tally.added + found.tally.kept, found.listed.len());
        if count > MAX_OTHER_CHANGES as u64 {
            self.note(&advice![
                "only {listed} other changes are listed; ",
                command!["diff", "--since {since}", Archive],
                " shows all"
            ]);
        }
        if count > 0 {
            let then = time::line(found.since);
            self.note(&advice![
                "other changes stay ({count}), because they may be valid work. To make {typed} exactly as it was at {then}, which moves added files aside, see the plan of ",
                command!["volumes undo", "{path} --since {since} --exact --volume {volume}", Archive]
            ]);
        }
    }

    /// Added files are always listed. Other changes are, too, if the user has asked for a longer period than that of the target.
    async fn find_other_changes(&self, target: &Target) -> Result<Others, Failure> {
        let ([before, last], end) = (target.period(), self.search.end);
        let [asked_since, asked_until] = self.search.interval.unwrap_or([Ts::ZERO; 2]);
        let asked_since = Some(asked_since).filter(|it| !it.is_zero() && *it < before);
        let (period, reason) = if target.is_rollback {
            ([last, end], Some(AFTER_PERIOD))
        } else {
            let around = target
                .added_since
                .map_or(Ts::MAX, Ts::new)
                .min(before.earlier(BEFORE_MS));
            let until = Ts::compose(last.physical_ms() + AFTER_MS, 0).max(asked_until);
            (
                [asked_since.unwrap_or(around), until.min(end)],
                asked_since.map(|_| LATER),
            )
        };
        let mut found = Others {
            since: asked_since.unwrap_or(before),
            ..Others::default()
        };
        if period[0] >= period[1] {
            return Ok(found);
        }
        // The archive has what they took back, and perhaps not yet their own changes.
        let undos = self.undos.clone();
        let undone = self.blocking(move |_| rounds::undone_paths(&undos, period[0]));
        found.undone = undone.await?;
        let source = LogSource {
            when: When::at(period[1]),
            ..self.search.source.clone()
        };
        let (since, options) = (Point::Tso(period[0]), self.request.options.clone());
        let (log, _) = Differences::open_from_earliest(source, &since, options).await?;
        let reading = async {
            let mut reader = log.read(Detail::Files);
            while let Some(differences) = reader.next().await? {
                for difference in differences {
                    if let Difference::File(file) = difference
                        && found.add(&self.covered, &file, reason)
                        && file.committed <= before
                    {
                        found.since = log.moments()[0];
                    }
                }
            }
            Ok(found)
        };
        log.while_read(reading).await
    }

    /// Warns of files that were written after the start of a burst, and then deleted by it. They come back without those writes.
    pub(super) async fn name_late_writes(
        &self,
        log: &Differences,
        target: &Target,
        changes: &Changes,
    ) -> Result<(), Failure> {
        let found = archive::late_writes(log.data(), &self.search.volume, target, changes).await?;
        let volume = quoted(&self.search.volume);
        for (path, at) in found.iter().take(MAX_LATE_WRITES) {
            let word = quoted(&path.to_string());
            let at = time::argument(*at);
            self.warn(&advice![
                "{path} was written during the burst, and comes back as it was before. For its last version, run ",
                command!["volumes recover", "{word} --at {at} --volume {volume} --to DIR", Archive]
            ]);
        }
        if let Some(more) = found
            .len()
            .checked_sub(MAX_LATE_WRITES)
            .filter(|it| *it > 0)
        {
            self.warn(&advice![
                "more deleted files were written during the burst ({more}). ",
                command!["volumes find", "'*' --deleted --volume {volume}", Archive],
                " lists the last time of each deleted file"
            ]);
        }
        Ok(())
    }
}

impl Others {
    /// Returns whether it counts. `reason`: why a change other than an addition stays; `None` if those are not listed.
    fn add(
        &mut self,
        covered: &Covered,
        file: &FileDifference,
        reason: Option<&'static str>,
    ) -> bool {
        let (path, action, problem) = match (covered.remainder(file), reason) {
            (Some((path, action @ Action::MoveAside)), _) => (path, action, Problem::Added),
            (Some((path, action)), Some(reason)) => (path, action, Problem::Kept(reason)),
            _ => return false,
        };
        let regular = file.attributes[1].filter(|it| it.kind == Kind::File);
        let change = Change {
            action,
            path: path.to_string(),
            from: (file.moved_to.as_ref().filter(|_| action == Action::Rename))
                .map(ToString::to_string),
            bytes: regular.map_or(0, |it| it.length),
        };
        if self.undone.contains(&change.path) {
            return false;
        }
        self.tally.add(&change, Some(&problem));
        self.listed.insert(path.clone(), (change, problem));
        if self.listed.len() > MAX_OTHER_CHANGES {
            self.listed.pop_last();
        }
        true
    }
}
