//! A list that is compressed in memory. The name of a meta takes over 200 bytes as a string, and an archive can have millions.

use std::collections::VecDeque;

use pitr_format::compress::{compress, decompress};
use pitr_format::object_name::META_DIR;
use pitr_storage::{StorageError, StorageErrorKind};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Items that are compressed together. With a power of two, the columns of a page would compete for the same cache lines.
const PAGE_ITEMS: usize = 2000;

/// Items in the order in which they were added. The methods fail only if zstd does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PackedList<T> {
    /// The full pages, each with its uncompressed length.
    packed: VecDeque<(Vec<u8>, u64)>,
    last_page: Vec<T>,
}

impl<T: Clone + Default + Serialize + DeserializeOwned> PackedList<T> {
    /// Returns the number of items.
    pub fn len(&self) -> usize {
        self.packed.len() * PAGE_ITEMS + self.last_page.len()
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the items, one page at a time.
    pub fn pages(&self) -> impl Iterator<Item = Result<Vec<T>, StorageError>> {
        (0..=self.packed.len()).map(|number| match self.packed.get(number) {
            Some(page) => unpack(page),
            None => Ok(self.last_page.clone()),
        })
    }

    pub(crate) fn push(&mut self, item: T) -> Result<(), StorageError> {
        self.last_page.push(item);
        if self.last_page.len() == PAGE_ITEMS {
            self.packed.push_back(pack(&self.last_page)?);
            self.last_page.clear();
        }
        Ok(())
    }

    /// Removes and returns the first page, which is empty only if the list is.
    pub(crate) fn pop_page(&mut self) -> Result<Vec<T>, StorageError> {
        match self.packed.pop_front() {
            Some(page) => unpack(&page),
            None => Ok(std::mem::take(&mut self.last_page)),
        }
    }

    pub(crate) fn for_each(&self, mut visit: impl FnMut(T)) -> Result<(), StorageError> {
        for page in self.pages() {
            page?.into_iter().for_each(&mut visit);
        }
        Ok(())
    }

    pub(crate) fn filter_map<U: Clone + Default + Serialize + DeserializeOwned>(
        mut self,
        mut convert: impl FnMut(T) -> Option<U>,
    ) -> Result<PackedList<U>, StorageError> {
        let mut converted = PackedList::default();
        while !self.is_empty() {
            for item in self.pop_page()?.into_iter().filter_map(&mut convert) {
                converted.push(item)?;
            }
        }
        Ok(converted)
    }

    /// A stable merge sort, which unpacks only a few pages at a time.
    pub(crate) fn sort_by_key<K: Ord>(
        &mut self,
        key: impl Fn(&T) -> K + Copy,
    ) -> Result<(), StorageError> {
        let (mut previous, mut is_sorted) = (None, true);
        self.for_each(|item| {
            let next = Some(key(&item));
            is_sorted &= previous <= next;
            previous = next;
        })?;
        if is_sorted {
            return Ok(());
        }

        let mut second = std::mem::take(self);
        if second.len() <= PAGE_ITEMS {
            let mut items = second.pop_page()?;
            items.sort_by_cached_key(key);
            return items.into_iter().try_for_each(|item| self.push(item));
        }
        let half = second.packed.len().div_ceil(2);
        let mut first = PackedList {
            packed: second.packed.drain(..half).collect(),
            last_page: Vec::new(),
        };
        first.sort_by_key(key)?;
        second.sort_by_key(key)?;
        self.push_merged([first, second], key)
    }

    /// Appends the items of two sorted lists in order. Of equal ones, those of the first list come first.
    fn push_merged<K: Ord>(
        &mut self,
        mut lists: [Self; 2],
        key: impl Fn(&T) -> K,
    ) -> Result<(), StorageError> {
        let mut pages = [VecDeque::new(), VecDeque::new()];
        loop {
            for (list, page) in lists.iter_mut().zip(&mut pages) {
                if page.is_empty() {
                    page.extend(list.pop_page()?.into_iter().map(|item| (key(&item), item)));
                }
            }
            let lowest = pages
                .iter_mut()
                .filter(|page| !page.is_empty())
                .min_by(|first, second| first[0].0.cmp(&second[0].0));
            match lowest.and_then(VecDeque::pop_front) {
                Some((_, item)) => self.push(item)?,
                None => return Ok(()),
            }
        }
    }
}

/// Stores the first byte of every item, then the second, and so on. Names differ only in some digits of their timestamps, so this form
/// takes less than half as much.
fn pack<T: Serialize>(items: &[T]) -> Result<(Vec<u8>, u64), StorageError> {
    let lines: Result<Vec<_>, _> = items.iter().map(serde_json::to_vec).collect();
    let lines = lines.map_err(failed)?;
    let width = lines.iter().map(Vec::len).max().unwrap_or_default();
    let columns = to_columns(&lines, width);
    Ok((compress(&columns).map_err(failed)?, columns.len() as u64))
}

fn to_columns(lines: &[Vec<u8>], width: usize) -> Vec<u8> {
    let mut columns = vec![b' '; width * PAGE_ITEMS];
    for (row, line) in lines.iter().enumerate() {
        for (column, byte) in line.iter().enumerate() {
            columns[column * PAGE_ITEMS + row] = *byte;
        }
    }
    columns
}

fn to_lines(columns: &[u8]) -> Vec<u8> {
    let (mut lines, width) = (vec![0; columns.len()], columns.len() / PAGE_ITEMS);
    for (column, bytes) in columns.chunks(PAGE_ITEMS).enumerate() {
        for (row, byte) in bytes.iter().enumerate() {
            lines[row * width + column] = *byte;
        }
    }
    lines
}

fn unpack<T: DeserializeOwned>((page, length): &(Vec<u8>, u64)) -> Result<Vec<T>, StorageError> {
    let lines = to_lines(&decompress(page, *length).map_err(failed)?);
    let items = lines
        .chunks(lines.len() / PAGE_ITEMS)
        .map(serde_json::from_slice);
    items.collect::<Result<_, _>>().map_err(failed)
}

fn failed(error: impl std::error::Error) -> StorageError {
    StorageError {
        kind: StorageErrorKind::Transient,
        cause: pitr_storage::Cause::Other,
        action: "buffer the listing of",
        path: META_DIR.to_owned(),
        uri: "memory".to_owned(),
        detail: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_take_little_more_than_their_varying_digits() {
        let name = |number: u64| {
            let time = |field: u64| {
                let random = pitr_format::seal::checksum(&(4 * number + field).to_le_bytes());
                ((1_790_000_000_000 + 1_667 * number + random % 256) << 18) + (random >> 59)
            };
            let (store, [flush, begin, min, max]) = (number % 3 + 1, [0, 1, 2, 3].map(time));
            format!("{META_DIR}{flush:016X}{store:016X}-d{begin:016X}l{min:016X}u{max:016X}.meta")
        };
        let names = Vec::from_iter((0..PAGE_ITEMS as u64).map(name));
        let page = pack(&names).unwrap();
        assert!(page.0.len() < 20 * PAGE_ITEMS, "{}", page.0.len());
        assert_eq!(unpack::<String>(&page).unwrap(), names);
    }

    #[test]
    fn it_behaves_like_a_vector_across_page_boundaries() {
        for length in [0, 1, PAGE_ITEMS, PAGE_ITEMS + 1, 3 * PAGE_ITEMS - 1] {
            let mut expected: Vec<_> = (0..length).collect();
            let mut list = PackedList::default();
            expected.iter().for_each(|item| list.push(*item).unwrap());
            assert_eq!(list.len(), length);

            // Each page is in order by itself.
            list.sort_by_key(|item| item % PAGE_ITEMS).unwrap();
            expected.sort_by_key(|item| item % PAGE_ITEMS);
            let scattered = |item: &usize| item * 7919 % 1009;
            list.sort_by_key(scattered).unwrap();
            expected.sort_by_key(scattered);
            let filtered = list.filter_map(|item| (item % 7 != 1).then_some(item));
            expected.retain(|item| item % 7 != 1);

            let mut found = Vec::new();
            filtered.unwrap().for_each(|item| found.push(item)).unwrap();
            assert_eq!(found, expected);
        }
    }
}
