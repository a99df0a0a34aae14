//! A snapshot of any kind. The catalog, the index of the long-term states and the listing of BR's backups only supply these values.

use std::collections::BTreeSet;
use std::sync::Arc;

use pitr_format::Ts;
use pitr_format::catalog::RecordedHead;
use pitr_storage::SharedStorage;

use super::head::Head;
use super::list::{FileList, ListError};
use crate::error::FetchError;
use crate::open::Archive;
use crate::states::State;
use crate::verdict::Origin;

/// A finished snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Snapshot {
    /// Its moment.
    pub at: Ts,
    /// Its folder.
    pub folder: String,
    /// Size of its files, wherever they lie.
    pub bytes: u64,
    /// Whether a restore of the log can begin with it.
    pub state: SnapshotState,
    /// Of what it was made, if `snapshot create --from-archive` made it.
    pub derivation: Option<Derivation>,
    /// When the cluster was last read for it; zero if it never was, or if that is not known.
    pub read_until: Ts,
    /// The digest of its file list, if that is recorded.
    pub list_digest: Option<String>,
    /// The recorded copy of its head, which has its keys.
    pub head: Option<RecordedHead>,
    /// Its entry if it is a long-term state, which no log continues.
    pub long_term: Option<Arc<State>>,
    /// Its head, which would show a derivation, is missing or was not read.
    pub(super) lacks_head: bool,
}

impl Snapshot {
    /// A snapshot of the cluster that another tool has taken.
    pub fn external(at: Ts, folder: &str, read_until: Ts) -> Self {
        Snapshot {
            at,
            folder: folder.to_owned(),
            read_until,
            ..Snapshot::default()
        }
    }

    /// What the catalog records of a folder. Its objects are not examined.
    pub fn of_catalog(archive: &Archive, at: Ts, folder: &str) -> Self {
        let entry = archive
            .catalog()
            .snapshot(folder)
            .cloned()
            .unwrap_or_default();
        let head = archive.catalog().snapshot_head(folder).cloned();
        Snapshot {
            list_digest: entry.list_digest,
            lacks_head: head.is_none(),
            head,
            ..Snapshot::external(at, folder, entry.read_until)
        }
    }

    /// What the index records of a long-term state. Its objects are not examined.
    pub fn of_state(state: &State) -> Self {
        let damage = state
            .damage
            .as_ref()
            .map(|it| format!("{}: {}", it.object, it.what));
        Snapshot {
            bytes: state.bytes,
            state: damage.map_or(SnapshotState::Usable, SnapshotState::InDoubt),
            list_digest: Some(state.list_digest.clone()),
            head: Some(RecordedHead {
                text: state.head.clone(),
                is_adopted: false,
            }),
            long_term: Some(Arc::new(state.clone())),
            ..Snapshot::external(state.at, &state.folder, Ts::ZERO)
        }
    }

    /// Reads its file list, and compares it with its digest. That takes no key.
    pub async fn read_list(&self, storage: &SharedStorage) -> Result<FileList, ListError> {
        FileList::read_checked(storage, &self.folder, None, self.list_digest.as_deref()).await
    }

    /// Like [`Snapshot::read_list`], for an object that was read already.
    pub fn decode_list(&self, bytes: &[u8]) -> Result<FileList, ListError> {
        FileList::decode(&self.folder, bytes, None, self.list_digest.as_deref())
    }

    /// Returns its head. Those of other tools have none.
    pub async fn read_head(&self, storage: &SharedStorage) -> Result<Option<Head>, FetchError> {
        Head::read_recorded(storage, &self.folder, self.head.as_ref()).await
    }

    /// Returns which of its objects is missing or damaged, and how.
    pub fn damage(&self) -> Option<&str> {
        match &self.state {
            SnapshotState::InDoubt(what) | SnapshotState::Damaged(what) => Some(what),
            _ => None,
        }
    }

    /// If it was derived from the archive, returns the snapshot with which that began, or zero for the log alone.
    pub fn began_with(&self) -> Option<Ts> {
        let recorded = || {
            serde_json::from_str::<Head>(&self.head.as_ref()?.text)
                .ok()?
                .made_from
        };
        let derived = self
            .derivation
            .as_ref()
            .map(|derivation| derivation.began_with);
        derived.or_else(|| recorded().map(Ts::new))
    }

    /// Returns what the verdict needs to know about it.
    pub fn origin(&self, archive: &Archive) -> Origin {
        let catalog = archive.catalog();
        let mut origin = Origin::snapshot(self.at, self.read_until);
        // Without its head, only the catalog shows that a snapshot has read the cluster.
        let may_be_derived = self.lacks_head && self.read_until.is_zero();
        let began_with = self.began_with().or(may_be_derived.then_some(self.at));
        if self.long_term.is_some() {
            origin.is_long_term = true;
            origin.based_on = began_with.unwrap_or(self.at);
        } else if let Some(began_with) = began_with {
            // A copy sets `read_until` of a derived snapshot whose predecessors the source had already deleted.
            let is_first_of_source = |at| at == self.at && catalog.copy.is_some();
            let mut earlier = catalog
                .snapshots
                .iter()
                .filter(|entry| entry.at <= began_with || is_first_of_source(entry.at));
            let start = archive
                .info
                .backup_meta
                .as_ref()
                .map_or(Ts::ZERO, |head| head.start_ts);
            let of_cluster = earlier.rfind(|entry| !entry.read_until.is_zero());
            origin.based_on = of_cluster.map_or(start, |entry| entry.at);
        }

        if let Some(derivation) = &self.derivation {
            // Only logs that TiKV writes have seals, and they have every key.
            let is_sealed = (catalog.seals.from..=catalog.seals.until).contains(&self.at);
            origin.may_lack_r_keys = !derivation.proves_r_keys && !is_sealed;
        }
        origin
    }
}

/// Whether a restore can begin with a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SnapshotState {
    /// Every file is there in its size. Only `verify data` and a restore compare their bytes.
    #[default]
    Usable,
    /// Every file is there in its size, but one was found to be damaged: which one, and why. It may have been repaired since.
    InDoubt(String),
    /// An object is missing or damaged: which one, and why.
    Damaged(String),
    /// Only the catalog knows it: it was lost completely, or an older version removed it.
    Vanished,
    /// It is whole, but not of the log's cluster, or not of all its keys.
    Unsuited(String),
}

/// How a snapshot was derived from the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Derivation {
    /// The snapshot with which it began; zero for the log alone.
    pub began_with: Ts,
    /// The older snapshots in whose folders some of its files are.
    pub uses_files_of: BTreeSet<Ts>,
    /// See [`Head::proves_r_keys`].
    pub proves_r_keys: bool,
}
