//! Divides the large files of a snapshot at their blocks, so that a reader of a few keys does not fetch whole regions.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use pitr_archive::table_file::TableFile;
use pitr_format::{EncodedKey, EncodedRange};
use pitr_proto::backup::File;

use crate::base::Base;
use crate::partition::file_keys::{file_bytes, keys_of};
use crate::restore::options::RestoreOptions;

/// Smaller files are read whole.
const MIN_FILE_BYTES: u64 = 1 << 20;
/// The indexes of more files would take longer to read than a few of the files. Each selected range adds the two that it needs anyway.
const MAX_FILES: usize = 128;
/// Smaller pieces would only make the plan slower.
const PIECE_BYTES: u64 = 128 << 10;

/// The indexes of the files that are read by block, by their positions in the snapshot.
#[derive(Default)]
pub(crate) struct SnapshotBlocks(BTreeMap<u32, Arc<TableFile>>);

impl SnapshotBlocks {
    /// Omits files that are encrypted or cannot be opened. Reading them whole reports what is wrong.
    pub async fn open(base: Option<&Base>, options: &RestoreOptions) -> Self {
        let Some(base) = base.filter(|base| base.decrypt.is_none() && !base.is_locked()) else {
            return Self::default();
        };
        let mut opening = Vec::new();
        for (number, file) in (0..).zip(&base.files) {
            if opening.len() > MAX_FILES + 2 * base.ranges.len() {
                return Self::default();
            }
            if file_bytes(file) >= MIN_FILE_BYTES {
                opening.push(async move {
                    let table = TableFile::open(
                        base.storage.as_ref(),
                        options.env.clock.as_ref(),
                        &base.path_of(file),
                        file.size,
                        options.attempts,
                    )
                    .await;
                    Some((number, Arc::new(table.ok()?)))
                });
            }
        }
        let opened = futures::stream::iter(opening).buffer_unordered(MAX_FILES);
        let tables: Vec<_> = opened.collect().await;
        SnapshotBlocks(tables.into_iter().flatten().collect())
    }

    pub fn table(&self, number: u32) -> Option<&Arc<TableFile>> {
        self.0.get(&number)
    }

    /// Returns the key ranges of a file that can be read separately.
    pub(super) fn pieces(&self, number: u32, file: &File) -> Vec<EncodedRange> {
        let (mut pieces, mut rest) = (Vec::new(), keys_of(file));
        let Some(table) = self.table(number) else {
            return vec![rest];
        };
        let blocks_per_piece =
            (table.blocks() as u64 * PIECE_BYTES / file_bytes(file)).max(1) as usize;
        for end in table
            .block_ends()
            .skip(blocks_per_piece - 1)
            .step_by(blocks_per_piece)
        {
            let end = EncodedKey::encode(&user_key_near(end)).into_bytes();
            if rest.start < end && rest.contains(&end) {
                pieces.push(EncodedRange::new(
                    std::mem::replace(&mut rest.start, end.clone()),
                    end,
                ));
            }
        }
        pieces.push(rest);
        pieces
    }
}

/// RocksDB shortens the keys in an index, so they cannot be decoded exactly. Any user key is a valid bound of a partition.
fn user_key_near(data_key: &[u8]) -> Vec<u8> {
    const GROUP: usize = 8;
    let mut key = Vec::new();
    for group in data_key.get(1..).unwrap_or_default().chunks(GROUP + 1) {
        key.extend(group.iter().take(GROUP));
        if group.get(GROUP) != Some(&0xFF) {
            break;
        }
    }
    key
}
