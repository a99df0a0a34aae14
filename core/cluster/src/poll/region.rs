//! The polling loop of one region.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use pitr_format::key::split_versioned;
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_proto::kvrpcpb::KvPair;
use tokio::time::Instant;

use super::reader::{PAGE_RECORDS, ReadError, RegionReader, successor, user_key};
use super::segments::{self, Segment};
use super::value_slots::ValueSlots;
use super::{PollEvent, PollRequest, Shared, pace};
use crate::cdc::{Batch, Commit, SubId};
use crate::kv::{LockMode, resolve_locks};
use crate::pd::is_history_lost;
use crate::regions::{Holder, STALL};

/// Records are handed over in batches of about this size.
const BATCH_BYTES: usize = 256 << 10;
/// How long the result of a search for RawKV keys is used. The search reads all long values of the region.
const RAW_SEARCH_INTERVAL: Duration = Duration::from_secs(3600);
/// A backup that timed out stays in the queue of the store, so the next one must not follow at once.
const BACKUP_RETRY_DELAY: Duration = Duration::from_secs(60);

pub(super) struct RegionPoll {
    shared: Arc<Shared>,
    reader: RegionReader,
    sub: SubId,
    ranges: Vec<EncodedRange>,
    only_rewrites: bool,
    /// Empty before the first poll.
    segments: Vec<Segment>,
    /// Every commit up to this timestamp was delivered.
    resolved: Ts,
    /// The last poll found no change, so the next one probably finds none either.
    is_idle: bool,
    /// The time of the last search for RawKV keys, and whether it found one.
    raw_search: Option<(Instant, bool)>,
}

/// A committed version of a key.
struct Version {
    key: Vec<u8>,
    start_ts: Ts,
    commit_ts: Ts,
    txn_source: u64,
    is_put: bool,
    /// `None` for a deletion, and for a long value until it is fetched.
    value: Option<Bytes>,
}

impl RegionPoll {
    pub fn new(shared: Arc<Shared>, reader: RegionReader, request: PollRequest) -> Self {
        RegionPoll {
            shared,
            reader,
            sub: request.sub,
            ranges: request.ranges,
            only_rewrites: request.only_rewrites,
            segments: Vec::new(),
            resolved: request.after,
            is_idle: true,
            raw_search: None,
        }
    }

    /// Polls until the task is aborted.
    pub async fn run(mut self) {
        let mut flushes = self.shared.flushes.clone();
        loop {
            let started = Instant::now();
            flushes.mark_unchanged();
            match self.poll().await {
                Ok(()) => {}
                Err(ReadError::Unavailable(reason)) => {
                    self.send(PollEvent::Unavailable(reason)).await
                }
                Err(ReadError::Failed(text)) => {
                    self.send(PollEvent::Blocked(Holder::Poll(text))).await
                }
            }
            // A slow store gets a pause too.
            let due = |records| {
                let interval = self.shared.pace().interval(records);
                (started + interval).max(Instant::now() + interval / 2)
            };
            // Before a flush, an empty range is polled like a small one.
            let earliest = due(self.records().filter(|count| *count > 0));
            let latest = due(self.records());
            pace::wait(&mut flushes, earliest, latest).await;
        }
    }

    /// The approximate number of write records; `None` before they are counted.
    fn records(&self) -> Option<usize> {
        let counts = self.segments.iter().map(|segment| segment.records);
        counts.reduce(|sum, count| sum + count)
    }

    fn is_large(&self) -> bool {
        self.records()
            .is_some_and(|records| records >= PAGE_RECORDS)
    }

    async fn poll(&mut self) -> Result<(), ReadError> {
        let (shared, pd) = (self.shared.clone(), self.reader.stores.pd().clone());
        let permit = shared.permits.acquire().await;
        let pace = shared.pace();
        if self.segments.is_empty() {
            self.segments = self.initial_segments().await?;
        }

        let tso = async { pd.tso().await.map_err(|error| error.to_string()) };
        let now = shared
            .tso
            .recent(pace.read_spacing(), tso)
            .await
            .map_err(ReadError::Failed)?;
        let mut unlocked = now;
        for range in &self.ranges {
            // A transaction commits after its start, so the start itself is resolved.
            unlocked = unlocked.min(self.reader.oldest_lock(range, now).await?.unwrap_or(now));
        }

        let until = if self.is_large() {
            unlocked.min(pace.backup_limit(now))
        } else {
            unlocked
        };
        let read = if until > self.resolved {
            self.read_changes(until).await
        } else {
            Ok(())
        };
        drop(permit);

        // GC may have removed versions during the scan, and may be the reason why that failed. So an earlier read does not count.
        let reading = async { pd.gc_safe_point().await.map_err(|error| error.to_string()) };
        let safe_point = shared
            .safe_point
            .next(pace.read_spacing(), reading)
            .await
            .map_err(ReadError::Failed)?;
        if is_history_lost(self.resolved, safe_point) {
            self.send(PollEvent::HistoryLost { safe_point }).await;
            return Ok(());
        }
        read?;
        self.resolved = self.resolved.max(until);
        self.send(PollEvent::Resolved(self.resolved)).await;
        let stale = now.earlier(STALL.as_millis() as u64);
        if unlocked <= stale {
            self.resolve_locks(stale).await?;
        }
        Ok(())
    }

    /// Resolves the locks of dead clients up to `max_start_ts`, and reports the oldest of the others.
    async fn resolve_locks(&self, max_start_ts: Ts) -> Result<(), ReadError> {
        let mut alive = Vec::new();
        for range in &self.ranges {
            let resolving = resolve_locks(
                &self.reader.stores,
                range.clone(),
                max_start_ts,
                LockMode::LeaveAlive,
            );
            alive.extend(resolving.await.map_err(ReadError::failed)?.oldest);
        }
        if let Some(lock) = alive.into_iter().min_by_key(|lock| lock.start_ts) {
            self.send(PollEvent::Blocked(Holder::Lock(lock))).await;
        }
        Ok(())
    }

    /// Delivers every version in `(self.resolved, until]`.
    async fn read_changes(&mut self, until: Ts) -> Result<(), ReadError> {
        let unchanged = self.unchanged_segments(until).await;
        let (mut segments, mut versions) = (Vec::new(), 0);
        for segment in &self.segments {
            if unchanged.contains(&segment.range) {
                segments.push(segment.clone());
            } else {
                versions += self.scan(&segment.range, until, &mut segments).await?;
            }
        }
        segments::merge(&mut segments);
        (self.segments, self.is_idle) = (segments, versions == 0);
        Ok(())
    }

    /// Only finds out whether the ranges are large, so that a restart does not scan the regions that have not changed.
    async fn initial_segments(&self) -> Result<Vec<Segment>, ReadError> {
        let mut segments = Vec::new();
        for range in &self.ranges {
            let records = self.reader.count("write", range, PAGE_RECORDS).await?;
            segments.push(Segment {
                range: range.clone(),
                records,
            });
        }
        Ok(segments)
    }

    /// TiKV may split a region at a RawKV key at any time, and aborts if a queued backup then meets that bound.
    async fn may_have_raw_keys(&mut self) -> bool {
        if self
            .raw_search
            .is_none_or(|(at, _)| at.elapsed() >= RAW_SEARCH_INTERVAL)
        {
            let found = self.reader.has_raw_keys(&self.ranges).await;
            self.raw_search = found.ok().map(|found| (Instant::now(), found));
        }
        self.raw_search.is_none_or(|(_, found)| found)
    }

    async fn unchanged_segments(&mut self, until: Ts) -> HashSet<EncodedRange> {
        if !self.is_large() || self.may_have_raw_keys().await {
            return HashSet::new();
        }
        let segments: Vec<_> = self
            .segments
            .iter()
            .map(|segment| segment.range.clone())
            .collect();
        if self.is_idle && segments.len() > self.ranges.len() {
            let unchanged = self.unchanged(&self.ranges, until).await;
            if self.ranges.iter().all(|range| unchanged.contains(range)) {
                return segments.into_iter().collect();
            }
        }
        self.unchanged(&segments, until).await
    }

    async fn unchanged(&self, ranges: &[EncodedRange], until: Ts) -> HashSet<EncodedRange> {
        if Instant::now() < *self.shared.backups_resume.lock() {
            return HashSet::new();
        }
        self.reader
            .unchanged(ranges, self.resolved, until)
            .await
            .unwrap_or_else(|| {
                *self.shared.backups_resume.lock() = Instant::now() + BACKUP_RETRY_DELAY;
                HashSet::new()
            })
    }

    /// Delivers the new versions in `range` and returns their number. Appends a segment for each page to `segments`.
    async fn scan(
        &self,
        range: &EncodedRange,
        until: Ts,
        segments: &mut Vec<Segment>,
    ) -> Result<usize, ReadError> {
        let mut segment = Segment {
            range: range.clone(),
            records: 0,
        };
        let (mut rest, mut delivered) = (range.clone(), 0);
        while !rest.is_empty() {
            let page = self.reader.write_records(&rest).await?;
            let mut versions = Vec::new();
            for record in &page {
                versions.extend(Version::parse(record, self.resolved, until)?);
            }
            versions
                .retain(|version| !self.only_rewrites || tidb_keys::is_rewrite(version.txn_source));
            delivered += versions.len();
            self.deliver(versions).await?;
            segment.records += page.len();
            let Some(last) = page.get(PAGE_RECORDS - 1) else {
                break;
            };
            rest.start = successor(&last.key);
            segments.extend(user_key(&last.key).and_then(|key| segment.split_before(&key)));
        }
        segments.push(segment);
        Ok(delivered)
    }

    async fn deliver(&self, versions: Vec<Version>) -> Result<(), ReadError> {
        let with_value = |mut version: Version| async move {
            if version.lacks_value() {
                version.value = Some(
                    self.reader
                        .long_value(&version.key, version.start_ts)
                        .await?,
                );
            }
            Ok::<_, ReadError>(version)
        };
        let long_values = versions
            .iter()
            .filter(|version| version.lacks_value())
            .count();
        let slots = ValueSlots::reserve(&self.shared.budget, long_values);
        let mut complete = stream::iter(versions)
            .map(with_value)
            .buffered(slots.count());
        let mut batch = Batch::default();
        while let Some(version) = complete.try_next().await? {
            version.append_to(&mut batch)?;
            if batch.bytes() >= BATCH_BYTES {
                self.send(PollEvent::Records(batch.finish())).await;
            }
        }
        if !batch.is_empty() {
            self.send(PollEvent::Records(batch.finish())).await;
        }
        Ok(())
    }

    async fn send(&self, event: PollEvent) {
        // The receiver is dropped only with the poller, which aborts this task.
        let _ = self.shared.events.send((self.sub, event)).await;
    }
}

impl Version {
    /// Returns the version in a write record, if it changes its key in `(after, until]`. RawKV data is ignored.
    fn parse(record: &KvPair, after: Ts, until: Ts) -> Result<Option<Version>, ReadError> {
        let commit_ts = match split_versioned(&record.key) {
            Ok((_, ts)) if after < ts && ts <= until => ts,
            _ => return Ok(None),
        };
        let Some(key) = user_key(&record.key) else {
            return Ok(None);
        };
        let write = WriteView::parse(&record.value).map_err(ReadError::failed)?;
        let is_put = match write.kind {
            WriteType::Put => true,
            WriteType::Delete => false,
            WriteType::Lock | WriteType::Rollback => return Ok(None),
        };
        Ok(Some(Version {
            key,
            start_ts: write.start_ts,
            commit_ts,
            txn_source: write.txn_source,
            is_put,
            value: write.short_value.map(|value| record.value.slice_ref(value)),
        }))
    }

    fn lacks_value(&self) -> bool {
        self.is_put && self.value.is_none()
    }

    fn append_to(&self, batch: &mut Batch) -> Result<(), ReadError> {
        let commit = Commit {
            key: &self.key,
            start_ts: self.start_ts,
            commit_ts: self.commit_ts,
            txn_source: self.txn_source,
        };
        let appended = match &self.value {
            Some(value) if self.is_put => batch.put(&commit, value),
            _ => batch.delete(&commit),
        };
        appended.map_err(ReadError::failed)
    }
}
