//! Lists the regions of key ranges, page by page. Every listing goes through here, so that the load on PD is limited in one place.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use pitr_format::EncodedRange;
use pitr_proto::{metapb, pdpb};
use tokio::time::{Instant, sleep, timeout};

use super::client::{PdClient, has_header};
use super::{PdError, Region};

/// The most regions, and the most ranges, of one request.
const PAGE: usize = 1024;
/// After a page that took longer, the listing pauses for as long as that page took.
const SLOW_PAGE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(3);

has_header!(BatchScanRegionsResponse, ScanRegionsResponse);

/// A listing in progress. It holds only the ranges that are not listed yet.
#[derive(Clone, Debug)]
pub struct RegionListing {
    remaining: VecDeque<EncodedRange>,
    pause: Duration,
}

/// One page of a listing. Its regions and holes together cover the next part of the ranges.
#[derive(Debug, Default)]
pub struct RegionPage {
    /// The regions that overlap the ranges, ascending, each once. After a merge, the first may overlap those of the previous page.
    pub regions: Vec<Region>,
    /// The parts of the ranges for which PD has no region, as while a split is being reported. Ascending.
    pub holes: Vec<EncodedRange>,
    /// The other parts, each with the index of its region.
    parts: Vec<(usize, EncodedRange)>,
}

impl RegionPage {
    /// The listed ranges, cut at the region bounds, ascending. A region appears once for each range that it overlaps.
    pub fn parts(&self) -> impl Iterator<Item = (&Region, EncodedRange)> {
        let parts = self.parts.iter();
        parts.map(|(index, range)| (&self.regions[*index], range.clone()))
    }
}

impl RegionListing {
    /// Starts a listing. The ranges may overlap and be in any order.
    pub fn new(ranges: impl IntoIterator<Item = EncodedRange>) -> Self {
        RegionListing {
            remaining: disjoint(ranges).into(),
            pause: Duration::ZERO,
        }
    }

    /// Whether all ranges are listed.
    pub fn is_complete(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Returns the next page, or `None` at the end. After an error or a cancellation, the next call continues at the same key.
    pub async fn next_page(&mut self, pd: &PdClient) -> Result<Option<RegionPage>, PdError> {
        self.next_page_of(pd, PAGE).await
    }

    async fn next_page_of(
        &mut self,
        pd: &PdClient,
        limit: usize,
    ) -> Result<Option<RegionPage>, PdError> {
        if self.is_complete() {
            return Ok(None);
        }
        if !self.pause.is_zero() {
            sleep(self.pause).await;
        }

        // The wait is limited, because the holder may be a future that its owner does not poll at present.
        let _turn = timeout(pd.call_timeout(), pd.listing_turn.lock()).await;
        let ranges: Vec<_> = self.remaining.iter().take(PAGE).cloned().collect();
        let started = Instant::now();
        let regions = pd.request_page(&ranges, limit as i32).await;
        self.pause = pause_after(started.elapsed());

        Ok(Some(self.advance(regions?, ranges.len())))
    }

    /// Removes what the response to a request for the first `requested` ranges accounts for.
    fn advance(&mut self, regions: Vec<Region>, requested: usize) -> RegionPage {
        let mut page = RegionPage::default();
        for region in regions {
            let previous = page.regions.last().map(|previous| &previous.meta.end_key);
            if previous.is_some_and(|end| region.meta.start_key < *end) {
                break;
            }

            if !region.meta.start_key.is_empty() {
                page.holes.extend(self.take_before(&region.meta.start_key));
            }
            let parts = self.take_before(&region.meta.end_key);
            if !parts.is_empty() {
                let index = page.regions.len();
                page.parts.extend(parts.into_iter().map(|it| (index, it)));
                page.regions.push(region);
            }
        }

        // A short page does not prove that nothing follows. Only a response without any progress does.
        if page.regions.is_empty() && page.holes.is_empty() {
            page.holes.extend(self.remaining.drain(..requested));
        }
        page
    }

    /// Removes and returns all that remains before `end`. An empty `end` is no bound.
    fn take_before(&mut self, end: &Bytes) -> Vec<EncodedRange> {
        let mut taken = Vec::new();
        while let Some(first) = self.remaining.front_mut() {
            if !end.is_empty() && first.start >= *end {
                break;
            }
            if !end.is_empty() && first.contains(end) {
                let start = std::mem::replace(&mut first.start, end.clone());
                taken.push(EncodedRange::new(start, end.clone()));
                break;
            }
            taken.extend(self.remaining.pop_front());
        }
        taken
    }
}

impl PdClient {
    /// Regions that overlap `[start, end)` (encoded keys, empty end = no bound), ascending, at most `limit` (0 = all). May have
    /// holes while splits are being reported, see [`super::contiguous_prefix`].
    pub async fn scan_regions(
        &self,
        start: &[u8],
        end: &[u8],
        limit: usize,
    ) -> Result<Vec<Region>, PdError> {
        let limit = if limit == 0 { usize::MAX } else { limit };
        let mut listing = RegionListing::new([EncodedRange::new(start.to_vec(), end.to_vec())]);
        let mut regions = Vec::new();
        while regions.len() < limit {
            let wanted = PAGE.min(limit - regions.len());
            let Some(page) = listing.next_page_of(self, wanted).await? else {
                break;
            };
            regions.extend(page.regions);
        }

        regions.truncate(limit);
        Ok(regions)
    }

    /// All regions that overlap `range`. The list ends at PD's first hole, and the second value is the rest of the range from
    /// there. For ranges that may be large, [`RegionListing`] needs less memory.
    pub async fn regions_in(
        &self,
        range: &EncodedRange,
    ) -> Result<(Vec<Region>, Option<EncodedRange>), PdError> {
        let mut listing = RegionListing::new([range.clone()]);
        let mut regions = Vec::new();
        while let Some(mut page) = listing.next_page(self).await? {
            if let Some(hole) = page.holes.first() {
                page.regions.retain(|it| it.meta.start_key < hole.start);
                regions.extend(page.regions);
                let rest = EncodedRange::new(hole.start.clone(), range.end.clone());
                return Ok((regions, Some(rest)));
            }
            regions.extend(page.regions);
        }
        Ok((regions, None))
    }

    /// Requests the first regions of ascending, disjoint ranges. Regions between the ranges may be among them.
    async fn request_page(
        &self,
        ranges: &[EncodedRange],
        limit: i32,
    ) -> Result<Vec<Region>, PdError> {
        if !self.lacks_batch_scan.load(Ordering::Relaxed) {
            match self.request_ranges(ranges, limit).await {
                Err(PdError::Unsupported { .. }) => {
                    self.lacks_batch_scan.store(true, Ordering::Relaxed);
                }
                result => return result,
            }
        }

        let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else {
            return Ok(Vec::new());
        };
        let hull = EncodedRange::new(first.start.clone(), last.end.clone());
        self.request_range(&hull, limit).await
    }

    /// PD has this call from 8.2 on.
    async fn request_ranges(
        &self,
        ranges: &[EncodedRange],
        limit: i32,
    ) -> Result<Vec<Region>, PdError> {
        let response = self.call("BatchScanRegions", |mut stub| {
            let request = pdpb::BatchScanRegionsRequest {
                header: self.header(),
                ranges: ranges.iter().map(key_range).collect(),
                limit,
                ..Default::default()
            };
            async move { stub.batch_scan_regions(request).await }
        });
        Ok(regions_of(response.await?.regions))
    }

    async fn request_range(
        &self,
        range: &EncodedRange,
        limit: i32,
    ) -> Result<Vec<Region>, PdError> {
        let response = self.call("ScanRegions", |mut stub| {
            let request = pdpb::ScanRegionsRequest {
                header: self.header(),
                start_key: range.start.clone(),
                limit,
                end_key: range.end.clone(),
            };
            async move { stub.scan_regions(request).await }
        });
        let response = response.await?;
        if !response.regions.is_empty() {
            return Ok(regions_of(response.regions));
        }

        // Old servers fill only the two parallel lists.
        let mut leaders = response.leaders.into_iter();
        let metas = response.region_metas.into_iter();
        Ok(metas.map(|meta| detached(meta, leaders.next())).collect())
    }
}

/// Sorts ranges, joins those that overlap or touch, and drops empty ones.
pub(crate) fn disjoint(ranges: impl IntoIterator<Item = EncodedRange>) -> Vec<EncodedRange> {
    let mut ranges: Vec<_> = ranges.into_iter().filter(|it| !it.is_empty()).collect();
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, joined| {
        let touches = joined.end.is_empty() || next.start <= joined.end;
        if touches && !joined.end.is_empty() && (next.end.is_empty() || next.end > joined.end) {
            joined.end = next.end.clone();
        }
        touches
    });
    ranges
}

fn pause_after(page_time: Duration) -> Duration {
    if page_time > SLOW_PAGE {
        page_time.min(MAX_PAUSE)
    } else {
        Duration::ZERO
    }
}

fn key_range(range: &EncodedRange) -> pdpb::KeyRange {
    pdpb::KeyRange {
        start_key: range.start.clone(),
        end_key: range.end.clone(),
    }
}

fn regions_of(entries: Vec<pdpb::Region>) -> Vec<Region> {
    let entries = entries.into_iter();
    entries
        .filter_map(|entry| Some(detached(entry.region?, entry.leader)))
        .collect()
}

/// Copies the bytes of a region. As decoded, each key would hold the buffer of the whole response in memory.
fn detached(mut meta: metapb::Region, leader: Option<metapb::Peer>) -> Region {
    meta.start_key = Bytes::copy_from_slice(&meta.start_key);
    meta.end_key = Bytes::copy_from_slice(&meta.end_key);
    if let Some(encryption) = &mut meta.encryption_meta {
        encryption.iv = Bytes::copy_from_slice(&encryption.iv);
    }
    Region::new(meta, leader)
}
