//! Makes the objects of a snapshot of any kind complete at the destination. Copies and repairs differ only in how they check them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_archive::Damage;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::stored::StoredObject;
use pitr_catalog::snapshot_folders::{self, list_path};
use pitr_catalog::snapshot_head::Head;
use pitr_catalog::states::{self, State, store};
use pitr_catalog::{Timeline, summary};
use pitr_failure::{Exit, Failure};
use pitr_format::object_name::{BACKUP_LOCK, FILE_DIGESTS, SNAPSHOT_HEAD};
use pitr_notation::time;
use pitr_storage::SharedStorage;

use crate::transfer::{Transfer, TransferError, Write, tolerate};

/// Transfers snapshots, and a file that several share only once.
pub(crate) struct Mirror<'a> {
    transfer: &'a Transfer,
    /// Those of the objects at the destination.
    pub sizes: HashMap<String, u64>,
    /// Whether the files at the destination are read. Otherwise only their sizes are compared.
    pub reads_files: bool,
    /// Whether nothing is written.
    pub is_dry_run: bool,
    /// The files that were read or transferred, with the damage that remains.
    results: HashMap<String, Option<Damage>>,
    /// The long-term states whose files were all read.
    states: Vec<Arc<State>>,
    /// What was wrong with the objects that were replaced after reading.
    pub repaired: Vec<Damage>,
    /// The objects that are intact in neither storage.
    pub lost: BTreeSet<Damage>,
}

/// Lists the objects of all snapshots and long-term states.
pub(crate) async fn sizes(storage: &SharedStorage) -> Result<HashMap<String, u64>, Failure> {
    let mut sizes = states::sizes(storage).await?;
    let listed = snapshot_folders::objects(storage).await?.into_iter();
    sizes.extend(listed.map(|listed| (listed.object.path, listed.object.size)));
    Ok(sizes)
}

impl<'a> Mirror<'a> {
    pub async fn new(transfer: &'a Transfer) -> Result<Self, Failure> {
        Ok(Mirror {
            transfer,
            sizes: sizes(&transfer.to).await?,
            reads_files: false,
            is_dry_run: false,
            results: HashMap::new(),
            states: Vec::new(),
            repaired: Vec::new(),
            lost: BTreeSet::new(),
        })
    }

    /// Transfers what is missing or damaged, and returns the files of the snapshot. Its list comes last, after `announce`.
    pub async fn complete(
        &mut self,
        snapshot: &Snapshot,
        announce: impl Future<Output = Result<(), Failure>>,
    ) -> Result<Vec<StoredObject>, TransferError> {
        let (transfer, folder) = (self.transfer, &snapshot.folder);
        let path = list_path(folder);
        let decode = |bytes: Bytes| match snapshot.decode_list(&bytes) {
            Ok(list) => Ok((list.objects(folder), bytes)),
            Err(error) => Err(Damage::new(&path, error)),
        };
        let own = self.read_own(&path).await?.and_then(decode);
        let (files, replacement) = match own {
            Ok((files, _)) => (files, None),
            Err(found) => {
                match tolerate(transfer.get(&transfer.from, &path).await)?.and_then(decode) {
                    Ok((files, bytes)) => (files, Some((found, bytes))),
                    Err(other) => return Err(self.give_up(found, other).into()),
                }
            }
        };
        let mut pending = files.clone();
        pending.retain(|file| !self.results.contains_key(&file.path));
        let results: Vec<_> = futures::stream::iter(pending)
            .map(|file| self.complete_file(file))
            .buffer_unordered(transfer.options.concurrency)
            .try_collect()
            .await?;
        for (path, found, other) in results.into_iter().flatten() {
            let remaining = match (found, other) {
                (Some(found), Some(other)) => Some(self.give_up(found, other)),
                (found, _) => {
                    self.repaired.extend(found.filter(|_| self.reads_files));
                    None
                }
            };
            self.results.insert(path, remaining);
        }
        if let Some(lost) = files
            .iter()
            .find_map(|it| self.results.get(&it.path)?.clone())
        {
            return Err(lost.into());
        }
        self.complete_head(snapshot).await?;
        if !self.is_dry_run {
            self.complete_optional(folder).await?;
        }
        announce.await?;
        if let Some((found, bytes)) = replacement {
            self.replace(found, bytes).await?;
        }
        Ok(files)
    }

    /// Completes a snapshot that the destination already knows. What stays damaged is added to [`Mirror::lost`].
    pub async fn heal(&mut self, snapshot: &Snapshot) -> Result<(), Failure> {
        let (storage, before) = (&self.transfer.to, self.lost.clone());
        let is_whole = tolerate(self.complete(snapshot, async { Ok(()) }).await)?.is_ok();
        let is_proven = is_whole && self.reads_files && !self.is_dry_run;
        match &snapshot.long_term {
            Some(state) if is_proven => self.states.push(state.clone()),
            // It has expired meanwhile.
            Some(state) if !is_whole && store::contains(storage, state).await == Ok(false) => {
                self.lost = before
            }
            None if is_proven => {
                // The catalog may have one entry for all files in the folder.
                self.results.insert(snapshot.folder.clone(), None);
            }
            _ => {}
        }
        Ok(())
    }

    /// Records at the destination what is intact again, and which long-term states are not. Readers see that of other snapshots.
    pub async fn record(&self, timeline: &Timeline) -> Result<(), Failure> {
        let is_intact = |path: &str| self.results.get(path) == Some(&None);
        let mut lost = Vec::from_iter(self.lost.clone());
        lost.retain(|damage| damage.object.starts_with(pitr_catalog::states::STATES_DIR));
        let recording = timeline.report_reads(is_intact, &self.states, &lost, time::local_now());
        recording.await
    }

    /// Returns its path, and what is wrong with it at the destination and at the source; `None` if neither was read.
    async fn complete_file(
        &self,
        file: StoredObject,
    ) -> Result<Option<(String, Option<Damage>, Option<Damage>)>, Failure> {
        let found = match self.sizes.get(&file.path) {
            None if !self.reads_files => Some(missing(&file.path)),
            Some(size) if *size != file.size => Some(Damage::new(
                &file.path,
                format!("it has {size} bytes instead of {}", file.size),
            )),
            _ if !self.reads_files => return Ok(None),
            _ => tolerate(self.transfer.check_destination(&file).await)?.err(),
        };
        let mut other = None;
        if let Some(found) = &found {
            other = tolerate(self.transfer.object(&file, self.write_for(found)).await)?.err();
        }
        Ok(Some((file.path, found, other)))
    }

    /// Without its head, a snapshot of some keys would be taken for one of all keys.
    async fn complete_head(&mut self, snapshot: &Snapshot) -> Result<(), TransferError> {
        let (from, path) = (
            &self.transfer.from,
            format!("{}{SNAPSHOT_HEAD}", snapshot.folder),
        );
        let exact = snapshot.head.as_ref().filter(|head| !head.is_adopted);
        let check = |bytes: Bytes| match serde_json::from_slice::<Head>(&bytes) {
            Ok(head) if head.ts == snapshot.at.get() && exact.is_none_or(|it| it.text == bytes) => {
                Ok(bytes)
            }
            _ => Err(Damage::new(&path, "it does not describe this snapshot")),
        };
        let Err(found) = self.read_own(&path).await?.and_then(check) else {
            return Ok(());
        };
        let other = tolerate(self.transfer.get(from, &path).await)?.and_then(check);
        let bytes = match (other, &snapshot.head) {
            (Ok(bytes), _) => bytes,
            (_, Some(recorded)) => recorded.text.clone().into(),
            // Those of other tools have none. But a deletion begins with it too.
            (Err(other), None)
                if other == missing(&path)
                    && other == found
                    && (self.reads_files
                        || self
                            .transfer
                            .get(from, &list_path(&snapshot.folder))
                            .await
                            .is_ok()) =>
            {
                return Ok(());
            }
            (Err(other), None) => return Err(self.give_up(found, other).into()),
        };
        Ok(self.replace(found, bytes).await?)
    }

    /// A restore can do without these objects. A summary is written after its snapshot, and then grows.
    async fn complete_optional(&self, folder: &str) -> Result<(), Failure> {
        let transfer = self.transfer;
        for path in [
            format!("{folder}{FILE_DIGESTS}"),
            format!("{folder}{BACKUP_LOCK}"),
            summary::path(folder),
        ] {
            let size = self.sizes.get(&path);
            let write = size.map_or(Write::New, |_| Write::Replace);
            if let Ok(bytes) = tolerate(transfer.get(&transfer.from, &path).await)?
                && size < Some(&(bytes.len() as u64))
                && let Err(failure) = transfer.put(&path, bytes.into(), write).await
                && failure.exit() == Exit::TryAgain
            {
                return Err(failure);
            }
        }
        Ok(())
    }

    async fn read_own(&self, path: &str) -> Result<Result<Bytes, Damage>, Failure> {
        tolerate(self.transfer.get(&self.transfer.to, path).await)
    }

    async fn replace(&mut self, found: Damage, bytes: Bytes) -> Result<(), Failure> {
        let write = self.write_for(&found);
        self.transfer
            .put(&found.object, bytes.into(), write)
            .await?;
        self.results.insert(found.object.clone(), None);
        self.repaired.push(found);
        Ok(())
    }

    fn write_for(&self, found: &Damage) -> Write {
        if self.is_dry_run {
            Write::Never
        } else if *found == missing(&found.object) {
            Write::New
        } else {
            Write::Replace
        }
    }

    /// Returns the damage at the source.
    fn give_up(&mut self, found: Damage, other: Damage) -> Damage {
        let what = format!(
            "{}; in {}: {}",
            found.what,
            self.transfer.from.uri(),
            other.what
        );
        self.lost.insert(Damage::new(found.object, what));
        other
    }
}

fn missing(path: &str) -> Damage {
    Damage::new(path, "the object is missing")
}
