//! Compares the standby with what it should contain, in the order of the keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::TryStreamExt;
use pitr_catalog::{Timeline, When};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_queries::Access;
use pitr_queries::key_join::{KeyJoin, KeyPair, Pages};
use pitr_queries::key_reader::KeyReader;
use pitr_reader::{Begin, CheckedState, LogSource};
use pitr_volume::ranges::{Mark, mark_of};
use pitr_volume::setting::Setting;

use crate::Standby;
use crate::cluster::StandbyCluster;

/// Limits of a page.
const PAGE_KEYS: u64 = 4096;
const PAGE_BYTES: usize = 4 << 20;

/// Opens a planned state for reading.
pub(crate) async fn open(
    standby: &Standby,
    timeline: &Timeline,
    state: &CheckedState,
) -> Result<KeyReader, Failure> {
    let mut source = LogSource::at(timeline.clone(), When::at(state.restored));
    source.policy.begin = match &state.base {
        // A given snapshot would be checked against the log, which no longer has that time.
        Some(_) if state.long_term().is_some() => Begin::LongTerm,
        Some(base) => Begin::Given(Box::new(base.clone())),
        None => Begin::LogOnly,
    };
    let options = pitr_queries::Options {
        temp_dir: standby.temp_dir.clone(),
        cache_bytes: 0,
        access: Access::Scan,
        index_dir: None,
    };
    KeyReader::open(source, options).await
}

/// Returns the pairs of an archive from the key `first` on.
pub(crate) fn of_archive<'a>(
    data: &'a KeyReader,
    keys: &[RawRange],
    first: &[u8],
) -> Pages<'a, Bytes> {
    let pages = data.pages(&ranges::within(keys, &from_key(first)));
    Box::pin(pages.map_ok(|page| {
        let pairs = page.into_iter();
        pairs
            .filter_map(|(key, found)| Some((key, found.value?.into())))
            .collect()
    }))
}

/// Includes the keys that the log does not cover, because only a client can have written those.
pub(crate) fn of_cluster(
    cluster: &dyn StandbyCluster,
    first: &[u8],
    at: Ts,
) -> Pages<'static, Bytes> {
    cluster.scan(from_key(first), at)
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

/// Compares the next keys. The expected pairs are on the left.
pub(crate) async fn next_page(join: &mut KeyJoin<'_, Bytes, Bytes>) -> Result<Page, Failure> {
    let mut page = Page::default();
    let mut bytes = 0;
    while page.keys < PAGE_KEYS
        && bytes < PAGE_BYTES
        && let Some(KeyPair {
            key,
            left: wanted,
            right: found,
        }) = join.next().await?
    {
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
    page.next_key = join.peek().await?;
    Ok(page)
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
