//! Reads the state at the time of a snapshot from a given origin, and compares two such states.

use std::path::Path;
use std::sync::Arc;

use futures::TryStreamExt;
use pitr_archive::verdict::Origin;
use pitr_budget::MemoryBudget;
use pitr_catalog::{Timeline, When};
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::digest::{QuickDigest, ScanDigest};
use pitr_format::{Ts, tidb_keys};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_queries::key_reader::KeyReader;
use pitr_queries::{Access, Options};
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Policy, Writing};
use pitr_restore_worker::restore::{MIN_MEMORY, UnchangedFiles};
use pitr_snapshots::key_parts::KeyPart;
use serde::{Deserialize, Serialize};

use super::differing_keys::{Collector, Differences, Schemas};
use super::snapshots::{compare_sha256, lengthened};
use super::tidb_schema::Schema;

fn source(timeline: Timeline, origin: Origin, at: Ts, accept_gaps: bool) -> LogSource {
    let begin = if origin.is_snapshot {
        Begin::Preferred(origin.at)
    } else {
        Begin::LogOnly
    };
    let policy = Policy {
        begin,
        accept_destroyed: true,
        // The keys that a gap does not explain still show what the log before it lacks.
        accept_gaps,
        ..Policy::default()
    };
    LogSource {
        policy,
        ..LogSource::at(timeline, When::at(at))
    }
}

/// A reader falls back to another snapshot if the preferred one is gone, which would compare a snapshot with itself.
fn require_origin(state: &CheckedState, origin: Origin) -> Result<(), Failure> {
    let used = state.base.as_ref().map(|base| base.ts);
    if used == origin.is_snapshot.then_some(origin.at) {
        return Ok(());
    }
    let what = format!("no restore can continue from {}", time::line(origin.at));
    Err(Failure::new(Code::ArchiveIncomplete, what).at(&state.slices.uri))
}

/// Reads all records of a state. Returns the digest of what a restore of it shows, computed without SHA-256.
pub async fn digest(state: &CheckedState, temp_dir: &Path) -> Result<ScanDigest, Failure> {
    let writing = Writing {
        needs_scan_digest: false,
        ..Writing::default()
    };
    let options = state.worker_options(temp_dir.to_owned());
    let outcome = state.check_records(writing, options).await?;
    Ok(outcome.report.expected_scan)
}

/// Compares some keys of a snapshot with its predecessor plus the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuditPart {
    /// The time of the predecessor; `None` for the start of the log.
    pub(super) previous: Option<u64>,
    pub(super) snapshot: u64,
    pub(super) keys: KeyPart,
    /// No recorded range delete is earlier than this.
    pub(super) range_deletes_after: u64,
    /// Whether the log between the two is known to have a gap.
    pub(super) has_gap: bool,
}

/// The result of an [`AuditPart`].
#[derive(Default, Serialize, Deserialize)]
pub struct AuditedPart {
    /// The folder of the predecessor, whose files with these keys are intact.
    pub(super) folder: Option<String>,
    /// `None` if the digests are equal.
    pub(super) differences: Option<Differences>,
}

impl AuditPart {
    /// Reads each file of the predecessor once, and of the snapshot only its summary, unless they differ.
    pub async fn run(&self, timeline: &Timeline, temp_dir: &Path) -> Result<AuditedPart, Failure> {
        let keys = self.keys.within(timeline.ranges())?;
        if keys.is_empty() {
            return Ok(AuditedPart::default());
        }
        let origin = |at| Origin::snapshot(Ts::new(at), Ts::ZERO);
        let snapshot = origin(self.snapshot);
        let previous = self
            .previous
            .map_or(Origin::state(timeline.info().log_min()), origin);
        let open = async |origin| {
            let source = LogSource {
                keys: KeySelection::Ranges(keys.clone()),
                ..source(timeline.clone(), origin, snapshot.at, self.has_gap)
            };
            let state = source.open_by_keys().await?;
            require_origin(&state, origin).map(|()| state)
        };

        let archive = open(previous).await?;
        let folder = archive.base.as_ref().map(|base| base.folder.clone());
        let replayed = Box::pin(replay(timeline, archive, temp_dir)).await?;

        let cluster = open(snapshot).await?;
        // A summary can only confirm: it may be incomplete, and the snapshot may have more keys than the log.
        let summary = cluster.summary().await;
        let summarized = cluster
            .base
            .as_ref()
            .and_then(|base| summary.visible(&base.files)?.quick());
        let is_equal = replayed.is_some()
            && (replayed == summarized || replayed == digest(&cluster, temp_dir).await?.quick());
        drop((cluster, summary));

        let mut differences = None;
        if !is_equal {
            differences = Some(
                Box::pin(self.compare_keys(timeline, [previous, snapshot], &keys, temp_dir))
                    .await?,
            );
        }
        Ok(AuditedPart {
            folder,
            differences,
        })
    }

    /// Finds the keys in which `previous` plus the log differs from `snapshot`.
    async fn compare_keys(
        &self,
        timeline: &Timeline,
        [previous, snapshot]: [Origin; 2],
        compared: &[RawRange],
        temp_dir: &Path,
    ) -> Result<Differences, Failure> {
        let at = snapshot.at;
        let keys = timeline.ranges();
        let cluster = open_state(timeline, snapshot, at, self.has_gap, temp_dir).await?;
        let current = read_schema(&cluster, keys).await?;
        let before = match current {
            Schema::Known(_) if previous.is_snapshot => {
                let data =
                    open_state(timeline, previous, previous.at, self.has_gap, temp_dir).await?;
                read_schema(&data, keys).await?
            }
            Schema::Unknown => Schema::Unknown,
            _ => Schema::Absent,
        };

        let archive = open_state(timeline, previous, at, self.has_gap, temp_dir).await?;
        let mut collector = Collector::new(Arc::new(Schemas { before, current }));
        collector.range_deletes_after = Ts::new(self.range_deletes_after);
        collector
            .compare(archive.pages(compared), cluster.pages(compared))
            .await
    }
}

/// Like [`digest`], but a summarized file that the log has not changed is only compared with its SHA-256.
async fn replay(
    timeline: &Timeline,
    mut state: CheckedState,
    temp_dir: &Path,
) -> Result<Option<QuickDigest>, Failure> {
    let mut sum = ScanDigest::new();
    if let Some(mut changed) = state.base.clone() {
        let mut damage = lengthened(&changed, &changed.files).await?;
        let unchanged = UnchangedFiles::take(&mut changed, &state.slices)
            .map_err(|error| restore_failure(&error, false, 0))?;
        let summarized = state.summary().await.visible(&unchanged.files);
        if let Some(summarized) = summarized.filter(|digest| digest.quick().is_some()) {
            damage.extend(compare_sha256(&changed, &unchanged.files, &state.env).await?);
            (sum, state.base) = (summarized, Some(changed));
        }
        if let Some(damage) = damage.pop() {
            let failure = state
                .explain(restore_failure(&damage.clone().into(), false, 0))
                .await;
            timeline.report_failure(&damage, &failure).await;
            return Err(failure);
        }
    }
    sum.merge(&digest(&state, temp_dir).await?);
    Ok(sum.quick())
}

/// `logged`: the keys that `data` has. A log of single tables lacks the schema, and cannot show whether the cluster has one.
async fn read_schema(data: &KeyReader, logged: &[RawRange]) -> Result<Schema, Failure> {
    let version = tidb_keys::schema_version();
    if ranges::overlap(logged, &ranges::of_key(&version)) && data.get(&version).await?.is_none() {
        return Ok(Schema::Absent);
    }

    let databases = [tidb_keys::all_databases()];
    if ranges::within(logged, &databases[0]) != databases {
        return Ok(Schema::Unknown);
    }

    let mut pages = data.pages(&databases);
    let mut schema = Schema::empty();
    while let Some(page) = pages.try_next().await? {
        for (key, found) in page {
            schema.add(&key, &found.value.unwrap_or_default());
        }
    }
    Ok(schema)
}

/// Each state gets half of the memory, because both are read at once.
async fn open_state(
    timeline: &Timeline,
    origin: Origin,
    at: Ts,
    accept_gaps: bool,
    temp_dir: &Path,
) -> Result<KeyReader, Failure> {
    let mut env = timeline.archive().env().clone();
    env.budget = MemoryBudget::new(MIN_MEMORY.max(env.budget.limit() / 2));
    let mut own = Timeline::open(timeline.storage().clone(), env).await?;
    own.temp_dir = Some(temp_dir.to_owned());
    own.tables = timeline.tables.clone();
    own.job_time = timeline.job_time;

    let options = Options {
        temp_dir: temp_dir.to_owned(),
        cache_bytes: 0,
        index_dir: None,
        access: Access::Scan,
    };
    let data = KeyReader::open(source(own, origin, at, accept_gaps), options).await?;
    require_origin(data.plan(), origin)?;
    Ok(data)
}
