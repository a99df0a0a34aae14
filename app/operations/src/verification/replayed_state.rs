//! Reads the state at the time of a snapshot from a given origin, and compares two such states.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use pitr_archive::verdict::Origin;
use pitr_budget::MemoryBudget;
use pitr_failure::restore::restore_failure;
use pitr_failure::{Code, Failure};
use pitr_format::digest::QuickDigest;
use pitr_format::digest::ScanDigest;
use pitr_format::{Ts, tidb_keys};
use pitr_foundation::ranges::{self, RawRange};
use pitr_foundation::time;
use pitr_restore_worker::restore::UnchangedFiles;
use pitr_restore_worker::restore::{MIN_MEMORY, Versions};
use pitr_timeline::KeySelection;
use pitr_timeline::{Begin, CheckedState, LogSource, Policy, Timeline, When, Writing};
use serde::{Deserialize, Serialize};

use super::differing_keys::{Collector, Comparison, Differences, Schemas};
use super::snapshots::{compare_sha256, lengthened};
use super::tidb_schema::Schema;
use crate::past::scan::{Entry, Scan};
use crate::past::{Access, Options, PastData};
use crate::snapshot::key_parts::KeyPart;

/// The disk space for each of the two states while they are compared key by key.
const CACHE_BYTES: u64 = 128 << 20;

fn source(timeline: Timeline, origin: Origin, at: Ts) -> LogSource {
    let begin = if origin.is_snapshot {
        Begin::Preferred(origin.at)
    } else {
        Begin::LogOnly
    };
    let policy = Policy {
        begin,
        accept_destroyed: true,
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
                ..source(timeline.clone(), origin, snapshot.at)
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
                Box::pin(compare_keys(
                    timeline,
                    [previous, snapshot],
                    &keys,
                    temp_dir,
                ))
                .await?,
            );
        }
        Ok(AuditedPart {
            folder,
            differences,
        })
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
            (sum, state.plan_mut().base) = (summarized, Some(changed));
        }
        if let Some(damage) = damage.pop() {
            let failure = state
                .explain(restore_failure(&damage.clone().into(), false, 0))
                .await;
            if failure.code == Code::ArchiveDamaged {
                timeline.record_snapshot_damage(&damage).await;
            }
            return Err(failure);
        }
    }
    sum.merge(&digest(&state, temp_dir).await?);
    Ok(sum.quick())
}

/// Finds the keys in which `previous` plus the log differs from `snapshot`.
async fn compare_keys(
    timeline: &Timeline,
    [previous, snapshot]: [Origin; 2],
    compared: &[RawRange],
    temp_dir: &Path,
) -> Result<Differences, Failure> {
    let (at, keys) = (snapshot.at, timeline.ranges());
    let cluster = open_state(timeline, snapshot, at, temp_dir).await?;

    let comparing = async {
        let current = read_schema(&cluster, keys, at).await?;
        let before = match current {
            Schema::Known(_) if previous.is_snapshot => {
                let data = open_state(timeline, previous, previous.at, temp_dir).await?;
                Box::pin(data.while_read(read_schema(&data, keys, previous.at))).await?
            }
            Schema::Unknown => Schema::Unknown,
            _ => Schema::Absent,
        };

        let archive = open_state(timeline, previous, at, temp_dir).await?;
        let scanning = async {
            let mut collector = Collector::new(Arc::new(Schemas { before, current }));
            let mut sides = [&archive, &cluster].map(|data| Cursor::new(data.scan(compared, at)));
            while compare_next(&mut sides, &mut collector).await? {}
            Ok::<_, Failure>(collector.finish())
        };
        Box::pin(archive.while_read(scanning)).await
    };
    cluster.while_read(Box::pin(comparing)).await
}

/// `logged`: the keys that `data` has. A log of single tables lacks the schema, and cannot show whether the cluster has one.
async fn read_schema(data: &PastData, logged: &[RawRange], at: Ts) -> Result<Schema, Failure> {
    let version = tidb_keys::schema_version();
    if ranges::overlap(logged, &ranges::of_key(&version)) && data.get(&version, at).await?.is_none()
    {
        return Ok(Schema::Absent);
    }

    let databases = [tidb_keys::all_databases()];
    if ranges::within(logged, &databases[0]) != databases {
        return Ok(Schema::Unknown);
    }

    let mut scan = data.scan(&databases, at);
    let mut schema = Schema::empty();
    while let Some(entries) = scan.next().await? {
        for entry in entries {
            let [found] = entry.found;
            if let Some(value) = found.and_then(|found| found.value) {
                schema.add(&entry.key, &value);
            }
        }
    }
    Ok(schema)
}

/// Each state gets half of the memory, because both are read at once.
async fn open_state(
    timeline: &Timeline,
    origin: Origin,
    at: Ts,
    temp_dir: &Path,
) -> Result<PastData, Failure> {
    let mut env = timeline.archive().env().clone();
    env.budget = MemoryBudget::new(MIN_MEMORY.max(env.budget.limit() / 2));
    let mut own = Timeline::open(timeline.storage().clone(), env).await?;
    own.temp_dir = Some(temp_dir.to_owned());
    own.tables = timeline.tables.clone();

    let options = Options {
        temp_dir: temp_dir.to_owned(),
        cache_bytes: CACHE_BYTES,
        index_dir: None,
        access: Access::Scan,
    };
    let data = PastData::open(source(own, origin, at), Versions::Newest, options).await?;
    require_origin(data.plan(), origin)?;
    Ok(data)
}

/// Compares the smallest key that is left. Returns false if there is none.
async fn compare_next(
    [archive, cluster]: &mut [Cursor<'_>; 2],
    collector: &mut Collector,
) -> Result<bool, Failure> {
    let order = match (archive.peek().await?, cluster.peek().await?) {
        (None, None) => return Ok(false),
        (Some(_), None) => Ordering::Less,
        (None, Some(_)) => Ordering::Greater,
        (Some(logged), Some(real)) => logged.cmp(real),
    };
    let logged = archive.entries.pop_front_if(|_| order.is_le());
    let real = cluster.entries.pop_front_if(|_| order.is_ge());

    let version = |entry: Option<Entry<1>>| {
        let Entry {
            key,
            found: [found],
        } = entry?;
        Some((key, found?))
    };
    match (version(logged), version(real)) {
        (Some((key, logged)), Some((_, real))) if logged.value == real.value => {
            collector.add(&key, Comparison::Equal, None)
        }
        (Some((key, logged)), Some((_, real))) => {
            let committed = logged.committed.max(real.committed);
            collector.add(&key, Comparison::OtherValue, Some(committed))
        }
        (Some((key, _)), None) => collector.add(&key, Comparison::OnlyInArchive, None),
        (None, Some((key, real))) => {
            collector.add(&key, Comparison::OnlyInCluster, Some(real.committed))
        }
        (None, None) => {}
    }
    Ok(true)
}

/// Reads a scan one key at a time.
struct Cursor<'a> {
    scan: Scan<'a, 1>,
    entries: VecDeque<Entry<1>>,
}

impl<'a> Cursor<'a> {
    fn new(scan: Scan<'a, 1>) -> Self {
        Cursor {
            scan,
            entries: VecDeque::new(),
        }
    }

    async fn peek(&mut self) -> Result<Option<&[u8]>, Failure> {
        while self.entries.is_empty()
            && let Some(entries) = self.scan.next().await?
        {
            self.entries = entries.into();
        }
        Ok(self.entries.front().map(|entry| &entry.key[..]))
    }
}
