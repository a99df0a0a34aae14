//! Derives the [key section](pitr_format::meta_index::key_section) of an index object from its copies of the metas.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::vec::IntoIter;

use bytes::Bytes;
use pitr_format::chain::{ChainLink, ChainNote};
use pitr_format::meta_index::key_section::{Block, Directory, List, ListWriter, Row};
use pitr_format::meta_index::{IndexError, PartReader};
use pitr_format::seal;
use pitr_proto::backup::FileType;
use prost::Message as _;

use super::chain_runs::ChainRuns;
use crate::open::MetaObject;

/// Rows are sorted in batches of this size, which then wait in compressed form.
const BATCH_BYTES: usize = 4 << 20;

/// Returns the object at `path` for these copies.
pub(super) fn add_section(path: &str, copies: &Bytes) -> Result<Vec<u8>, IndexError> {
    let directory = Directory {
        object: path.to_owned(),
        ..Directory::default()
    };
    match with_complete_section(directory.clone(), copies) {
        Some(object) => Ok(object),
        // An empty section records that there is nothing to add later.
        None => directory.write(Vec::new(), copies),
    }
}

/// Returns `None` if a meta is damaged or too large.
fn with_complete_section(mut directory: Directory, copies: &Bytes) -> Option<Vec<u8>> {
    let (mut metas, mut slices) = (ListWriter::new(List::Metas), SliceSorter::default());
    let (mut runs, mut owner) = (ChainRuns::default(), 0);
    for meta in PartReader::new(copies.clone()).ok()? {
        let meta = meta.ok()?;
        let bytes = meta.content?;
        let MetaObject {
            path,
            name,
            content,
        } = MetaObject::of(meta.path, Ok(bytes.clone()));
        let content = content.ok()?;
        match ChainLink::of(&path) {
            Some(link) => runs.add(
                &path,
                content.store_id,
                link,
                ChainNote::find(&bytes).ok()??,
            ),
            None => directory.has_unchained = true,
        }
        // Undated metas keep arriving, so readers list them.
        if name?.flush_ts.is_zero() {
            continue;
        }
        metas
            .push(&Row {
                value: path.into(),
                first_number: meta.size,
                second_number: seal::checksum(&bytes),
                ..Row::default()
            })
            .ok()?;
        for mut slice in content.slices {
            let info = &mut slice.info;
            directory.min_ts = Some(info.min_ts.min(directory.min_ts.unwrap_or(u64::MAX)));
            if info.r#type != FileType::Delete as i32 {
                let (start, end) = (
                    std::mem::take(&mut info.start_key),
                    std::mem::take(&mut info.end_key),
                );
                slices
                    .push(Row {
                        start,
                        end,
                        owner,
                        value: slice.encode().into(),
                        ..Row::default()
                    })
                    .ok()?;
            }
        }
        owner += 1;
    }
    let (runs, coverage) = runs.finish();
    (directory.runs, directory.is_complete) = (runs, true);
    let blocks = [
        sorted(List::Coverage, coverage).ok()?,
        metas.finish().ok()?,
        slices.finish().ok()?,
    ]
    .concat();
    directory.write(blocks, copies).ok()
}

fn sorted(list: List, mut rows: Vec<Row>) -> Result<Vec<(Block, Bytes)>, IndexError> {
    rows.sort_unstable();
    let mut writer = ListWriter::new(list);
    rows.iter().try_for_each(|row| writer.push(row))?;
    writer.finish()
}

/// A merge sort that takes little more memory than its compressed result.
#[derive(Default)]
struct SliceSorter {
    rows: Vec<Row>,
    bytes: usize,
    batches: Vec<Batch>,
}

struct Batch {
    rows: IntoIter<Row>,
    blocks: IntoIter<(Block, Bytes)>,
}

impl Batch {
    fn next(&mut self) -> Result<Option<Row>, IndexError> {
        if self.rows.len() == 0 {
            if let Some((block, frame)) = self.blocks.next() {
                self.rows = block.rows(&frame)?.into_iter();
            }
        }
        Ok(self.rows.next())
    }
}

impl SliceSorter {
    fn push(&mut self, row: Row) -> Result<(), IndexError> {
        self.bytes += row.encoded_len();
        self.rows.push(row);
        if self.bytes >= BATCH_BYTES {
            let blocks = sorted(List::Slices, std::mem::take(&mut self.rows))?.into_iter();
            self.batches.push(Batch {
                rows: IntoIter::default(),
                blocks,
            });
            self.bytes = 0;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Vec<(Block, Bytes)>, IndexError> {
        self.rows.sort_unstable();
        self.batches.push(Batch {
            rows: self.rows.into_iter(),
            blocks: IntoIter::default(),
        });
        let (mut heads, mut writer) = (BinaryHeap::new(), ListWriter::new(List::Slices));
        for (number, batch) in self.batches.iter_mut().enumerate() {
            heads.extend(batch.next()?.map(|row| Reverse((row, number))));
        }
        while let Some(Reverse((row, number))) = heads.pop() {
            writer.push(&row)?;
            heads.extend(
                self.batches[number]
                    .next()?
                    .map(|row| Reverse((row, number))),
            );
        }
        writer.finish()
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::EncodedRange;

    use super::*;

    #[test]
    fn the_blocks_of_a_range_have_all_of_its_rows_and_few_others() {
        let key = |number: u32| Bytes::from(format!("{number:06}"));
        let (mut sorter, mut expected) = (SliceSorter::default(), Vec::new());
        for owner in 0..10_000 {
            let start = owner * 7919 % 10_000;
            let end = match start {
                17 => None,
                2000 => Some(5000),
                _ => Some(start + 3),
            };
            if start < 5010 && end.is_none_or(|end| end >= 5000) {
                expected.push(owner);
            }
            sorter
                .push(Row {
                    start: key(start),
                    end: end.map(key).unwrap_or_default(),
                    owner,
                    value: vec![0; 1000].into(),
                    ..Row::default()
                })
                .unwrap();
        }
        assert_eq!(sorter.batches.len(), 2);
        let (mut blocks, range) = (
            sorter.finish().unwrap(),
            [EncodedRange::new(key(5000), key(5010))],
        );
        blocks.retain(|(block, _)| block.overlaps(&range));
        assert!(blocks.len() <= 4);
        let rows = blocks
            .iter()
            .flat_map(|(block, frame)| block.rows(frame).unwrap());
        let mut found: Vec<_> = rows
            .filter(|row| row.overlaps(&range))
            .map(|row| row.owner)
            .collect();
        found.sort_unstable();
        assert_eq!(found, expected);
    }
}
