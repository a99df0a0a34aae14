//! `restore point --staging`: files reach the target through a storage. Its stores fetch them and write them anew, each
//! with the filters and options of its own column families.
//!
//! ```text
//! tikv-pitr-restore-<run>-<file>.sst      from the moment it is put until every peer of its region has it
//! tikv-pitr-restore-<run>-owner.json      whose these are; renewed once a minute while files come
//! ```
//!
//! A run removes its own files, and those of runs that are over ([`Owner::is_over`]). Nothing else is touched.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use pitr_authority::process::ProcessName;
use pitr_buckets::json;
use pitr_cluster::import::{ImportClient, ImportError};
use pitr_cluster::pd::Region;
use pitr_env::SystemRandom;
use pitr_failure::{Code, Failure, chain};
use pitr_format::{Cf, Class, EncodedKey, EncodedRange, Ts, object_name, place};
use pitr_notation::time;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{Local, StorageBackend};
use pitr_proto::import_sstpb::{Range, SstMeta};
use pitr_restore_worker::sst::rocks::RocksSstFactory;
use pitr_restore_worker::sst::{SstError, SstFile, SstWriter};
use pitr_restore_worker::target::TargetError;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, Payload, Segment, SharedStorage, StorageError};
use pitr_tikv::cluster::Cluster;
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::checks::region_of_each_store;
use super::fetch_failures::{FetchFailures, cannot_fetch};
use super::stalls::Stalls;
use super::store_access::{Probe, StoreAccess};

/// Every name of ours begins so.
const OURS: &str = "tikv-pitr-restore-";
/// The last name of a run in a listing, so that what a removal leaves when it is cut off still has an owner.
const OWNER: &str = "owner.json";
/// A run renews its note while files come, and no file waits for so long.
const FORGOTTEN: Duration = Duration::from_secs(24 * 3600);
/// How often the note is renewed. Some storages take one write a second of the same name (GCS, R2), however many files come.
const SIGN_INTERVAL: Duration = Duration::from_secs(60);
/// Longest time for the removal at the end, so that an interrupted restore ends soon.
const LEAVE_WITHIN: Duration = Duration::from_secs(10);

/// A storage that this process and every store of the target reach.
#[derive(Clone)]
pub struct Staging {
    access: StoreAccess,
    storage: SharedStorage,
}

impl Staging {
    /// `backend` as the stores are told of it, `clouds` as this process reaches it. `read`: the storages that the restore
    /// reads, which must not be mixed with it.
    pub async fn open(
        backend: StorageBackend,
        clouds: &CloudAccess,
        read: &[StorageBackend],
    ) -> Result<Self, Failure> {
        pitr_buckets::storage::refuse_archive_tiers(&backend)?;
        let location = Location::from_backend(&backend)?;
        let in_the_way = |what| Failure::new(Code::StagingInTheWay, what).at(location.uri());
        let real = real_place(&backend);
        if read
            .iter()
            .any(|read| place::overlap(&real, &real_place(read)))
        {
            return Err(in_the_way("it overlaps the archive"));
        }
        let storage = clouds.open(&location)?;
        for name in [object_name::BACKUP_LOCK, object_name::BACKUP_META] {
            if storage.head(name).await?.is_some() {
                return Err(in_the_way("it contains a log or a snapshot"));
            }
        }
        Ok(Staging {
            access: StoreAccess::new(backend, clouds, None)?,
            storage,
        })
    }
}

/// A directory by the name that it has without links, as far as it exists.
fn real_place(backend: &StorageBackend) -> StorageBackend {
    let Some(Backend::Local(local)) = &backend.backend else {
        return backend.clone();
    };
    let path = pitr_buckets::storage::without_links(Path::new(&local.path));
    StorageBackend {
        backend: Some(Backend::Local(Local {
            path: path.to_string_lossy().into_owned(),
        })),
    }
}

/// Whose files these are.
#[derive(Debug, Serialize, Deserialize)]
struct Owner {
    /// The target.
    cluster_id: u64,
    /// Known where the system tells.
    process: Option<ProcessName>,
    /// By the clock of its machine, in ms since 1970.
    written_ms: u64,
}

impl Owner {
    fn own(cluster_id: u64) -> Self {
        Owner {
            cluster_id,
            process: ProcessName::own(),
            written_ms: time::local_now().physical_ms(),
        }
    }

    /// Whether the run uses its files no more, seen from another one that is registered as the only one in its target.
    fn is_over(&self, onlooker: &Owner) -> bool {
        self.cluster_id == onlooker.cluster_id
            || self.process.as_ref().is_some_and(ProcessName::is_dead)
            || self.written_ms + (FORGOTTEN.as_millis() as u64) < onlooker.written_ms
    }
}

/// What one restore has in the storage.
pub struct Staged<'a> {
    staging: &'a Staging,
    cluster: &'a Cluster,
    import: ImportClient,
    /// No record is newer.
    restored: Ts,
    /// Its names begin so.
    run: String,
    /// When its note was written last.
    signed_at: Mutex<Option<Instant>>,
    /// A write that was cancelled may go on; its object must not appear behind the removal.
    is_over: Arc<AtomicBool>,
    failures: parking_lot::Mutex<FetchFailures>,
    stalls: Arc<Stalls>,
}

impl<'a> Staged<'a> {
    /// For a restore that is registered in the target's PD.
    pub(super) fn new(
        staging: &'a Staging,
        cluster: &'a Cluster,
        import: ImportClient,
        restored: Ts,
        stalls: Arc<Stalls>,
    ) -> Self {
        Staged {
            staging,
            cluster,
            import,
            restored,
            run: format!("{OURS}{}-", Uuid::new_v4()),
            signed_at: Mutex::default(),
            is_over: Arc::default(),
            failures: parking_lot::Mutex::default(),
            stalls,
        }
    }

    /// Removes what runs that are over left, and makes sure that the stores of these ranges can read the storage: hours
    /// may pass before the first file is there.
    pub async fn begin(&self, ranges: &[EncodedRange], temp_dir: &Path) -> Result<(), Failure> {
        self.sign().await?;
        self.remove_forgotten().await?;
        let file = unwanted_record(self.restored, temp_dir).map_err(|error| {
            Failure::from_error(Code::BadTempDir, &error).at(temp_dir.display().to_string())
        })?;
        let regions = region_of_each_store(self.cluster, ranges).await?;
        let name = self.name(&Uuid::new_v4());
        let length = file.len() as u64;
        self.staging.storage.put(&name, file.into()).await?;
        let probe = Probe {
            name: &name,
            length,
            cf: Cf::Write,
            iv: Bytes::new(),
        };
        let access = &self.staging.access;
        let refusals = access.refusals(&self.import, regions, probe).await;
        self.staging.storage.delete(&name).await?;
        refusals.into_values().next().map_or(Ok(()), |what| {
            Err(Failure::new(Code::StagingNotRead, what).at(access.location().uri()))
        })
    }

    /// Returns false while a peer of the region cannot fetch, so that its files must be uploaded.
    pub fn reaches(&self, region: &Region) -> bool {
        let failures = self.failures.lock();
        let mut peers = region.meta.peers.iter();
        !peers.any(|peer| failures.excludes_store(peer.store_id))
    }

    /// Brings a file to every peer of its region, under the name that `meta` has.
    pub async fn bring(
        &self,
        region: &Region,
        file: &SstFile,
        meta: &SstMeta,
    ) -> Result<(), TargetError> {
        let name = self.name(&Uuid::new_v4());
        let payload = payload_of(file)
            .await
            .map_err(|error| unreadable(&file.path, &error))?;
        let is_over = self.is_over.clone();
        let payload = payload.only_while(move || !is_over.load(Relaxed));
        let brought = async {
            self.sign().await.map_err(|error| not_put(&error))?;
            let put = self.staging.storage.put(&name, payload).await;
            put.map_err(|error| not_put(&error))?;
            let peers = region.meta.peers.iter();
            let fetches = peers.map(|peer| self.fetch(peer.store_id, &name, meta));
            try_join_all(fetches).await.map(drop)
        };
        let brought = brought.await;
        if let Err(error) = self.staging.storage.delete(&name).await {
            tracing::info!(%error, "a staged file remains until the restore ends");
        }
        brought
    }

    async fn fetch(&self, store_id: u64, name: &str, meta: &SstMeta) -> Result<(), TargetError> {
        let access = &self.staging.access;
        let request = access.request(name, meta.clone(), self.restored);
        let began = Instant::now();
        let fetched = self.import.download(store_id, request).await;
        let taken = fetched.map_err(|error| self.failed(store_id, &error, began.elapsed()))?;
        self.failures.lock().record_success(store_id);
        if taken == meta.range {
            return Ok(());
        }
        let shown = |range: &Option<Range>| {
            let range = range.clone().unwrap_or_default();
            [range.start, range.end].map(hex::encode_upper).join(" to ")
        };
        let (taken, given) = (shown(&taken), shown(&meta.range));
        let what = format!("store {store_id} read the keys {taken} from a file with {given}");
        Err(TargetError::new(Class::Permanent, what))
    }

    fn failed(&self, store_id: u64, error: &ImportError, elapsed: Duration) -> TargetError {
        let refusal = self.staging.access.refused(error);
        let mut failures = self.failures.lock();
        if cannot_fetch(error, elapsed) {
            failures.record_store_failure(store_id, elapsed);
        }
        if failures.excludes_store(store_id) {
            let subject = format!("store {store_id} cannot fetch from the staging storage");
            let warning = format!(
                "{subject} ({}): its files are uploaded instead, without bloom filters",
                refusal.message
            );
            self.stalls.warn_once(subject, warning);
        }
        refusal
    }

    fn name(&self, file: &Uuid) -> String {
        format!("{}{file}.sst", self.run)
    }

    /// Writes whose the files are, unless that was done a moment ago. Files that come at the same time wait for one write.
    async fn sign(&self) -> Result<(), StorageError> {
        let mut signed_at = self.signed_at.lock().await;
        if signed_at.is_some_and(|at| at.elapsed() < SIGN_INTERVAL) {
            return Ok(());
        }
        let owner = Owner::own(self.cluster.pd.cluster_id());
        let name = format!("{}{OWNER}", self.run);
        let storage = &self.staging.storage;
        storage.put(&name, json::encode(&owner).into()).await?;
        *signed_at = Some(Instant::now());
        Ok(())
    }

    async fn remove_forgotten(&self) -> Result<(), StorageError> {
        let own = Owner::own(self.cluster.pd.cluster_id());
        for object in self.staging.storage.list(OURS).await? {
            let Some(run) = object.path.strip_suffix(OWNER) else {
                continue;
            };
            if run == self.run {
                continue;
            }
            let owner = json::read::<Owner>(&self.staging.storage, &object.path).await?;
            if matches!(owner, Some(Ok(owner)) if owner.is_over(&own)) {
                self.staging.remove_run(run).await?;
            }
        }
        Ok(())
    }

    /// Removes what is left of this run.
    pub async fn end(self) {
        self.is_over.store(true, Relaxed);
        let removed = timeout(LEAVE_WITHIN, self.staging.remove_run(&self.run)).await;
        if !matches!(removed, Ok(Ok(()))) {
            let uri = self.staging.access.location().uri();
            tracing::warn!(
                "files of the restore remain in {uri}: the next restore that uses it deletes them"
            );
        }
    }
}

impl Staging {
    async fn remove_run(&self, run: &str) -> Result<(), StorageError> {
        for object in self.storage.list(run).await? {
            self.storage.delete(&object.path).await?;
        }
        // A process that was killed while it wrote into a directory leaves a file that no listing shows.
        if let Location::Local(directory) = self.access.location() {
            for path in unfinished(directory, run).unwrap_or_default() {
                let _ = std::fs::remove_file(path);
            }
        }
        Ok(())
    }
}

fn unfinished(directory: &Path, run: &str) -> std::io::Result<Vec<PathBuf>> {
    let of_run = |entry: std::fs::DirEntry| {
        let name = entry.file_name();
        name.to_str()?.starts_with(run).then(|| entry.path())
    };
    let entries = std::fs::read_dir(directory)?;
    Ok(entries.flatten().filter_map(of_run).collect())
}

/// A file of which a store keeps nothing: its one record is newer than what is restored.
fn unwanted_record(restored: Ts, temp_dir: &Path) -> Result<Vec<u8>, SstError> {
    let factory = RocksSstFactory::default();
    let mut writer = SstWriter::create(&factory, &SystemRandom, temp_dir, Cf::Write)?;
    let key = EncodedKey::encode(b"").at(Ts::new(restored.get() + 1));
    writer.put(key.as_bytes(), b"")?;
    let path = writer.finish()?.path;
    let bytes = std::fs::read(&path);
    let _ = std::fs::remove_file(&path);
    bytes.map_err(|error| SstError {
        path,
        action: "read",
        message: error.to_string(),
    })
}

async fn payload_of(file: &SstFile) -> std::io::Result<Payload> {
    let open = File::open(&file.path).await?.into_std().await;
    Ok(Payload::new(vec![Segment::File {
        file: Arc::new(open),
        range: 0..file.file_size,
    }]))
}

fn not_put(error: &StorageError) -> TargetError {
    TargetError::new(error.class(), format!("staging: {}", chain(error)))
}

pub(super) fn unreadable(path: &Path, error: &std::io::Error) -> TargetError {
    let what = format!("cannot read the SST file {}: {error}", path.display());
    TargetError::new(Class::Permanent, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_is_over_when_its_process_is_dead_its_target_has_another_or_a_day_has_passed() {
        let onlooker = Owner::own(1);
        let run = |cluster_id, hours: u64| Owner {
            cluster_id,
            written_ms: onlooker.written_ms - hours * 3_600_000,
            process: ProcessName::own(),
        };
        assert!(!run(2, 0).is_over(&onlooker));
        assert!(!run(2, 23).is_over(&onlooker));
        assert!(run(2, 25).is_over(&onlooker));
        assert!(
            run(1, 0).is_over(&onlooker),
            "of two in one cluster, one is registered"
        );
    }

    #[tokio::test]
    async fn the_archive_is_no_staging_storage_by_whatever_name() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("archive/v1")).unwrap();
        std::os::unix::fs::symlink(at("archive"), at("link")).unwrap();
        std::fs::create_dir(at("other-log")).unwrap();
        std::fs::write(at("other-log/backup.lock"), "").unwrap();
        let backend = |name: &str| {
            let path = at(name).display().to_string();
            pitr_storage::backend_of_url(&path).unwrap()
        };
        for (name, is_free) in [
            ("archive", false),
            ("archive/v1/new", false),
            ("link/new", false),
            ("", false),
            ("other-log", false),
            ("archive-staging", true),
        ] {
            let clouds = CloudAccess::default();
            let opened = Staging::open(backend(name), &clouds, &[backend("archive")]).await;
            match opened {
                Ok(_) => assert!(is_free, "{name}"),
                Err(failure) => {
                    assert!(!is_free, "{name}: {failure:?}");
                    assert_eq!(failure.code, Code::StagingInTheWay, "{name}");
                }
            }
        }
    }
}
