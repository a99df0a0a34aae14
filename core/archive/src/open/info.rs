//! What an archive says about itself, apart from its metas.

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::backup_meta::{self, BackupMetaError, LogBackupMeta, SCHEMA_VERSION};
use pitr_format::catalog::Catalog;
use pitr_format::claim::Claim;
use pitr_format::start_probe::StartProbe;
use pitr_format::{checkpoint_ts, migration, object_name, start_probe, truncate_safepoint};
use pitr_storage::{ObjectInfo, Storage, StorageError, empty_if_oversized};

use super::claim::{self, StandingClaim};
use super::suspect::{is_garbled_head, is_garbled_safepoint, is_impossible_checkpoint};
use crate::catalog;
use crate::damage::Damage;
use crate::error::ArchiveError;
use crate::fetch::{ATTEMPTS, get};
use crate::migrations::Migrations;

/// Each store has one, and a standby reads all of them for each step.
const CONCURRENT_CHECKPOINTS: usize = 16;

/// Suffix of the second object of a copy's checkpoint. Without it, the loss of the newest checkpoint would go unnoticed.
pub const CHECKPOINT_TWIN_SUFFIX: &str = ".twin";

/// The names of the truncate safepoint.
const SPELLINGS: [&str; 2] = [
    object_name::TRUNCATE_SAFEPOINT,
    object_name::TRUNCATE_SAFEPOINT_AS_DOCUMENTED,
];

/// Facts about the archive as a whole.
#[derive(Clone, Debug)]
pub struct ArchiveInfo {
    /// Where it lies.
    pub uri: String,
    /// `backupmeta`. Where it is missing or damaged, what our own objects tell of it: all but the version of the cluster.
    pub backup_meta: Option<LogBackupMeta>,
    /// Content of the truncate safepoint's object; zero if there is none.
    pub truncate_safepoint: Ts,
    /// Largest global checkpoint.
    pub log_max: Option<Ts>,
    /// What the first `log start` found in the ranges, if it looked.
    pub start_probe: Option<StartProbe>,
    /// Whether `backupmeta` was written by these libraries. BR writes more fields.
    pub has_own_head: bool,
    /// Checkpoints that are damaged.
    pub bad_checkpoints: Vec<String>,
    /// Migrations of other tools that took records out of the log, or that this version cannot read: see
    /// [`Migrations`] for what they concern.
    pub migrations: Vec<String>,
}

/// The moments to which an archive can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recoverable {
    /// The first.
    pub from: Ts,
    /// The last.
    pub to: Ts,
    /// The log holds changes only: what is older needs a full copy.
    pub needs_base: bool,
}

impl ArchiveInfo {
    /// Reads the objects at the root and the checkpoints, no `.meta`.
    pub async fn read(
        storage: &dyn Storage,
        clock: &dyn Clock,
    ) -> Result<ArchiveInfo, ArchiveError> {
        Ok(ArchiveInfo::read_all(storage, clock, None).await?.0)
    }

    /// [`ArchiveInfo::read`], with the catalog and the claim that it was read with. `store` limits the checkpoints to that of one store.
    pub(super) async fn read_all(
        storage: &dyn Storage,
        clock: &dyn Clock,
        store: Option<u64>,
    ) -> Result<(ArchiveInfo, Catalog, Option<Claim>), ArchiveError> {
        let root = Root { storage, clock };
        let (checkpoints, mut bad_checkpoints) = root.checkpoints(store).await?;
        let stored_claim = StandingClaim::read_object(storage).await?;
        // After the checkpoints, so that the catalog has every gap that began before them.
        let stored_head = root.optional(object_name::BACKUP_META).await?;
        let (stored_meta, catalog) = root.decode_head(stored_head.as_ref()).await?;
        // A head that the catalog has replaced has no version, and may belong to a log of BR.
        let has_own_head = stored_meta.as_ref().is_some_and(|meta| {
            let is_replacement = meta.cluster_version.is_empty() && catalog.start.is_some();
            !is_replacement && stored_head == Some(backup_meta::encode(meta))
        });
        let claim = claim::of(stored_claim, &catalog);

        let started = stored_meta.as_ref().map_or(Ts::ZERO, |meta| meta.start_ts);
        let reached = claim.as_ref().map_or(Ts::ZERO, |claim| {
            claim.checkpoint.max(started).max(catalog.seals.until)
        });
        let mut log_max = None;
        for (path, ts) in checkpoints {
            // The name of a copy's checkpoint repeats its value.
            let is_of_store = !path.starts_with(object_name::COPY_CHECKPOINT_PREFIX);
            if is_of_store && is_impossible_checkpoint(storage, clock, ts, reached).await? {
                bad_checkpoints.push(path);
            } else {
                log_max = log_max.max(Some(ts));
            }
        }

        let start = catalog.start.as_ref();
        let start_probe = match start.and_then(|start| start.probe.clone()) {
            None => root.start_probe().await?,
            recorded => recorded,
        };
        let backup_meta = stored_meta.or_else(|| {
            let recorded = start.map(|start| (start.cluster_id, start.start_ts));
            let claimed = || Some((claim.as_ref()?.cluster_id, start_probe.as_ref()?.start_ts));
            recorded.or_else(claimed).map(head_of)
        });
        if let Some(end) = closed_at(&catalog, claim.as_ref()) {
            log_max = log_max.min(Some(end));
        }
        // No tool writes the other spelling, and the catalog has what was there when it was made.
        let spellings = if start.is_some() {
            &SPELLINGS[..1]
        } else {
            &SPELLINGS
        };
        let safepoint = root.safepoint_in(spellings, Some(&catalog)).await?;
        let info = ArchiveInfo {
            uri: storage.uri(),
            backup_meta,
            truncate_safepoint: safepoint.max(catalog.truncated_to),
            log_max,
            start_probe,
            has_own_head,
            bad_checkpoints,
            migrations: Migrations::read(storage, clock).await?.harmful(),
        };
        Ok((info, catalog, claim))
    }

    /// Whether `backupmeta` is gone or damaged, and known all the same.
    pub fn lacks_head(&self) -> bool {
        let meta = self.backup_meta.as_ref();
        meta.is_some_and(|meta| meta.cluster_version.is_empty())
    }

    /// The earliest start of a restore: the later of the log's start and the truncate safepoint.
    pub fn log_min(&self) -> Ts {
        let start = self.backup_meta.as_ref().map_or(Ts::ZERO, |m| m.start_ts);
        start.max(self.truncate_safepoint)
    }

    /// Whether the ranges were empty when the log began, so that the log alone is everything.
    pub fn proven_empty(&self) -> bool {
        let (Some(probe), Some(meta)) = (&self.start_probe, &self.backup_meta) else {
            return false;
        };
        // After a truncation the log no longer reaches back to that beginning.
        probe.empty && probe.start_ts == meta.start_ts && self.log_min() == meta.start_ts
    }

    /// The bounds of the log; `None` without a head or a checkpoint. The [verdict](crate::verdict) also knows snapshots and gaps.
    pub fn recoverable(&self) -> Option<Recoverable> {
        self.backup_meta.as_ref()?;
        Some(Recoverable {
            from: self.log_min(),
            to: self.log_max?,
            needs_base: !self.proven_empty(),
        })
    }

    /// Returns the ranges with which the log was started, or `None` if they are not recorded and it is still empty. Without a record,
    /// a log of BR has the two ranges that BR registers, and any other log may have all keys.
    pub fn logged_ranges(&self) -> Option<Vec<(Bytes, Bytes)>> {
        if let Some(probe) = &self.start_probe {
            return Some(probe.ranges.clone());
        }
        let range = |start: &'static [u8], end: &'static [u8]| -> (Bytes, Bytes) {
            (Bytes::from_static(start), Bytes::from_static(end))
        };
        let assumed = if self.has_own_head {
            vec![range(b"", b"")]
        } else {
            vec![range(b"m", b"n"), range(b"t", b"u")]
        };
        self.log_max.is_some().then_some(assumed)
    }

    /// What a restore would miss.
    pub fn warnings(&self) -> Vec<String> {
        let mut out = Vec::new();
        if self.backup_meta.is_none() {
            out.push(
                "no `backupmeta`: the start of the log and its cluster are unknown".to_owned(),
            );
        }
        if self.lacks_head() {
            out.push(
                "`backupmeta` is missing or damaged: the start of the log and its cluster are taken from `tikv-pitr/`; \
                 `serve` or `log start` with this storage writes it again"
                    .to_owned(),
            );
        }
        if self.log_max.is_none() {
            out.push(
                "no `.ts` object: the time up to which the log is complete is unknown".to_owned(),
            );
        }
        for migration in &self.migrations {
            out.push(format!(
                "{migration}: another tool removed records from the log, or made a change that this version cannot read: \
                 a restore that needs them is refused"
            ));
        }
        let ignored = |path: &String| format!("{path} is not a valid checkpoint; ignored");
        out.extend(self.bad_checkpoints.iter().map(ignored));
        out
    }
}

/// See [`super::Archive::closed_at`]. Older versions record it only in the claim.
pub(super) fn closed_at(catalog: &Catalog, claim: Option<&Claim>) -> Option<Ts> {
    let closed = claim.filter(|claim| claim.closed);
    catalog.closed_at().or(closed.map(|claim| claim.checkpoint))
}

/// The path of a checkpoint, given that or the path of its twin.
fn original(path: &str) -> &str {
    path.strip_suffix(CHECKPOINT_TWIN_SUFFIX).unwrap_or(path)
}

/// What a lost `backupmeta` said, as far as other objects have it.
fn head_of((cluster_id, start_ts): (u64, Ts)) -> LogBackupMeta {
    LogBackupMeta {
        cluster_id,
        cluster_version: String::new(),
        start_ts,
        backup_schema_version: SCHEMA_VERSION,
    }
}

/// Objects that describe an archive as a whole.
pub(super) struct Root<'a> {
    pub(super) storage: &'a dyn Storage,
    pub(super) clock: &'a dyn Clock,
}

impl Root<'_> {
    /// The object, or `None` when it does not exist.
    async fn optional(&self, path: &str) -> Result<Option<Bytes>, StorageError> {
        match empty_if_oversized(get(self.storage, self.clock, path, ATTEMPTS).await) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(e) if e.is_not_found() => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// `backupmeta`, and the catalog of its log. A damaged object counts as missing if the catalog can stand in for it, and a catalog
    /// that an earlier log has left in the storage counts as none.
    pub(super) async fn head(&self) -> Result<(Option<LogBackupMeta>, Catalog), ArchiveError> {
        let stored = self.optional(object_name::BACKUP_META).await?;
        self.decode_head(stored.as_ref()).await
    }

    async fn decode_head(
        &self,
        stored: Option<&Bytes>,
    ) -> Result<(Option<LogBackupMeta>, Catalog), ArchiveError> {
        let path = object_name::BACKUP_META;
        let decoded = stored.map(|bytes| backup_meta::decode(bytes)).transpose();
        if let Err(error @ BackupMetaError::Snapshot { .. }) = decoded {
            let uri = self.storage.uri();
            return Err(ArchiveError::NotALog { uri, error });
        }

        let found = catalog::read(self.storage, self.clock).await?.catalog;
        let (meta, start) = match (decoded, &found.start) {
            (Ok(Some(meta)), Some(start)) => (meta, start),
            (Ok(meta), _) => return Ok((meta, found)),
            (Err(BackupMetaError::Damaged(_)), Some(_)) => return Ok((None, found)),
            (Err(error), _) => return Err(Damage::new(path, error).into()),
        };
        if (meta.cluster_id, meta.start_ts) == (start.cluster_id, start.start_ts) {
            return Ok((Some(meta), found));
        }

        let probed = match self.start_probe().await {
            Err(ArchiveError::Damage(_)) => None,
            read => read?.map(|probe| probe.start_ts),
        };
        let is_new_log = meta.start_ts != start.start_ts && probed == Some(meta.start_ts);
        if !is_new_log && is_garbled_head(&meta, start) {
            return Ok((None, found));
        }
        if is_new_log || start.probe.is_none() {
            return Ok((Some(meta), Catalog::default()));
        }

        let what = format!(
            "it names the cluster {} and the start {}, the catalog names {} and {}. If the object is damaged, delete it; if another tool \
             began a new log here, delete `tikv-pitr/`",
            meta.cluster_id, meta.start_ts, start.cluster_id, start.start_ts
        );
        Err(Damage::new(path, what).into())
    }

    /// The checkpoints with their paths, and the objects that cannot be decoded.
    async fn checkpoints(
        &self,
        store: Option<u64>,
    ) -> Result<(Vec<(String, Ts)>, Vec<String>), StorageError> {
        let (mut found, mut bad, mut archived) = (Vec::new(), Vec::new(), None);
        let own = store.map(object_name::checkpoint_path);
        let prefix = own.as_deref().unwrap_or(object_name::CHECKPOINT_DIR);
        let mut listed = self.storage.list(prefix).await?;
        listed.retain(|object| original(&object.path).ends_with(object_name::CHECKPOINT_SUFFIX));
        let mut has_copy_checkpoint = false;
        // A copy in a bucket that forbids deletions has thousands, so those are read only until one is valid.
        let read_ahead = |object: ObjectInfo| async move {
            if object.path.starts_with(object_name::COPY_CHECKPOINT_PREFIX) {
                return (None, object);
            }
            (Some(self.optional(&object.path).await), object)
        };
        let mut objects = stream::iter(listed.into_iter().rev())
            .map(read_ahead)
            .buffered(CONCURRENT_CHECKPOINTS);
        while let Some((of_store, object)) = objects.next().await {
            let is_of_copy = of_store.is_none();
            if is_of_copy && has_copy_checkpoint {
                continue;
            }
            let read = match of_store {
                Some(read) => read,
                None => self.optional(&object.path).await,
            };
            // Its writer may replace or remove it meanwhile.
            let bytes = match read {
                Ok(Some(bytes)) => bytes,
                Ok(None) => continue,
                // That of a store that left long ago. Those that were written since reach as far.
                Err(error) if error.is_archived() => {
                    archived = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            match checkpoint_ts::decode(&bytes) {
                Ok(ts)
                    if !is_of_copy
                        || original(&object.path) == object_name::copy_checkpoint_path(ts) =>
                {
                    found.push((object.path, ts));
                    has_copy_checkpoint |= is_of_copy;
                }
                _ => bad.insert(0, object.path),
            }
        }
        match archived {
            Some(error) if found.is_empty() => Err(error),
            _ => Ok((found, bad)),
        }
    }

    /// The checkpoint that BR's replication service has confirmed, if the bucket is replicated.
    pub(super) async fn replicated_checkpoint(&self) -> Result<Option<Ts>, ArchiveError> {
        let path = object_name::REPLICATION_STATE;
        let bytes = match self.optional(path).await {
            // A policy may name only the folders that earlier versions read.
            Err(error) if error.kind == pitr_storage::StorageErrorKind::PermissionDenied => None,
            read => read?,
        };
        let decoded = bytes
            .map(|bytes| checkpoint_ts::decode_replicated(&bytes))
            .transpose();
        let damaged = |error| {
            Damage::new(
                path,
                format!(
                    "{error}; without it, the time up to which the replica is complete is unknown"
                ),
            )
        };
        Ok(decoded.map_err(damaged)?)
    }

    pub(super) async fn safepoint(&self) -> Result<Ts, ArchiveError> {
        self.safepoint_in(&SPELLINGS, None).await
    }

    /// A damaged object counts as missing if the archive has a catalog, which is read unless it is `known`.
    async fn safepoint_in(
        &self,
        spellings: &[&str],
        known: Option<&Catalog>,
    ) -> Result<Ts, ArchiveError> {
        let truncation = |catalog: &Catalog| catalog.start.as_ref().map(|_| catalog.truncated_to);
        let mut max = Ts::ZERO;
        for &path in spellings {
            let Some(bytes) = self.optional(path).await? else {
                continue;
            };
            let recorded = match known {
                Some(catalog) => truncation(catalog),
                None => truncation(&catalog::read(self.storage, self.clock).await?.catalog),
            };
            match (truncate_safepoint::decode(&bytes), recorded) {
                (Ok(_), Some(recorded)) if is_garbled_safepoint(&bytes, recorded) => {}
                (Ok(safepoint), _) => max = max.max(safepoint),
                (Err(_), Some(_)) => {}
                (Err(error), None) => return Err(Damage::new(path, error).into()),
            }
        }
        // `br log truncate --clean-up-compactions` writes it only there. A damaged one is refused when the log is planned.
        if let Some(bytes) = self.optional(migration::BASE).await? {
            if let Ok(effects) = migration::read(migration::BASE, &bytes) {
                max = max.max(effects.truncated_to);
            }
        }
        Ok(max)
    }

    async fn start_probe(&self) -> Result<Option<StartProbe>, ArchiveError> {
        let path = object_name::START_PROBE;
        let Some(bytes) = self.optional(path).await? else {
            return Ok(None);
        };
        Ok(Some(
            start_probe::decode(&bytes).map_err(|e| Damage::new(path, e))?,
        ))
    }
}
