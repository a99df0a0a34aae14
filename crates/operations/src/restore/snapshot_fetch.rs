//! The stores of a target fetch the files of a snapshot themselves, so that this process sends only what the log adds.

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};
use pitr_cluster::import::ImportClient;
use pitr_cluster::pd::Region;
use pitr_format::{Cf, Class, EncodedRange};
use pitr_proto::backup::File;
use pitr_proto::import_sstpb::{Range, SstMeta};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::target::TargetError;

use super::store_access::{Probe, StoreAccess, sst_meta};
use crate::cluster::Cluster;

/// Files that the stores of a region fetch at a time.
const FILES_AT_A_TIME: usize = 4;

/// A snapshot that the stores can be asked to fetch.
pub struct SnapshotFetch<'a> {
    /// How they reach it.
    pub access: StoreAccess,
    /// The target.
    pub cluster: &'a Cluster,
    /// Its stores.
    pub import: ImportClient,
}

impl SnapshotFetch<'_> {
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
        let fetched = files
            .iter()
            .map(|file| self.fetch_file(region, keys, snapshot, file));
        let fetched: Vec<_> = fetched.collect();
        let fetched = futures::stream::iter(fetched).buffered(FILES_AT_A_TIME);
        fetched
            .try_filter_map(async |meta| Ok(meta))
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
        let peers = region.meta.peers.iter().map(|peer| {
            let request = self.access.request(&name, meta.clone(), snapshot.ts);
            self.import.download(peer.store_id, request)
        });
        let taken = try_join_all(peers)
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
