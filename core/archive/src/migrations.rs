//! What other tools did to an archive, according to their migrations ([`pitr_format::migration`]), and which tables came into
//! the cluster without passing through its log.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pitr_env::Clock;
use pitr_format::Ts;
use pitr_format::ingested::{Ingested, is_our_migration};
use pitr_format::ingested_ssts::{self, INGESTED_SSTS_DIR, Run};
use pitr_format::migration::{self, Compaction, Moved};
use pitr_format::object_name::MIGRATION_DIR;
use pitr_format::table_blocklist::{self, BLOCKLIST_DIR};
use pitr_storage::{ObjectInfo, Storage, StorageError};

use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, get};

/// Objects that are read at the same time.
const CONCURRENT_READS: usize = 32;
/// BR may merge migrations, and so delete some, while they are read: all are read again at most this often.
const MAX_MERGES: u32 = 5;

/// The migrations of other tools.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Migrations {
    /// Those that this version cannot read: they may have done anything.
    pub unread: Vec<Damage>,
    /// Parts of the log that only the tables of a compaction may have.
    pub compactions: Vec<Compaction>,
    /// Whether metas may still name what these have.
    pub is_unfinished: bool,
    /// Records that were taken out of the log and cannot be found, with the migration that describes it.
    pub moved: Vec<(String, Moved)>,
    /// Objects that describe files which BR ingested.
    ingested: BTreeSet<String>,
    /// BR drops some of these when it merges migrations.
    is_merged: bool,
}

impl Migrations {
    /// Reads all. A reader that needs to know what is missing reads the metas before, because other tools write the migration
    /// first.
    pub async fn read(
        storage: &dyn Storage,
        clock: &dyn Clock,
    ) -> Result<Migrations, StorageError> {
        let mut merges = 0;
        loop {
            let listed = storage.list(MIGRATION_DIR).await?;
            let others = listed
                .into_iter()
                .map(|object| object.path)
                .filter(|path| !is_our_migration(path) && path != migration::UNFINISHED_BASE)
                .collect();
            match read_all(storage, clock, others).await {
                Err(error) if error.is_not_found() && merges < MAX_MERGES => merges += 1,
                read => return Ok(Migrations::of(read?)),
            }
        }
    }

    fn of(objects: Vec<(String, Bytes)>) -> Migrations {
        let mut migrations = Migrations::default();
        for (path, bytes) in objects {
            migrations.is_merged |= path == migration::BASE;
            match migration::read(&path, &bytes) {
                Ok(effects) => {
                    let moved = effects.moved.into_iter();
                    migrations
                        .moved
                        .extend(moved.map(|moved| (path.clone(), moved)));
                    migrations.ingested.extend(effects.ingested);
                    migrations.compactions.extend(effects.compactions);
                    migrations.is_unfinished |= effects.is_unfinished;
                }
                Err(error) => migrations.unread.push(Damage::new(path, error)),
            }
        }
        migrations
    }

    /// The first migration that took records away which were committed after `from` and up to `to`.
    pub fn moved_between(&self, from: Ts, to: Ts) -> Option<&str> {
        let mut moved = self.moved.iter();
        moved
            .find(|(_, moved)| moved.meets(from, to))
            .map(|(path, _)| &path[..])
    }

    /// Names of those that make records be missing, or may do so.
    pub fn harmful(&self) -> Vec<String> {
        let unread = self.unread.iter().map(|damage| damage.object.clone());
        let moved = self.moved.iter().map(|(path, _)| path.clone());
        let names: BTreeSet<_> = unread.chain(moved).collect();
        names.into_iter().collect()
    }

    /// What restores by BR put into the cluster past its log, in the form of our own notes.
    pub async fn ingested(
        &self,
        storage: &dyn Storage,
        clock: &dyn Clock,
    ) -> Result<Vec<Ingested>, StorageError> {
        let mut metas = self.ingested.clone();
        if self.is_merged {
            let found = storage
                .list(INGESTED_SSTS_DIR)
                .await?
                .into_iter()
                .map(|object| object.path);
            metas.extend(found.filter(|path| ingested_ssts::is_meta(path)));
        }
        let mut runs = Vec::new();
        let mut read = futures::stream::iter(metas)
            .map(|path| async move {
                let read = get(storage, clock, &path, ATTEMPTS).await;
                (path, read)
            })
            .buffered(CONCURRENT_READS);
        while let Some((path, read)) = read.next().await {
            let run = match read {
                Ok(bytes) => Run::decode(&path, &bytes).ok(),
                // BR ended between the migration and the object, or somebody deleted it.
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error),
            };
            runs.push(run.unwrap_or_else(|| Run::unknown(&path)));
        }
        Ok(ingested_ssts::notes(&runs))
    }
}

/// Tables that the log does not cover, according to BR.
pub async fn uncovered_tables(
    storage: &dyn Storage,
    clock: &dyn Clock,
) -> Result<(Vec<Ingested>, Vec<Damage>), StorageError> {
    let (mut notes, mut damage) = (Vec::new(), Vec::new());
    for list in storage.list(BLOCKLIST_DIR).await? {
        let bytes = match get(storage, clock, &list.path, ATTEMPTS).await {
            // A truncation removes those that no restore needs any more.
            Err(error) if error.is_not_found() => continue,
            read => read?,
        };
        match table_blocklist::read(&list.path, &bytes) {
            Ok(note) => notes.push(note),
            Err(error) => damage.push(Damage::new(list.path, error)),
        }
    }
    Ok((notes, damage))
}

/// The lists of such tables that no restore needs which begins at `begin` or later.
pub(crate) async fn old_table_lists(
    storage: &dyn Storage,
    begin: Ts,
) -> Result<Vec<ObjectInfo>, StorageError> {
    let mut lists = storage.list(BLOCKLIST_DIR).await?;
    lists.retain(|list| table_blocklist::end_of(&list.path).is_some_and(|end| end <= begin));
    Ok(lists)
}

async fn read_all(
    storage: &dyn Storage,
    clock: &dyn Clock,
    paths: Vec<String>,
) -> Result<Vec<(String, Bytes)>, StorageError> {
    futures::stream::iter(paths)
        .map(|path| async move {
            let bytes = get(storage, clock, &path, ATTEMPTS).await?;
            Ok((path, bytes))
        })
        .buffered(CONCURRENT_READS)
        .try_collect()
        .await
}
