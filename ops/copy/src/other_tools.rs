//! Copies the objects that BR needs to see the gaps of a log, and the tables that have replaced a part of it.
//!
//! This version reads gaps from the catalog. These objects have no digests, so only their sizes are checked.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt};
use pitr_archive::Damage;
use pitr_archive::coverage::PastLog;
use pitr_archive::stored::StoredObject;
use pitr_failure::{Code, Failure};
use pitr_format::ingested_ssts::{INGESTED_SSTS_DIR, is_of_br};
use pitr_format::migration::{self, BASE};
use pitr_format::object_name::MIGRATION_DIR;
use pitr_format::table_blocklist::BLOCKLIST_DIR;
use pitr_storage::ObjectInfo;

use crate::destination::Pair;
use crate::transfer::{Transfer, Write, tolerate};

/// Copies them. To be called after the metas: other tools write a migration before they change those. Returns the notes of the source.
pub(crate) async fn copy(
    transfer: &Transfer,
    pair: &Pair,
    damage: &mut Vec<Damage>,
) -> Result<PastLog, Failure> {
    let past_log = PastLog::of(&pair.source).await?;
    if let Some(unread) = past_log.damage.first() {
        return Err(Failure::new(Code::UnsupportedArchive, &unread.what)
            .at(format!("{} in {}", unread.object, pair.source.info.uri))
            .of_object(&unread.object)
            .effect("the log of the copy does not advance")
            .action("use a newer version, or recover the object"));
    }
    // BR rewrites the description of a restore when that ends.
    let is_br_restoring = past_log
        .ingested
        .iter()
        .any(|note| is_of_br(note) && note.end.is_none());
    let folders = [BLOCKLIST_DIR]
        .into_iter()
        .chain((!is_br_restoring).then_some(INGESTED_SSTS_DIR));
    for folder in folders {
        damage.extend(copy_folder(transfer, folder).await?);
    }
    let found = damage.len();
    // The merged migration is overwritten, and passes truncations on. A copy that had the log before it was compacted needs none.
    let needs_base = pair.copy.info.log_max.is_none() && !past_log.compactions.is_empty();
    for compaction in past_log.compactions.iter().filter(|_| needs_base) {
        for folder in [&compaction.tables, &compaction.lists] {
            damage.extend(
                copy_folder(transfer, &format!("{}/", folder.trim_end_matches('/'))).await?,
            );
        }
    }
    for ObjectInfo { path, .. } in missing_in(transfer, MIGRATION_DIR).await? {
        let Ok(bytes) = tolerate(transfer.get(&transfer.from, &path).await)? else {
            continue;
        };
        let is_needed = match path.as_str() {
            BASE => needs_base && damage.len() == found,
            migration::UNFINISHED_BASE => false,
            _ => {
                !is_br_restoring
                    && migration::read(&path, &bytes)
                        .is_ok_and(|effects| !effects.ingested.is_empty())
            }
        };
        if is_needed {
            transfer.put(&path, bytes.into(), Write::New).await?;
        }
    }
    Ok(past_log)
}

async fn copy_folder(transfer: &Transfer, folder: &str) -> Result<Vec<Damage>, Failure> {
    futures::stream::iter(missing_in(transfer, folder).await?)
        .map(|ObjectInfo { path, size }| async move {
            tolerate(
                transfer
                    .object(
                        &StoredObject {
                            path,
                            size,
                            extents: Vec::new(),
                        },
                        Write::New,
                    )
                    .await,
            )
        })
        .buffer_unordered(transfer.options.concurrency)
        .try_filter_map(|copied| std::future::ready(Ok(copied.err())))
        .try_collect()
        .await
}

async fn missing_in(transfer: &Transfer, folder: &str) -> Result<Vec<ObjectInfo>, Failure> {
    let mut listed = transfer.from.list(folder).await?;
    if !listed.is_empty() {
        let copied: HashSet<_> = transfer
            .to
            .list(folder)
            .await?
            .into_iter()
            .map(|object| object.path)
            .collect();
        listed.retain(|object| !copied.contains(&object.path));
    }
    Ok(listed)
}
