//! A storage in memory whose objects can be harmed, whose listings can lag, and whose user can be killed at any request.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::hash::{DefaultHasher, Hasher};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use pitr_format::catalog::{self, CATALOG_DIR, CURRENT, Catalog};
use pitr_format::claim::CLAIM_DIR;
use pitr_format::object_name::{META_DIR, MetaName};
use pitr_storage::{
    ObjectInfo, ObjectVersion, Payload, Result, SharedKeys, Storage, StorageError,
    StorageErrorKind, folders_by_listing, size_limit,
};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

/// Versions are never used twice, because caches of the process outlive a storage.
static NEXT_VERSION: AtomicU64 = AtomicU64::new(1);

/// Stands for content that exceeds every size limit. Only parts of it can be read.
pub(crate) const OVERSIZED: Bytes = Bytes::from_static(b"<oversized>");

/// An object.
#[derive(Clone, Debug)]
pub struct Object {
    /// Its content.
    pub bytes: Bytes,
    /// Rises with each write.
    pub version: u64,
    /// What it had before it was last overwritten.
    pub older: Option<Bytes>,
}

/// Where a process is killed.
#[derive(Clone, Copy, Debug)]
pub enum Kill {
    /// After so many writes and deletions.
    AfterChanges(u8),
    /// After so many reads of a part of an object: a restore reads records so.
    AfterRangeReads(u8),
    /// At the first read of a file of a snapshot.
    AtSnapshotFile,
}

/// Why an object cannot be read, although it is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFault {
    /// The disk answers with EIO.
    BadSector,
    /// A lifecycle rule has moved it to an archive tier.
    ColdTier,
}

/// What a storage holds.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// By path.
    pub objects: BTreeMap<String, Object>,
    /// The right content of the objects that were harmed, until the product writes or deletes them.
    pub harmed: BTreeMap<String, Bytes>,
    /// The objects that were harmed since the archive last passed `verify data`.
    pub once_harmed: BTreeSet<String>,
    /// Objects whose read fails, until the product writes or deletes them.
    pub unreadable: BTreeMap<String, ReadFault>,
    /// Objects that listings lack.
    pub unlisted: BTreeSet<String>,
    /// Requests so far.
    pub requests: usize,
    /// The size of the objects that were read so far.
    pub read_bytes: usize,
    /// Names that listings have returned so far.
    pub listed_names: usize,
    /// A listing cannot start at a name, as on Azure.
    pub lists_from_start: bool,
    /// A conditional write replaces an existing object.
    pub ignores_conditions: bool,
    /// Deletions are denied.
    pub denies_deletions: bool,
    /// Other tasks run before each request is answered.
    pub yields: bool,
    /// Where the current process is killed.
    pub kill: Option<Kill>,
    /// Writes to the catalog are dropped.
    pub drops_catalog: bool,
    /// The read of a lost object is never answered.
    pub hangs_on_lost: bool,
    /// The read of a damaged claim fails.
    pub refuses_damaged_claim: bool,
    /// If set, the objects after each change.
    pub states: Option<Vec<BTreeMap<String, Object>>>,
}

impl Contents {
    /// Writes an object, without a request.
    pub fn set(&mut self, path: &str, bytes: Bytes) {
        let older = self.objects.remove(path).map(|object| object.bytes);
        let version = NEXT_VERSION.fetch_add(1, Relaxed);
        self.objects.insert(
            path.to_owned(),
            Object {
                bytes,
                version,
                older,
            },
        );
    }

    /// A number that changes with every write and deletion.
    pub fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.objects
            .values()
            .for_each(|object| hasher.write_u64(object.version));
        hasher.finish()
    }

    /// The path of the wanted object that was written last.
    pub fn newest(&self, is_wanted: impl Fn(&str) -> bool) -> Option<String> {
        let wanted = self.objects.iter().filter(|(path, _)| is_wanted(path));
        let (path, _) = wanted.max_by_key(|(_, object)| object.version)?;
        Some(path.clone())
    }

    /// Stores an intact catalog as format 1 does, with its pins and findings beside it too.
    pub fn store_as_format_1(&mut self) {
        let Some(mut document) = self.catalog() else {
            return;
        };
        let generation = document["generation"].as_u64().unwrap() + 1;
        // A process was killed between the two copies.
        if self.objects.contains_key(&catalog::path(generation)) {
            return;
        }

        document["generation"] = generation.into();
        for path in [
            &catalog::path(generation),
            CURRENT,
            "tikv-pitr/catalog-additions",
        ] {
            self.set(path, sealed_as_format_1(&document));
        }
        for pin in document["holds"].as_array().unwrap() {
            let path = format!("tikv-pitr/holds/{}.json", pin["name"].as_str().unwrap());
            self.set(&path, pin.to_string().into());
        }
        self.objects.remove(catalog::MARKER);
        self.harmed.remove(catalog::MARKER);
    }

    /// The names of the pins in the newest intact generation of the catalog.
    pub fn pins(&self) -> Vec<String> {
        let pins = self.newest_catalog().unwrap_or_default().holds;
        pins.into_iter().map(|pin| pin.name).collect()
    }

    /// The newest generation of the catalog that is intact.
    pub fn newest_catalog(&self) -> Option<Catalog> {
        let copies = self
            .objects
            .iter()
            .filter(|(path, _)| path.starts_with(CATALOG_DIR));
        let intact = copies.filter_map(|(_, object)| Catalog::decode(&object.bytes).ok());
        intact.max_by_key(|catalog| catalog.generation)
    }

    /// The document of the catalog, unless it is missing or harmed.
    fn catalog(&self) -> Option<Value> {
        if self.harmed.keys().any(|path| path.starts_with(CATALOG_DIR)) {
            return None;
        }
        let stored = &self.objects.get(CURRENT)?.bytes;
        let start = stored.iter().position(|byte| *byte == b'{')?;
        let text = &stored[start..stored.len() - Sha256::output_size()];
        Some(serde_json::from_slice(text).unwrap())
    }

    fn record_state(&mut self) {
        if let Some(states) = &mut self.states {
            states.push(self.objects.clone());
        }
    }

    /// Replaces an object by wrong content, or removes it.
    pub fn harm(&mut self, path: &str, wrong: Option<Bytes>) {
        let right = self.objects[path].bytes.clone();
        self.harmed.entry(path.to_owned()).or_insert(right);
        self.once_harmed.insert(path.to_owned());
        match wrong {
            Some(bytes) => self.set(path, bytes),
            None => drop(self.objects.remove(path)),
        }
    }

    /// Brings every harmed object back, and removes those that do not belong into the archive.
    pub fn repair(&mut self) {
        self.unreadable.clear();
        for (path, bytes) in std::mem::take(&mut self.harmed) {
            if is_stray_meta(&path) {
                self.objects.remove(&path);
                continue;
            }
            self.set(&path, bytes);
            self.objects.get_mut(&path).unwrap().older = None;
        }
    }
}

/// Returns a catalog of format 1 with this content.
pub fn sealed_as_format_1(document: &Value) -> Bytes {
    let mut bytes = format!("tikv-pitr catalog 1\n{document}").into_bytes();
    bytes.extend(Sha256::digest(&bytes));
    bytes.into()
}

/// Whether an object among the metas has a name that no writer uses.
pub(crate) fn is_stray_meta(path: &str) -> bool {
    path.starts_with(META_DIR) && MetaName::parse(path).is_err()
}

/// See the module.
pub struct ModelStorage {
    name: u64,
    contents: Arc<Mutex<Contents>>,
    killed: Notify,
    revived: Notify,
}

impl ModelStorage {
    /// An empty one with a URL of its own.
    pub fn new() -> Arc<Self> {
        Self::with(NEXT_VERSION.fetch_add(1, Relaxed), Contents::default())
    }

    fn with(name: u64, contents: Contents) -> Arc<Self> {
        Arc::new(ModelStorage {
            name,
            contents: Arc::new(Mutex::new(contents)),
            killed: Notify::new(),
            revived: Notify::new(),
        })
    }

    /// A copy under the same URL, for checks that must leave no trace.
    pub fn fork(&self) -> Arc<Self> {
        Self::with(self.name, self.contents().clone())
    }

    /// The same objects under another URL, so that its user shares no lock or cache with users of this one.
    pub fn in_other_process(&self) -> Self {
        ModelStorage {
            name: NEXT_VERSION.fetch_add(1, Relaxed),
            contents: self.contents.clone(),
            killed: Notify::new(),
            revived: Notify::new(),
        }
    }

    /// What it holds.
    pub fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock()
    }

    /// Completes when the process has reached [`Contents::kill`].
    pub async fn killed(&self) {
        self.killed.notified().await;
    }

    /// Lets a process continue that has reached [`Contents::kill`], as if it had only been slow.
    pub fn revive(&self) {
        self.contents().kill = None;
        self.revived.notify_waiters();
    }

    async fn receive(&self) {
        self.contents().requests += 1;
        if self.contents().yields {
            tokio::task::yield_now().await;
        }
    }

    /// Does not return if the process is killed at this request, unless it is revived.
    async fn survive(&self, is_change: bool) {
        let is_killed = match (&mut self.contents().kill, is_change) {
            (Some(Kill::AfterChanges(left)), true) | (Some(Kill::AfterRangeReads(left)), false) => {
                let was_last = *left == 0;
                *left = left.saturating_sub(1);
                was_last
            }
            _ => false,
        };
        if is_killed {
            self.die().await;
        }
    }

    async fn die(&self) {
        self.killed.notify_waiters();
        self.revived.notified().await;
    }

    async fn write(&self, path: &str, data: Payload, is_new: bool) -> Result<()> {
        let is_listed = pitr_archive::layout::find(path).is_some();
        assert!(is_listed, "the table of stored objects lacks {path}");
        self.receive().await;
        self.survive(true).await;
        let mut contents = self.contents();
        if is_new && !contents.ignores_conditions && contents.objects.contains_key(path) {
            return Err(self.error(StorageErrorKind::AlreadyExists, "write", path));
        }
        let is_of_catalog = path.starts_with(CATALOG_DIR) || path == catalog::MARKER;
        if !(contents.drops_catalog && is_of_catalog) {
            contents.set(path, data.collect().unwrap());
            contents.unreadable.remove(path);
            if let Some(right) = contents.harmed.remove(path) {
                contents.objects.get_mut(path).unwrap().older = Some(right);
            }
        }
        contents.record_state();
        Ok(())
    }

    async fn read(&self, path: &str) -> Result<Bytes> {
        self.receive().await;
        if path.ends_with(".sst") && matches!(self.contents().kill, Some(Kill::AtSnapshotFile)) {
            self.die().await;
        }
        let (found, hangs) = {
            let contents = self.contents();
            if contents.refuses_damaged_claim
                && path.starts_with(CLAIM_DIR)
                && contents.harmed.contains_key(path)
            {
                return Err(self.error(StorageErrorKind::PermissionDenied, "read", path));
            }
            if let Some(fault) = contents.unreadable.get(path) {
                return Err(self.read_error(*fault, path));
            }
            let stored = contents
                .objects
                .get(path)
                .map(|object| object.bytes.clone());
            (
                stored,
                contents.hangs_on_lost && contents.harmed.contains_key(path),
            )
        };
        self.contents().read_bytes += found.as_ref().map_or(0, Bytes::len);
        if found.is_none() && hangs {
            pending::<()>().await;
        }
        found.ok_or_else(|| self.error(StorageErrorKind::NotFound, "read", path))
    }

    fn read_error(&self, fault: ReadFault, path: &str) -> StorageError {
        match fault {
            ReadFault::BadSector => self.error(StorageErrorKind::Transient, "read", path),
            ReadFault::ColdTier => StorageError {
                cause: pitr_storage::Cause::Archived,
                ..self.error(StorageErrorKind::PermissionDenied, "read", path)
            },
        }
    }

    fn error(&self, kind: StorageErrorKind, action: &'static str, path: &str) -> StorageError {
        StorageError {
            kind,
            cause: pitr_storage::Cause::Other,
            action,
            path: path.to_owned(),
            uri: self.uri(),
            detail: format!("{kind:?}"),
        }
    }
}

#[async_trait]
impl Storage for ModelStorage {
    async fn put(&self, path: &str, data: Payload) -> Result<()> {
        self.write(path, data, false).await
    }

    async fn put_new(&self, path: &str, data: Payload) -> Result<()> {
        self.write(path, data, true).await
    }

    async fn get(&self, path: &str) -> Result<Bytes> {
        let bytes = self.read(path).await?;
        match size_limit(path).filter(|_| bytes == OVERSIZED) {
            Some(limit) => Err(StorageError::oversized(path, self.uri(), 8 << 30, limit)),
            None => Ok(bytes),
        }
    }

    async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes> {
        self.survive(false).await;
        let bytes = self.read(path).await?;
        if range.end > bytes.len() as u64 {
            return Err(self.error(StorageErrorKind::OutOfRange, "read", path));
        }
        Ok(bytes.slice(range.start as usize..range.end as usize))
    }

    async fn head(&self, path: &str) -> Result<Option<ObjectInfo>> {
        self.receive().await;
        Ok(self.contents().objects.get(path).map(|object| ObjectInfo {
            path: path.to_owned(),
            size: object.bytes.len() as u64,
        }))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ObjectInfo>> {
        let listed = self.list_versions(prefix).await?;
        Ok(listed.into_iter().map(|listed| listed.object).collect())
    }

    async fn list_versions(&self, prefix: &str) -> Result<Vec<ObjectVersion>> {
        self.list_after(prefix, "", usize::MAX).await
    }

    async fn list_after(
        &self,
        prefix: &str,
        after: &str,
        _most: usize,
    ) -> Result<Vec<ObjectVersion>> {
        self.receive().await;
        let mut contents = self.contents();
        let first = if contents.lists_from_start {
            prefix
        } else {
            prefix.max(after)
        };
        let objects = contents.objects.range(first.to_owned()..);
        let listed = objects
            .take_while(|(path, _)| path.starts_with(prefix))
            .filter(|(path, _)| !contents.unlisted.contains(*path))
            .map(|(path, object)| ObjectVersion {
                object: ObjectInfo {
                    path: path.clone(),
                    size: object.bytes.len() as u64,
                },
                version: Some(object.version.to_string()),
            });
        let mut listed: Vec<_> = listed.collect();
        let all = listed.len();
        listed.retain(|listed| listed.object.path.as_str() > after);
        contents.listed_names += if contents.lists_from_start {
            all
        } else {
            listed.len()
        };
        Ok(listed)
    }

    async fn delete(&self, path: &str) -> Result<()> {
        self.receive().await;
        self.survive(true).await;
        let mut contents = self.contents();
        if contents.denies_deletions {
            return Err(self.error(StorageErrorKind::PermissionDenied, "delete", path));
        }
        contents.objects.remove(path);
        contents.harmed.remove(path);
        contents.unreadable.remove(path);
        contents.record_state();
        Ok(())
    }

    fn uri(&self) -> String {
        format!("model://{}", self.name)
    }

    async fn replace(&self, path: &str, _expected: &[u8], _data: Payload) -> Result<()> {
        Err(StorageError::no_replace(path, self.uri()))
    }

    async fn folders(&self) -> Result<Vec<String>> {
        folders_by_listing(self).await
    }

    async fn remove_leftovers(&self, _older_than: Duration) -> Result<u64> {
        Ok(0)
    }

    fn keys(&self) -> Option<SharedKeys> {
        None
    }
}
