//! The stores of a target fetch the files of a snapshot themselves, so that this process sends only what the log adds.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::fetch::ATTEMPTS;
use pitr_cluster::import::ImportClient;
use pitr_cluster::pd::Region;
use pitr_env::SystemClock;
use pitr_failure::{Failure, chain};
use pitr_format::{Cf, Class, EncodedRange};
use pitr_proto::backup::File;
use pitr_proto::import_sstpb::{DownloadRequest, Range, SstMeta};
use pitr_proto::metapb;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::target::TargetError;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::tikv_version::table::NO_DOWNLOAD_REWRITE;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::checks::region_of_each_store;
use super::fetch_failures::{FetchFailures, cannot_fetch};
use super::stalls::Stalls;
use super::store_access::{Probe, StoreAccess, sst_meta};

/// Files that the stores of a region fetch at a time.
const FILES_AT_A_TIME: usize = 4;

/// Smaller files are rewritten by the stores, which costs less than a request for their properties.
const MIN_UNCHANGED_FILE_BYTES: u64 = 1 << 20;

/// How a store with the partitioned engine refuses a download for a region that it lacks.
const NO_REPLICA: &str = "not a replica of this store";

/// A snapshot that the stores can be asked to fetch.
pub struct SnapshotFetch<'a> {
    access: StoreAccess,
    cluster: &'a Cluster,
    import: ImportClient,
    rewrites_files: bool,
    /// Whether every store obeys a request to rewrite a file.
    can_rewrite: OnceCell<bool>,
    failures: Mutex<FetchFailures>,
    stalls: Arc<Stalls>,
    /// The results of [`SnapshotFetch::prefetch`] that were not used yet, by the name of the file and the first key.
    prefetched: Mutex<HashMap<(String, Bytes), Prefetched>>,
}

struct Prefetched {
    region: metapb::Region,
    keys: EncodedRange,
    file: Option<SstMeta>,
}

impl Prefetched {
    fn is_for(&self, region: &Region, keys: &EncodedRange) -> bool {
        self.region == region.meta && self.keys == *keys
    }
}

impl<'a> SnapshotFetch<'a> {
    /// `access`: how the stores of `cluster` reach the storage of `snapshot`.
    pub(super) fn new(
        access: StoreAccess,
        snapshot: &Base,
        cluster: &'a Cluster,
        import: ImportClient,
        stalls: Arc<Stalls>,
    ) -> Self {
        SnapshotFetch {
            access: access.for_snapshot(snapshot),
            cluster,
            import,
            rewrites_files: false,
            can_rewrite: OnceCell::new(),
            failures: Mutex::default(),
            stalls,
            prefetched: Mutex::default(),
        }
    }

    /// Makes the stores rewrite every file, which adds the bloom filters that a snapshot from the archive lacks.
    pub(super) fn rewriting_files(mut self, rewrites_files: bool) -> Self {
        self.rewrites_files = rewrites_files;
        self
    }

    /// Whether every store of these ranges can read the snapshot. If one cannot, the log says why.
    pub async fn is_possible(&self, snapshot: &Base, ranges: &[EncodedRange]) -> bool {
        let of_writes = snapshot
            .files
            .iter()
            .filter(|file| Cf::parse(&file.cf) == Some(Cf::Write));
        let Some(smallest) = of_writes.min_by_key(|file| file.size) else {
            return false;
        };
        let name = snapshot.path_of(smallest);
        let probe = Probe {
            name: &name,
            length: smallest.size,
            cf: Cf::Write,
            iv: smallest.cipher_iv.clone(),
        };
        let why = match self.probe_stores(ranges, probe).await {
            Ok(None) => return true,
            Ok(Some(why)) => why,
            Err(failure) => failure.one_line(),
        };
        tracing::warn!(
            why,
            "the files of the snapshot are uploaded to the stores, because the stores cannot fetch them"
        );
        false
    }

    /// Returns why a store with a replica of these ranges cannot read the object. Other stores are probed too, since they get replicas
    /// when the regions are spread; those that fail get uploads.
    async fn probe_stores(
        &self,
        ranges: &[EncodedRange],
        probe: Probe<'_>,
    ) -> Result<Option<String>, Failure> {
        let with_replicas = region_of_each_store(self.cluster, ranges).await?;
        let mut regions = with_replicas.clone();
        // Only the experimental partitioned engine looks up the region of a download.
        if let Some(region) = with_replicas.values().next() {
            for store in self.cluster.tikv_stores().await? {
                regions.entry(store.id).or_insert_with(|| region.clone());
            }
        }

        let mut refusals = self.access.refusals(&self.import, regions, probe).await;
        let refusal = with_replicas.keys().find_map(|id| refusals.remove(id));
        if refusal.is_none() {
            refusals.retain(|_, why| !why.contains(NO_REPLICA));
            for (store_id, why) in refusals {
                self.failures.lock().exclude_store(store_id);
                self.warn_of_uploads(store_id, &why);
            }
        }
        Ok(refusal)
    }

    /// Returns whether the URL of the snapshot names the same objects for every store as for this process.
    pub async fn reaches_same_objects(&self) -> bool {
        let stores = self.cluster.tikv_stores().await;
        stores.is_ok_and(|stores| self.access.is_same_for(&stores))
    }

    /// Returns whether these files must be uploaded to the region instead.
    pub fn needs_upload(&self, region: &Region, files: &[&File]) -> bool {
        let failures = self.failures.lock();
        let mut peers = region.meta.peers.iter();
        peers.any(|peer| {
            files
                .iter()
                .any(|file| failures.excludes(peer.store_id, &file.name))
        })
    }

    fn warn_of_uploads(&self, store_id: u64, why: &str) {
        let subject = format!("store {store_id} cannot fetch the snapshot");
        let warning = format!(
            "{subject} ({why}): its files are uploaded instead, which is slow. Give the store access to the storage, or use `--send-snapshot`"
        );
        self.stalls.warn_once(subject, warning);
    }

    /// Makes every peer of the region fetch what the files have of `keys`. Returns the files that can be ingested then.
    pub async fn fetch(
        &self,
        region: &Region,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<Vec<SstMeta>, TargetError> {
        let mut fetching = Vec::new();
        for file in files {
            let prefetched = self
                .prefetched
                .lock()
                .remove(&(file.name.clone(), keys.start.clone()));
            fetching.push(async move {
                match prefetched {
                    Some(done) if done.is_for(region, keys) => Ok(done.file),
                    _ => self.fetch_file(region, keys, snapshot, file).await,
                }
            });
        }
        let fetched = futures::stream::iter(fetching).buffered(FILES_AT_A_TIME);
        fetched
            .try_filter_map(async |meta| Ok(meta))
            .try_collect()
            .await
    }

    /// Does the work of the same [`SnapshotFetch::fetch`] ahead of time, unless it is done.
    pub async fn prefetch(
        &self,
        region: &Region,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let mut fetching = Vec::new();
        for file in files {
            let id = (file.name.clone(), keys.start.clone());
            if self
                .prefetched
                .lock()
                .get(&id)
                .is_some_and(|done| done.is_for(region, keys))
            {
                continue;
            }
            fetching.push(async move {
                let done = Prefetched {
                    file: self.fetch_file(region, keys, snapshot, file).await?,
                    region: region.meta.clone(),
                    keys: keys.clone(),
                };
                self.prefetched.lock().insert(id, done);
                Ok(())
            });
        }
        futures::stream::iter(fetching)
            .buffer_unordered(FILES_AT_A_TIME)
            .try_collect()
            .await
    }

    /// `None` if the file has no record of these keys.
    async fn fetch_file(
        &self,
        region: &Region,
        keys: &EncodedRange,
        snapshot: &Base,
        file: &File,
    ) -> Result<Option<SstMeta>, TargetError> {
        let name = snapshot.path_of(file);
        let meta = SstMeta {
            range: Some(Range {
                start: keys.start.clone(),
                end: keys.end.clone(),
            }),
            end_key_exclusive: true,
            cipher_iv: file.cipher_iv.clone(),
            ..sst_meta(&region.meta, &file.cf, file.size)
        };
        let request = if self.is_ingested_unchanged(snapshot, file).await? {
            self.access.request_as_is(&name, meta.clone())
        } else {
            self.access.request(&name, meta.clone(), snapshot.ts)
        };
        let peers = region.meta.peers.iter();
        let downloads = peers.map(|peer| self.download(peer.store_id, file, request.clone()));
        let taken = try_join_all(downloads).await?;
        let range = taken.first().cloned().flatten();
        if taken.iter().any(|other| *other != range) {
            let what = format!(
                "the peers of region {} read different keys from {name}",
                region.meta.id
            );
            return Err(TargetError::new(Class::Permanent, what));
        }
        Ok(range.map(|range| SstMeta {
            range: Some(range),
            end_key_exclusive: false,
            ..meta
        }))
    }

    async fn download(
        &self,
        store_id: u64,
        file: &File,
        request: DownloadRequest,
    ) -> Result<Option<Range>, TargetError> {
        let began = Instant::now();
        let error = match self.import.download(store_id, request).await {
            Ok(range) => {
                self.failures.lock().record_success(store_id);
                return Ok(range);
            }
            Err(error) => error,
        };
        let mut refusal = self.access.refused(&error);
        if cannot_fetch(&error, began.elapsed()) {
            let mut failures = self.failures.lock();
            failures.record_failure(store_id, &file.name, began.elapsed());
            if failures.excludes(store_id, &file.name) {
                self.warn_of_uploads(store_id, &refusal.message);
                refusal.class = Class::Refresh;
            }
        }
        Err(refusal)
    }

    /// Rewriting a file costs a store many times as much as verifying it. But its verification does not cover the global sequence number,
    /// and it panics if it cannot ingest a file, so that part is checked here. Fails if no store may get the file.
    async fn is_ingested_unchanged(
        &self,
        snapshot: &Base,
        file: &File,
    ) -> Result<bool, TargetError> {
        let can_rewrite = self.can_rewrite().await?;
        let prefers_rewrite = self.rewrites_files || file.size < MIN_UNCHANGED_FILE_BYTES;
        if can_rewrite && prefers_rewrite {
            return Ok(false);
        }

        let (object, clock) = (snapshot.object_of(file), SystemClock::new());
        let checked = object.check_properties(snapshot.storage.as_ref(), &clock, ATTEMPTS);
        let Err(error) = checked.await else {
            return Ok(!prefers_rewrite);
        };
        if can_rewrite {
            tracing::debug!(%error, "the stores rewrite the file");
            return Ok(false);
        }
        self.failures.lock().exclude_file(&file.name);
        Err(TargetError::new(Class::Refresh, chain(&error)))
    }

    async fn can_rewrite(&self) -> Result<bool, TargetError> {
        let ask = async || {
            let listed = self.cluster.tikv_stores().await;
            let stores = listed.map_err(|error| TargetError::new(error.class(), chain(&error)))?;
            let ignores = |store: &metapb::Store| NO_DOWNLOAD_REWRITE.affects(&store.version);
            Ok(!stores.iter().any(ignores))
        };
        self.can_rewrite.get_or_try_init(ask).await.copied()
    }
}
