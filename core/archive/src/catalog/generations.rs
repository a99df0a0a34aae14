//! Commits, lists and deletes the generations of a record, at a cost that does not grow where old ones cannot be deleted.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use pitr_env::{Clock, within};
use pitr_format::catalog::{CATALOG_DIR, GENERATIONS_DIR};
use pitr_storage::{Storage, StorageError, StorageErrorKind};

/// Generations that stay. A slow writer could otherwise create one again that was removed, and take that for a commit.
const RETAINED: u64 = 4;
/// A listing starts this many generations before the known one. If they all exist, there is a backlog.
const WINDOW: u64 = 2 * RETAINED;
/// Old objects that one update deletes at most.
const MAX_DELETIONS: usize = 16;
/// Generations whose names differ only in this many digits are listed together.
const BLOCK_DIGITS: usize = 2;
const TWIN: &str = ".twin";
/// How long an update waits for the others of this process.
const LOCK_TIMEOUT: Duration = Duration::from_secs(300);

/// By the URI of the storage, because each job of a process opens the archive by itself. Only archives that are in use or have a backlog.
static ARCHIVES: Mutex<BTreeMap<String, Arc<Shared>>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Shared {
    writer: tokio::sync::Mutex<()>,
    backlog: Mutex<Option<Backlog>>,
}

/// A hint that old generations accumulate. It only selects the cheapest listing, whose result is checked.
#[derive(Clone, Copy, Default)]
struct Backlog {
    newest: u64,
    /// The oldest generation, if the last attempt to delete it has failed.
    undeleted: Option<u64>,
}

impl Shared {
    fn backlog(&self) -> MutexGuard<'_, Option<Backlog>> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A record that is changed by the conditional write of its next generation.
#[derive(Clone, Copy)]
pub struct Series {
    /// The folder of the generations.
    pub dir: &'static str,
    /// The length of their names.
    pub digits: usize,
    /// How many remain: at least two, so that a concurrent listing finds one.
    pub retained: u64,
}

pub(super) const CATALOG: Series = Series {
    dir: GENERATIONS_DIR,
    digits: 16,
    retained: RETAINED,
};

impl Series {
    /// Returns the path of a generation.
    pub fn path(self, generation: u64) -> String {
        format!("{}{generation:01$}", self.dir, self.digits)
    }

    /// Returns that path, and the one of its twin.
    pub fn paths(self, generation: u64) -> [String; 2] {
        ["", TWIN].map(|suffix| self.path(generation) + suffix)
    }
}

/// The generations of a record in one archive.
pub struct Generations<'a> {
    storage: &'a dyn Storage,
    series: Series,
    shared: Arc<Shared>,
}

impl<'a> Generations<'a> {
    /// Takes no request.
    pub fn of(storage: &'a dyn Storage, series: Series) -> Self {
        let uri = format!("{}/{}", storage.uri(), series.dir);
        let mut archives = ARCHIVES.lock().unwrap_or_else(PoisonError::into_inner);
        archives.retain(|_, shared| Arc::strong_count(shared) > 1 || shared.backlog().is_some());
        let shared = Arc::clone(archives.entry(uri).or_default());
        Generations {
            storage,
            series,
            shared,
        }
    }

    /// Stores a generation twice: the second time at `current`, or else as its twin, which overwrites nothing. Returns false if another
    /// writer has stored the same or a later one.
    pub async fn commit(
        &self,
        generation: u64,
        bytes: Bytes,
        current: Option<&str>,
    ) -> Result<bool, StorageError> {
        let [path, twin] = self.series.paths(generation);
        if !self.put_new(&path, bytes.clone()).await? {
            return Ok(false);
        }
        // The number may have been free only because its generation was already deleted.
        let listed = self.list(Some(generation)).await?;
        if newest(&listed) > Some(generation) {
            return Ok(false);
        }
        match current {
            Some(current) => self.storage.put(current, bytes.into()).await?,
            None => drop(self.put_new(&twin, bytes).await?),
        }
        let last = generation.saturating_sub(self.series.retained);
        if let Err(error) = self.delete_up_to(listed, last).await {
            tracing::debug!(%error, "cannot delete an old generation");
        }
        Ok(true)
    }

    async fn put_new(&self, path: &str, bytes: Bytes) -> Result<bool, StorageError> {
        match self.storage.put_new(path, bytes.into()).await {
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => Ok(false),
            written => written.map(|()| true),
        }
    }

    /// Returns the number of the newest generation, even if that is damaged.
    pub async fn newest(&self) -> Result<Option<u64>, StorageError> {
        Ok(newest(&self.list(None).await?))
    }

    /// Excludes the other writers of this process. On a storage that ignores the condition of a write, two of them could otherwise both
    /// commit the same generation.
    pub async fn lock(
        &self,
        clock: &dyn Clock,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, StorageError> {
        if let Ok(guard) = self.shared.writer.try_lock() {
            return Ok(guard);
        }
        let locked = within(clock, LOCK_TIMEOUT, self.shared.writer.lock()).await;
        locked.ok_or_else(|| StorageError {
            detail: "an earlier update of the catalog is still waiting for the storage".to_owned(),
            ..contended(self.storage, "write")
        })
    }

    /// The paths of the newest generations and their twins, ascending. `known` is a generation that has existed.
    pub async fn list(&self, known: Option<u64>) -> Result<Vec<String>, StorageError> {
        let cached = self.shared.backlog().map(|backlog| backlog.newest);
        let known = known.max(cached).unwrap_or_default();
        let mut listed = Vec::new();
        if known > WINDOW {
            if cached.is_some() {
                listed = self.list_around(known).await?;
            }
            if listed.is_empty() {
                listed = self
                    .list_after(&self.series.path(known - WINDOW), usize::MAX)
                    .await?;
            }
        }
        if listed.is_empty() {
            listed = self.list_prefix(self.series.dir).await?;
        }
        let mut backlog = self.shared.backlog();
        let before = backlog.unwrap_or_default();
        *backlog = newest(&listed)
            .filter(|newest| has_window(self.series, &listed, *newest))
            .map(|newest| Backlog { newest, ..before });
        Ok(listed)
    }

    /// Lists by prefix, because Azure cannot start a listing at a name. Empty unless the result shows where the generations end: they
    /// are deleted oldest first, so none is missing after those that still exist.
    async fn list_around(&self, known: u64) -> Result<Vec<String>, StorageError> {
        let [first, last] = [known - WINDOW, known.saturating_add(WINDOW)].map(|generation| {
            let mut prefix = self.series.path(generation);
            prefix.truncate(prefix.len() - BLOCK_DIGITS);
            prefix
        });
        // In this order, so that a deletion in between is noticed.
        let mut listed = self.list_prefix(&last).await?;
        if first != last {
            listed = [self.list_prefix(&first).await?, listed].concat();
        }
        if !has_window(self.series, &listed, known) || newest(&listed) > known.checked_add(RETAINED)
        {
            listed.clear();
        }
        Ok(listed)
    }

    async fn delete_up_to(&self, mut listed: Vec<String>, last: u64) -> Result<(), StorageError> {
        // While deletions are denied, this one request spares the listing of the backlog.
        let undeleted = self.shared.backlog().and_then(|backlog| backlog.undeleted);
        if let Some(oldest) = undeleted.filter(|oldest| *oldest <= last) {
            self.delete(&self.series.path(oldest)).await?;
        }

        // An earlier update has left one behind, so there may be more before the start of the listing.
        if listed
            .iter()
            .filter_map(|path| generation_of(path))
            .any(|old| old < last)
        {
            listed = self.list_after(self.series.dir, MAX_DELETIONS).await?;
        }
        listed.retain(|path| generation_of(path).is_some_and(|old| old <= last));
        for old in listed.iter().take(MAX_DELETIONS) {
            self.delete(old).await?;
        }
        Ok(())
    }

    async fn delete(&self, old: &str) -> Result<(), StorageError> {
        let deleted = self.storage.delete(old).await;
        if let Some(backlog) = self.shared.backlog().as_mut() {
            backlog.undeleted = generation_of(old).filter(|_| deleted.is_err());
        }
        deleted
    }

    async fn list_prefix(&self, prefix: &str) -> Result<Vec<String>, StorageError> {
        match self.storage.list(prefix).await {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            listed => Ok(listed?.into_iter().map(|object| object.path).collect()),
        }
    }

    async fn list_after(&self, after: &str, most: usize) -> Result<Vec<String>, StorageError> {
        let listed = match self.storage.list_after(self.series.dir, after, most).await {
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        let paths = listed.into_iter().map(|listed| listed.object.path);
        Ok(paths.filter(|path| generation_of(path).is_some()).collect())
    }
}

fn generation_of(path: &str) -> Option<u64> {
    let (_, name) = path.rsplit_once('/')?;
    name.strip_suffix(TWIN).unwrap_or(name).parse().ok()
}

pub(super) fn newest(paths: &[String]) -> Option<u64> {
    paths.iter().filter_map(|path| generation_of(path)).max()
}

/// Whether the [`WINDOW`] generations up to `last` are all listed.
fn has_window(series: Series, listed: &[String], last: u64) -> bool {
    last >= WINDOW
        && (0..WINDOW).all(|back| listed.binary_search(&series.path(last - back)).is_ok())
}

pub(crate) fn contended(storage: &dyn Storage, action: &'static str) -> StorageError {
    StorageError {
        kind: StorageErrorKind::Transient,
        cause: pitr_storage::Cause::Other,
        action,
        path: CATALOG_DIR.to_owned(),
        uri: storage.uri(),
        detail: "other processes keep changing the catalog".to_owned(),
    }
}
