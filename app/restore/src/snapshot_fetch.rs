//! The stores of a target fetch the files of a snapshot themselves, so that this process sends only what the log adds.

use std::collections::HashMap;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use pitr_archive::fetch::ATTEMPTS;
use pitr_cluster::import::ImportClient;
use pitr_cluster::pd::Region;
use pitr_env::SystemClock;
use pitr_format::{Cf, Class, EncodedRange};
use pitr_foundation::cluster::Cluster;
use pitr_proto::backup::File;
use pitr_proto::import_sstpb::{Range, SstMeta};
use pitr_proto::metapb;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::target::TargetError;

use super::store_access::{Probe, StoreAccess, sst_meta};

/// Files that the stores of a region fetch at a time.
const FILES_AT_A_TIME: usize = 4;

/// Smaller files are rewritten by the stores, which costs less than a request for their properties.
const MIN_UNCHANGED_FILE_BYTES: u64 = 1 << 20;

/// A snapshot that the stores can be asked to fetch.
pub struct SnapshotFetch<'a> {
    access: StoreAccess,
    cluster: &'a Cluster,
    import: ImportClient,
    rewrites_files: bool,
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
    ) -> Self {
        SnapshotFetch {
            access: access.for_snapshot(snapshot),
            cluster,
            import,
            rewrites_files: false,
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
        let asked = self
            .access
            .refusal(self.cluster, &self.import, ranges, probe);
        let why = match asked.await {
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
        let request = if !self.rewrites_files && can_ingest_unchanged(snapshot, file).await {
            self.access.request_as_is(&name, meta.clone())
        } else {
            self.access.request(&name, meta.clone(), snapshot.ts)
        };
        let peers = region.meta.peers.iter();
        let downloads = peers.map(|peer| self.import.download(peer.store_id, request.clone()));
        let taken = try_join_all(downloads)
            .await
            .map_err(|error| self.access.refused(&error))?;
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
}

/// Rewriting a file costs a store many times as much as verifying it. But its verification does not cover the global sequence number, and
/// it panics if it cannot ingest a file, so that part is checked here.
async fn can_ingest_unchanged(snapshot: &Base, file: &File) -> bool {
    if file.size < MIN_UNCHANGED_FILE_BYTES {
        return false;
    }
    let (object, clock) = (snapshot.object_of(file), SystemClock::new());
    let checked = object
        .check_properties(snapshot.storage.as_ref(), &clock, ATTEMPTS)
        .await;
    checked
        .inspect_err(|error| tracing::debug!(%error, "the stores rewrite the file"))
        .is_ok()
}
