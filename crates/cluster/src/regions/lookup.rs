//! What a tracker asks PD about regions. The GC safe point is read last, right before the regions are registered.

use std::sync::Arc;

use futures::future::BoxFuture;
use pitr_format::{Class, EncodedRange};

use super::core::{Listed, LoadFailed, Loaded};
use crate::pd::{PdClient, PdError, Region, RegionListing};

/// A range with more regions is large. If each sidecar listed it, the load on PD would grow with stores × regions.
const MAX_LOADED_REGIONS: usize = 1024;

/// Returns all regions that have a peer on a store, in any order, or why they cannot be read.
pub type StoreRegionsFn =
    Arc<dyn Fn(u64) -> BoxFuture<'static, Result<Vec<Region>, String>> + Send + Sync>;

/// The regions of a range; `None` if it is large.
pub(super) async fn load(pd: &PdClient, range: &EncodedRange) -> Result<Option<Loaded>, PdError> {
    let mut listing = RegionListing::new([range.clone()]);
    let mut regions = Vec::new();
    let mut first_hole = None;
    while let Some(page) = listing.next_page(pd).await? {
        regions.extend(page.regions);
        first_hole = first_hole.or(page.holes.into_iter().next());
        if regions.len() >= MAX_LOADED_REGIONS && !listing.is_complete() {
            return Ok(None);
        }
    }

    Ok(Some(Loaded {
        regions,
        rest: first_hole.map(|hole| EncodedRange::new(hole.start, range.end.clone())),
        safe_point: pd.gc_safe_point().await?,
    }))
}

pub(super) async fn load_region(pd: &PdClient, id: u64) -> Result<Loaded, PdError> {
    let region = pd.region_by_id(id).await?;
    Ok(Loaded {
        regions: vec![region],
        rest: None,
        safe_point: pd.gc_safe_point().await?,
    })
}

/// The wanted regions that have a peer on a store. Those that it does not lead show where its former leaders have moved.
pub(super) async fn list(
    pd: &PdClient,
    source: Option<StoreRegionsFn>,
    store_id: u64,
    wanted: &[EncodedRange],
    may_scan: bool,
) -> Result<Listed, LoadFailed> {
    let Some(source) = source else {
        return scan(pd, store_id, wanted).await.map_err(failed);
    };
    let mut regions = match source(store_id).await {
        Ok(regions) => regions,
        Err(error) if may_scan => {
            tracing::warn!(%error, "listing all regions of the task instead; allow the sidecar to use PD's HTTP API");
            return scan(pd, store_id, wanted).await.map_err(failed);
        }
        Err(text) => {
            return Err(LoadFailed {
                permanent: false,
                text,
            });
        }
    };

    let received = regions.len();
    regions.retain(|region| {
        let range = region.range();
        wanted.iter().any(|part| part.intersect(&range).is_some())
    });
    complete(pd, regions, received).await.map_err(failed)
}

/// Lists all wanted regions, and filters each page. Like PD's list for a store, the result does not show holes.
async fn scan(pd: &PdClient, store_id: u64, wanted: &[EncodedRange]) -> Result<Listed, PdError> {
    let mut listing = RegionListing::new(wanted.to_vec());
    let mut regions = Vec::new();
    let mut received = 0;
    while let Some(mut page) = listing.next_page(pd).await? {
        received += page.regions.len();
        page.regions.retain(|region| has_peer(region, store_id));
        regions.extend(page.regions);
    }

    complete(pd, regions, received).await
}

fn has_peer(region: &Region, store_id: u64) -> bool {
    let peers = &region.meta.peers;
    peers.iter().any(|peer| peer.store_id == store_id)
}

async fn complete(pd: &PdClient, regions: Vec<Region>, received: usize) -> Result<Listed, PdError> {
    let loaded = Loaded {
        regions,
        rest: None,
        safe_point: pd.gc_safe_point().await?,
    };
    Ok(Listed { loaded, received })
}

pub(super) fn failed(error: PdError) -> LoadFailed {
    LoadFailed {
        permanent: error.class() == Class::Permanent,
        text: error.to_string(),
    }
}
