//! Reads only those blocks of a snapshot file that a partition needs.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;

use pitr_archive::table_file::TableFile;
use pitr_format::EncodedRange;
use pitr_proto::backup::File;

use super::base_files::cf_of;
use super::load::Loader;
use crate::base::Base;
use crate::partition::file_keys::keys_of;
use crate::restore::error::{RestoreError, lost};
use crate::restore::selection::Selection;

impl Loader<'_> {
    /// Also returns whether all blocks could be added. Otherwise the caller reads the whole file, whose SHA-256 decides whether it is
    /// damaged or only has an unknown form. Records may repeat.
    pub(super) async fn add_blocks(
        &self,
        mut selection: Selection,
        base: &Base,
        file: &File,
        table: &Arc<TableFile>,
    ) -> Result<(Selection, bool), RestoreError> {
        let (env, object) = (&self.options.env, base.path_of(file));
        let (cf, filter) = (cf_of(file, &object)?, selection.filter_of(base));
        let selected = match &filter.ranges[..] {
            [] => &[EncodedRange::ALL],
            ranges => ranges,
        };
        let blocks: BTreeSet<_> = selected
            .iter()
            .filter_map(|range| range.intersect(&selection.partition))
            .flat_map(|keys| table.blocks_with(&keys))
            .collect();
        let of_log = std::mem::replace(&mut selection.filter, filter);
        let mut is_complete = true;
        for part in table.parts_with(blocks) {
            let _memory = self.make_room(table.stored_bytes(&part)).await?;
            let bytes = table
                .fetch(
                    base.storage.as_ref(),
                    env.clock.as_ref(),
                    &part,
                    self.options.attempts,
                )
                .await?;
            let (table, object, keys) = (Arc::clone(table), object.clone(), keys_of(file));
            let adding = env.unblock(move || {
                let added = table.for_each::<Box<dyn Error>>(&part, &bytes, |key, value| {
                    if !keys.contains(key) {
                        return Err("the key belongs to another file".into());
                    }
                    if selection.partition.contains(key) {
                        selection.add_record(cf, key, value, &object)?;
                    }
                    Ok(())
                });
                match added.map_err(<dyn Error>::downcast::<RestoreError>) {
                    Err(Ok(error)) => Err(*error),
                    added => Ok((selection, added.is_ok())),
                }
            });
            (selection, is_complete) = adding.await.map_err(lost)??;
            if !is_complete {
                break;
            }
        }
        selection.filter = of_log;
        Ok((selection, is_complete))
    }
}
