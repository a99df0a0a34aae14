//! An open archive, with the damage that its readers have found.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use pitr_archive::inventory::{Inventory, LastCheck, Query};
use pitr_archive::open::ArchiveInfo;
use pitr_archive::plan::KeyIndexLimits;
use pitr_archive::snapshots::Snapshot;
use pitr_archive::{Archive, ArchiveError, Damage, Env};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::catalog::{Catalog, DamagedObject};
use pitr_notation::ranges::RawRange;
use pitr_restore_worker::base::Base;
use pitr_restore_worker::sst::Tables;
use pitr_storage::SharedStorage;

use crate::listing_cache::ListingCache;
use crate::states::damage as state_damage;
use crate::{base, catalog};

/// See the module. Clones share the damage that they find.
#[derive(Clone)]
pub struct Timeline {
    archive: Archive,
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
    /// When queries use the key sections of the index.
    pub key_index: KeyIndexLimits,
}

impl Timeline {
    /// Opens an archive.
    pub async fn open(storage: SharedStorage, env: Env) -> Result<Self, Failure> {
        Timeline::of(Box::pin(Archive::open(storage, env)).await?).await
    }

    /// Opens the archive again, with the same settings.
    pub async fn reopen(self) -> Result<Self, Failure> {
        let now = Timeline::open(self.storage().clone(), self.archive.env().clone()).await?;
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
    pub async fn of(archive: Archive) -> Result<Self, Failure> {
        catalog::refuse_lost_ranges(&archive).await?;
        Ok(Timeline {
            ranges: archive.info.logged_ranges().unwrap_or_default(),
            damage: Arc::new(Mutex::new(archive.catalog().damage.clone())),
            completeness_cache: None,
            listing_cache: None,
            temp_dir: None,
            tables: Tables::rocks(),
            is_read_only: false,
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
        let check = LastCheck::read(self.storage()).await?;
        let listed = cache.objects(archive).await?;
        Box::pin(Inventory::load_with(archive, query, check, &listed)).await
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

    /// Records the result of checking the files of snapshots: in the index for long-term states, and in the catalog for others.
    pub async fn record_check(
        &self,
        was_read: impl Fn(&str) -> bool,
        states: &[Arc<pitr_archive::states::State>],
        found: &[Damage],
        now: Ts,
    ) -> Result<(), Failure> {
        let is_of_state =
            |damage: &Damage| damage.object.starts_with(pitr_archive::states::STATES_DIR);
        let (of_states, others): (Vec<_>, Vec<_>) = found.iter().cloned().partition(is_of_state);
        self.record_damage(was_read, others.iter().map(of_snapshot).collect())
            .await;
        if !self.is_read_only {
            Box::pin(state_damage::record(
                self.storage(),
                states,
                &of_states,
                now,
            ))
            .await?;
        }
        Ok(())
    }

    /// Records that a file of a snapshot is damaged.
    pub async fn record_snapshot_damage(&self, damage: &Damage) {
        self.record_damage(|_| false, vec![of_snapshot(damage)])
            .await;
    }

    /// Records that the objects for which `was_read` is true were read completely, and that of these only `found` are damaged.
    /// Returns false if that changes the catalog, and it could not be written.
    pub async fn record_damage(
        &self,
        was_read: impl Fn(&str) -> bool,
        found: Vec<DamagedObject>,
    ) -> bool {
        let (mut intact, others): (Vec<_>, Vec<_>) = self
            .known_damage()
            .into_iter()
            .partition(|known| was_read(&known.object));
        intact.retain(|known| !found.contains(known));
        *self.damage.lock() = [&others[..], &found].concat();
        if intact.is_empty() && found.is_empty() {
            return true;
        }

        let change = |catalog: &mut Catalog| {
            catalog.damage.retain(|known| !intact.contains(known));
            found.iter().for_each(|damage| catalog.put_damage(damage));
        };
        !self.is_read_only && catalog::record_if_writable(&self.archive, change).await
    }
}

fn of_snapshot(damage: &Damage) -> DamagedObject {
    DamagedObject {
        object: damage.object.clone(),
        what: damage.what.clone(),
        log_until: Ts::ZERO,
    }
}
