//! Reads rows from what BR has written: backups of tables, with or without a log. Nothing is written to either.

use std::collections::BTreeSet;
use std::sync::Arc;

use pitr_archive::inventory::{checkpoint, gaps, tail};
use pitr_archive::verdict::Origin;
use pitr_archive::{Archive, Env, PlanError};
use pitr_catalog::{Timeline, When, archive, base};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_format::cipher::DataKey;
use pitr_format::object_name::{BACKUP_META, checkpoint_path};
use pitr_format::start_probe::StartProbe;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time::{self, Point};
use pitr_restore_worker::open::Begin;
use pitr_storage::SharedStorage;

use super::listing::{self, Kind};
use super::table_backup::{TableBackup, TableBase};
use crate::br::backups::{Listing, folder_within};
use crate::point_in_time;
use crate::request::{KeySelection, LogSource, Policy};
use crate::warning::Warning;

/// The folder of the log files, which is not searched for backups.
const LOG_FOLDER: &str = "v1";

/// A log with the backups of tables of its cluster.
#[derive(Clone)]
pub struct BrArchive {
    timeline: Timeline,
    /// At least one, in ascending order.
    backups: Vec<Arc<TableBackup>>,
    /// The times of backups that a rollback of the cluster may have discarded.
    unconfirmed: BTreeSet<u64>,
    has_log: bool,
    /// See [`Policy::accept_gaps`].
    pub accept_gaps: bool,
    /// See [`Policy::accept_doubts`].
    pub accept_doubts: bool,
}

impl BrArchive {
    /// Whether the log or a backup is read with a key.
    pub fn is_confidential(&self) -> bool {
        pitr_buckets::storage::is_confidential(self.timeline.storage())
            || self.backups.iter().any(|backup| backup.is_encrypted())
    }

    /// Opens a backup of tables without a log. Returns `None` if the storage has a log, a snapshot of transactional data, or nothing.
    pub async fn of_backup(
        storage: &SharedStorage,
        key: Option<&DataKey>,
        env: Env,
    ) -> Result<Option<Self>, Failure> {
        let Some(backup) = TableBackup::open(storage, "", key).await? else {
            return Ok(None);
        };
        let mut timeline = Box::pin(empty_log(&backup, env)).await?;
        timeline.is_read_only = true;
        Ok(Some(BrArchive {
            timeline,
            backups: vec![Arc::new(backup)],
            unconfirmed: BTreeSet::new(),
            has_log: false,
            accept_doubts: false,
            accept_gaps: false,
        }))
    }

    /// Opens the backup at `location`, or those in its folders. Without one, the folders of the archive are searched, unless that needs
    /// no backup. Returns `None` if there are no backups of tables.
    pub async fn of_log(
        mut timeline: Timeline,
        location: Option<&SharedStorage>,
        key: Option<&DataKey>,
    ) -> Result<Option<Self>, Failure> {
        let (info, storage) = (timeline.info(), timeline.storage());
        let Some(cluster_id) = info.backup_meta.as_ref().map(|meta| meta.cluster_id) else {
            // After `None`, the caller would open the backup as a snapshot, and report it instead of the log.
            let uri = info.uri.clone();
            return Err(plan_failure(PlanError::NoBackupMeta { uri }));
        };
        let found = match location {
            Some(location) if location.head(BACKUP_META).await?.is_some() => {
                Vec::from_iter(TableBackup::open(location, "", key).await?)
            }
            Some(location) => {
                let log = folder_within(&info.uri, &location.uri()).ok().flatten();
                find(location, log.as_deref(), key).await?
            }
            None if info.proven_empty() || !base::list(storage).await?.is_empty() => Vec::new(),
            None => find(storage, Some(LOG_FOLDER), key).await?,
        };

        let (mut backups, others): (Vec<_>, Vec<_>) = found
            .into_iter()
            .partition(|backup| backup.cluster_id() == cluster_id);
        if backups.is_empty() {
            let Some(other) = others.first() else {
                return Ok(None);
            };
            let what = format!(
                "the backup belongs to cluster {}, the log to cluster {cluster_id}",
                other.cluster_id()
            );
            return Err(Failure::new(Code::OtherClustersArchive, what)
                .at(other.uri())
                .action("specify a full backup of the logged cluster with `--snapshot URL`"));
        }
        backups.sort_by_key(TableBackup::ts);
        let backups = Box::pin(without_partial(backups, info.log_min())).await?;

        let listing = Listing::read(timeline.archive()).await?;
        timeline.is_read_only = true;
        Ok(Some(BrArchive {
            timeline,
            backups: backups.into_iter().map(Arc::new).collect(),
            unconfirmed: listing.unwrap_or_default().unconfirmed,
            has_log: true,
            accept_doubts: false,
            accept_gaps: false,
        }))
    }

    /// The log. That of a backup without one is empty, and begins and ends at its time.
    pub fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    /// False if only a backup was opened.
    pub fn has_log(&self) -> bool {
        self.has_log
    }

    /// The backups, in ascending order. There is at least one.
    pub fn backups(&self) -> &[Arc<TableBackup>] {
        &self.backups
    }

    /// The oldest backup that the log continues, or else the newest one.
    pub fn oldest(&self) -> &Arc<TableBackup> {
        let log_start = self.timeline.info().log_min();
        let older = self
            .backups
            .partition_point(|backup| backup.ts() < log_start);
        &self.backups[older.min(self.backups.len() - 1)]
    }

    /// Resolves a point in time, and chooses the newest backup from which it can be read.
    pub async fn resolve(&self, when: &When) -> Result<(Ts, Arc<TableBackup>), Failure> {
        let archive = self.timeline.archive();
        let lost_end = checkpoint::lost_end(archive).await?;
        let mut facts = gaps::of_catalog(archive, Vec::new());
        facts.lost_end = lost_end;
        let times = || self.backups.iter().map(|backup| backup.ts());
        facts.snapshots = times().map(|at| Origin::snapshot(at, at)).collect();

        // Times are printed without the logical part of their TSO.
        let printed = times().find(|at| when.point == Some(Point::Instant(at.physical_ms())));
        let at = match printed {
            Some(at) => at,
            None if matches!(when.point, None | Some(Point::Latest)) => {
                let end = point_in_time::latest(archive, &facts)?;
                let proven = tail::proven_end(archive, &facts, end).await?;
                if let Some(proven) = proven {
                    tracing::warn!("{}", Warning::UnprovenTail { proven, end });
                }
                proven.unwrap_or(end)
            }
            None => point_in_time::resolve(archive, &facts, when)?,
        };
        let Some(backup) = self.backups.iter().rfind(|backup| backup.ts() <= at) else {
            let what = format!("{} is before the first full backup", time::line(at));
            return Err(outside(what, &self.backups[0], "an older full backup"));
        };
        if backup.ts() < at {
            self.require_log(backup, at)?;
        }
        Ok((at, backup.clone()))
    }

    /// Fails unless the log reaches from a backup to a later time.
    fn require_log(&self, backup: &TableBackup, at: Ts) -> Result<(), Failure> {
        let info = self.timeline.info();
        let (asked, start) = (time::line(at), time::line(info.log_min()));
        if !self.has_log {
            let what = format!("{asked} is after the full backup, and no log was specified");
            let remedy = "the log with `-s URL` and this backup";
            return Err(outside(what, backup, remedy));
        }
        if backup.ts() < info.log_min() {
            let what = if info.truncate_safepoint == info.log_min() {
                format!("the log was truncated up to {start}, after the full backup was taken")
            } else {
                format!("the log began at {start}, after the full backup was taken")
            };
            return Err(outside(what, backup, "a newer full backup"));
        }
        match info.log_max {
            Some(end) if at <= end => Ok(()),
            Some(end) if backup.ts() < end => {
                let what = format!("{asked} is after the end of the log");
                Err(Failure::new(Code::OutsideWindow, what)
                    .at(format!("{}, which ends at {}", info.uri, time::line(end)))
                    .action(format!(
                        "specify `{end}` or an earlier time, or wait until the log has advanced"
                    )))
            }
            _ => {
                let what = "the log has no checkpoint after the full backup".to_owned();
                Err(outside(what, backup, "an older full backup"))
            }
        }
    }

    /// The rows in some [row ranges](crate::br::schema::row_range) at a point in time. They can be opened only if each range lies in a table or
    /// partition of the backup, or in one of `new_ids`, of which the caller knows that they had no rows at the time of the backup.
    pub fn rows(
        &self,
        backup: &Arc<TableBackup>,
        at: Ts,
        ranges: Vec<RawRange>,
        new_ids: BTreeSet<i64>,
    ) -> LogSource {
        let begin = Begin::External(Arc::new(TableBase {
            backup: backup.clone(),
            new_ids: Arc::new(new_ids),
        }));
        self.source(backup, begin, at, ranges)
    }

    /// Only the changes of some keys between a backup and a point in time; `None` if that is the time of the backup. A key without a
    /// record is unchanged, and may exist.
    pub fn changes(
        &self,
        backup: &TableBackup,
        at: Ts,
        ranges: Vec<RawRange>,
    ) -> Option<LogSource> {
        (at != backup.ts()).then(|| self.source(backup, Begin::After(backup.ts()), at, ranges))
    }

    fn source(&self, backup: &TableBackup, begin: Begin, at: Ts, keys: Vec<RawRange>) -> LogSource {
        let is_in_doubt = at != backup.ts() && self.unconfirmed.contains(&backup.ts().get());
        let snapshot_doubt = is_in_doubt.then(|| {
            format!(
                "the full backup {} was taken while `serve` was interrupted, and a rollback may have discarded its data",
                backup.uri()
            )
        });
        LogSource {
            timeline: self.timeline.clone(),
            when: When::at(at),
            keys: KeySelection::Ranges(keys),
            policy: Policy {
                begin,
                accept_gaps: self.accept_gaps,
                accept_doubts: self.accept_doubts,
                snapshot_doubt,
                ..Policy::default()
            },
        }
    }
}

/// Opens the full backups in the folders of a storage. One that cannot be opened is a failure only if there is no other.
async fn find(
    storage: &SharedStorage,
    excluded: Option<&str>,
    key: Option<&DataKey>,
) -> Result<Vec<TableBackup>, Failure> {
    let (mut backups, mut refusal) = (Vec::new(), None);
    for folder in listing::folders(storage, excluded, &[], true).await? {
        if !matches!(folder.kind, Kind::Full { .. } | Kind::Unreadable) {
            continue;
        }
        match TableBackup::open(storage, &folder.path, key).await {
            Ok(backup) => backups.extend(backup),
            Err(failure) if failure.exit() == Exit::TryAgain => return Err(failure),
            Err(failure) => {
                tracing::warn!(reason = failure.one_line(), "a backup of BR is not used");
                refusal = Some(failure);
            }
        }
    }
    match refusal {
        Some(refusal) if backups.is_empty() => Err(refusal),
        _ => Ok(backups),
    }
}

/// Omits the backups of one database that follow a full one which the log continues. They would hide all other databases.
async fn without_partial(
    backups: Vec<TableBackup>,
    log_start: Ts,
) -> Result<Vec<TableBackup>, Failure> {
    if backups.len() == 1 {
        return Ok(backups);
    }
    let (mut used, mut has_full) = (Vec::new(), false);
    for backup in backups {
        let is_partial = backup.has_one_database().await?;
        has_full |= !is_partial && backup.ts() >= log_start;
        if !(is_partial && has_full) {
            used.push(backup);
        }
    }
    Ok(used)
}

/// A log in memory that begins and ends at the time of a backup, so that readers need no other way for a backup without one.
async fn empty_log(backup: &TableBackup, env: Env) -> Result<Timeline, Failure> {
    let storage = pitr_storage::open_url("memory://")?;
    let probe = StartProbe {
        task: "backup".to_owned(),
        start_ts: backup.ts(),
        empty: false,
        ranges: vec![ranges::everything()],
    };
    archive::create(&storage, backup.cluster_id(), "unknown", &probe).await?;
    let checkpoint = backup.ts().get().to_le_bytes().to_vec();
    storage.put(&checkpoint_path(1), checkpoint.into()).await?;

    let mut archive = Archive::open(storage, env).await?;
    archive.info.uri = backup.uri();
    Timeline::of(archive).await
}

/// `other` is what else the user can specify with `--snapshot`.
fn outside(what: String, backup: &TableBackup, other: &str) -> Failure {
    let at = backup.ts();
    Failure::new(Code::OutsideWindow, what)
        .at(format!("{}, taken at {}", backup.uri(), time::line(at)))
        .effect("no rows were read")
        .action(format!(
            "specify `{at}` as the point in time to read this backup alone, or specify {other} with `--snapshot URL`"
        ))
}

#[cfg(test)]
mod tests;
