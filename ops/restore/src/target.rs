//! A running cluster as the target of a restore: regions from PD, files to every peer of their
//! region (sent, or by way of [`super::staging`]), then one ingest through the leader.
//!
//! Before the first file its regions are divided and spread over the stores ([`super::spread_regions`]), and it is looked at once
//! more. Before each ingest the restore makes sure that nothing else is imported.
//!
//! Each attempt uploads under new names, because a store refuses a file that it has; what an
//! attempt left behind is dropped by the store. Ingesting the same records twice is harmless.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use pitr_cluster::import::{ImportClient, ImportError};
use pitr_cluster::pd::Region;
use pitr_failure::restore::target_error;
use pitr_failure::{Failure, chain};
use pitr_format::key_version::KeyVersion;
use pitr_format::{Class, EncodedRange};
use pitr_proto::backup::File;
use pitr_proto::import_sstpb::{Range, SstMeta};
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::SstFile;
use pitr_restore_worker::target::{Target, TargetError, TargetReader, TargetRegion, VersionInput};
use pitr_tikv::cluster::Cluster;
use tokio::io::AsyncReadExt;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout};

use super::cluster_reader::ClusterReader;
use super::registration::Registration;
use super::scheduling::PausedScheduling;
use super::snapshot_fetch::SnapshotFetch;
use super::spread_regions::Spreader;
use super::staging::{Staged, unreadable};
use super::stalls::{RETRY_INTERVAL, Stalls, TARGET_TIMEOUT};
use super::store_access::sst_meta;
use super::workers::connection::Connection;
use super::{balance, checks, transactions};
use crate::store_errors;

/// Files of a snapshot that are ingested together. Small regions have small ones.
const FILES_OF_AN_INGEST: usize = 32;
/// Partitions that keep one store busy while it fetches some and reads others back.
const PARTITIONS_PER_STORE: usize = 4;
/// Bytes read at a time for the checksum.
const BLOCK: usize = 1 << 20;
/// The restore has ended, so nobody waits long for this.
const SPREAD_LEADERS_WITHIN: Duration = Duration::from_secs(10);

/// How files reach the stores. By default, all of them are sent and ingested.
#[derive(Default)]
pub struct TargetOptions<'a> {
    /// For all files that are made here; `None` = they are sent to the stores.
    pub(super) staged: Option<&'a Staged<'a>>,
    /// For those of the snapshot with which the restore begins; `None` = what was read of it is written here.
    pub(super) snapshot: Option<SnapshotFetch<'a>>,
    /// Lets the engine confirm partitions by their changes, where that is sound.
    pub(super) confirms_changes: bool,
    /// Writes the keys in transactions, and ingests nothing.
    pub(super) writes_transactions: bool,
    /// Lets enough partitions be in progress for so many stores.
    pub(super) stores: usize,
    /// The warnings are shared with the rest of the restore, so that none is repeated.
    pub(super) stalls: Arc<Stalls>,
    /// Set in a worker. Its command has prepared the regions, and allows the first write.
    pub(super) command: Option<&'a Connection>,
}

/// Restores into a cluster.
pub struct ClusterTarget<'a> {
    cluster: &'a Cluster,
    import: ImportClient,
    registration: &'a Registration,
    options: TargetOptions<'a>,
    reader: ClusterReader<'a>,
    spreader: Spreader<'a>,
    looked_at: OnceCell<()>,
    scheduling: OnceCell<PausedScheduling>,
    has_prepared: AtomicBool,
    can_fetch: OnceCell<bool>,
}

impl<'a> ClusterTarget<'a> {
    /// The cluster as a target of a registered restore.
    pub fn new(
        cluster: &'a Cluster,
        registration: &'a Registration,
        import: ImportClient,
        options: TargetOptions<'a>,
    ) -> Self {
        ClusterTarget {
            cluster,
            import,
            registration,
            options,
            reader: ClusterReader(cluster),
            spreader: Spreader::new(cluster),
            looked_at: OnceCell::new(),
            scheduling: OnceCell::new(),
            has_prepared: AtomicBool::new(false),
            can_fetch: OnceCell::new(),
        }
    }

    /// Lets PD move the regions again. If the restore is complete, their leaders are spread evenly first: partitions that were
    /// divided later have added regions.
    pub async fn end(self, is_complete: bool) {
        if is_complete && self.scheduling.initialized() {
            let moved = balance::leaders(self.cluster, self.registration.ranges());
            if !matches!(timeout(SPREAD_LEADERS_WITHIN, moved).await, Ok(Ok(_))) {
                tracing::debug!("PD spreads the leaders of the restored regions by itself");
            }
        }
        if let Some(scheduling) = self.scheduling.into_inner() {
            scheduling.resume().await;
        }
    }

    /// Looks at the target as it is now, once.
    async fn look(&self) -> Result<(), Failure> {
        let look = async || {
            self.registration.confirm().await?;
            self.registration.refuse_changed_volume().await?;
            checks::empty(self.cluster, self.registration.ranges_to_be_empty()).await
        };
        self.looked_at.get_or_try_init(look).await.copied()
    }

    async fn watch<T, Call: Future<Output = Result<T, TargetError>>>(
        &self,
        start: &Bytes,
        call: impl Fn() -> Call,
    ) -> Result<T, TargetError> {
        self.options.stalls.watch(self.cluster, start, call).await
    }

    /// Like [`ClusterTarget::watch`]. The engine of a worker has few attempts, so that others take over soon if it loses the storage.
    /// An outage of the target affects all workers, so it must not use up those attempts.
    async fn outlast_outage<T, Call: Future<Output = Result<T, TargetError>>>(
        &self,
        start: &Bytes,
        call: impl Fn() -> Call,
    ) -> Result<T, TargetError> {
        let deadline = Instant::now() + TARGET_TIMEOUT;
        loop {
            match self.watch(start, &call).await {
                Err(mut error) if error.class == Class::Retry && self.options.command.is_some() => {
                    if Instant::now() >= deadline {
                        error.class = Class::Permanent;
                        return Err(error);
                    }
                    tracing::debug!(target: "restore_retries", %error, "retrying a call to the target");
                    sleep(error.wait.unwrap_or(RETRY_INTERVAL)).await;
                }
                result => return result,
            }
        }
    }

    async fn wait_for_command(&self) {
        if let Some(command) = self.options.command {
            command.wait_for_permission().await;
        }
    }

    async fn regions_in(&self, range: &EncodedRange) -> Result<Vec<Region>, TargetError> {
        let found = self.cluster.pd.regions_in(range).await;
        let (regions, missing) =
            found.map_err(|error| TargetError::new(error.class(), chain(&error)))?;
        if let Some(missing) = missing {
            let what = format!("PD currently has no region for {missing:?}");
            return Err(TargetError::new(Class::Retry, what));
        }
        Ok(regions)
    }

    /// A region as it was told before, if it still is so: files take longer than a question.
    async fn unchanged<'r>(&self, region: &'r TargetRegion) -> Result<&'r Region, TargetError> {
        let Some(region) = region.handle.downcast_ref::<Region>() else {
            return Err(TargetError::new(
                Class::Permanent,
                "a region of another target",
            ));
        };
        if let Ok(now) = self.cluster.pd.region_of(&region.meta.start_key).await
            && now.meta.region_epoch != region.meta.region_epoch
        {
            let what = format!("region {} has changed", region.meta.id);
            return Err(TargetError::new(Class::Refresh, what));
        }
        Ok(region)
    }

    pub(super) async fn may_write(&self) -> Result<(), TargetError> {
        let may_write = self.registration.may_write().await;
        may_write.map_err(|failure| target_error(&failure))
    }

    async fn multi_ingest(&self, region: &Region, metas: Vec<SstMeta>) -> Result<(), TargetError> {
        self.may_write().await?;
        self.import
            .multi_ingest(region, metas)
            .await
            .map_err(refused)
    }

    async fn ingest_once(
        &self,
        region: &TargetRegion,
        ssts: &[SstFile],
    ) -> Result<(), TargetError> {
        let region = self.unchanged(region).await?;
        let mut metas = Vec::with_capacity(ssts.len());
        for file in ssts {
            metas.push(self.bring(region, file).await?);
        }
        self.multi_ingest(region, metas).await
    }

    async fn bring(&self, region: &Region, file: &SstFile) -> Result<SstMeta, TargetError> {
        let meta = describe(region, file).await?;
        if let Some(staged) = self.options.staged.filter(|staged| staged.reaches(region)) {
            staged.bring(region, file, &meta).await?;
            return Ok(meta);
        }
        for peer in &region.meta.peers {
            let content = tokio::fs::File::open(&file.path)
                .await
                .map_err(|e| unreadable(&file.path, &e))?;
            let sent = self
                .import
                .upload(peer.store_id, meta.clone(), content)
                .await;
            sent.map_err(refused)?;
        }
        Ok(meta)
    }
}

#[async_trait]
impl Target for ClusterTarget<'_> {
    async fn prepare(&self, starts: &[Bytes]) -> Result<(), TargetError> {
        if self.options.command.is_some() {
            // The first call is for the bounds of all partitions. Later ones divide one partition.
            if self.has_prepared.swap(true, Relaxed) {
                self.spreader.prepare(starts, &[], &[]).await;
            }
            return Ok(());
        }
        self.look()
            .await
            .map_err(|failure| target_error(&failure))?;
        let ranges = self.registration.ranges();
        let even_ranges = if self.scheduling.initialized() {
            &[]
        } else {
            ranges
        };
        let own_ranges = if self.registration.is_beside_live_data() {
            ranges
        } else {
            &[]
        };
        // PD spreads regions also then, and does not move their leaders back meanwhile.
        let pause = || PausedScheduling::begin(self.cluster, ranges);
        self.scheduling.get_or_init(pause).await;
        self.spreader.prepare(starts, own_ranges, even_ranges).await;
        Ok(())
    }

    async fn regions(&self, range: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        self.look()
            .await
            .map_err(|failure| target_error(&failure))?;
        // A key of its own, because finding the regions is no progress of the writes to them.
        let key = Bytes::from([b"regions/", &range.start[..]].concat());
        let regions = self.outlast_outage(&key, || self.regions_in(range)).await?;
        let target = |region: Region| TargetRegion {
            range: region.range(),
            handle: Arc::new(region),
        };
        Ok(regions.into_iter().map(target).collect())
    }

    async fn ingest(&self, region: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        self.wait_for_command().await;
        self.outlast_outage(&region.range.start, || self.ingest_once(region, ssts))
            .await
    }

    fn version_input(&self) -> Option<VersionInput> {
        self.options
            .writes_transactions
            .then_some(transactions::INPUT)
    }

    async fn take_versions(
        &self,
        region: &TargetRegion,
        versions: &[KeyVersion],
    ) -> Result<(), TargetError> {
        let known = region.handle.downcast_ref::<Region>();
        let leader = known.and_then(|region| region.leader);
        let write = || async {
            let bytes = transactions::size_of(versions);
            self.import
                .throttle(leader.map_or(0, |peer| peer.store_id), bytes)
                .await;
            self.may_write().await?;
            transactions::write(self.cluster, versions).await
        };
        self.watch(&region.range.start, write).await
    }

    async fn can_fetch(&self, snapshot: &Base) -> bool {
        match &self.options.snapshot {
            // The command has found that out.
            Some(_) if self.options.command.is_some() => true,
            Some(fetch) => {
                let ranges = self.registration.ranges();
                *self
                    .can_fetch
                    .get_or_init(|| fetch.is_possible(snapshot, ranges))
                    .await
            }
            None => false,
        }
    }

    async fn prefetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let Some(fetch) = &self.options.snapshot else {
            return Ok(());
        };
        let prefetch = || async move {
            fetch
                .prefetch(self.unchanged(region).await?, keys, snapshot, files)
                .await
        };
        self.watch(&region.range.start, prefetch).await
    }

    fn needs_upload(&self, region: &TargetRegion, files: &[&File]) -> bool {
        let fetch = self.options.snapshot.as_ref();
        fetch
            .zip(region.handle.downcast_ref::<Region>())
            .is_some_and(|(fetch, region)| fetch.needs_upload(region, files))
    }

    async fn reader(&self) -> Option<&dyn TargetReader> {
        let fetch = self.options.snapshot.as_ref()?;
        let is_sound = self.options.confirms_changes && fetch.reaches_same_objects().await;
        is_sound.then_some(&self.reader)
    }

    fn parallelism(&self) -> usize {
        PARTITIONS_PER_STORE * self.options.stores
    }

    async fn fetch(
        &self,
        region: &TargetRegion,
        keys: &EncodedRange,
        snapshot: &Base,
        files: &[&File],
    ) -> Result<(), TargetError> {
        let Some(fetch) = &self.options.snapshot else {
            let what = "the stores do not fetch this snapshot";
            return Err(TargetError::new(Class::Permanent, what));
        };
        self.wait_for_command().await;
        for files in files.chunks(FILES_OF_AN_INGEST) {
            let write = move || async move {
                let region = self.unchanged(region).await?;
                let metas = fetch.fetch(region, keys, snapshot, files).await?;
                if metas.is_empty() {
                    return Ok(());
                }
                self.multi_ingest(region, metas).await
            };
            self.outlast_outage(&region.range.start, write).await?;
        }
        Ok(())
    }
}

/// The store's description of a file, under a new name.
async fn describe(region: &Region, file: &SstFile) -> Result<SstMeta, TargetError> {
    let crc32 = checksum(&file.path)
        .await
        .map_err(|e| unreadable(&file.path, &e))?;
    Ok(SstMeta {
        range: Some(Range {
            start: file.first.clone(),
            end: file.last.clone(),
        }),
        crc32,
        total_kvs: file.entries,
        total_bytes: file.raw_bytes,
        ..sst_meta(&region.meta, file.cf.as_str(), file.file_size)
    })
}

async fn checksum(path: &Path) -> std::io::Result<u32> {
    let mut file = tokio::fs::File::open(path).await?;
    let mut hasher = crc32fast::Hasher::new();
    let mut block = vec![0; BLOCK];
    loop {
        match file.read(&mut block).await? {
            0 => return Ok(hasher.finalize()),
            n => hasher.update(&block[..n]),
        }
    }
}

fn refused(error: ImportError) -> TargetError {
    store_errors::of_import(&error, chain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_checksum_is_crc32_over_the_whole_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.sst");
        std::fs::write(&path, b"123456789").unwrap();
        assert_eq!(checksum(&path).await.unwrap(), 0xCBF4_3926);
        let large = vec![7u8; BLOCK + 1];
        std::fs::write(&path, &large).unwrap();
        assert_eq!(checksum(&path).await.unwrap(), crc32fast::hash(&large));
    }
}
