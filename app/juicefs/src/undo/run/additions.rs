//! Lists the files that were added around a burst and stay. The log does not record who added them, so the user decides.

use std::collections::{BTreeSet, HashSet};

use pitr_failure::{Failure, advice, command};
use pitr_format::Ts;
use pitr_foundation::storage::quoted;
use pitr_foundation::time::{self, Point};
use pitr_timeline::{LogSource, When};
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;

use super::Run;
use crate::diff::{self, Detail, Difference, Differences};
use crate::undo::archive::is_working_path;
use crate::undo::journal::Target;
use crate::undo::plan::{Action, Change, Problem};
use crate::undo::{Event, MAX_LISTED_ADDITIONS};

/// A program may add files just before it destroys the first one, and go on after the last.
const BEFORE_MS: u64 = 750;
const AFTER_MS: u64 = 60_000;

/// The first paths in order, and how many there are.
#[derive(Default)]
struct Additions {
    listed: BTreeSet<(VolumePath, u64)>,
    count: u64,
    /// The start of the period, if something was added before the burst.
    earlier_start: Option<Ts>,
}

/// What an undo covers.
#[derive(Default)]
pub(super) struct Covered {
    /// The stored forms of its path.
    pub tops: Vec<VolumePath>,
    /// The paths that have lines of their own in its plan.
    pub paths: HashSet<VolumePath>,
}

impl Covered {
    fn leaves(&self, path: &VolumePath) -> bool {
        let is_inside = |top: &VolumePath| path.names().starts_with(&top.names());
        self.tops.iter().any(is_inside) && !self.paths.contains(path) && !is_working_path(path)
    }
}

impl Run<'_> {
    /// Returns their number. The result of the undo does not depend on this search.
    pub(super) async fn list_additions(&self, target: &Target) -> u64 {
        let found = match Box::pin(self.find_additions(target)).await {
            Ok(found) => found,
            Err(failure) => {
                let what = failure.what;
                self.warn(&format!(
                    "it is not known which other files were added: {what}"
                ));
                return 0;
            }
        };
        for (path, bytes) in &found.listed {
            let change = Change {
                action: Action::MoveAside,
                path: path.to_string(),
                from: None,
                bytes: *bytes,
            };
            (self.events)(Event::Change(&change, Some(&Problem::Added)));
        }
        if found.count > 0 {
            self.advise_on_additions(&found, found.earlier_start.unwrap_or(target.period()[0]));
        }
        found.count
    }

    fn advise_on_additions(&self, found: &Additions, since: Ts) {
        let typed = &self.request.path;
        let (path, volume) = (quoted(&typed.to_string()), quoted(&self.search.volume));
        let (count, listed, then) = (found.count, found.listed.len(), time::line(since));
        if count > listed as u64 {
            self.note(&advice![
                "only {listed} added names are listed; ",
                command!["diff", "--since {since}", Archive],
                " shows all"
            ]);
        }
        self.note(&advice![
            "added files and folders stay ({count}), because they may be valid work. To move them aside and make {typed} exactly as it was at {then}, see the plan of ",
            command!["volumes undo", "{path} --since {since} --exact --volume {volume}", Archive]
        ]);
    }

    async fn find_additions(&self, target: &Target) -> Result<Additions, Failure> {
        let [before, last] = target.period();
        let after = Ts::compose(last.physical_ms() + AFTER_MS, 0);
        let (asked_since, asked_until) = self.search.interval.map(|[a, b]| (a, b)).unzip();
        let until = after.max(asked_until.unwrap_or(after)).min(self.search.end);
        let since = match asked_since.filter(|it| !it.is_zero() && *it < before) {
            _ if target.is_rollback => last,
            Some(since) => since,
            None => before.earlier(BEFORE_MS),
        };
        let mut found = Additions::default();
        if since >= until {
            return Ok(found);
        }
        let source = LogSource {
            when: When::at(until),
            ..self.search.source.clone()
        };
        let options = self.request.options.clone();
        let (log, _) = Differences::open_from_earliest(source, &Point::Tso(since), options).await?;
        let reading = async {
            let mut reader = log.read(Detail::Files);
            while let Some(differences) = reader.next().await? {
                for difference in differences {
                    if let Difference::File(file) = difference
                        && file.change == diff::Change::Added
                        && self.covered.leaves(&file.path)
                    {
                        if file.committed <= before {
                            found.earlier_start = Some(log.moments()[0]);
                        }
                        let regular = file.attributes[1].filter(|it| it.kind == Kind::File);
                        found.add(file.path, regular.map_or(0, |it| it.length));
                    }
                }
            }
            Ok(found)
        };
        log.while_read(reading).await
    }
}

impl Additions {
    fn add(&mut self, path: VolumePath, bytes: u64) {
        self.count += 1;
        self.listed.insert((path, bytes));
        if self.listed.len() > MAX_LISTED_ADDITIONS {
            self.listed.pop_last();
        }
    }
}
