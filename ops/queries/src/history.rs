//! Every version of a key that an archive knows, the newest first.

use pitr_catalog::{Timeline, When};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::time::Shown;
use pitr_reader::{Begin, KeySelection, LogSource, Purpose, Trust, Warning};
use pitr_recovery_window::ArchiveFacts;
use pitr_restore_worker::browse::{BrowseError, versions_of};
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::Versions;

use super::scan::{Found, read_engine};
use super::{Options, PastData};

/// Versions that are read at a time,
const VERSIONS: usize = 1_000;
/// unless they have more bytes.
const BYTES: usize = 4 << 20;

/// See the module.
pub struct History {
    data: PastData,
    key: Vec<u8>,
    /// What the oldest snapshot has: it may be older than the log.
    oldest: Option<Found>,
    /// The newest version that was not read yet; `None` when all of the log were.
    next: Option<Ts>,
}

impl History {
    /// Finds where the versions of a key are. `source` is the whole log, and may name a snapshot that lies elsewhere.
    pub async fn open(
        mut source: LogSource,
        key: &[u8],
        options: Options,
    ) -> Result<Self, Failure> {
        let options = options.with_access(super::Access::Lookups);
        source.keys = KeySelection::key(key);
        // Each version is shown with its time, so those of two volumes are not mixed up.
        source.policy.ignores_volumes = true;
        let is_long_term = source.is_before_log().await?;
        let snapshot = match &source.policy.begin {
            _ if is_long_term => None,
            Begin::Given(base) => Some(base.ts),
            Begin::External(backup) => Some(backup.ts()),
            _ => oldest_snapshot(&source.timeline).await?,
        };
        let mut oldest = None;
        if let Some(at) = snapshot {
            let mut source = LogSource {
                when: When::at(at),
                ..source.clone()
            };
            if !matches!(source.policy.begin, Begin::Given(_) | Begin::External(_)) {
                source.policy.begin = Begin::Preferred(at);
            }
            let data = PastData::open(source, Versions::All, options.clone()).await?;
            oldest = data.while_read(data.get(key, at)).await?;
        }
        if !is_long_term {
            source.policy.begin = Begin::LogOnly;
        }
        let data = PastData::open(source, Versions::All, options).await?;
        Ok(History {
            next: Some(data.plan().restored),
            data,
            key: key.to_vec(),
            oldest,
        })
    }

    /// What its user has to know. That the log holds changes only is the nature of a history.
    pub fn warnings(&self) -> Vec<Warning> {
        let all = self.data.plan().warnings().into_iter();
        all.filter(|warning| !matches!(warning, Warning::ChangesOnly(_)))
            .collect()
    }

    /// The verdict on the whole log, in which a version may be missing although later snapshots are exact.
    pub fn trust(&self) -> Trust {
        self.data.plan().trust(Purpose::Keys)
    }

    /// Whether it is read from a long-term state, which has at most one version.
    pub fn is_long_term(&self) -> bool {
        self.data.plan().long_term().is_some()
    }

    /// The next versions; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Found>>, Failure> {
        let Some(until) = self.next else {
            return Ok(None);
        };
        let (key, engine) = (self.key.clone(), self.data.engine.clone());
        let read = async {
            let encoded = pitr_format::EncodedKey::encode(&key).into_bytes();
            let _reading = self.data.cache.read(&encoded).await?;
            read_engine(&self.data.plan().env, move || {
                read_versions(&engine, &key, until)
            })
            .await
        };
        let (mut found, next) = self.data.while_read(read).await?;
        self.next = next;
        if next.is_none() {
            let last = found.last().map_or(until.next(), |last| last.committed);
            found.extend(self.oldest.take().filter(|oldest| oldest.committed < last));
        }
        Ok(Some(found))
    }
}

/// The time of the oldest usable snapshot, else of a damaged one, whose read then fails: leaving it out could hide the only version.
/// `None` if the log has everything since the first write.
async fn oldest_snapshot(timeline: &Timeline) -> Result<Option<Ts>, Failure> {
    if timeline.info().proven_empty() {
        return Ok(None);
    }
    let facts = ArchiveFacts::read(timeline).await?;
    let damaged = facts.damaged_snapshots.first().map(|snapshot| &snapshot.at);
    Ok(facts.snapshots.first().or(damaged).map(Shown::ts))
}

/// Some versions up to a moment, and the newest that is left.
fn read_versions(
    engine: &RocksEngine,
    key: &[u8],
    until: Ts,
) -> Result<(Vec<Found>, Option<Ts>), BrowseError> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for version in versions_of(engine, key, until) {
        let version = version?;
        if found.len() >= VERSIONS || bytes >= BYTES {
            return Ok((found, Some(version.committed)));
        }
        let read = Found::read(engine, key, &version)?;
        bytes += read.value.as_ref().map_or(0, Vec::len);
        found.push(read);
    }
    Ok((found, None))
}
