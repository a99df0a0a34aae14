//! Compares the standby with what it should contain, in the order of the keys, and corrects the keys that differ.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use pitr_cluster::kv::{self, KvClient};
use pitr_format::Ts;
use pitr_format::key_version::KeyVersion;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::past::{self, PastData, scan};
use pitr_operations::ranges::{self, RawRange};
use pitr_operations::timeline::{Begin, CheckedState, LogSource, Timeline, When};
use pitr_restore_worker::restore::Versions;
use pitr_volume::ranges::mark_of;

use crate::Standby;
use crate::changes::{Chunks, describe};
use crate::seat::Seat;

/// What a pass keeps of the archive in the temporary directory. It reads each partition once.
const CACHE_BYTES: u64 = 256 << 20;
/// Limits of a page.
const PAGE_KEYS: u64 = 4096;
const PAGE_BYTES: usize = 4 << 20;
/// The largest logical part of a TSO, which PD never hands out.
const UNUSED_LOGICAL: u64 = (1 << 18) - 1;

/// Opens a planned state for reading.
pub(crate) async fn open(
    standby: &Standby,
    timeline: &Timeline,
    state: &CheckedState,
) -> Result<PastData, Failure> {
    let mut source = LogSource::at(timeline.clone(), When::at(state.restored));
    source.policy.begin = state
        .base
        .clone()
        .map_or(Begin::LogOnly, |base| Begin::Given(Box::new(base)));
    let options = past::Options {
        temp_dir: standby.temp_dir.clone(),
        cache_bytes: CACHE_BYTES,
        index_dir: None,
    };
    PastData::open(source, Versions::Newest, options).await
}

enum Pages<'a> {
    Archive(scan::Scan<'a, 1>),
    Cluster(VecDeque<kv::Scan>),
}

/// Keys and values in ascending order.
pub(crate) struct Pairs<'a> {
    pages: Pages<'a>,
    buffer: VecDeque<(Bytes, Bytes)>,
}

impl<'a> Pairs<'a> {
    /// Those of an archive. They can only be read inside of [`PastData::while_read`].
    pub fn of_archive(data: &'a PastData, keys: &[RawRange]) -> Self {
        let pages = Pages::Archive(data.scan(keys, data.plan().restored));
        Pairs {
            pages,
            buffer: VecDeque::new(),
        }
    }

    pub fn of_cluster(client: &KvClient, keys: &[RawRange], at: Ts) -> Self {
        let scans = keys
            .iter()
            .map(|(start, end)| client.scan(start.clone(), end.clone(), at));
        Pairs {
            pages: Pages::Cluster(scans.collect()),
            buffer: VecDeque::new(),
        }
    }

    async fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.buffer.is_empty() {
            match &mut self.pages {
                Pages::Archive(scan) => {
                    let Some(entries) = scan.next().await? else {
                        break;
                    };
                    let pair =
                        |scan::Entry {
                             key,
                             found: [found],
                         }| Some((key.into(), found?.value?.into()));
                    self.buffer.extend(entries.into_iter().filter_map(pair));
                }
                Pages::Cluster(scans) => {
                    let Some(scan) = scans.front_mut() else {
                        break;
                    };
                    match scan.next_page().await? {
                        Some(pairs) => self.buffer.extend(pairs),
                        None => drop(scans.pop_front()),
                    }
                }
            }
        }
        Ok(self.buffer.front().map(|(key, _)| key.clone()))
    }

    fn take(&mut self, key: &Bytes) -> Option<Bytes> {
        self.buffer
            .pop_front_if(|(first, _)| first == key)
            .map(|(_, value)| value)
    }
}

/// The result for some consecutive keys.
#[derive(Default)]
pub(crate) struct Page {
    pub keys: u64,
    /// The keys that differ, with the values that they should have.
    pub differences: Vec<(Bytes, Option<Bytes>)>,
    /// The JuiceFS volumes among the expected keys.
    pub volumes: BTreeSet<String>,
    /// The first key after the page; `None` at the end.
    pub next_key: Option<Bytes>,
}

/// The parts of the ranges from a key on.
pub(crate) fn from_key(keys: &[RawRange], first: &[u8]) -> Vec<RawRange> {
    ranges::within(keys, &(Bytes::copy_from_slice(first), Bytes::new()))
}

/// Compares the next keys.
pub(crate) async fn next_page(
    expected: &mut Pairs<'_>,
    actual: &mut Pairs<'_>,
) -> Result<Page, Failure> {
    let (mut page, mut bytes) = (Page::default(), 0);
    loop {
        page.next_key = expected
            .peek()
            .await?
            .into_iter()
            .chain(actual.peek().await?)
            .min();
        let Some(key) = page
            .next_key
            .clone()
            .filter(|_| page.keys < PAGE_KEYS && bytes < PAGE_BYTES)
        else {
            return Ok(page);
        };
        let (wanted, found) = (expected.take(&key), actual.take(&key));
        page.keys += 1;
        page.volumes.extend(
            mark_of(&key)
                .filter(|_| wanted.is_some())
                .map(|(volume, _)| volume.to_owned()),
        );
        if wanted != found {
            bytes += key.len() + wanted.as_ref().map_or(0, Bytes::len);
            page.differences.push((key, wanted));
        }
    }
}

/// Gives the keys of a page their expected values, as versions that are committed at `at`, and reads them back.
pub(crate) async fn correct(
    client: &KvClient,
    seat: &Seat,
    page: &Page,
    at: Ts,
) -> Result<(), Failure> {
    // No transaction of the source has begun then, so no value of the log is replaced.
    let start_ts = Ts::compose(at.physical_ms() - 1, UNUSED_LOGICAL);
    let mut chunks = Chunks::default();
    let version = |(key, value): &(Bytes, Option<Bytes>)| KeyVersion {
        key: key.clone(),
        value: value.clone(),
        start_ts,
        commit_ts: at,
    };
    let mut full: Vec<_> = page
        .differences
        .iter()
        .filter_map(|difference| chunks.push(version(difference)))
        .collect();
    full.push(chunks.take());
    for chunk in full.iter().filter(|chunk| !chunk.is_empty()) {
        seat.confirm().await?;
        client.put_versions(chunk, || seat.may_write()).await?;
        let keys: Vec<_> = chunk.iter().map(|version| version.key.clone()).collect();
        let found = client.committed_values(&keys, at).await?;
        if let Some(version) = chunk
            .iter()
            .find(|version| found.get(&version.key) != version.value.as_ref())
        {
            return Err(Failure::new(
                Code::StandbyDiffers,
                describe(&version.key, at),
            ));
        }
    }
    Ok(())
}
