//! What a snapshot has of the keys that the log has changed.
//!
//! The target fetches the files of the snapshot by itself. If it is known what they hold, only the old versions of these keys are read
//! here: the rest of the snapshot is what the target must show besides the log.

use std::sync::Arc;

use futures::StreamExt;
use pitr_archive::damage::Damage;
use pitr_archive::fetch::FetchError;
use pitr_archive::merge::{SortError, Tag};
use pitr_archive::table_file::Part;
use pitr_format::Cf;
use pitr_format::digest::ScanDigest;
use pitr_format::key::decode_prefix_into;
use pitr_format::table::TableError;

use super::changed_keys::{ChangedKeys, ChangedTable, KeyHashes, encoded};
use super::file_groups::FileGroup;
use super::load::Loader;
use crate::restore::error::{RestoreError, lost};
use crate::restore::selection::Selection;

impl Loader<'_> {
    /// Gets ready for reading only old versions of the files. `None` if all of the files have to be read.
    pub(super) async fn expect_changes(
        &self,
        groups: &[FileGroup<'_>],
    ) -> Result<Option<ChangedKeys>, RestoreError> {
        let Some(base) = self.inputs.base.filter(|base| !base.is_locked()) else {
            return Ok(None);
        };
        match ChangedKeys::open(self.options, base, groups).await {
            Ok(changed) => Ok(Some(changed)),
            Err(FetchError::Damage(damage)) => {
                tracing::debug!(%damage, "the whole file is read");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Adds the old versions of the changed keys as [references](Tag::Reference). `None` if all of the files have to be read.
    pub(super) async fn add_old_versions(
        &self,
        mut selection: Selection,
        changed: ChangedKeys,
    ) -> Result<Option<Selection>, RestoreError> {
        let Some(base) = self.inputs.base else {
            return Ok(None);
        };
        let (env, attempts) = (&self.options.env, self.options.attempts);
        let hashes = Arc::new(changed.hashes);
        let tables = changed.groups.into_iter().flat_map(|group| group.tables);
        for table in tables.map(Arc::new) {
            let fetch = async |part: Part| {
                let bytes = table.file.stored_bytes(&part);
                let memory = self.make_room(bytes.saturating_mul(table.growth)).await?;
                let (storage, clock) = (base.storage.as_ref(), env.clock.as_ref());
                let bytes = table.file.fetch(storage, clock, &part, attempts).await?;
                Ok::<_, RestoreError>((part, bytes, memory))
            };
            let mut parts = futures::stream::iter(table.parts())
                .map(fetch)
                .buffer_unordered(self.options.fetches.max(1));
            while let Some(fetched) = parts.next().await {
                let added = match fetched {
                    Ok((part, bytes, _memory)) => {
                        let (hashes, table) = (Arc::clone(&hashes), Arc::clone(&table));
                        let add = move || {
                            let added = selection.add_changed(&hashes, &table, &part, &bytes);
                            (selection, added)
                        };
                        let added;
                        (selection, added) = env.unblock(add).await.map_err(lost)?;
                        added
                    }
                    Err(error) => Err(error),
                };
                match added {
                    Ok(()) => {}
                    Err(RestoreError::Damage(damage)) => {
                        tracing::debug!(%damage, "the whole file is read");
                        return Ok(None);
                    }
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(Some(selection))
    }
}

/// Why a part could not be added.
#[derive(Debug, thiserror::Error)]
enum AddError {
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Sort(#[from] SortError),
}

impl Selection {
    /// Adds an old value by the digest of its pair, which is all that is needed to subtract it.
    pub(super) fn push_old_value(
        &mut self,
        key: &[u8],
        pair: &ScanDigest,
    ) -> Result<(), SortError> {
        let digest = pair.to_full_bytes().unwrap_or([0; ScanDigest::FULL_LEN]);
        self.sorters.default.push(key, Tag::Reference, &digest)
    }

    /// Adds what a part of a table has of the changed keys.
    fn add_changed(
        &mut self,
        changed: &KeyHashes,
        table: &ChangedTable,
        part: &Part,
        bytes: &[u8],
    ) -> Result<(), RestoreError> {
        self.report.requests += 1;
        self.report.stored_bytes += bytes.len() as u64;
        let ChangedTable {
            cf, object, file, ..
        } = table;
        let mut user_key = Vec::new();
        let added = file.for_each(part, bytes, |key, value| {
            if !changed.contains(encoded(key)) {
                return Ok(());
            }
            if let Some(observer) = &self.observer {
                observer(*cf, key, value);
            }
            match cf {
                Cf::Write => self.sorters.write.push(key, Tag::Reference, value)?,
                Cf::Default => {
                    user_key.clear();
                    decode_prefix_into(encoded(key), &mut user_key)
                        .map_err(|_| TableError::Damaged("it has a key that no store writes"))?;
                    let mut digest = ScanDigest::default();
                    digest.add(&user_key, value);
                    self.push_old_value(key, &digest)?;
                }
            }
            Ok(())
        });
        added.map_err(|error| match error {
            AddError::Table(error) => Damage::new(object, error).into(),
            AddError::Sort(error) => error.into(),
        })
    }
}
