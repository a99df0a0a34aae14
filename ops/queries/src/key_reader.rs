//! Reads the keys of one point in time in ascending order, directly from the sorted records of their partitions.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt, TryStreamExt};
use pitr_failure::Failure;
use pitr_format::{EncodedRange, RawRange};
use pitr_notation::ranges;
use pitr_reader::{CheckedState, LogSource};
use pitr_restore_worker::reader::PartitionVisitor;
use pitr_restore_worker::restore::{Partition, PartitionSource, Versions};
use tokio::sync::mpsc;

use super::key_join::Pages;
use super::scan::Found;
use super::{Options, Selection};

/// A page ends when its keys and values, with their bookkeeping, have this size.
const PAGE_BYTES: usize = 1 << 20;
/// The pages that each partition prepares before the caller asks for them.
const PAGES_AHEAD: usize = 2;

type Page = Vec<(Bytes, Found)>;

/// A state that is read in one pass. [`PastData`](super::PastData) caches one for readers that return to the same keys.
pub struct KeyReader {
    selection: Selection,
}

impl KeyReader {
    /// Opens a state, without reading any record.
    pub async fn open(source: LogSource, options: Options) -> Result<Self, Failure> {
        let selection = Selection::of_log(source, Versions::Newest, options).await?;
        Ok(KeyReader { selection })
    }

    /// Returns the state.
    pub fn plan(&self) -> &CheckedState {
        &self.selection.plan
    }

    /// Returns the keys of some ranges that have a value. The ranges must not overlap.
    pub fn pages(&self, ranges: &[RawRange]) -> Pages<'_, Found> {
        let starting = Pass::start(&self.selection, EncodedRange::of_user_keys(ranges));
        stream::once(starting)
            .map_ok(Pass::into_pages)
            .try_flatten()
            .boxed()
    }

    /// Returns the value of a key, after its partition has passed all checks.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Found>, Failure> {
        let mut found: Page = self.pages(&[ranges::of_key(key)]).try_concat().await?;
        Ok(found.pop().map(|(_, found)| found))
    }
}

/// Reads several partitions at a time, and returns their pages in order.
struct Pass<'a> {
    selection: &'a Selection,
    source: Arc<PartitionSource<'a>>,
    ranges: Arc<[EncodedRange]>,
    unread: VecDeque<usize>,
    /// The pages of each partition that was begun. They end when it has passed its checks, or with its failure.
    outputs: VecDeque<mpsc::Receiver<Result<Page, Failure>>>,
    reads: FuturesUnordered<BoxFuture<'a, ()>>,
    /// The partitions that are read at a time. This grows with each page, so that a short scan fetches little.
    window: usize,
}

impl<'a> Pass<'a> {
    async fn start(selection: &'a Selection, ranges: Vec<EncodedRange>) -> Result<Self, Failure> {
        let partitions = selection.index.partitions();
        let is_wanted = |partition: &usize| {
            let keys = Partition::keys(partitions, *partition);
            ranges.iter().any(|range| range.intersect(&keys).is_some())
        };
        let unread: VecDeque<_> = (0..partitions.len()).filter(is_wanted).collect();
        let source = selection.partition_source()?;

        // The settings of a JuiceFS volume lie behind its files, and show whether it was replaced.
        let partition_of = |key: &Bytes| partitions.partition_point(|it| it.start <= *key) - 1;
        let mut checked: Vec<_> = selection.checked_keys.iter().map(partition_of).collect();
        checked.dedup();
        checked.retain(|partition| unread.front() != Some(partition));
        let ignore: PartitionVisitor = Arc::new(|_| Ok(()));
        for partition in checked {
            selection
                .conclude(source.read(partition, &ignore).await)
                .await?;
        }

        Ok(Pass {
            selection,
            source: Arc::new(source),
            ranges: ranges.into(),
            unread,
            outputs: VecDeque::new(),
            reads: FuturesUnordered::new(),
            window: 1,
        })
    }

    fn into_pages(self) -> Pages<'a, Found> {
        Box::pin(stream::try_unfold(self, |mut pass| async move {
            let page = pass.next_page().await?;
            Ok(page.map(|page| (page, pass)))
        }))
    }

    async fn next_page(&mut self) -> Result<Option<Page>, Failure> {
        loop {
            while self.outputs.len() < self.window
                && let Some(partition) = self.unread.pop_front()
            {
                self.begin(partition);
            }
            let Some(output) = self.outputs.front_mut() else {
                return Ok(None);
            };
            let page = tokio::select! {
                // Later partitions are fetched only while this is polled.
                biased;
                Some(()) = self.reads.next() => continue,
                page = output.recv() => page,
            };
            self.window = (self.window + 1).min(self.source.concurrency());
            match page {
                Some(page) => return page.map(Some),
                None => drop(self.outputs.pop_front()),
            }
        }
    }

    fn begin(&mut self, partition: usize) {
        let (sender, receiver) = mpsc::channel(PAGES_AHEAD);
        let visitor = send_pages(self.ranges.clone(), sender.clone());
        let selection = self.selection;
        let source = self.source.clone();
        self.outputs.push_back(receiver);
        self.reads.push(Box::pin(async move {
            let ended = source.read(partition, &visitor).await;
            if let Err(failure) = selection.conclude(ended).await {
                // The receiver is gone only together with this future.
                let _ = sender.send(Err(failure)).await;
            }
        }));
    }
}

fn send_pages(
    ranges: Arc<[EncodedRange]>,
    sender: mpsc::Sender<Result<Page, Failure>>,
) -> PartitionVisitor {
    Arc::new(move |reader| {
        let send = |page| sender.blocking_send(Ok(page)).or(Err("the scan has ended"));
        let mut page = Page::new();
        let mut bytes = 0;
        while let Some(version) = reader.next_version() {
            let begun = ranges.partition_point(|range| range.begins_by(version.encoded_key));
            let last_begun = ranges[..begun].last();
            if !last_begun.is_some_and(|range| range.contains(version.encoded_key)) {
                continue;
            }
            let Some(value) = version.value else { continue };
            bytes += version.key.len() + value.len() + size_of::<(Bytes, Found)>();
            let found = Found {
                committed: version.commit_ts,
                value: Some(value.to_vec()),
            };
            page.push((Bytes::copy_from_slice(version.key), found));
            if bytes >= PAGE_BYTES {
                send(std::mem::take(&mut page))?;
                bytes = 0;
            }
        }
        Ok(send(page)?)
    })
}
