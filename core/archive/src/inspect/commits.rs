//! The commits of a short span of time, whatever their keys.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use futures::{StreamExt, TryStreamExt};
use pitr_env::Env;
use pitr_format::key::split_versioned;
use pitr_format::{Cf, Ts};
use pitr_storage::SharedStorage;

use super::findings::{InspectError, walk};
use super::objects::read_name;
use super::slices;
use super::span::Span;
use crate::compacted::CompactedLog;
use crate::open::meta_paths;
use crate::slices::Slice;

/// Slices that are read at a time.
const PARALLEL_READS: usize = 8;

/// The commit timestamps of a span; `None` if more than `max_slices` slices would have to be read for them. Damaged
/// objects are left out.
pub async fn commits(
    storage: &SharedStorage,
    env: &Env,
    span: Span,
    max_slices: usize,
) -> Result<Option<BTreeSet<Ts>>, InspectError> {
    let paths = meta_paths(storage)
        .await?
        .into_iter()
        .filter(|path| read_name(path).may_meet(span));
    let mut walk = walk(storage, env, paths.collect());
    let is_wanted = |slice: &Slice| {
        let info = &slice.info;
        slice.cf == Cf::Write && span.meets(Ts::new(info.min_ts), Ts::new(info.max_ts))
    };
    let compacted = CompactedLog::read(storage.as_ref(), env.clock.as_ref(), |table| {
        is_wanted(&table.slice)
    });
    let tables = compacted.await?.tables.into_iter();
    let mut wanted: Vec<_> = tables.map(|table| table.slice).collect();
    while let Some(meta) = walk.next().await? {
        let slices = meta.content.into_iter().flat_map(|content| content.slices);
        wanted.extend(slices.filter(is_wanted));
        if wanted.len() > max_slices {
            return Ok(None);
        }
    }
    let reads = wanted
        .iter()
        .map(|slice| of_slice(storage, env, slice, span));
    let found: Vec<BTreeSet<Ts>> = futures::stream::iter(reads)
        .buffer_unordered(PARALLEL_READS)
        .try_collect()
        .await?;
    Ok(Some(found.into_iter().flatten().collect()))
}

async fn of_slice(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
    span: Span,
) -> Result<BTreeSet<Ts>, InspectError> {
    let size = slice.info.range_length.saturating_add(slice.info.length);
    let _memory = env.budget.reserve(size.min(env.budget.limit() / 4)).await;
    let mut found = BTreeSet::new();
    if let Ok(plain) = slices::open(storage, env, slice).await? {
        // What comes before damage counts.
        let _ = slices::each_record(slice, &plain, |_, key, _| {
            let (_, ts) = split_versioned(key).map_err(|error| error.to_string())?;
            found.extend(span.holds(ts).then_some(ts));
            Ok(ControlFlow::Continue(()))
        });
    }
    Ok(found)
}
