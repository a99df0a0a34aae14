//! A TiKV store as the destination of the import service.
//!
//! Everything reaches it as SST files: an upload to every peer, then one `MultiIngest` through Raft. That includes the changes of `Apply`,
//! because raw writes abort TiKV when it merges two versions of a key into one Raft entry. The files go to every peer regardless of what the
//! caller has downloaded where, because a peer that lacks one aborts too.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use pitr_cluster::import::{ImportClient, ImportError as CallError};
use pitr_cluster::pd;
use pitr_cluster::stores::StoreChannels;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::key::split_versioned;
use pitr_format::{Cf, Class, EncodedRange, Ts};
use pitr_proto::errorpb;
use pitr_proto::import_sstpb::{MultiIngestRequest, Range, SstMeta};
use pitr_proto::kvrpcpb::{Context, RawScanRequest};
use pitr_proto::metapb::{self, Region, RegionEpoch};
use pitr_proto::rawkv::tikv_client::TikvClient;
use pitr_restore::import_gate::ImportGate;
use pitr_restore_worker::engine::{EngineCf, EngineOp};
use pitr_restore_worker::service::destination::{Destination, IngestFile};
use pitr_restore_worker::service::{ImportDir, ImportError, RegionError, ingest_checked};
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::sst::{SstError, Tables};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use super::Worker;
use crate::serve::stop::stopped;

const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Bounds the wait for PD to learn of a split, and for a store that is busy with earlier files.
const RETRIES: u32 = 25;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct StoreDestination {
    store: metapb::Store,
    channels: Arc<StoreChannels>,
    client: ImportClient,
    gate: Arc<ImportGate>,
    batches: PathBuf,
    runtime: Handle,
    stop: watch::Receiver<bool>,
}

impl StoreDestination {
    pub fn new(
        worker: &Worker,
        gate: Arc<ImportGate>,
        stop: watch::Receiver<bool>,
    ) -> Result<Self, Failure> {
        let batches = worker.temp_dir.join("batches");
        // It exists only after an earlier run.
        let _ = fs::remove_dir_all(&batches);
        fs::create_dir(&batches)
            .map_err(|error| Failure::of_path(Code::BadConfig, &batches, error))?;
        let channels = StoreChannels::new(worker.cluster.pd.clone());
        Ok(StoreDestination {
            store: worker.store.clone(),
            client: ImportClient::new(channels.clone()),
            channels,
            gate,
            batches,
            runtime: Handle::current(),
            stop,
        })
    }

    fn wait<T>(
        &self,
        work: impl Future<Output = Result<T, RegionError>>,
    ) -> Result<T, RegionError> {
        let mut stop = self.stop.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = stopped(&mut stop) => Err(temporary("the restore worker is stopping")),
                result = work => result,
            }
        })
    }

    /// Lets the store check the context with an empty read, so that the error is its own.
    async fn check_context(&self, context: &Context) -> Result<(), RegionError> {
        let request = RawScanRequest {
            context: Some(Context {
                region_id: context.region_id,
                region_epoch: context.region_epoch,
                peer: context.peer,
                term: context.term,
                ..Context::default()
            }),
            ..RawScanRequest::default()
        };
        let unreachable = |cause: &str| {
            self.channels.forget(self.store.id);
            temporary(format!(
                "store {} at {} does not respond: {cause}",
                self.store.id, self.store.address
            ))
        };
        let mut client = TikvClient::new(self.channels.of(self.store.id).await.map_err(temporary)?);
        let response = timeout(CHECK_TIMEOUT, client.raw_scan(request))
            .await
            .map_err(|_| unreachable("timed out"))?
            .map_err(|status| unreachable(status.message()))?
            .into_inner();
        if let Some(error) = response.kvs.into_iter().find_map(|pair| pair.error) {
            return Err(permanent(error.abort));
        }
        response
            .region_error
            .map_or(Ok(()), |error| Err(Box::new(error)))
    }

    async fn region(&self, context: &Context) -> Result<Region, RegionError> {
        let version = |epoch: Option<RegionEpoch>| epoch.unwrap_or_default().version;
        for _ in 0..RETRIES {
            self.check_context(context).await?;
            match self.channels.pd().region_by_id(context.region_id).await {
                Ok(region)
                    if version(region.meta.region_epoch) == version(context.region_epoch) =>
                {
                    return Ok(region.meta);
                }
                Err(error) if error.class() != Class::Refresh => return Err(temporary(error)),
                _ => sleep(RETRY_PAUSE).await,
            }
        }
        Err(temporary(format!(
            "PD does not know this epoch of region {} yet",
            context.region_id
        )))
    }

    /// Reads the timestamps in the files, because no request declares them.
    fn newest_time(&self, files: &[IngestFile]) -> Result<Ts, SstError> {
        let mut newest = Ts::ZERO;
        for file in files {
            let scratch = self.batches.join(Uuid::new_v4().to_string());
            let table = self.sst_tables().reader.open(&file.path, &scratch)?;
            table.visit(&mut |key, _| {
                newest = newest.max(time_of(key));
                true
            })?;
        }
        Ok(newest)
    }

    async fn replicate(
        &self,
        region: &Region,
        files: &[IngestFile],
        newest: Ts,
    ) -> Result<(), RegionError> {
        let ranges: Vec<_> = files.iter().map(key_range).collect();
        let _registered = self
            .gate
            .admit(&ranges, newest)
            .await
            .map_err(|failure| refusal(&failure))?;
        let mut metas = Vec::new();
        for file in files {
            let meta = SstMeta {
                // A store refuses a name that an earlier attempt has used.
                uuid: Bytes::copy_from_slice(Uuid::new_v4().as_bytes()),
                region_id: region.id,
                // The store rejects the file if the peers have changed since this epoch.
                region_epoch: region.region_epoch,
                ..file.meta.clone()
            };
            try_join_all(
                region
                    .peers
                    .iter()
                    .map(|peer| self.upload(peer.store_id, &meta, &file.path)),
            )
            .await?;
            metas.push(meta);
        }
        let region = pd::Region {
            leader: region
                .peers
                .iter()
                .find(|peer| peer.store_id == self.store.id)
                .copied(),
            meta: region.clone(),
        };
        let mut retries = 0..RETRIES;
        loop {
            match self.client.multi_ingest(&region, metas.clone()).await {
                Err(CallError::Region { error, .. })
                    if error.server_is_busy.is_some() && retries.next().is_some() =>
                {
                    sleep(RETRY_PAUSE).await
                }
                result => return result.map_err(call_error),
            }
        }
    }

    async fn upload(&self, store_id: u64, meta: &SstMeta, path: &Path) -> Result<(), RegionError> {
        let content = tokio::fs::File::open(path)
            .await
            .map_err(|error| permanent(format!("{}: {error}", path.display())))?;
        self.client
            .upload(store_id, meta.clone(), content)
            .await
            .map_err(call_error)
    }
}

impl Destination for StoreDestination {
    fn check_region(&self, context: &Context) -> Result<Region, RegionError> {
        self.wait(self.region(context))
    }

    fn epoch_of(&self, region_id: u64) -> Option<RegionEpoch> {
        let found = self.wait(async {
            self.channels
                .pd()
                .region_by_id(region_id)
                .await
                .map_err(temporary)
        });
        // PD may lag, and TiKV downloads for any region. The ingest decides.
        Some(
            found
                .ok()
                .and_then(|region| region.meta.region_epoch)
                .unwrap_or_default(),
        )
    }

    fn sst_tables(&self) -> Tables {
        Tables::rocks()
    }

    /// TiKV aborts on a valid file with a newer table format, or with the ID of another column family.
    fn needs_rewritten_files(&self) -> bool {
        true
    }

    fn write_changes(&self, context: &Context, changes: &[EngineOp]) -> Result<(), ImportError> {
        // Removing a record from the future does no harm.
        let times = changes.iter().filter_map(|change| match change {
            EngineOp::Put { key, .. } => Some(time_of(key)),
            EngineOp::Delete { .. } => None,
        });
        let newest = times.max().unwrap_or_default();

        let dir = self.batches.join(Uuid::new_v4().to_string());
        let written = write_files(&dir, changes)
            .map_err(|error| permanent(format!("{}: {error}", dir.display())))
            .and_then(|files| {
                self.wait(async {
                    let region = self.region(context).await?;
                    self.replicate(&region, &files, newest).await
                })
            });
        // What remains is removed at the next start.
        let _ = fs::remove_dir_all(&dir);
        written.map_err(|error| {
            // Callers retry whatever has a `store_error`.
            if error == permanent(&error.message) {
                ImportError::Engine(error.message)
            } else {
                ImportError::Region(error)
            }
        })
    }

    fn ingest_files(
        &self,
        dir: &ImportDir,
        request: &MultiIngestRequest,
    ) -> Result<(), RegionError> {
        ingest_checked(self, dir, request, |region, files| {
            let newest = self.newest_time(files).map_err(permanent)?;
            self.wait(self.replicate(region, files, newest))
        })
    }

    fn mode_requested(&self, import: bool) {
        let switched = self.wait(async {
            self.client
                .switch_mode(self.store.id, import)
                .await
                .map_err(call_error)
        });
        if let Err(error) = switched {
            tracing::warn!(
                reason = error.message,
                "cannot switch the import mode of the store"
            );
        }
    }
}

/// Writes one file for each column family that has changes.
fn write_files(dir: &Path, changes: &[EngineOp]) -> std::io::Result<Vec<IngestFile>> {
    fs::create_dir(dir)?;
    let (values, records) = changes
        .split_at(changes.partition_point(|change| change.position().0 == EngineCf::Default));
    let key = |change: &EngineOp| Bytes::copy_from_slice(&change.position().1[1..]);
    let mut files = Vec::new();
    for (cf, changes) in [(Cf::Default, values), (Cf::Write, records)] {
        let Some((first, last)) = changes.first().zip(changes.last()) else {
            continue;
        };
        let path = dir.join(cf.as_str());
        RocksSstFactory::default()
            .write_changes(cf, changes, &path)
            .map_err(std::io::Error::other)?;
        let content = fs::read(&path)?;
        let meta = SstMeta {
            range: Some(Range {
                start: key(first),
                end: key(last),
            }),
            cf_name: cf.as_str().to_owned(),
            crc32: crc32fast::hash(&content),
            length: content.len() as u64,
            ..SstMeta::default()
        };
        files.push(IngestFile { cf, path, meta });
    }
    Ok(files)
}

fn time_of(key: &[u8]) -> Ts {
    split_versioned(key).map_or(Ts::ZERO, |(_, time)| time)
}

fn key_range(file: &IngestFile) -> EncodedRange {
    let range = file.meta.range.clone().unwrap_or_default();
    EncodedRange::new(range.start, [&range.end[..], &[0]].concat())
}

fn call_error(error: CallError) -> RegionError {
    match error {
        CallError::Region { error, .. } => error,
        other if other.class() == Class::Permanent => permanent(other),
        other => temporary(other),
    }
}

fn refusal(failure: &Failure) -> RegionError {
    if failure.exit() == Exit::TryAgain {
        temporary(failure.one_line())
    } else {
        permanent(failure.one_line())
    }
}

fn permanent(message: impl Display) -> RegionError {
    Box::new(errorpb::Error {
        message: message.to_string(),
        ..errorpb::Error::default()
    })
}

/// An error after which callers wait and retry.
fn temporary(message: impl Display) -> RegionError {
    let mut error = permanent(message);
    error.server_is_busy = Some(errorpb::ServerIsBusy {
        reason: error.message.clone(),
        ..errorpb::ServerIsBusy::default()
    });
    error
}
