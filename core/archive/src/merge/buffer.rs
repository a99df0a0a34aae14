//! Entries in memory, in chunks, so that their size is known exactly and nothing is moved when
//! more arrive. Used by the sorter before a spill and as the only run of a small restore.

use super::entry::{EntryRef, Repetitions, Tag};

const CHUNK: usize = 1 << 20;
/// Entries that are fetched into the processor's cache at a time.
const READ_AHEAD: usize = 64;

/// Where an entry lies. 32-bit numbers are enough: a record comes out of a slice, which is shorter.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    /// 8 bytes of the key, big-endian, from where it begins to differ from its neighbours. Used by [`order`].
    lead: u64,
    chunk: u32,
    offset: u32,
    key_len: u32,
    value_len: u32,
    tag: Tag,
    /// Whether the entry before it is the same. Set by [`order`].
    is_repetition: bool,
}

/// Unordered until [`Buffer::sort`].
#[derive(Default)]
pub(super) struct Buffer {
    chunks: Vec<Vec<u8>>,
    slots: Vec<Slot>,
    allocated: usize,
}

impl Buffer {
    pub(super) fn push(&mut self, key: &[u8], tag: Tag, value: &[u8]) {
        let capacity = self.growth(key.len() + value.len());
        if capacity > 0 {
            self.allocated += capacity;
            self.chunks.push(Vec::with_capacity(capacity));
        }
        let at = self.chunks.len() - 1;
        let chunk = &mut self.chunks[at];
        self.slots.push(Slot {
            lead: 0,
            chunk: at as u32,
            offset: chunk.len() as u32,
            key_len: key.len() as u32,
            value_len: value.len() as u32,
            tag,
            is_repetition: false,
        });
        chunk.extend_from_slice(key);
        chunk.extend_from_slice(value);
    }

    /// Size of the chunk that `need` more bytes make necessary; 0 if they fit.
    /// Makes room for the places of so many entries, so that these are not copied each time when there are more.
    pub(super) fn reserve(&mut self, entries: usize) {
        self.slots.reserve_exact(entries);
    }

    fn growth(&self, need: usize) -> usize {
        let fits = |chunk: &Vec<u8>| chunk.capacity() - chunk.len() >= need;
        match self.chunks.last().is_some_and(fits) {
            true => 0,
            false => need.max(CHUNK),
        }
    }

    /// Bytes allocated once an entry of `need` bytes is added. The list of entries doubles.
    pub(super) fn memory_with(&self, need: usize) -> usize {
        let more_slots = match self.slots.len() < self.slots.capacity() {
            true => 0,
            false => self.slots.capacity().max(4),
        };
        self.memory() + self.growth(need) + more_slots * size_of::<Slot>()
    }

    /// Bytes allocated.
    fn memory(&self) -> usize {
        self.allocated + self.slots.capacity() * size_of::<Slot>()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<EntryRef<'_>> {
        self.slots.get(index).map(|slot| entry(&self.chunks, slot))
    }

    /// Like [`Buffer::get`], for a reader that takes one entry after the other. Sorted entries lie all over the memory, so now and then
    /// it touches the next ones in a loop of its own, in which the processor fetches many at a time.
    #[inline]
    pub(super) fn get_in_order(&self, index: usize) -> Option<EntryRef<'_>> {
        if index % READ_AHEAD == 0 {
            let mut touched = 0;
            for slot in self.slots.iter().skip(index).take(READ_AHEAD) {
                let bytes = &self.chunks[slot.chunk as usize][slot.offset as usize..];
                let length = slot.key_len as usize + slot.value_len as usize;
                for at in [0, length / 2, length.saturating_sub(1)] {
                    touched ^= bytes.get(at).copied().unwrap_or_default();
                }
            }
            std::hint::black_box(touched);
        }
        self.get(index)
    }

    /// Orders the entries and drops repetitions.
    pub(super) fn sort(&mut self) -> Repetitions {
        order(&self.chunks, &mut self.slots, 0, 0);
        let mut repetitions = Repetitions::default();
        self.slots.retain(|slot| {
            if slot.is_repetition {
                repetitions.count(entry(&self.chunks, slot));
            }
            !slot.is_repetition
        });
        repetitions
    }
}

/// So few entries are compared whole.
const FEW: usize = 6;
/// Entries that are still equal after so many steps are compared whole.
const STEPS: usize = 64;

/// Orders entries whose keys begin with the same `common` bytes, and marks repetitions. They are ordered by the next 8 bytes that
/// differ, which needs no look at the keys; then those that are equal there, by the bytes behind.
fn order(chunks: &[Vec<u8>], slots: &mut [Slot], common: usize, step: usize) {
    if slots.len() <= FEW || step == STEPS {
        return order_whole(chunks, slots, common);
    }
    let common = common_prefix(chunks, slots, common);
    let mut has_end = false;
    for slot in slots.iter_mut() {
        let rest = &entry(chunks, slot).key[common..];
        slot.lead = lead(rest);
        has_end |= rest.len() <= size_of::<u64>();
    }
    slots.sort_unstable_by_key(|slot| slot.lead);
    for equal in slots.chunk_by_mut(|a, b| a.lead == b.lead) {
        if equal.len() == 1 {
            continue;
        }
        if has_end {
            order_whole(chunks, equal, common);
        } else {
            order(chunks, equal, common + size_of::<u64>(), step + 1);
        }
    }
}

/// Orders entries whose keys begin with the same `common` bytes by everything behind, and marks repetitions.
fn order_whole(chunks: &[Vec<u8>], slots: &mut [Slot], common: usize) {
    let rest = |slot: &Slot| {
        let EntryRef { key, tag, value } = entry(chunks, slot);
        (&key[common..], tag, value)
    };
    slots.sort_unstable_by(|a, b| rest(a).cmp(&rest(b)));
    for at in 1..slots.len() {
        slots[at].is_repetition = rest(&slots[at - 1]) == rest(&slots[at]);
    }
}

/// Bytes that all keys begin with, which are `common` at least.
fn common_prefix(chunks: &[Vec<u8>], slots: &[Slot], common: usize) -> usize {
    let mut rests = slots.iter().map(|slot| &entry(chunks, slot).key[common..]);
    let Some(first) = rests.next() else {
        return common;
    };
    let more = rests.fold(first.len(), |more, rest| {
        if rest.starts_with(&first[..more]) {
            return more;
        }
        let equal = first[..more].iter().zip(rest).take_while(|(a, b)| a == b);
        equal.count()
    });
    common + more
}

/// The first 8 bytes as a number that orders like them; missing ones count as 0, so that equal
/// numbers decide nothing.
fn lead(key: &[u8]) -> u64 {
    match key.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 8];
            bytes[..key.len()].copy_from_slice(key);
            u64::from_be_bytes(bytes)
        }
    }
}

fn entry<'a>(chunks: &'a [Vec<u8>], slot: &Slot) -> EntryRef<'a> {
    let chunk = &chunks[slot.chunk as usize][slot.offset as usize..];
    let (key, rest) = chunk.split_at(slot.key_len as usize);
    EntryRef {
        key,
        tag: slot.tag,
        value: &rest[..slot.value_len as usize],
    }
}
