//! The points in time that `br restore point` restores correctly. BR does not know the gaps of an archive, and reports success across them.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pitr_archive::Archive;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::verdict::{Facts, Grade, Purpose};
use pitr_buckets::storage::quoted;
use pitr_catalog::stretches::in_words;
use pitr_catalog::{Timeline, doubts};
use pitr_failure::{Advice, Failure, advice, command};
use pitr_format::catalog::UnloggedKind;
use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_notation::ranges;
use pitr_notation::time::{self, Shown};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::listing::{Folder, Kind};
use crate::br::backups::{Listing, pin};

const IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#');
const NEW_BACKUP: &str = "run `br backup full` into a new folder below `br-backups`";

/// What `br restore point` can restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrWindow {
    /// One period for each full backup, oldest first.
    pub periods: Vec<BrPeriod>,
    /// The periods in which BR would restore wrong data.
    pub excluded: Vec<BrExclusion>,
    /// Whether the last period ends at the checkpoint, and the log since the last snapshot lacks only what BR repairs.
    pub replaces_snapshot: bool,
    /// What needs attention; null if nothing does.
    pub problem: Option<String>,
    /// What to do about that.
    pub action: Option<Advice>,
}

/// Points in time with the same full backup. Both ends are included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrPeriod {
    /// The time of the backup.
    pub from: Shown,
    /// The last point in time.
    pub to: Shown,
    /// The value of `--full-backup-storage`, without credentials.
    pub full_backup: String,
}

/// Points in time that BR must not restore. Both ends are included.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BrExclusion {
    /// The first one.
    pub from: Shown,
    /// The last one.
    pub to: Shown,
    /// What the log lacks.
    pub cause: String,
}

impl BrWindow {
    /// Returns `None` if the log is not retained for BR.
    pub async fn read(timeline: &Timeline, facts: &Facts) -> Result<Option<Self>, Failure> {
        let archive = timeline.archive();
        let Some(pin) = pin(archive) else {
            return Ok(None);
        };
        let Some(listing) = Listing::read(archive)
            .await?
            .filter(|listing| listing.is_current(archive))
        else {
            let action = advice![
                "see the log of `serve`. If you have removed `br-backups`, run ",
                command!["release", "{pin}", Archive]
            ];
            return Ok(Some(
                BrWindow::default().with_problem(
                    "the full backups of BR are not being listed, and their pin blocks retention"
                        .to_owned(),
                    &action,
                ),
            ));
        };
        let keys = [tidb_keys::all_databases(), tidb_keys::all_tables()];
        if keys
            .iter()
            .any(|keys| ranges::within(timeline.ranges(), keys) != [keys.clone()])
        {
            return Ok(Some(BrWindow::default().with_problem(
                "BR cannot restore a log that lacks keys of TiDB".to_owned(),
                "start a log of all keys",
            )));
        }
        let changes = archive.catalog().unlogged.iter();
        let of_schema = changes.filter(|change| change.kind == UnloggedKind::SchemaChange);
        let facts = facts.clone().for_purpose(Purpose::Br {
            schema_changes: of_schema.map(|change| (change.from, change.to)).collect(),
            has_rewrites_since: Ts::new(listing.has_rewrites_since),
        });
        let lacks_only_ddl = facts.judge_present().grade == Grade::Exact;
        let facts = facts.for_keys(EncodedRange::of_user_keys(&keys));
        let mut usable = listing.usable(archive);
        let unconfirmed = usable.pop_if(|(_, folder)| folder.is_unconfirmed);
        usable.retain(|(_, folder)| !folder.is_unconfirmed);
        let mut window = BrWindow::of(archive, &facts, &usable, &listing.url);
        window.replaces_snapshot &= lacks_only_ddl;
        if let Some((_, folder)) = unconfirmed {
            let problem = format!(
                "the full backup in {} is not offered: it was taken while `serve` was interrupted, and a rollback may have discarded its data",
                url_of(&listing.url, &folder.path)
            );
            return Ok(Some(window.with_problem(problem, NEW_BACKUP)));
        }
        // An older one needs no action: a newer backup serves the latest state.
        if let Some((_, folder)) = listing.of_log(archive).pop()
            && let Some(file) = &folder.damaged_file
        {
            let problem = format!(
                "the full backup in {} is not offered: its file {file} is missing or damaged",
                url_of(&listing.url, &folder.path)
            );
            return Ok(Some(window.with_problem(problem, NEW_BACKUP)));
        }
        let unreadable = listing
            .folders
            .iter()
            .find(|folder| folder.kind == Kind::Unreadable);
        let problem = match (usable.last(), unreadable, window.excluded.last()) {
            (None, Some(folder), _) => format!(
                "the full backup in {} is encrypted or damaged, so no log is deleted",
                url_of(&listing.url, &folder.path)
            ),
            (None, ..) => format!(
                "{} has no full backup that this log continues, so BR can restore nothing, and no log is deleted",
                listing.url
            ),
            (_, _, Some(gap)) if Some(gap.to.ts()) == facts.log_end => {
                format!("BR must not restore the latest state: {}", gap.cause)
            }
            (Some((at, _)), ..) if at.get() < listing.retained_from => {
                format!(
                    "the newest full backup of BR is from {}, so log outside the retention period is retained",
                    time::show(*at).to_second()
                )
            }
            _ => return Ok(Some(window)),
        };
        Ok(Some(window.with_problem(problem, NEW_BACKUP)))
    }

    fn of(archive: &Archive, facts: &Facts, backups: &[(Ts, &Folder)], url: &str) -> Self {
        let (mut window, log_end) = (BrWindow::default(), facts.log_end.unwrap_or_default());
        for (index, (at, folder)) in backups.iter().enumerate() {
            let last = backups
                .get(index + 1)
                .map_or(log_end, |(next, _)| next.prev().min(log_end));
            if last < *at {
                continue;
            }
            let backup = Snapshot::external(*at, &folder.path, Ts::new(folder.finished_by));
            let origin = backup.origin(archive);
            let verdict = facts.judge_from(origin, last);
            let gap = verdict.gaps().min_by_key(|gap| gap.after);
            let intact = if !facts.is_clean(origin) {
                at.prev()
            } else {
                gap.map_or(last, |gap| gap.after)
            };
            if *at <= intact {
                window.periods.push(BrPeriod {
                    from: time::show(*at),
                    to: time::show(intact),
                    full_backup: url_of(url, &folder.path),
                });
            }
            window.excluded.extend(gap.map(|gap| BrExclusion {
                from: time::show(intact.next().max(*at)),
                to: time::show(last),
                cause: doubts::describe(gap),
            }));
            window.replaces_snapshot = gap.is_none();
        }
        window
    }

    fn with_problem(self, problem: String, action: impl Into<Advice>) -> Self {
        BrWindow {
            problem: Some(problem),
            action: Some(action.into()),
            ..self
        }
    }

    /// Describes the window, with the command for its last point in time.
    pub fn lines(&self, archive: &str) -> Vec<String> {
        let joined = pitr_format::ts::joined(
            self.periods
                .iter()
                .map(|period| (period.from.ts(), period.to.ts().next())),
        );
        let periods: Vec<_> = joined
            .into_iter()
            .map(|(from, end)| (from, end.prev()))
            .collect();
        let mut lines = Vec::new();
        if let Some(last) = self.periods.last() {
            lines.push(format!(
                "BR can restore SQL data {}, with the newest full backup before that time:",
                in_words(&periods)
            ));
            lines.push(format!("  br restore point --pd NEW_PD:2379 --storage {} --full-backup-storage {} --restored-ts {}", quoted(archive), quoted(&last.full_backup), last.to.tso));
        }
        lines.extend(self.excluded.iter().map(|gap| {
            format!(
                "BR must not restore from {} to {}: {}.",
                gap.from.local, gap.to.local, gap.cause
            )
        }));
        lines
    }
}

fn url_of(location: &str, folder: &str) -> String {
    let (root, query) = location.split_at(location.find('?').unwrap_or(location.len()));
    let path = format!(
        "{}/{}",
        root.trim_end_matches('/'),
        utf8_percent_encode(folder, IN_PATH)
    );
    format!("{}{query}", path.trim_end_matches('/'))
}
