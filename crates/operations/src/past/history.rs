//! Every version of a key that an archive knows, the newest first.

use pitr_archive::Archive;
use pitr_format::Ts;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::browse::{BrowseError, value_of, versions_of};
use pitr_restore_worker::engine::rocks::RocksEngine;
use pitr_restore_worker::restore::Versions;

use super::scan::{Found, read_engine};
use super::{Options, PastData, Selection};
use crate::base;
use crate::failure::Failure;
use crate::ranges::RawRange;
use crate::restore::plan::{LogSource, RestorePlan};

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
        source: LogSource,
        key: &[u8],
        options: impl Fn() -> Options,
    ) -> Result<Self, Failure> {
        let range = (key.to_vec().into(), [key, &[0]].concat().into());
        let snapshot = match &source.base {
            Some(base) => Some(base.clone()),
            None => oldest_snapshot(&source.archive).await?,
        };
        let oldest = match snapshot {
            Some(base) => read_snapshot(base, &source.archive, key, &range, options()).await?,
            None => None,
        };
        let source = LogSource {
            base: None,
            log_only: true,
            keys: vec![range],
            ..source
        };
        let data = PastData::open(source, Versions::All, options()).await?;
        Ok(History {
            next: Some(data.plan().restored),
            data,
            key: key.to_vec(),
            oldest,
        })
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
            read_engine(&self.data.plan.env, move || {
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

/// `None` if the log has everything since the first write.
async fn oldest_snapshot(archive: &Archive) -> Result<Option<Base>, Failure> {
    if archive.info.proven_empty() {
        return Ok(None);
    }
    let snapshots = base::list(archive.storage()).await?;
    match snapshots.first() {
        Some((_, folder)) => Ok(Some(base::open(archive.storage(), folder).await?)),
        None => Ok(None),
    }
}

async fn read_snapshot(
    base: Base,
    archive: &Archive,
    key: &[u8],
    range: &RawRange,
    options: Options,
) -> Result<Option<Found>, Failure> {
    let at = base.ts;
    let plan = RestorePlan::of_snapshot(base, archive.env().clone())
        .await?
        .narrowed_to(std::slice::from_ref(range));
    let data = Selection::of(plan, Versions::All, options)
        .await?
        .into_own_engine()?;
    data.while_read(data.get(key, at)).await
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
        let value = value_of(engine, key, &version)?;
        bytes += value.as_ref().map_or(0, Vec::len);
        found.push(Found {
            committed: version.committed,
            value,
        });
    }
    Ok((found, None))
}
