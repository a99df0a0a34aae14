//! Asks the product for the bursts of the volume and for what an undo would take back, and compares the answers with the model.

use std::collections::BTreeSet;

use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_juicefs::bursts::{self, Burst, Earlier, Start};
use pitr_juicefs::contents::check::BucketOptions;
use pitr_juicefs::search::Archived;
use pitr_juicefs::undo::{self, AffectedFile, FileState, Preview};
use pitr_notation::time::Point;
use pitr_queries::{Access, Options};
use pitr_reader::{KeySelection, LogSource};
use pitr_tikv::juicefs::range_of;
use pitr_volume::path::VolumePath;

use super::{Edit, FILE_BYTES, FILES, FOLDER, File, VOLUME, Volume, file_time};
use crate::answers::require_cause;
use crate::copy::LogState;
use crate::damage_scope::Faults;
use crate::oracle::{Quality, Selection};
use crate::steps::{Query, UndoTimes};
use crate::{Invariant, Violation, World};

/// Parts of the warnings that earlier changes may be missing. Other warnings, such as that of a pause, excuse nothing.
const EARLIER_WARNINGS: [&str; 3] = [
    "may have started before",
    "only the time since",
    "earlier changes were not searched",
];
/// A part of the warning that later work was not looked for in the archive.
const LATER_WARNING: &str = "cannot be read to its end";

/// An acceptable answer to a [`Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// It equals the model, and does not say that changes may be missing.
    Complete,
    /// It equals the model as far as it goes, and says that changes may be missing.
    Warned,
    /// It has failed with a cause, or there was nothing to ask for.
    Refused,
}

impl Volume {
    /// The accident and the later work.
    fn events(&self) -> [&[Edit]; 2] {
        [&self.accident, &self.later_work]
    }

    /// What an undo of the changes in `(before, last]` has to know of a file.
    fn affected(&self, inode: u64, [before, last, read_until]: [Ts; 3]) -> AffectedFile {
        let [old, left, latest] = [before, last, read_until].map(|at| self.file_at(inode, at));
        let state = |file: File| FileState {
            paths: vec![folder().join(file.name(inode).as_bytes())],
            mode: file.mode.into(),
            length: FILE_BYTES.into(),
            modified: file_time(file.modified),
        };
        let is_written = |earlier: Option<File>, later: Option<File>| {
            (earlier.zip(later)).is_some_and(|(earlier, later)| earlier.writes != later.writes)
        };
        AffectedFile {
            inode,
            before: old.map(state),
            after: left.map(state),
            is_overwritten: is_written(old, left),
            has_other_changes: is_written(left, latest),
            changed: latest.map(|file| file_time(file.changed)),
        }
    }
}

fn folder() -> VolumePath {
    VolumePath::default().join(FOLDER.as_bytes())
}

fn within(event: &[Edit], [after, up_to]: [Ts; 2]) -> Vec<Edit> {
    let is_within = |edit: &Edit| after < edit.at && edit.at <= up_to;
    event.iter().copied().filter(is_within).collect()
}

impl World {
    /// As [`Step::ReadVolume`](crate::Step::ReadVolume), but returns how the product has answered.
    pub fn ask(&self, query: Query) -> Result<Reply, Violation> {
        self.block_on(Box::pin(self.read_volume(query)))
    }

    pub(crate) async fn read_volume(&self, query: Query) -> Result<Reply, Violation> {
        if matches!(query, Query::Undo(UndoTimes::OfAccident)) {
            Box::pin(self.check_rollback()).await?;
        }
        let answer = match query {
            Query::Bursts => match Box::pin(self.list_bursts()).await {
                Ok((found, start, end)) => Ok(self.judge_bursts(&found, start, end)?),
                Err(failure) => Err(failure),
            },
            Query::Undo(times) => match Box::pin(self.preview_undo(times)).await {
                Ok(Some(found)) => Ok(self.judge_undo(times, &found)?),
                Ok(None) if self.must_find_accident() => {
                    return Invariant::NoFalseAlarm.violated("no burst is listed".to_owned());
                }
                Ok(None) => return Ok(Reply::Refused),
                Err(failure) => Err(failure),
            },
        };
        self.counts.borrow_mut().add_answer(&answer);
        match answer {
            Ok(Quality::Exact) => Ok(Reply::Complete),
            Ok(_) => Ok(Reply::Warned),
            Err(failure) if self.must_find_accident() => {
                Invariant::NoFalseAlarm.violated(format!("the archive has the accident: {failure}"))
            }
            Err(failure) => require_cause(&failure).map(|()| Reply::Refused),
        }
    }

    fn volume_options(&self) -> Options {
        Options {
            temp_dir: self.temp_dir(),
            cache_bytes: 1 << 30,
            access: Access::Scan,
            index_dir: Some(self.folder("cache").join("indexes")),
        }
    }

    /// As `volumes history --bursts`. Also returns the start and the end of the search.
    async fn list_bursts(&self) -> Result<(Vec<Burst>, Start, Ts), Failure> {
        let mut source = LogSource::whole(self.timeline(self.shared()).await?);
        source.keys = KeySelection::of(vec![range_of(VOLUME)]);
        let (archived, options) = (Archived::read(&source).await?, self.volume_options());
        let log = Box::pin(archived.open_since(archived.first(), &options)).await?;
        let searching = Box::pin(async {
            let (paths, _) = bursts::stored_paths(&log, VOLUME, &[folder()]).await?;
            bursts::find(&log, VOLUME, &paths).await
        });
        let found = log.data().while_read(searching).await?;
        let start = archived.start_of(&log, archived.first());
        Ok((found, start, log.moments()[1]))
    }

    /// `None` if there is no burst whose times could be given.
    async fn preview_undo(&self, times: UndoTimes) -> Result<Option<Preview>, Failure> {
        let tsos = |before: Ts, last: Ts| (Some(Point::Tso(before)), Some(Point::Tso(last)));
        let (since, until) = match times {
            UndoTimes::None => (None, None),
            UndoTimes::UntilLatest => (None, Some(Point::Latest)),
            UndoTimes::Listed => {
                let (found, ..) = Box::pin(self.list_bursts()).await?;
                let Some(burst) = found.first() else {
                    return Ok(None);
                };
                tsos(burst.before(), burst.last)
            }
            UndoTimes::OfAccident => {
                let [first, .., last] = self.model.volume.accident[..] else {
                    return Ok(None);
                };
                tsos(first.at.prev(), last.at)
            }
        };
        let request = self.undo_request(since, until, undo::Mode::Burst).await?;
        Box::pin(undo::preview(&request, VOLUME)).await.map(Some)
    }

    /// `--exact` takes back the accident and the later work, up to the end of the archive, or it refuses.
    async fn check_rollback(&self) -> Result<(), Violation> {
        let volume = &self.model.volume;
        let Some(since) = volume.accident.first().map(|edit| edit.at.prev()) else {
            return Ok(());
        };
        let previewing = async {
            let start = Some(Point::Tso(since));
            let request = self.undo_request(start, None, undo::Mode::Exact).await?;
            Box::pin(undo::preview(&request, VOLUME)).await
        };
        let found = match previewing.await {
            Ok(found) => found,
            Err(failure) => return require_cause(&failure),
        };
        self.check_end_of_search(found.end)?;
        let period = [since, found.end];
        let edits = volume.events().map(|it| within(it, period)).concat();
        let inodes = BTreeSet::from_iter(edits.iter().map(|edit| edit.inode));
        let affected = |inode| volume.affected(inode, [since, found.end, found.end]);
        let expected: Vec<_> = inodes.into_iter().map(affected).collect();
        let mut files = found.files.clone();
        files.retain(|file| FILES.contains(&file.inode));
        if found.period == period && files == expected {
            return Ok(());
        }
        Invariant::RightOrRefused.violated(format!(
            "a rollback of {period:?} should have {expected:?}: {found:?}"
        ))
    }

    async fn undo_request(
        &self,
        since: Option<Point>,
        until: Option<Point>,
        mode: undo::Mode,
    ) -> Result<undo::Request, Failure> {
        Ok(undo::Request {
            source: LogSource::whole(self.timeline(self.shared()).await?),
            options: self.volume_options(),
            volume: Some(VOLUME.to_owned()),
            path: folder(),
            since,
            until,
            mode,
            mount: None,
            reverts: false,
            applies: false,
            bucket: BucketOptions {
                url: None,
                accepts_newer_objects: false,
                clouds: Default::default(),
            },
            juicefs: Default::default(),
            threads: 1,
        })
    }

    /// The bursts are exactly the model's events in the searched period, and one that began earlier is marked.
    fn judge_bursts(&self, found: &[Burst], start: Start, end: Ts) -> Result<Quality, Violation> {
        self.check_end_of_search(end)?;
        if start.earlier == Earlier::Unsearched {
            return Invariant::RightOrRefused.violated(format!(
                "all of the archive was searched, but the advice is: {}",
                start.advice()
            ));
        }
        let searched = [start.at, end];
        let describe = |burst: &Burst| {
            let inodes = Vec::from_iter(FILES.filter(|inode| burst.includes(*inode)));
            (burst.first, burst.last, burst.names, inodes)
        };
        let (volume, mut expected) = (&self.model.volume, Vec::new());
        for edits in volume.events().map(|event| within(event, searched)) {
            if let Some((first, last)) = edits.first().zip(edits.last()) {
                let inodes = Vec::from_iter(edits.iter().map(|edit| edit.inode));
                expected.push((first.at, last.at, edits.len() as u64, inodes));
            }
        }
        let mut listed: Vec<_> = found.iter().map(describe).collect();
        listed.sort();
        if listed != expected {
            return Invariant::RightOrRefused.violated(format!(
                "the bursts in {searched:?} are {listed:?} instead of {expected:?}"
            ));
        }

        let Some(missed) = within(&volume.accident, [Ts::ZERO, start.at])
            .first()
            .copied()
        else {
            return Ok(Quality::Exact);
        };
        if self.must_find_accident() {
            return Invariant::NoFalseAlarm.violated(format!(
                "only {searched:?} was searched, although the archive has the whole accident"
            ));
        }
        let is_unmarked = |burst: &&Burst| {
            volume.accident.iter().any(|edit| edit.at == burst.first)
                && !start.may_cut(burst)
                && (!burst.may_begin_before || self.was_protected_before(missed.at))
        };
        match found.iter().find(is_unmarked) {
            Some(burst) => Invariant::RightOrRefused
                .violated(format!("a part of the accident is not marked: {burst:?}")),
            None => Ok(Quality::Unproven),
        }
    }

    /// It takes back one event up to the end of the archive, knows the later work, and warns of all that it has missed.
    fn judge_undo(&self, times: UndoTimes, found: &Preview) -> Result<Quality, Violation> {
        self.check_end_of_search(found.end)?;
        let (volume, [before, last]) = (&self.model.volume, found.period);
        let wrong = |what: &str| -> Result<Quality, Violation> {
            Invariant::RightOrRefused.violated(format!("{what}: {found:?}"))
        };
        let warns_of = |text: &str| found.warnings.iter().any(|it| it.contains(text));

        let events = volume.events().map(|it| within(it, [before, found.end]));
        let Some(edits) = events.iter().find(|edits| {
            let ends = edits.first().zip(edits.last());
            ends.is_some_and(|(first, end)| (first.at.prev(), end.at) == (before, last))
        }) else {
            return wrong("no event has this period");
        };
        let affected = |edit: &Edit| volume.affected(edit.inode, [before, last, found.read_until]);
        let expected: Vec<_> = edits.iter().map(affected).collect();
        if found.files != expected {
            return wrong(&format!("the files should be {expected:?}"));
        }
        if found.read_until != found.end && !warns_of(LATER_WARNING) {
            return wrong("later work was not looked for, without a warning");
        }

        let warns_of_earlier = EARLIER_WARNINGS.into_iter().any(warns_of);
        if let Some(missed) = within(&volume.accident, [Ts::ZERO, before]).first() {
            let is_part = volume.accident.iter().any(|edit| edit.at == last);
            // Nobody expects an accident that retention has removed, or another burst than the one of a pasted command.
            let is_expected = is_part
                || times != UndoTimes::Listed && missed.at > self.model.oracle.retained_from;
            if is_expected && !warns_of_earlier && self.was_protected_before(missed.at) {
                return wrong("changes of the accident are missing, without a warning");
            }
            if self.must_find_accident() {
                return wrong("the archive has more of the accident");
            }
        }
        Ok(if warns_of_earlier || warns_of(LATER_WARNING) {
            Quality::Unproven
        } else {
            Quality::Exact
        })
    }

    /// A search ends with the log, even if a snapshot is newer.
    fn check_end_of_search(&self, end: Ts) -> Result<(), Violation> {
        let question = self.question(&self.storage, None, Selection::Part);
        let log_end = self.model.oracle.log_end;
        if Some(end) == log_end || self.is_latest(&self.model, &question, end) {
            return Ok(());
        }
        Invariant::RightOrRefused.violated(format!(
            "the search ends at {end}, and the log at {log_end:?}"
        ))
    }

    /// Whether the archive has the beginning of the accident, and nothing has happened that could keep a search from it.
    fn must_find_accident(&self) -> bool {
        let oracle = &self.model.oracle;
        let is_intact =
            !self.was_harmed && self.log_state == LogState::Running && oracle.bypasses.is_empty();
        is_intact
            && self.model.volume.accident.first().is_some_and(|first| {
                Some(first.at) <= oracle.log_end
                    && oracle.worst(Selection::All, first.at.prev(), &Faults::default())
                        < Quality::Inexact
            })
    }

    /// Whether an earlier time was ever restorable. Otherwise the archive looks like a new one, whose start is no cause for a warning.
    fn was_protected_before(&self, at: Ts) -> bool {
        let (oracle, faults) = (&self.model.oracle, self.past_faults(&self.storage));
        !faults.affects_everything
            && oracle.bypasses.iter().all(|(_, times)| at < times.after)
            && oracle.bases.iter().any(|base| {
                base.at < at && !faults.affects(base) && (base.folder.is_some() || !self.was_harmed)
            })
    }
}
