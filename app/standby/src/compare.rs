//! Compares the standby with what it should contain, in the order of the keys.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::TryStreamExt;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_foundation::ranges::{self, RawRange};
use pitr_foundation::time;
use pitr_operations::past::{self, Access, PastData, scan};
use pitr_restore_worker::restore::Versions;
use pitr_timeline::{Begin, CheckedState, LogSource, Timeline, When};
use pitr_volume::ranges::{Mark, mark_of};
use pitr_volume::setting::Setting;

use crate::Standby;
use crate::cluster::{self, StandbyCluster};

/// What a pass keeps of the archive in the temporary directory. It reads each partition once.
const CACHE_BYTES: u64 = 256 << 20;
/// Limits of a page.
const PAGE_KEYS: u64 = 4096;
const PAGE_BYTES: usize = 4 << 20;

/// Opens a planned state for reading.
pub(crate) async fn open(
    standby: &Standby,
    timeline: &Timeline,
    state: &CheckedState,
) -> Result<PastData, Failure> {
    let mut source = LogSource::at(timeline.clone(), When::at(state.restored));
    source.policy.begin = match &state.base {
        // A given snapshot would be checked against the log, which no longer has that time.
        Some(_) if state.long_term().is_some() => Begin::LongTerm,
        Some(base) => Begin::Given(Box::new(base.clone())),
        None => Begin::LogOnly,
    };
    let options = past::Options {
        temp_dir: standby.temp_dir.clone(),
        cache_bytes: CACHE_BYTES,
        access: Access::Scan,
        index_dir: None,
    };
    PastData::open(source, Versions::Newest, options).await
}

enum Pages<'a> {
    Archive(scan::Scan<'a, 1>),
    Cluster(cluster::Pages),
}

/// Keys and values in ascending order.
pub(crate) struct Pairs<'a> {
    pages: Pages<'a>,
    buffer: VecDeque<(Bytes, Bytes)>,
}

impl<'a> Pairs<'a> {
    /// Those of an archive. They can only be read inside of [`PastData::while_read`].
    pub fn of_archive(data: &'a PastData, keys: &[RawRange], first: &[u8]) -> Self {
        let keys = &ranges::within(keys, &from_key(first));
        let pages = Pages::Archive(data.scan(keys, data.plan().restored));
        Pairs {
            pages,
            buffer: VecDeque::new(),
        }
    }

    /// Includes the keys that the log does not cover, because only a client can have written those.
    pub fn of_cluster(cluster: &dyn StandbyCluster, first: &[u8], at: Ts) -> Self {
        Pairs {
            pages: Pages::Cluster(cluster.scan(from_key(first), at)),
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
                Pages::Cluster(pages) => match pages.try_next().await? {
                    Some(pairs) => self.buffer.extend(pairs),
                    None => break,
                },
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
    /// The JuiceFS volumes among the expected keys, with their IDs if the page has their settings.
    pub volumes: BTreeMap<String, Option<String>>,
    /// The first key after the page; `None` at the end.
    pub next_key: Option<Bytes>,
}

fn from_key(first: &[u8]) -> RawRange {
    (Bytes::copy_from_slice(first), Bytes::new())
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
        if let (Some((path, mark)), Some(value)) = (mark_of(&key), &wanted) {
            let id = page.volumes.entry(path.to_owned()).or_default();
            if mark == Mark::Setting {
                *id = serde_json::from_slice::<Setting>(value)
                    .ok()
                    .map(|setting| setting.uuid)
                    .filter(|id| !id.is_empty());
            }
        }
        if wanted != found {
            bytes += key.len() + wanted.as_ref().map_or(0, Bytes::len);
            page.differences.push((key, wanted));
        }
    }
}

/// The text for a key that differs.
pub(crate) fn describe(key: &[u8], at: Ts) -> String {
    format!(
        "the key {} differs from the archive at {}",
        show_key(key),
        time::line(at)
    )
}

pub(crate) fn show_key(key: &[u8]) -> String {
    key[..key.len().min(200)].escape_ascii().to_string()
}
