//! Finds out which slices of a batch still exist: from the bucket, or else from the end of the log.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_queries::PastData;
use pitr_reader::{KeySelection, LogSource, Purpose};
use pitr_restore_worker::restore::Versions;
use pitr_storage::Location;
use pitr_tikv::juicefs::bucket::{location, parse_setting};
use pitr_tikv::juicefs::{range_of, setting_key};
use pitr_volume::guard;
use pitr_volume::ranges::{delayed_slice_range, inode_range};
use pitr_volume::slices::{self, Extent};
use tokio::time::timeout;

use super::Request;
use super::files::Batch;
use crate::contents::bucket::Bucket;
use crate::contents::check::{LISTED_AT_ONCE, State, find_block, list_blocks};
use crate::model::objects::slices_of;

/// How long one folder of the bucket may take to list. It has a few thousand objects.
const LISTING_LIMIT: Duration = Duration::from_secs(60);
/// A log that ends less than this before the present is taken to show the volume as it is.
const CURRENT_LOG_AGE: Duration = Duration::from_secs(10 * 60);
/// Seconds.
const DAY: u64 = 86_400;

pub(super) struct Evidence<'a> {
    request: &'a Request<'a>,
    /// Those of the restored volume, with which its clients look for the objects.
    setting: Bytes,
    now: Ts,
    /// The end of the log, once the bucket has failed.
    log: Option<PastData>,
    doubt: Option<String>,
}

impl<'a> Evidence<'a> {
    pub fn new(request: &'a Request<'a>, setting: Bytes, now: Ts) -> Self {
        Evidence {
            request,
            setting,
            now,
            log: None,
            doubt: None,
        }
    }

    /// Why files that were found intact may lack their contents all the same.
    pub fn doubt(self) -> Option<String> {
        self.doubt
    }

    /// Returns the state of each file of the batch.
    pub async fn look_up(&mut self, batch: &Batch) -> Result<Vec<State>, Failure> {
        let log = match self.log.take() {
            Some(log) => log,
            None => {
                let unlisted = match self.in_bucket(batch).await {
                    Ok(states) => return Ok(states),
                    Err(failure) => format!("the bucket cannot be listed ({})", failure.what),
                };
                let (log, doubt) = Box::pin(self.open_log()).await.map_err(|failure| {
                    let what = format!(
                        "{unlisted}, and the archive does not help: {}",
                        failure.what
                    );
                    Failure { what, ..failure }
                })?;
                self.doubt = doubt.map(|doubt| format!("{unlisted}, and {doubt}"));
                log
            }
        };
        let log = self.log.insert(log);
        let reading = in_log(log, self.request.archived_as, batch);
        Box::pin(log.while_read(reading)).await
    }

    async fn in_bucket(&self, batch: &Batch) -> Result<Vec<State>, Failure> {
        if let Location::Local(folder) = location(&parse_setting(&self.setting)?, None)?
            && matches!(folder.try_exists(), Ok(false))
            && folder.parent().is_some_and(|bucket| bucket.is_dir())
        {
            // `juicefs destroy` removes the folder of the volume too.
            return Ok(vec![State::Lost; batch.files.len()]);
        }
        let bucket = &Bucket::open(&self.setting, None, self.request.clouds)?;
        let layout = bucket.setting.layout();
        let mut folders = BTreeMap::<String, Vec<&(Extent, usize)>>::new();
        for needed in &batch.extents {
            let folder = layout.folder(needed.0.slice);
            folders.entry(folder).or_default().push(needed);
        }
        let listings = stream::iter(folders).map(|(folder, needed)| async move {
            let listing = timeout(LISTING_LIMIT, list_blocks(bucket, &folder, true)).await;
            let listing =
                listing.map_err(|_| Failure::new(Code::UnknownBucket, "it does not respond"))?;
            Ok::<_, Failure>((listing?, needed))
        });

        let mut listings = pin!(listings.buffer_unordered(LISTED_AT_ONCE));
        let mut states = vec![State::Intact; batch.files.len()];
        while let Some((listing, needed)) = listings.try_next().await? {
            for (extent, file) in needed {
                for block in layout.blocks(*extent) {
                    let (state, _) = find_block(&listing, block, self.request.at);
                    states[*file] = states[*file].max(state);
                }
            }
        }
        Ok(states)
    }

    /// Opens the volume at the end of the archive, and returns why slices that it had then may be gone now.
    async fn open_log(&self) -> Result<(PastData, Option<String>), Failure> {
        let request = self.request;
        let unusable = |what: &str| Failure::new(Code::UnknownBucket, what);
        let source = request.log.ok_or_else(|| unusable("there is no log"))?;
        let source = LogSource {
            keys: KeySelection::of(vec![range_of(request.archived_as)]),
            ..LogSource::whole(Box::pin(source.timeline.clone().reopen()).await?)
        };
        let was_stopped = source
            .timeline
            .archive()
            .claim()
            .is_some_and(|claim| claim.released);
        let log = PastData::open(source, Versions::Newest, request.options.clone()).await?;
        let end = log.plan().restored;
        let key = setting_key(request.archived_as);
        let found = log.while_read(log.get(&key, end)).await?;
        let latest = found
            .and_then(|found| found.value)
            .map(|value| parse_setting(&value))
            .transpose()?;
        let uuid = parse_setting(&self.setting)?.uuid;
        let Some(latest) = latest.filter(|latest| latest.uuid == uuid) else {
            return Err(unusable("the volume was destroyed since"));
        };
        if end < request.at {
            return Err(unusable("its log ends before that point in time"));
        }

        let trash = Duration::from_secs(latest.trash_days.saturating_mul(DAY));
        // The volume outlives a log that was stopped.
        let is_current = time::lag(self.now, end) < CURRENT_LOG_AGE && !was_stopped;
        let marker = guard::marker_key(request.archived_as);
        let marked = log.while_read(log.get(&marker, end)).await?;
        let doubt = if marked.is_some_and(|marked| marked.value.is_some()) {
            Some("another volume owns its bucket, and may have deleted contents".to_owned())
        } else if !log.plan().trust(Purpose::Keys).is_exact() {
            Some("the end of the archive is not exact".to_owned())
        } else if is_current || time::lag(self.now, request.at) < trash {
            None
        } else {
            Some(format!(
                "the archive ends at {}, after which JuiceFS may have deleted contents",
                time::show(end).to_second()
            ))
        };
        Ok((log, doubt))
    }
}

/// JuiceFS deletes a slice once no chunk and no record of a compaction refers to it.
async fn in_log(log: &PastData, volume: &str, batch: &Batch) -> Result<Vec<State>, Failure> {
    let mut is_retained = vec![false; batch.extents.len()];
    let mut retain = |id: u64| {
        let first = batch
            .extents
            .partition_point(|(extent, _)| extent.slice.id < id);
        let end = batch
            .extents
            .partition_point(|(extent, _)| extent.slice.id <= id);
        is_retained[first..end].fill(true);
    };
    let delayed = delayed_slice_range(volume);
    let mut scan = log.scan(&[inode_range(volume), delayed.clone()], log.plan().restored);
    while let Some(entries) = scan.next().await? {
        for entry in entries {
            let [found] = entry.found;
            let value = found.and_then(|found| found.value).unwrap_or_default();
            if entry.key.starts_with(&delayed.0) {
                slices::delayed_ids(&value).for_each(&mut retain);
            } else if let Ok(Some((_, slices))) = slices_of(&entry.key, &value) {
                slices.iter().for_each(|slice| retain(slice.id));
            }
        }
    }

    let mut states = vec![State::Intact; batch.files.len()];
    for ((_, file), is_retained) in batch.extents.iter().zip(is_retained) {
        if !is_retained {
            states[*file] = State::Lost;
        }
    }
    Ok(states)
}
