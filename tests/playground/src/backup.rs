//! `backup.Backup` over the store: the newest version of every key at one moment, as SST files in a storage, the regions
//! that this store leads one after the other. What is answered when is that of a real TiKV (a recording of it is in
//! `tests/golden`); the rules are those of tikv/tikv `components/backup/src/{endpoint,writer}.rs`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_env::{Random, SystemRandom};
use pitr_format::cipher::DataKey;
use pitr_format::digest::Crc64Xor;
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_proto::backup::backup_server::{Backup, BackupServer};
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{
    BackupRequest, BackupResponse, Error, File, StorageBackend, error::Detail,
};
use pitr_proto::kvrpcpb::KeyError;
use pitr_proto::metapb::Region;
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::sst::{SstError, SstWriter};
use pitr_storage::{Location, SharedStorage};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc::{self, Sender};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::pd::clock::Clock;
use crate::store::snapshot_scan::{ScanError, Version, count_changed, scan};
use crate::store::{Store, range_of};

/// Keys and values of the files of one slice: small, so that tests see regions of several.
const SLICE: u64 = 4 << 20;

/// See the module.
#[derive(Clone)]
pub(crate) struct BackupService {
    store: Arc<Store>,
    clock: Clock,
}

impl BackupService {
    pub(crate) fn server(store: Arc<Store>, clock: Clock) -> BackupServer<BackupService> {
        BackupServer::new(BackupService { store, clock })
    }
}

#[tonic::async_trait]
impl Backup for BackupService {
    type backupStream = ReceiverStream<Result<BackupResponse, Status>>;

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::backupStream>, Status> {
        let (answers, receiver) = mpsc::channel(8);
        let (service, request) = (self.clone(), request.into_inner());
        tokio::spawn(async move { service.run(&request, &answers).await });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

type Answers = Sender<Result<BackupResponse, Status>>;

/// Nobody listens any more.
struct Gone;

impl BackupService {
    async fn run(self, request: &BackupRequest, answers: &Answers) -> Result<(), Gone> {
        if request.start_version != 0 {
            return self.incremental(request, answers).await;
        }
        let storage = match open(request.storage_backend.as_ref()) {
            Ok(storage) => storage,
            Err(msg) => return tell(answers, failed(msg)).await,
        };

        let asked =
            EncodedRange::of_user_keys(&[(request.start_key.clone(), request.end_key.clone())]);
        let regions = self.store.regions();
        for region in asked.iter().flat_map(|range| regions.overlapping(range)) {
            if self.store.leads(region.id).is_ok() {
                self.region(request, region, &storage, answers).await?;
            }
        }
        Ok(())
    }

    /// An incremental backup, as far as polling uses it: of sub-ranges, and without writing files.
    async fn incremental(&self, request: &BackupRequest, answers: &Answers) -> Result<(), Gone> {
        let backend = request
            .storage_backend
            .as_ref()
            .and_then(|storage| storage.backend.as_ref());
        if !matches!(backend, Some(Backend::Noop(_))) || request.sub_ranges.is_empty() {
            let unsupported = "the playground supports incremental backups only of sub-ranges, to the noop storage";
            return tell(answers, failed(unsupported.to_owned())).await;
        }
        let (after, until) = (Ts::new(request.start_version), Ts::new(request.end_version));
        let asked: Vec<_> = request
            .sub_ranges
            .iter()
            .map(|range| (range.start_key.clone(), range.end_key.clone()))
            .collect();
        let (regions, mut parts) = (self.store.regions(), Vec::new());
        for range in EncodedRange::of_user_keys(&asked) {
            for region in regions.overlapping(&range) {
                if self.store.leads(region.id).is_ok() {
                    parts.extend(range.intersect(&range_of(region)));
                }
            }
        }
        for part in parts {
            let (start_key, end_key) = part.user_keys().unwrap_or_default();
            let store = self.store.clone();
            let counting = move || count_changed(&store, &part, after, until);
            let answer = match scan_blocking(counting).await {
                Ok(total_kvs) => {
                    let file = (total_kvs > 0).then(|| File {
                        total_kvs,
                        ..File::default()
                    });
                    BackupResponse {
                        start_key,
                        end_key,
                        files: file.into_iter().collect(),
                        ..BackupResponse::default()
                    }
                }
                Err(error) => refusal(error),
            };
            tell(answers, answer).await?;
        }
        Ok(())
    }

    /// The slices of one region; an error in one of them ends it.
    async fn region(
        &self,
        request: &BackupRequest,
        region: &Arc<Region>,
        storage: &SharedStorage,
        answers: &Answers,
    ) -> Result<(), Gone> {
        let (first, last) = clipped(request, region);
        let mut next = Some(first);
        while let Some(start) = next {
            let (store, end) = (self.store.clone(), last.clone());
            let (ts, from) = (Ts::new(request.end_version), start.clone());
            let cut = move || Slice::cut(&store, ts, from, &end);
            let slice = match scan_blocking(cut).await {
                Ok(slice) => slice,
                Err(error) => return tell(answers, refusal(error)).await,
            };
            let end = slice.next.clone().unwrap_or_else(|| last.clone());
            let saved = self
                .save(request, region, storage, &slice, (&start, &end))
                .await;
            let answer = match saved {
                Ok(files) => BackupResponse {
                    start_key: start,
                    end_key: end,
                    files,
                    ..BackupResponse::default()
                },
                Err(msg) => failed(msg),
            };
            tell(answers, answer).await?;
            next = slice.next;
        }
        Ok(())
    }

    async fn save(
        &self,
        request: &BackupRequest,
        region: &Region,
        storage: &SharedStorage,
        slice: &Slice,
        (start, end): (&Bytes, &Bytes),
    ) -> Result<Vec<File>, String> {
        let backend = request
            .storage_backend
            .as_ref()
            .and_then(|b| b.backend.as_ref());
        let slash = match backend {
            Some(Backend::Local(_) | Backend::S3(_)) => '/',
            _ => '_',
        };
        let version = region.region_epoch.map_or(0, |epoch| epoch.version);
        let stem = format!(
            "{}{slash}{}_{version}_{}_{}",
            self.store.store_id(),
            region.id,
            hex::encode(Sha256::digest(start)),
            (self.clock)()
        );
        let key = request
            .cipher_info
            .as_ref()
            .map(DataKey::of)
            .transpose()
            .map_err(|error| error.to_string())?
            .flatten();
        let mut files = Vec::new();
        for part in &slice.parts {
            let name = format!("{stem}_{}.sst", part.cf);
            let size = part.bytes.len() as u64;
            if request.rate_limit > 0 {
                let seconds = size as f64 / request.rate_limit as f64;
                tokio::time::sleep(Duration::from_secs_f64(seconds)).await;
            }
            let (iv, mut stored) = (SystemRandom.uuid().into_bytes(), part.bytes.to_vec());
            if let Some(key) = &key {
                key.encrypt(&iv, 0, &mut stored);
            }
            let sha256 = Sha256::digest(&stored).to_vec().into();
            let written = storage.put(&name, stored.into()).await;
            written.map_err(|error| error.to_string())?;
            files.push(File {
                name,
                sha256,
                start_key: start.clone(),
                end_key: end.clone(),
                end_version: request.end_version,
                crc64xor: part.sum.get(),
                total_kvs: part.values,
                total_bytes: part.value_bytes,
                cf: part.cf.as_str().to_owned(),
                size,
                cipher_iv: iv.to_vec().into(),
                ..File::default()
            });
        }
        Ok(files)
    }
}

/// The part of the request that lies in the region: user keys, empty = no bound.
fn clipped(request: &BackupRequest, region: &Region) -> (Bytes, Bytes) {
    let raw = |key: &Bytes| {
        EncodedKey::from_encoded(key.clone())
            .decode()
            .unwrap_or_default()
    };
    let (start, end) = (
        Bytes::from(raw(&region.start_key)),
        Bytes::from(raw(&region.end_key)),
    );
    let end = match (request.end_key.is_empty(), end.is_empty()) {
        (true, _) => end,
        (_, true) => request.end_key.clone(),
        _ => end.min(request.end_key.clone()),
    };
    (start.max(request.start_key.clone()), end)
}

fn open(backend: Option<&StorageBackend>) -> Result<SharedStorage, String> {
    let backend = backend.ok_or("no storage")?;
    if let Some(Backend::Local(local)) = &backend.backend
        && !Path::new(&local.path).is_dir()
    {
        return Err(
            "Io(Os { code: 2, kind: NotFound, message: \"No such file or directory\" })".to_owned(),
        );
    }
    let opened = Location::from_backend(backend)
        .and_then(|place| crate::cloud_identity::none().open(&place));
    opened.map_err(|error| error.to_string())
}

/// Reads outside of the async threads.
async fn scan_blocking<T: Send + 'static>(
    read: impl FnOnce() -> Result<T, ScanError> + Send + 'static,
) -> Result<T, ScanError> {
    tokio::task::spawn_blocking(read)
        .await
        .map_err(|error| ScanError::Other(error.to_string()))?
}

async fn tell(answers: &Answers, answer: BackupResponse) -> Result<(), Gone> {
    answers.send(Ok(answer)).await.map_err(|_| Gone)
}

fn failed(msg: String) -> BackupResponse {
    let error = Some(Error { msg, detail: None });
    BackupResponse {
        error,
        ..BackupResponse::default()
    }
}

fn refusal(error: ScanError) -> BackupResponse {
    let lock = match error {
        ScanError::Locked(lock) => *lock,
        ScanError::Other(msg) => return failed(msg),
    };
    let key_error = KeyError {
        locked: Some(lock),
        ..KeyError::default()
    };
    let error = Some(Error {
        msg: String::new(),
        detail: Some(Detail::KvError(key_error)),
    });
    BackupResponse {
        error,
        ..BackupResponse::default()
    }
}

/// The files of a part of a region.
struct Slice {
    parts: Vec<Part>,
    /// The first key that is not in them any more.
    next: Option<Bytes>,
}

/// One file.
struct Part {
    cf: Cf,
    bytes: Bytes,
    sum: Crc64Xor,
    /// Entries whose values lie in this file, and the bytes of their user keys and values.
    values: u64,
    value_bytes: u64,
}

impl Slice {
    fn cut(store: &Store, ts: Ts, start: Bytes, end: &Bytes) -> Result<Slice, ScanError> {
        let (versions, next) = scan(store, ts, &start, end, SLICE)?;
        let parts = parts(&versions).map_err(|error| ScanError::Other(error.to_string()))?;
        Ok(Slice { parts, next })
    }
}

fn parts(versions: &[Version]) -> Result<Vec<Part>, SstError> {
    let mut parts = Vec::new();
    for cf in [Cf::Default, Cf::Write] {
        // A value lies in one of the two.
        let inline = cf == Cf::Write;
        let entries = versions
            .iter()
            .filter(|version| inline || !version.is_inline);
        parts.extend(part(cf, entries)?);
    }
    Ok(parts)
}

fn part<'v>(cf: Cf, versions: impl Iterator<Item = &'v Version>) -> Result<Option<Part>, SstError> {
    let mut versions = versions.peekable();
    if versions.peek().is_none() {
        return Ok(None);
    }
    let dir = tempfile::tempdir().map_err(|error| SstError {
        path: std::env::temp_dir(),
        action: "make a directory",
        message: error.to_string(),
    })?;
    let factory = RocksSstFactory::default();
    let mut writer = SstWriter::create(&factory, &SystemRandom, dir.path(), cf)?;
    let (mut sum, mut values, mut value_bytes) = (Crc64Xor::default(), 0, 0);
    for version in versions {
        match cf {
            Cf::Write => writer.put(&version.write_key, &version.write)?,
            Cf::Default => writer.put(&version.value_key, &version.value)?,
        }
        if version.is_inline == (cf == Cf::Write) {
            sum.add(&version.user_key, &version.value);
            values += 1;
            value_bytes += (version.user_key.len() + version.value.len()) as u64;
        }
    }
    let file = writer.finish()?;
    let bytes = std::fs::read(&file.path).map_err(|error| SstError {
        path: file.path.clone(),
        action: "read",
        message: error.to_string(),
    })?;
    Ok(Some(Part {
        cf,
        bytes: bytes.into(),
        sum,
        values,
        value_bytes,
    }))
}
