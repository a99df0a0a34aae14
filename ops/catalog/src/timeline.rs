//! An open archive, with the damage that its readers have found.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::inventory::{Inventory, Query};
use pitr_archive::open::ArchiveInfo;
use pitr_archive::plan::KeyIndexLimits;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::{Archive, ArchiveError, Env};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, DamagedObject};
use pitr_notation::ranges::RawRange;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;

use crate::listing_cache::ListingCache;
use crate::unreadable::ReadProbe;
use crate::{base, catalog};

/// See the module. Clones share the damage that they find.
#[derive(Clone)]
pub struct Timeline {
    archive: Archive,
    /// The storage as the caller has given it.
    given: SharedStorage,
    ranges: Vec<RawRange>,
    /// What the catalog had, and what was found since: the archive may be read-only.
    damage: Arc<Mutex<Vec<DamagedObject>>>,
    /// The file in which proofs cache what they have read of the metas.
    pub completeness_cache: Option<PathBuf>,
    /// Without it, the snapshots are listed for every inventory.
    pub listing_cache: Option<ListingCache>,
    /// Where the list of slices waits that has no room in memory; without it, a long log is refused.
    pub temp_dir: Option<PathBuf>,
    /// What reads the files of its snapshots.
    pub tables: Tables,
    /// Losses that are found are not recorded in the archive.
    pub is_read_only: bool,
    /// In a job of `serve`: the time of PD when the work began.
    pub job_time: Option<Ts>,
    /// When queries use the key sections of the index.
    pub key_index: KeyIndexLimits,
}

impl Timeline {
    /// Opens an archive.
    pub async fn open(storage: SharedStorage, env: Env) -> Result<Self, Failure> {
        Timeline::of(Box::pin(Archive::open(storage, env)).await?).await
    }

    /// Opens an archive for work that no [unreadable](ReadProbe) object may stop.
    pub async fn open_probing(storage: SharedStorage, env: Env) -> Result<Self, Failure> {
        Timeline::open(ReadProbe::new(storage, &env), env).await
    }

    /// Opens the archive again, with the same settings.
    pub async fn reopen(self) -> Result<Self, Failure> {
        let now = Timeline::open(self.given.clone(), self.archive.env().clone()).await?;
        Ok(Timeline {
            archive: now.archive,
            damage: now.damage,
            // The caller may want to know why an object was missing.
            listing_cache: None,
            ..self
        })
    }

    /// See [`Archive::ignore_sorted_parts`].
    pub fn ignore_sorted_parts(&mut self) {
        self.archive.ignore_sorted_parts();
    }

    /// Fails if it is not known which keys the log covers.
    pub async fn of(mut archive: Archive) -> Result<Self, Failure> {
        catalog::refuse_lost_ranges(&archive).await?;
        let given = archive.storage().clone();
        // The verdict offers the times that do without such an object, and a proof reads more objects than its restore needs.
        if archive.catalog().damage.iter().any(|it| it.is_unreadable) {
            let probe = ReadProbe::new(given.clone(), archive.env());
            archive = archive.with_storage(probe);
        }
        Ok(Timeline {
            given,
            ranges: archive.info.logged_ranges().unwrap_or_default(),
            damage: Arc::new(Mutex::new(archive.catalog().damage.clone())),
            completeness_cache: None,
            listing_cache: None,
            temp_dir: None,
            tables: Tables::rocks(),
            is_read_only: false,
            job_time: None,
            key_index: KeyIndexLimits::default(),
            archive,
        })
    }

    /// Loads the input of the verdict for all keys of the log. With a `time`, it answers only for that and for the latest one.
    pub async fn inventory(&self, time: Option<Ts>) -> Result<Inventory, Failure> {
        let query = self.query(&self.ranges, time);
        Ok(self.load_inventory(&self.archive, &query).await?)
    }

    /// Loads the facts of `archive`, from the cached listing if there is one.
    pub async fn load_inventory(
        &self,
        archive: &Archive,
        query: &Query,
    ) -> Result<Inventory, ArchiveError> {
        let Some(cache) = &self.listing_cache else {
            return Box::pin(Inventory::load(archive, query)).await;
        };
        let listed = cache.objects(archive).await?;
        Box::pin(Inventory::load_with(archive, query, &listed)).await
    }

    /// Returns the same timeline for another view of its archive, such as one with a later checkpoint.
    pub fn with_archive(&self, archive: Archive) -> Self {
        Timeline {
            archive,
            ..self.clone()
        }
    }

    /// What the inventory of these keys is loaded with.
    pub fn query(&self, keys: &[RawRange], time: Option<Ts>) -> Query {
        let mut query = Query::all(&self.archive);
        (query.keys, query.damage, query.time) = (keys.to_vec(), self.known_damage(), time);
        query
    }

    /// Opens a snapshot of the archive for reading its files.
    pub async fn open_snapshot(&self, snapshot: &Snapshot) -> Result<Base, Failure> {
        let opened = Base::open(self.storage(), snapshot, self.tables.clone()).await;
        opened.map_err(|error| base::unreadable(error, self.storage(), snapshot))
    }

    /// The archive.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Its storage.
    pub fn storage(&self) -> &SharedStorage {
        self.archive.storage()
    }

    /// Its start and end.
    pub fn info(&self) -> &ArchiveInfo {
        &self.archive.info
    }

    /// The keys that the log covers; none if it holds nothing yet.
    pub fn ranges(&self) -> &[RawRange] {
        &self.ranges
    }

    /// The objects that are known to be damaged.
    pub fn known_damage(&self) -> Vec<DamagedObject> {
        self.damage.lock().clone()
    }

    /// Applies a change of the catalog to the known damage, and returns whether that has changed.
    pub(crate) fn change_known_damage(&self, change: impl Fn(&mut Catalog)) -> bool {
        let mut known = self.damage.lock();
        let mut changed = Catalog::default();
        changed.damage.clone_from(&known);
        change(&mut changed);
        std::mem::replace(&mut *known, changed.damage) != *known
    }
}
