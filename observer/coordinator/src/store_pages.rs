//! Reads the metrics of all stock TiKV stores.

use futures::stream::{StreamExt, iter};

use crate::leadership::Leadership;

/// Pages of metrics that are read at a time. Each has megabytes.
const PAGES_AT_ONCE: usize = 16;

/// Parses each page as soon as it arrives. The result is `None` for a store that has a sidecar, or does not respond.
pub(crate) async fn read<T>(
    shared: &Leadership,
    parse: impl Fn(u64, &[u8]) -> T,
) -> Vec<(u64, Option<T>)> {
    let endpoints = shared.endpoints.borrow().clone();
    let (mut requests, mut stores) = (Vec::new(), Vec::new());
    for endpoint in endpoints.iter() {
        let store = endpoint.store_id;
        match &endpoint.own_status_address {
            Some(address) => {
                let page = (shared.options.metrics)(address.clone());
                requests.push(async move { (store, page.await) });
            }
            None => stores.push((store, None)),
        }
    }

    let mut pages = iter(requests).buffer_unordered(PAGES_AT_ONCE);
    while let Some((store, page)) = pages.next().await {
        stores.push((store, page.ok().map(|page| parse(store, &page))));
    }
    stores
}
