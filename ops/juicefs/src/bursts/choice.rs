//! Chooses the burst that `volumes recover` and `volumes undo` take for the accident.

use std::collections::{BTreeSet, HashSet};

use pitr_failure::{Code, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::time::{self, lag};
use pitr_queries::Options;
use pitr_reader::{LogSource, Policy};
use pitr_volume::path::VolumePath;

use super::activity::PAUSE;
use super::groups::MAX_PAUSE;
use super::places::are_related;
use super::{Burst, Removal, Start, find, stored_paths};
use crate::diff::Differences;
use crate::model::forest::folders_above;
use crate::search::{Archived, Match, Pattern};

/// The end of the archive that is searched first, so that an old clean-up is not taken for the accident.
const RECENT_MS: u64 = 24 * 3600 * 1000;
/// A recent burst without deletions ends the search only from this size on, so that today's edits do not hide an older accident.
const MIN_RECENT_NAMES: u64 = 10;
/// Another burst of this size may be an accident too, however large the chosen one is.
const MIN_RIVAL_NAMES: u64 = 5;
/// If a pattern matches more paths, the search is not limited to them.
const MAX_MATCHES: usize = 1_000_000;
pub(super) const MAX_ALTERNATIVES: usize = 9;

/// See [`choose`].
#[derive(Clone, Debug)]
pub struct Choice {
    /// The most likely accident.
    pub burst: Burst,
    /// Why: the words that follow "because".
    pub reason: String,
    /// The next most likely ones, oldest first.
    pub alternatives: Vec<Burst>,
    /// Why the choice may be wrong or incomplete. Show each to the user.
    pub warnings: Vec<String>,
    /// The end of a gap in the archive that may hide a part of the accident.
    pub gap_end: Option<Ts>,
}

/// Searches typed paths in the last day of the archive, and then as far back as the volume has no gap. `source`: the keys of the volume,
/// up to the end of the search. Fails if nothing was lost.
pub async fn choose(
    source: &LogSource,
    volume: &str,
    paths: &[VolumePath],
    options: &Options,
) -> Result<Choice, Failure> {
    choose_matching(source, volume, paths, None, options).await
}

/// Like [`choose`], but considers only the changes of what matches a pattern.
pub async fn choose_matching(
    source: &LogSource,
    volume: &str,
    paths: &[VolumePath],
    pattern: Option<&Pattern>,
    options: &Options,
) -> Result<Choice, Failure> {
    let archived = Archived::read(source).await?;
    let (first, end) = (archived.first(), archived.end);
    let mut from = first.max(end.earlier(RECENT_MS));
    // The result of the previous, shorter search.
    let mut recent: Option<Choice> = None;
    loop {
        let log = archived.open_since(from, options).await?;
        let searched = log.moments()[0];
        let can_widen = searched == from && from > first;
        let mut doubts = Vec::new();
        let searching = async {
            let (mut stored, _) = stored_paths(&log, volume, paths).await?;
            if let Some(pattern) = pattern {
                stored = matches_in(&log, volume, stored, pattern).await?;
            }
            let found = find(&log, volume, &stored).await?;
            if paths.len() > 1 || pattern.is_some() {
                let is_partial = can_widen && pattern.is_none();
                doubts = paths_of_other_times(&found, if is_partial { &stored[..] } else { &[] });
            }
            Ok::<_, Failure>(found)
        };
        let recent_burst = recent.as_ref().map(|choice| choice.burst.clone());
        let found = match (log.data().while_read(searching).await, recent.take()) {
            (Ok(found), _) => found,
            (Err(failure), _) if failure.code == Code::KeyNotInLog && can_widen => Vec::new(),
            (Err(failure), Some(mut choice)) if failure.code == Code::BadTime => {
                let why = format!("earlier changes were not searched: {}", failure.what);
                choice.warnings.push(why);
                return Ok(choice);
            }
            (Err(failure), _) => return Err(failure),
        };
        let Some(mut choice) = Choice::among(found, archived.start_of(&log, from), end) else {
            if can_widen {
                from = first;
                continue;
            }
            require_no_gap((searched > from).then_some(searched), &source.policy)?;
            let uri = &log.data().plan().slices.uri;
            return Err(nothing_lost(paths, [searched, end], searched > from).at(uri));
        };
        if searched > from {
            choice.warnings.push(missing_before(searched));
            choice.gap_end = Some(searched);
        }
        choice.warnings.extend(archived.unflushed());
        choice.warnings.append(&mut doubts);
        if let Some(newer) =
            recent_burst.filter(|it| !it.is_routine && it.first > choice.burst.last)
        {
            choice.warnings.push(format!(
                "the accident may instead be this smaller, more recent burst: {newer}, from {}",
                time::line(newer.first)
            ));
        }

        let Burst { counts, names, .. } = &choice.burst;
        let is_convincing = choice.burst.removal.is_some()
            || (!choice.burst.is_routine
                && (counts.deleted.files > 0 || *names >= MIN_RECENT_NAMES));
        from = match (can_widen, is_convincing) {
            (true, false) => first,
            (true, true) if choice.burst.may_begin_before => first.max(from.earlier(RECENT_MS)),
            _ => return Ok(choice),
        };
        recent = Some(choice);
    }
}

/// Warns of searched paths that the first burst has not harmed, because its time is used for all that existed then. `maybe_older`:
/// those that may have been harmed before the search.
pub(super) fn paths_of_other_times(found: &[Burst], maybe_older: &[VolumePath]) -> Vec<String> {
    let Some((chosen, others)) = found.split_first() else {
        return Vec::new();
    };
    let is_new = |path: &VolumePath, known: &HashSet<Vec<u8>>| {
        let bytes = path.as_bytes();
        !known.contains(bytes) && !folders_above(bytes).any(|folder| known.contains(folder))
    };
    let key = |path: &VolumePath| path.as_bytes().to_vec();
    let mut known: HashSet<_> = chosen.searched.iter().map(key).collect();
    let mut warnings = Vec::new();
    for other in others.iter().filter(|other| !other.is_routine) {
        if warnings.len() < MAX_ALTERNATIVES
            && let Some(path) = other.searched.iter().find(|path| is_new(path, &known))
        {
            // A path that was already deleted is recovered from before its deletion anyway, so only an earlier time can help.
            let was_deleted = other.removal == Some(Removal::Deleted) && other.last < chosen.first;
            let earlier = others.iter().find(|it| {
                was_deleted
                    && !it.is_routine
                    && it.last < other.first
                    && it.searched.binary_search(path).is_ok()
            });
            let harm = earlier.unwrap_or(other);
            let again = earlier.map_or_else(String::new, |_| {
                format!(", and again at {}", time::line(other.first))
            });
            warnings.push(format!(
                "{path} was harmed by another burst ({harm}){again}: if files are missing or have the wrong contents, recover it separately with `--at {}`",
                time::argument(harm.before())
            ));
            known.extend(other.searched.iter().map(key));
        }
    }
    if let Some(path) = maybe_older.iter().find(|path| is_new(path, &known)) {
        warnings.push(format!(
            "the burst has not harmed all paths, for example not {path}: if those have the wrong contents, recover them separately to search for an earlier accident"
        ));
    }
    warnings
}

/// Returns the paths at or below stored ones that have matched a pattern at any time of the log.
async fn matches_in(
    log: &Differences,
    volume: &str,
    stored: Vec<VolumePath>,
    pattern: &Pattern,
) -> Result<Vec<VolumePath>, Failure> {
    let tops: HashSet<_> = stored.iter().map(VolumePath::as_bytes).collect();
    let is_inside = |path: &VolumePath| {
        let bytes = path.as_bytes();
        tops.contains(bytes) || folders_above(bytes).any(|folder| tops.contains(folder))
    };
    let mut paths = BTreeSet::new();
    let collect = |matches: Vec<Match>, _: usize| {
        paths.extend(
            matches
                .into_iter()
                .map(|it| it.lifetime.path)
                .filter(is_inside),
        );
        paths.len() <= MAX_MATCHES
    };
    log.find_paths(volume, pattern, false, collect).await?;
    match paths.len() {
        0 => {
            let [from, to] = log.moments().map(time::line);
            let what = format!("no path matches the pattern between {from} and {to}");
            Err(Failure::new(Code::KeyNotInLog, what)
                .effect("nothing was changed")
                .action("to match a part of a name, use `'*PART*'`"))
        }
        1..=MAX_MATCHES => Ok(paths.into_iter().collect()),
        _ => Ok(stored),
    }
}

impl Choice {
    /// `found`: the bursts of a search that ends at `to`, the most likely accident first.
    pub(crate) fn among(mut found: Vec<Burst>, start: Start, to: Ts) -> Option<Self> {
        if found.is_empty() {
            return None;
        }
        let burst = found.remove(0);
        let mut warnings = Vec::new();
        if start.may_cut(&burst) {
            warnings.push(start.warning("the changes"));
        }
        if burst.may_continue {
            warnings.push(format!(
                "the changes may continue after {}, the end of the search: make sure that their cause has stopped, and run the command again",
                time::line(to)
            ));
        }
        warnings.extend(burst.pause_warning());
        if burst.is_routine {
            warnings.push("only changes that look like ordinary work were found".to_owned());
        }

        let passed_over = found
            .iter()
            .find(|other| other.is_routine_by_folder && burst.is_matched_in_size_by(other));
        if let Some(other) = passed_over {
            warnings.push(format!(
                "the accident may instead be this burst, which looks like ordinary work only by the name of a folder: {other}, from {}",
                time::line(other.first)
            ));
        }
        let passed_over = passed_over.map(|other| other.first);

        // Those that cast doubt on the choice are listed in any case.
        found.sort_by_cached_key(|other| {
            (!burst.may_include(other), passed_over != Some(other.first))
        });
        found.retain(|other| burst.is_routine || other.is_notable() || burst.may_include(other));
        found.truncate(MAX_ALTERNATIVES);
        for part in found.iter().filter(|other| burst.may_include(other)) {
            warnings.push(format!(
                "files may be missing, because other changes may be a part of the same accident: {part}, from {}",
                time::line(part.first)
            ));
        }
        let rivals = found
            .iter()
            .filter(|other| !burst.may_include(other) && burst.is_rivaled_by(other));
        if let Some(rival) = rivals.min_by_key(|other| other.first) {
            warnings.push(format!(
                "another burst may be the accident, or a second one: {rival}, from {}",
                time::line(rival.first)
            ));
        }
        found.sort_by_key(|other| other.first);

        let since = time::show(start.at).to_second();
        let reason = if found.is_empty() && burst.is_routine {
            format!("it is the only burst since {since}")
        } else if !burst.is_routine && found.iter().all(|other| other.is_routine) {
            format!("it is the only burst since {since} apart from ordinary work")
        } else if burst.removal == Some(Removal::Deleted) {
            "it deleted the path itself".to_owned()
        } else {
            format!(
                "it harmed more files than any other burst since {since} (older files count more)"
            )
        };
        Some(Choice {
            burst,
            reason,
            alternatives: found,
            warnings,
            gap_end: None,
        })
    }
}

impl Burst {
    /// Whether another burst may have the same cause, although it was not joined with this one.
    pub(crate) fn may_include(&self, other: &Burst) -> bool {
        let apart = lag(self.first, other.last).max(lag(other.first, self.last));
        let is_related = are_related(self.folder.as_bytes(), other.folder.as_bytes());
        let have_coexisted = other.oldest < self.first && self.oldest < other.first;
        let is_alike = have_coexisted && self.counts.has(other.harm);
        if other.is_routine {
            return is_alike && !other.is_temporary && apart <= PAUSE.max(self.longest_pause * 2);
        }
        (is_alike && apart <= MAX_PAUSE) || (is_related && apart <= PAUSE)
    }

    /// Whether another burst could as well be the accident.
    pub(super) fn is_rivaled_by(&self, other: &Burst) -> bool {
        // Whoever names a deleted path means its deletion, and not one of its earlier versions.
        let is_earlier_edit = self.removal == Some(Removal::Deleted)
            && other.removal != Some(Removal::Deleted)
            && other.names < MIN_RIVAL_NAMES;
        other.is_routine == self.is_routine && !is_earlier_edit && self.is_matched_in_size_by(other)
    }

    fn is_matched_in_size_by(&self, other: &Burst) -> bool {
        other.names >= MIN_RIVAL_NAMES || 2 * other.names > self.names
    }
}

/// Fails if a search has [skipped a gap](Choice::gap_end), unless the user accepts doubts.
pub fn require_no_gap(gap_end: Option<Ts>, policy: &Policy) -> Result<(), Failure> {
    let Some(end) = gap_end.filter(|_| !policy.accept_doubts) else {
        return Ok(());
    };
    let what = format!(
        "the archive lacks changes before {}, so the search may have missed the accident or a part of it",
        time::line(end)
    );
    Err(Failure::new(Code::Unproven, what)
        .effect("only the time after the gap was searched")
        .action(advice![
            "check with ",
            command!["gaps", Archive],
            " whether the accident can lie in the gap. If so, recover the files from a time before it; if not, add `--accept-doubts`"
        ]))
}

fn missing_before(searched: Ts) -> String {
    format!(
        "only the time since {} was searched, because changes are missing before it",
        time::line(searched)
    )
}

fn nothing_lost(paths: &[VolumePath], period: [Ts; 2], has_gap: bool) -> Failure {
    let place = match paths {
        [path] => path.to_string(),
        _ => "these paths".to_owned(),
    };
    let [from, to] = period.map(time::line);
    let what =
        format!("nothing was deleted, overwritten or renamed in {place} between {from} and {to}");
    let effect = if has_gap {
        missing_before(period[0])
    } else {
        "the accident happened elsewhere, or at another time".to_owned()
    };
    Failure::new(Code::KeyNotInLog, what)
        .effect(effect)
        .action(advice![
            command!["volumes history", "--bursts", Archive],
            " lists what happened in the whole volume"
        ])
}
