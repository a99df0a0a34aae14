//! Looking for RawKV data, which on API V1 lies in the same column families as transactional data.
//!
//! TiKV takes every write in a region whose changes are tailed for a transactional one and cuts eight
//! bytes off its key, for the ts: a raw key that is shorter ends the process, one that is longer is
//! in no log. Source: tikv/tikv `components/cdc/src/delegate.rs` (`sink_txn_put`),
//! `components/backup-stream/src/router.rs` (`on_events`).
//!
//! `RawScan` shows the `default` column family as it is, which is where raw keys are:
//!
//! ```text
//! 6B31                                       raw key `k1`, 2 bytes
//! 6B31000000000000F9 F97986DA6F9FFFFE        value of transactional key `k1`: encoded key and start ts
//! 757365727461626C653A3031                   raw key `usertable:01`
//! ```
//!
//! A search that has a time limit cannot read everything, but short keys cannot hide behind others:
//! between a key and the end of all keys that share its first seven bytes lies no key of fewer than
//! eight. So each page ends with a jump there, which leaves out most of what transactions wrote.

use std::mem;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::key::{TS_LEN, check_prefix, prefix_end, split_versioned};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_proto::kvrpcpb::{self, KvPair};
use pitr_proto::rawkv::tikv_client::TikvClient;
use tokio::time::timeout;

use super::error::KvError;
use super::scan::KvClient;
use super::visit::{RegionVisit, Visited};
use crate::pd::{Region, RegionListing};
use crate::stores::StoreChannels;

/// A write to a raw key of fewer bytes ends a TiKV whose changes are tailed.
pub const SHORT_KEY: usize = TS_LEN;
/// Keys asked for at once.
const PAGE: u32 = 256;
/// Pages of a region.
const PAGES: u32 = 16;
/// How long a region is asked while it moves or its store fails.
const STALL_LIMIT: Duration = Duration::from_secs(1);
/// What a store of API V2 says of a request of V1.
const OTHER_API: &str = "ApiVersionNotMatched";
/// How far ahead of PD's time at the beginning a transaction may have begun.
const AHEAD_MS: u64 = 60 * 60 * 1000;

/// Where raw keys matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RawScope {
    /// In every region that shares a key with the ranges: a change stream is one of whole regions.
    Regions,
    /// In the ranges: TiKV's own log backup drops other keys first.
    Ranges,
}

/// A sign of RawKV data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawKey {
    /// The key as it is stored.
    pub key: Bytes,
    /// The region that holds it.
    pub region_id: u64,
    /// Whether the region begins with it, and it need not be there any more.
    pub is_bound: bool,
}

impl RawKey {
    /// Whether a write to this key ends a TiKV whose changes are tailed.
    pub fn ends_tikv(&self) -> bool {
        !self.is_bound && self.key.len() < SHORT_KEY
    }

    /// What says more: a key that ends a TiKV, then any key, then the bound of a region.
    fn rank(&self) -> (bool, bool) {
        (!self.ends_tikv(), self.is_bound)
    }
}

/// What a search has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawSearch {
    /// The raw key that says most; none if none was found.
    pub found: Option<RawKey>,
    /// Keys that were looked at.
    pub keys: u64,
    /// Regions in which keys were looked at.
    pub looked_into: usize,
    /// Regions that there are.
    pub regions: usize,
}

impl RawSearch {
    fn add(&mut self, key: RawKey) {
        if self
            .found
            .as_ref()
            .is_none_or(|known| key.rank() < known.rank())
        {
            self.found = Some(key);
        }
    }
}

/// Looks for raw keys for `limit` at most, in all regions a little before in any of them more, and
/// ends at the first one that ends a TiKV. `now` is PD's time.
///
/// `None` on API V2: there raw keys have a prefix and a ts of their own, and do no harm.
pub async fn find_raw_keys(
    stores: &Arc<StoreChannels>,
    ranges: &[EncodedRange],
    scope: RawScope,
    now: Ts,
    limit: Duration,
) -> Result<Option<RawSearch>, KvError> {
    let client = KvClient::with_stores(stores.clone());
    let mut search = Search {
        newest: Ts::compose(now.physical_ms() + AHEAD_MS, 0),
        ..Search::default()
    };
    // What was seen counts, whether there was time for all or not.
    timeout(limit, search.run(&client, ranges, scope))
        .await
        .unwrap_or(Ok(()))?;

    // Regions may have split or merged since they were counted.
    let mut seen = search.seen;
    seen.regions = if search.has_seen_all {
        seen.looked_into
    } else {
        seen.regions.max(seen.looked_into + 1)
    };
    Ok((!search.not_served).then_some(seen))
}

#[derive(Default)]
struct Search {
    /// No transaction began later.
    newest: Ts,
    seen: RawSearch,
    /// Whether the first page of every region was read.
    has_seen_all: bool,
    /// The store has another API version, or no raw calls at all.
    not_served: bool,
    /// What the next round reads.
    unread: Vec<EncodedRange>,
}

/// The first keys of a part of a region.
struct Page {
    region_id: u64,
    part: EncodedRange,
    pairs: Vec<KvPair>,
}

impl Search {
    /// Each round reads one page of every region that has more.
    async fn run(
        &mut self,
        client: &KvClient,
        ranges: &[EncodedRange],
        scope: RawScope,
    ) -> Result<(), KvError> {
        let (suspects, others) = self.plan(client, ranges, scope).await?;
        let has_seen_suspects = self.read_round(client, suspects, true).await;
        let has_seen_others = self.read_round(client, others, true).await;
        self.has_seen_all = has_seen_suspects && has_seen_others;

        for _ in 1..PAGES {
            let unread = mem::take(&mut self.unread);
            self.read_round(client, unread, false).await;
        }
        Ok(())
    }

    /// Counts the regions. Returns the keys of those that begin with a raw key, and all other keys.
    async fn plan(
        &mut self,
        client: &KvClient,
        ranges: &[EncodedRange],
        scope: RawScope,
    ) -> Result<(Vec<EncodedRange>, Vec<EncodedRange>), KvError> {
        let (mut suspects, mut others) = (Vec::new(), Vec::new());
        let mut previous = None;
        let mut listing = RegionListing::new(ranges.to_vec());
        while let Some(page) = listing.next_page(client.pd()).await? {
            self.seen.regions += page.holes.len();
            others.extend_from_slice(&page.holes);
            for (region, part) in page.parts() {
                let part = match scope {
                    RawScope::Regions => region.range(),
                    RawScope::Ranges => part,
                };
                if previous.replace(part.clone()).as_ref() == Some(&part) {
                    continue;
                }

                self.seen.regions += 1;
                match raw_bound(region) {
                    Some(key) => {
                        self.seen.add(key);
                        suspects.push(part);
                    }
                    None => others.push(part),
                }
            }
        }
        Ok((suspects, others))
    }

    /// Returns whether a page of every region was read.
    async fn read_round(
        &mut self,
        client: &KvClient,
        ranges: Vec<EncodedRange>,
        is_first: bool,
    ) -> bool {
        let mut regions = RegionVisit::new(ranges).with_stall_limit(STALL_LIMIT);
        if !self.is_decided() {
            let read = move |region: Region, part: EncodedRange| read_page(client, region, part);
            let collect = |page: Option<Page>| self.add(page, is_first);
            if let Err(error) = regions.run(client.pd(), "RawScan", read, collect).await {
                tracing::debug!(%error, "some regions are not searched for raw keys");
            }
        }
        regions.is_complete()
    }

    fn add(&mut self, page: Option<Page>, is_first: bool) -> ControlFlow<()> {
        let Some(page) = page else {
            self.not_served = true;
            return ControlFlow::Break(());
        };

        self.seen.keys += page.pairs.len() as u64;
        self.seen.looked_into += usize::from(is_first);
        self.unread.extend(rest(&page.part, &page.pairs));
        for pair in page.pairs {
            if !is_transactional(&pair.key, self.newest) {
                self.seen.add(RawKey {
                    key: pair.key,
                    region_id: page.region_id,
                    is_bound: false,
                });
            }
        }

        if self.is_decided() {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Whether no further page can change the result.
    fn is_decided(&self) -> bool {
        self.not_served || self.seen.found.as_ref().is_some_and(RawKey::ends_tikv)
    }
}

/// The result is `None` if the store does not serve the request.
async fn read_page(
    client: &KvClient,
    region: Region,
    part: EncodedRange,
) -> Result<Visited<Option<Page>>, KvError> {
    let run = |channel, context, _: &Region| {
        let request = kvrpcpb::RawScanRequest {
            context: Some(kvrpcpb::Context {
                not_fill_cache: true,
                ..context
            }),
            start_key: part.start.clone(),
            end_key: part.end.clone(),
            limit: PAGE,
            key_only: true,
            ..Default::default()
        };
        async move { TikvClient::new(channel).raw_scan(request).await }
    };
    let answer = client.attempt("RawScan", &region, &run).await;

    let region_id = region.meta.id;
    let refusal = match answer {
        Ok(Ok(answer)) => match answer.kvs.first().and_then(|pair| pair.error.as_ref()) {
            None => {
                return Ok(Visited::Done(Some(Page {
                    region_id,
                    part,
                    pairs: answer.kvs,
                })));
            }
            Some(error) if error.abort.contains(OTHER_API) => error.abort.clone(),
            Some(error) => return Ok(Visited::Retry(format!("{error:?}"))),
        },
        Err(KvError::Refused { text, .. }) => text,
        Ok(Err(reason)) => return Ok(Visited::Retry(reason)),
        Err(error) => return Ok(Visited::Retry(error.to_string())),
    };
    tracing::debug!(region = region_id, refusal, "no raw keys are shown");
    Ok(Visited::Done(None))
}

/// The key that a region begins with, if it is no encoded key: only RawKV data is split there.
fn raw_bound(region: &Region) -> Option<RawKey> {
    let key = region.meta.start_key.clone();
    let encoded = key.is_empty() || EncodedKey::from_encoded(key.clone()).decode().is_ok();
    (!encoded).then_some(RawKey {
        key,
        region_id: region.meta.id,
        is_bound: true,
    })
}

/// Whether a key of the `default` column family belongs to a transactional value: it is an encoded key
/// and a ts at which a transaction can have begun. The last eight bytes of other long keys are no such
/// ts, unless somebody made them so.
fn is_transactional(stored: &[u8], newest: Ts) -> bool {
    split_versioned(stored).is_ok_and(|(encoded, ts)| {
        check_prefix(encoded) == Ok(encoded.len()) && !ts.is_zero() && ts <= newest
    })
}

/// What is left of a part of a region after a page of it.
fn rest(range: &EncodedRange, pairs: &[KvPair]) -> Option<EncodedRange> {
    let last = pairs.last().filter(|_| pairs.len() >= PAGE as usize)?;
    // No key of fewer than eight bytes lies before that.
    let start = prefix_end(&last.key[..last.key.len().min(SHORT_KEY - 1)])?;
    let rest = EncodedRange::new(start, range.end.clone());
    (!rest.is_empty()).then_some(rest)
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;
    use proptest::prelude::*;

    use super::*;

    /// 2026-11-22, a time at which transactions begin.
    const NOW: Ts = Ts::compose(1_795_313_719_643, 7);

    fn region(start: &'static [u8], end: &'static [u8]) -> Region {
        let meta = metapb::Region {
            id: 7,
            start_key: start.into(),
            end_key: end.into(),
            ..metapb::Region::default()
        };
        Region::new(meta, None)
    }

    fn page(keys: impl IntoIterator<Item = Vec<u8>>) -> Vec<KvPair> {
        let pair = |key: Vec<u8>| KvPair {
            key: key.into(),
            ..KvPair::default()
        };
        keys.into_iter().map(pair).collect()
    }

    #[test]
    fn raw_keys_are_told_from_transactional_ones_by_their_form_and_their_time() {
        let txn = |key: &[u8], ts| EncodedKey::encode(key).at(ts).into_bytes();
        assert!(is_transactional(&txn(b"k1", NOW), NOW));
        assert!(is_transactional(&txn(b"", Ts::new(1)), NOW));
        for raw in [
            &b""[..],
            b"k1",
            b"12345678",
            b"usertable:user6284781860667377211",
            &txn(b"k1", NOW.next()),
            &txn(b"k1", Ts::ZERO),
            &txn(b"k1", NOW)[1..],
            EncodedKey::encode(b"encoded by the client").as_bytes(),
        ] {
            assert!(!is_transactional(raw, NOW), "{raw:02X?}");
        }
    }

    #[test]
    fn a_region_that_begins_with_a_raw_key_holds_such_data() {
        assert_eq!(raw_bound(&region(b"", b"")), None);
        assert_eq!(raw_bound(&region(b"t\0\0\0\0\0\0\0\xF8", b"")), None);
        let found = raw_bound(&region(b"k1", b"")).unwrap();
        assert!(found.is_bound && !found.ends_tikv());
    }

    #[test]
    fn the_key_that_says_most_is_kept_whatever_the_order() {
        let key = |key: &'static [u8], is_bound| RawKey {
            key: key.into(),
            region_id: 1,
            is_bound,
        };
        let (bound, long, short) = (key(b"a", true), key(b"12345678", false), key(b"k", false));
        for keys in [
            [&bound, &long, &short],
            [&short, &long, &bound],
            [&long, &short, &bound],
        ] {
            let mut seen = RawSearch::default();
            keys.into_iter().for_each(|key| seen.add(key.clone()));
            assert_eq!(seen.found.as_ref(), Some(&short));
        }
    }

    #[test]
    fn a_page_that_is_not_full_is_the_end_of_its_region() {
        let range = EncodedRange::new(&b"a"[..], &b"m"[..]);
        let few = page([b"abc".to_vec()]);
        assert_eq!(rest(&range, &few), None);
        let full = page(vec![b"abc".to_vec(); PAGE as usize]);
        assert_eq!(rest(&range, &full), Some(EncodedRange::new("abd", "m")));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn what_a_transaction_wrote_is_never_taken_for_raw_and_nothing_short_for_transactional(
            key: Vec<u8>, ts in 1..=NOW.get(), short in proptest::collection::vec(any::<u8>(), 0..17),
        ) {
            let stored = EncodedKey::encode(&key).at(Ts::new(ts));
            prop_assert!(is_transactional(stored.as_bytes(), NOW));
            prop_assert!(!is_transactional(&short, NOW));
        }

        #[test]
        fn no_short_key_is_jumped_over(
            last in proptest::collection::vec(prop_oneof![Just(0u8), Just(0xFF), any::<u8>()], 8..20),
            short in proptest::collection::vec(prop_oneof![Just(0u8), Just(0xFF), any::<u8>()], 0..8),
        ) {
            let pairs = page(vec![last.clone(); PAGE as usize]);
            let left = rest(&EncodedRange::ALL, &pairs);
            let left = left.is_some_and(|left| left.contains(&short));
            prop_assert_eq!(left, short > last);
        }
    }
}
