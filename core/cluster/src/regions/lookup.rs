//! What a tracker asks PD about regions. The GC safe point is read last, right before the regions are registered.

use std::sync::Arc;

use pitr_format::{Class, EncodedRange};

use super::core::{Listed, LoadFailed, Loaded};
use super::store_list::{ListError, StoreRegionList, StoreRegionsFn};
use crate::pd::{PdClient, PdError, RegionListing};

/// A range with more regions is large. If each sidecar listed it, the load on PD would grow with stores × regions.
const MAX_LOADED_REGIONS: usize = 1024;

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

/// The wanted regions that have a peer on a store.
pub(super) async fn list(
    pd: &PdClient,
    source: Option<StoreRegionsFn>,
    store_id: u64,
    wanted: Arc<[EncodedRange]>,
    may_scan: bool,
) -> Result<Listed, LoadFailed> {
    let empty = || StoreRegionList::new(store_id, wanted.clone());
    let answer = match source {
        Some(source) => Some(source(empty()).await),
        None => None,
    };
    let list = match answer {
        Some(Ok(list)) => list,
        Some(Err(ListError::Transient(text))) if !may_scan => {
            return Err(LoadFailed {
                permanent: false,
                text,
            });
        }
        Some(Err(error)) => {
            tracing::warn!(%error, "listing all regions of the task instead; allow the sidecar to use PD's HTTP API");
            scan(pd, &wanted, empty()).await.map_err(failed)?
        }
        None => scan(pd, &wanted, empty()).await.map_err(failed)?,
    };

    let safe_point = pd.gc_safe_point().await.map_err(failed)?;
    Ok(Listed { list, safe_point })
}

/// Lists all wanted regions. Like PD's list for a store, the result does not show holes.
async fn scan(
    pd: &PdClient,
    wanted: &[EncodedRange],
    mut list: StoreRegionList,
) -> Result<StoreRegionList, PdError> {
    let mut listing = RegionListing::new(wanted.to_vec());
    while let Some(page) = listing.next_page(pd).await? {
        for region in page.regions {
            list.add(region);
        }
    }
    Ok(list)
}

pub(super) fn failed(error: PdError) -> LoadFailed {
    LoadFailed {
        permanent: error.class() == Class::Permanent,
        text: error.to_string(),
    }
}
