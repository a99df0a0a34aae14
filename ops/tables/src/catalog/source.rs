//! Opens the keys of the catalog for a period, from an archive with snapshots of its own or with backups of BR.

use std::sync::Arc;

use pitr_archive::inventory::Inventory;
use pitr_archive::verdict::Grade;
use pitr_catalog::{Timeline, When};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::RawRange;
use pitr_notation::time::{self, Point};
use pitr_queries::{Access, Options, PastData};
use pitr_reader::br::{BrArchive, TableBackup};
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Warning};
use pitr_restore_worker::restore::Versions;
use pitr_rows::keys;

/// An archive, and the end of the period that is read.
#[derive(Clone)]
pub enum Source {
    /// A log with its own snapshots. Its selection of keys is ignored.
    Log(Box<LogSource>),
    /// Full backups of BR, with or without a log.
    Br {
        /// The backups and the log.
        archive: Box<BrArchive>,
        /// The end of the period.
        when: When,
    },
}

impl From<LogSource> for Source {
    fn from(source: LogSource) -> Self {
        Source::Log(Box::new(source))
    }
}

/// The start of the period that is read.
#[derive(Clone, Debug)]
pub enum Since {
    /// The earliest time from which the archive is complete.
    Earliest,
    /// The end of the period: one point in time is read.
    End,
    /// This time, or the earliest one if that is later.
    At(Point),
}

/// The keys of the catalog, from the snapshot at or before the start of a period.
pub(super) struct Opened {
    pub period: [Ts; 2],
    /// A gap lies between the start that the user has specified and `period`.
    pub skips_gap: bool,
    /// The databases, tables and counters. `None` if only a backup of BR is read.
    pub data: Option<Arc<PastData>>,
    /// The jobs. `None` if no log is read.
    pub jobs: Option<Arc<PastData>>,
    pub backup: Option<Arc<TableBackup>>,
    pub warnings: Vec<String>,
}

/// The possible periods.
struct Bounds {
    /// The times from which the archive may be read, in ascending order.
    starts: Vec<Ts>,
    end: Ts,
    warnings: Vec<String>,
}

/// The keys of databases, tables, counters and jobs.
fn catalog_keys() -> Vec<RawRange> {
    vec![tidb_keys::all_databases(), keys::job_history()]
}

impl Source {
    pub(super) fn timeline(&self) -> &Timeline {
        match self {
            Source::Log(source) => &source.timeline,
            Source::Br { archive, .. } => archive.timeline(),
        }
    }

    fn when(&self) -> &When {
        match self {
            Source::Log(source) => &source.when,
            Source::Br { when, .. } => when,
        }
    }

    /// If the period has a gap, it begins at the first snapshot after that.
    pub(super) async fn open(&self, since: &Since, options: &Options) -> Result<Opened, Failure> {
        let Bounds {
            starts,
            end,
            mut warnings,
        } = self.bounds(!matches!(since, Since::End)).await?;
        let earliest = starts.first().copied().unwrap_or(end);
        let asked = match since {
            Since::Earliest => earliest,
            Since::End => end,
            Since::At(point) => point.resolve(self.when().now, Some(end))?,
        };
        if asked > end {
            let what = format!("the period starts after its end, {}", time::line(end));
            return Err(Failure::new(Code::BadTime, what));
        }

        let first = asked.max(earliest);
        let mut result = self.open_period([first, end], options).await;
        let mut reason = "the archive cannot be read from an earlier time".to_owned();
        for start in starts.into_iter().filter(|start| *start > first) {
            match &result {
                Err(failure) if failure.exit() != Exit::TryAgain => reason = failure.what.clone(),
                _ => break,
            }
            result = self.open_period([start, end], options).await;
        }
        let mut opened = result?;
        let [from, _] = opened.period;
        opened.skips_gap = matches!(since, Since::At(_)) && from > first;
        if from > asked {
            let from = time::line(from);
            warnings.push(format!(
                "only the time since {from} is read: {reason}. `--at` or `--until` selects an earlier time"
            ));
        }
        opened.warnings = warnings;
        Ok(opened)
    }

    /// Opens the period from `from` to the end of the archive, whatever the time of this source is.
    pub(super) async fn open_until_latest(
        &self,
        from: Ts,
        options: &Options,
    ) -> Result<Opened, Failure> {
        let mut latest = self.clone();
        match &mut latest {
            Source::Log(source) => source.when.point = None,
            Source::Br { when, .. } => when.point = None,
        }
        let end = latest.bounds(false).await?.end;
        latest.open_period([from, end], options).await
    }

    async fn bounds(&self, needs_starts: bool) -> Result<Bounds, Failure> {
        match self {
            Source::Log(source) => log_bounds(source, needs_starts).await,
            Source::Br { archive, when } => {
                let (end, _) = archive.resolve(when).await?;
                let usable = archive.oldest().ts()..=end;
                let times = archive.backups().iter().map(|backup| backup.ts());
                Ok(Bounds {
                    starts: times.filter(|time| usable.contains(time)).collect(),
                    end,
                    warnings: Vec::new(),
                })
            }
        }
    }

    async fn open_period(&self, period: [Ts; 2], options: &Options) -> Result<Opened, Failure> {
        let [from, to] = period;
        let (data, jobs, backup) = match self {
            Source::Log(source) => {
                let log = narrowed(source, vec![tidb_keys::all_databases()], period).await?;
                let data = open_data(log.clone(), options).await?;
                let jobs = match jobs_after(log, data.plan(), to) {
                    Some(log) => Some(open_data(log, options).await?),
                    None => None,
                };
                (Some(data), jobs, None)
            }
            Source::Br { archive, .. } => {
                let (_, backup) = archive.resolve(&When::at(from)).await?;
                let data = match archive.changes(&backup, to, catalog_keys()) {
                    Some(log) => Some(open_data(without_volumes(log), options).await?),
                    None => None,
                };
                (data.clone(), data, Some(backup))
            }
        };
        Ok(Opened {
            period,
            skips_gap: false,
            data,
            jobs,
            backup,
            warnings: Vec::new(),
        })
    }
}

async fn open_data(log: LogSource, options: &Options) -> Result<Arc<PastData>, Failure> {
    let options = options.clone().with_access(Access::Scan);
    let data = Box::pin(PastData::open(log, Versions::All, options)).await?;
    Ok(Arc::new(data))
}

/// The jobs that finished after the snapshot of `tables`, which was opened from `log`. The snapshot has all jobs that the cluster has
/// ever run, and none of those is needed.
fn jobs_after(mut log: LogSource, tables: &CheckedState, to: Ts) -> Option<LogSource> {
    let snapshot = tables.base.as_ref().map(|base| base.ts);
    if tables.long_term().is_some() || snapshot == Some(to) {
        return None;
    }
    log.keys = KeySelection::Ranges(vec![keys::job_history()]);
    // Only a read from a snapshot continues past a lost checkpoint.
    let info = log.timeline.info();
    if let Some(snapshot) = snapshot
        && info.log_min() <= snapshot
        && Some(to) <= info.log_max
    {
        log.policy.begin = Begin::After(snapshot);
    }
    Some(log)
}

async fn log_bounds(source: &LogSource, needs_starts: bool) -> Result<Bounds, Failure> {
    let (timeline, policy) = (&source.timeline, &source.policy);
    let keys = KeySelection::Ranges(catalog_keys());
    let choice = LogSource::new(timeline, &source.when, &keys, policy)
        .choose()
        .await?;
    // Later steps pass the resolved time, and get the other warnings again.
    let of_time = choice.warnings.iter().filter(|warning| {
        matches!(
            warning,
            Warning::UnprovenTail { .. } | Warning::StaleCheckpoint(_)
        )
    });
    let mut bounds = Bounds {
        starts: Vec::new(),
        end: choice.restored,
        warnings: of_time.map(Warning::to_string).collect(),
    };
    if !needs_starts || choice.is_long_term {
        return Ok(bounds);
    }

    let info = timeline.info();
    let mut inventory = None;
    bounds.starts = match &policy.begin {
        Begin::Given(base) => vec![base.ts],
        Begin::LogOnly => vec![info.log_min()],
        _ => {
            let query = timeline.query(&catalog_keys(), None);
            let loaded = Box::pin(Inventory::load(timeline.archive(), &query)).await?;
            let origins = inventory.insert(loaded).facts.origins();
            let starts = origins.map(|origin| origin.at.max(info.log_min()));
            starts.collect()
        }
    };

    // A new snapshot is ahead of the log until the next flush, and the changes that led to it cannot be read yet.
    if let Some(log_end) = info.log_max
        && log_end < bounds.end
        && choice.base.is_some_and(|base| base.ts == bounds.end)
        && bounds.starts.first().is_some_and(|start| *start < log_end)
    {
        bounds.end = log_end;
        bounds.warnings.push(format!(
            "the log ends at {}, before the newest snapshot, which `--at latest` reads",
            time::line(log_end)
        ));
    }
    let end = bounds.end;
    bounds.starts.retain(|start| *start <= end);
    bounds.starts.dedup();

    // Each attempt reads metadata. The first one remains, so that its failure is reported as the reason.
    if let Some(Inventory { facts, .. }) = inventory.filter(|_| !policy.accept_gaps) {
        let refused: Vec<_> = facts
            .origins()
            .skip(1)
            .filter(|origin| facts.judge_from(*origin, end).grade == Grade::Refused)
            .map(|origin| origin.at)
            .collect();
        bounds.starts.retain(|start| !refused.contains(start));
    }
    Ok(bounds)
}

/// The keys of TiDB belong to no JuiceFS volume, although some contain the byte that ends the name of one.
pub(super) fn without_volumes(mut source: LogSource) -> LogSource {
    source.policy.ignores_volumes = true;
    source
}

/// Some keys up to the end of a period, from a snapshot at or before its start.
pub(super) async fn narrowed(
    source: &LogSource,
    ranges: Vec<RawRange>,
    [from, to]: [Ts; 2],
) -> Result<LogSource, Failure> {
    let mut log = without_volumes(source.clone());
    (log.when, log.keys) = (When::at(to), KeySelection::Ranges(ranges));
    if from == to {
        return Ok(log);
    }

    let (timeline, start) = (&source.timeline, When::at(from));
    let first = LogSource::new(timeline, &start, &log.keys, &log.policy)
        .choose()
        .await?;
    if first.is_long_term {
        let what = format!("no log continues from {}", time::line(from));
        return Err(Failure::new(Code::BadTime, what).at(&timeline.info().uri));
    }
    // Otherwise the timeline refuses the log, unless the user has asked for its changes only.
    if first.base.is_some() || timeline.info().proven_empty() {
        log.policy.begin = Begin::of(first.base, true);
    }
    Ok(log)
}
