//! Moves single objects from one storage to another, checked against their digests, within the limits of rate and memory.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use pitr_archive::fetch::{ATTEMPTS, FetchError, get};
use pitr_archive::stored::{PIECE, PieceSink, StoredObject};
use pitr_archive::{Damage, Env};
use pitr_catalog::unreadable::ReadProbe;
use pitr_env::Pacer;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::seal::SealPart;
use pitr_storage::{MAX_BUFFERED, Payload, Segment, SharedStorage, StorageError, StorageErrorKind};

/// What a copy or a repair may use.
#[derive(Clone)]
pub struct Options {
    /// Clock, threads and memory.
    pub env: Env,
    /// Large objects wait here between their check and their upload.
    pub temp_dir: PathBuf,
    /// Objects in flight at most.
    pub concurrency: usize,
    /// Average bytes per second that are read; 0 = no limit.
    pub bytes_per_second: u64,
}

impl Options {
    /// The default of [`Options::concurrency`].
    pub const CONCURRENCY: usize = 16;
}

/// Totals since the process began.
#[derive(Debug, Default)]
pub struct Progress {
    /// Bytes that were read and checked.
    pub bytes_read: AtomicU64,
    /// Objects that were written.
    pub objects: AtomicU64,
    /// Their size.
    pub bytes: AtomicU64,
}

/// Why an object was not transferred.
pub(crate) enum TransferError {
    /// It is missing or damaged. Other objects are not concerned.
    Damage(Damage),
    /// Nothing else can be expected to work either.
    Failed(Failure),
}

impl From<FetchError> for TransferError {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Damage(damage) => TransferError::Damage(damage),
            FetchError::Storage(error) if error.is_archived() => {
                TransferError::Damage(Damage::new(&error.path, &error.detail))
            }
            FetchError::Storage(error) => TransferError::Failed(error.into()),
        }
    }
}

impl From<Damage> for TransferError {
    fn from(damage: Damage) -> Self {
        TransferError::Damage(damage)
    }
}

impl From<Failure> for TransferError {
    fn from(failure: Failure) -> Self {
        TransferError::Failed(failure)
    }
}

/// Separates the damage of one object from failures that end the work.
pub(crate) fn tolerate<T>(result: Result<T, TransferError>) -> Result<Result<T, Damage>, Failure> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(TransferError::Damage(damage)) => Ok(Err(damage)),
        Err(TransferError::Failed(failure)) => Err(failure),
    }
}

/// Returns `None` if an object cannot be replaced, as under a retention policy. That must not keep newer objects from being copied.
pub(crate) fn unless_refused<T>(result: Result<T, Failure>) -> Result<Option<T>, Failure> {
    match result {
        Err(failure) if failure.exit() != Exit::TryAgain => {
            tracing::warn!(
                reason = failure.one_line(),
                "cannot replace a damaged object of the copy"
            );
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// What happens to an object once it is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Write {
    /// It is written unless it exists.
    New,
    /// It replaces a damaged one.
    Replace,
    /// Nothing.
    Never,
}

/// See the module.
pub(crate) struct Transfer {
    pub from: SharedStorage,
    pub to: SharedStorage,
    pub options: Options,
    pub progress: Arc<Progress>,
    pacer: Mutex<Pacer>,
}

impl Transfer {
    pub fn new(
        from: SharedStorage,
        to: SharedStorage,
        mut options: Options,
        progress: Arc<Progress>,
    ) -> Self {
        options.concurrency = options.concurrency.max(1);
        Transfer {
            from: ReadProbe::new(from, &options.env),
            to: ReadProbe::new(to, &options.env),
            options,
            progress,
            pacer: Mutex::default(),
        }
    }

    /// Transfers an object of any size. Nothing of a damaged one is written.
    pub async fn object(&self, object: &StoredObject, write: Write) -> Result<(), TransferError> {
        self.read(&self.from, object, write).await
    }

    /// Checks an object at the destination.
    pub async fn check_destination(&self, object: &StoredObject) -> Result<(), TransferError> {
        self.read(&self.to, object, Write::Never).await
    }

    /// Reads a small object of a storage.
    pub async fn get(&self, storage: &SharedStorage, path: &str) -> Result<Bytes, TransferError> {
        let clock = self.options.env.clock.as_ref();
        let read = get(storage.as_ref(), clock, path, ATTEMPTS).await;
        let bytes = read.map_err(|error| {
            Damage::from_read(path, error).map_or_else(FetchError::from, FetchError::from)
        })?;
        self.pace(bytes.len() as u64).await;
        Ok(bytes)
    }

    /// Reads a part of the seals, and checks it against its digest.
    pub async fn get_seal(
        &self,
        storage: &SharedStorage,
        part: &SealPart,
    ) -> Result<Result<Bytes, Damage>, Failure> {
        let path = part.path();
        Ok(match tolerate(self.get(storage, &path).await)? {
            Ok(bytes) if part.decode(&bytes).is_none() => {
                Err(Damage::new(path, "its SHA-256 does not match the catalog"))
            }
            read => read,
        })
    }

    /// Transfers a small object that the source need not have.
    pub async fn optional(&self, path: &str) -> Result<(), Failure> {
        match tolerate(self.get(&self.from, path).await)? {
            Ok(bytes) => self.complete(path, bytes).await,
            Err(_) => Ok(()),
        }
    }

    /// Writes a small object if the destination lacks it, or has only its beginning.
    pub async fn complete(&self, path: &str, bytes: Bytes) -> Result<(), Failure> {
        let write = match self.to.head(path).await? {
            None => Write::New,
            Some(found) if found.size >= bytes.len() as u64 => Write::Never,
            Some(_) => match tolerate(self.get(&self.to, path).await)? {
                Ok(found) if bytes.starts_with(&found) => Write::Replace,
                _ => Write::Never,
            },
        };
        self.put(path, bytes.into(), write).await
    }

    /// Writes an object. One that exists was checked when it was written, and only its size is compared.
    pub async fn put(&self, path: &str, data: Payload, write: Write) -> Result<(), Failure> {
        let size = data.len();
        let written = match write {
            Write::New => self.to.put_new(path, data.clone()).await,
            Write::Replace => self.to.put(path, data.clone()).await,
            Write::Never => return Ok(()),
        };
        match written {
            Ok(()) => {
                self.progress.objects.fetch_add(1, Relaxed);
                self.progress.bytes.fetch_add(size, Relaxed);
                Ok(())
            }
            // A bucket with a retention policy may refuse the attempt itself.
            Err(error)
                if write == Write::New
                    && (error.kind == StorageErrorKind::AlreadyExists || error.is_retained()) =>
            {
                self.accept_existing(path, data, error).await
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn accept_existing(
        &self,
        path: &str,
        data: Payload,
        refusal: StorageError,
    ) -> Result<(), Failure> {
        let size = data.len();
        match self.to.head(path).await? {
            // Other objects may have changed in the source, and the copy keeps the first version.
            Some(found)
                if found.size == size || !(path.ends_with(".log") || path.ends_with(".sst")) =>
            {
                Ok(())
            }
            // If it stays truncated, the proof of the copy reports that.
            Some(found) if found.size < size && path.ends_with(".log") => {
                unless_refused(self.to.put(path, data).await.map_err(Failure::from)).map(drop)
            }
            Some(found) => Err(Failure::new(
                Code::ArchiveDamaged,
                format!(
                    "the copy has this object with {} bytes instead of {size}",
                    found.size
                ),
            )
            .at(format!("{path} in {}", self.to.uri()))
            .effect("the copy does not advance")
            .action("delete the object from the copy, and copy again")),
            None => Err(refusal.into()),
        }
    }

    async fn read(
        &self,
        storage: &SharedStorage,
        object: &StoredObject,
        write: Write,
    ) -> Result<(), TransferError> {
        let env = &self.options.env;
        let is_spooled = write != Write::Never && !(1..=PIECE).contains(&object.size);
        let memory = object.memory() + if is_spooled { MAX_BUFFERED } else { 0 };
        let _memory = env.budget.reserve(memory.min(env.budget.limit() / 2)).await;
        let file = is_spooled
            .then(|| tempfile::tempfile_in(&self.options.temp_dir).map(Arc::new))
            .transpose()
            .map_err(|error| self.disk_failure(&error))?;
        let mut spool = Spool {
            transfer: self,
            is_needed: write != Write::Never,
            file,
            segments: Vec::new(),
            length: 0,
        };
        object.read(storage.as_ref(), env, &mut spool).await?;
        let mut segments = spool.segments;
        segments.extend(spool.file.map(|file| Segment::File {
            file,
            range: 0..spool.length,
        }));
        Ok(self
            .put(&object.path, Payload::new(segments), write)
            .await?)
    }

    async fn pace(&self, bytes: u64) {
        self.progress.bytes_read.fetch_add(bytes, Relaxed);
        if self.options.bytes_per_second == 0 {
            return;
        }
        let clock = &self.options.env.clock;
        let now = clock.now();
        let period = self
            .pacer
            .lock()
            .reserve(now, bytes, self.options.bytes_per_second);
        clock.sleep(period.end - now).await;
    }

    fn disk_failure(&self, error: &std::io::Error) -> Failure {
        Failure::of_path(Code::BadTempDir, &self.options.temp_dir, error)
            .effect("the objects that were written so far remain")
    }
}

/// Holds an object until all of it is checked.
struct Spool<'a> {
    transfer: &'a Transfer,
    is_needed: bool,
    file: Option<Arc<File>>,
    segments: Vec<Segment>,
    length: u64,
}

impl PieceSink for Spool<'_> {
    type Error = TransferError;

    async fn take(&mut self, piece: Bytes) -> Result<(), TransferError> {
        self.length += piece.len() as u64;
        self.transfer.pace(piece.len() as u64).await;
        if let Some(file) = self.file.clone() {
            let written = self
                .transfer
                .options
                .env
                .unblock(move || file.as_ref().write_all(&piece))
                .await;
            written
                .flatten()
                .map_err(|error| self.transfer.disk_failure(&error))?;
        } else if self.is_needed {
            self.segments.push(Segment::Memory(piece));
        }
        Ok(())
    }
}
