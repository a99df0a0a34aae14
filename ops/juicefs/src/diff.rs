//! What changed between two moments: files and folders of JuiceFS volumes by their paths, all else by its keys.

mod files;

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_archive::plan::{Plan, Window, plan_with_scope};
use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, advice, command};
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges::RawRange;
use pitr_notation::time::{self, Point};
use pitr_queries::comparison::{self, Comparison, PairScan};
use pitr_queries::scan::{Entry, Found};
use pitr_queries::{Options, PastData};
use pitr_reader::{Begin, Choice, KeySelection, LogSource, Purpose, Trust, Warning};
use pitr_recovery_window::{ArchiveFacts, assessment};
use pitr_restore_worker::restore::Versions;
use pitr_volume::keys::{Attributes, Kind, Part};
use pitr_volume::path::VolumePath;
use pitr_volume::ranges::{setting_key, volume_of};
use pitr_volume::setting::Setting;

use self::files::FileChanges;
use crate::model::tree::Tree;

/// Ranges with changes are joined if there are more.
const MAX_RANGES: usize = 4_096;

/// What happened to something between the two moments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Change {
    /// It is there only at the second moment.
    Added,
    /// It is there only at the first moment.
    Deleted,
    /// It is there at both.
    Changed,
    /// It is there at both, in another place.
    Moved,
}

/// How the keys of JuiceFS volumes are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// As files and folders. Counters, sessions and the like are omitted.
    Files,
    /// The same, and those others as keys.
    FilesAndOtherKeys,
    /// All as keys.
    Keys,
}

/// A difference between the two moments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Of a key that belongs to no file.
    Key(KeyDifference),
    /// Of a file or folder.
    File(FileDifference),
}

/// See [`Difference::Key`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyDifference {
    /// What happened.
    pub change: Change,
    /// The user key.
    pub key: Vec<u8>,
    /// When it was written last; the latest possible time if no log records that.
    pub committed: Ts,
    /// Bytes of its value at the two moments.
    pub bytes: [Option<u64>; 2],
}

/// See [`Difference::File`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileDifference {
    /// What happened.
    pub change: Change,
    /// The volume, by the path in its metadata URL.
    pub volume: String,
    /// Where it is in the volume, or was if it is not there any more.
    pub path: VolumePath,
    /// What it is.
    pub kind: Kind,
    /// When it was written last; the latest possible time if no log records that.
    pub committed: Ts,
    /// Its attributes at the two moments.
    pub attributes: [Option<Attributes>; 2],
    /// What of it changed besides.
    pub parts: BTreeSet<Part>,
    /// Where it is now, if it was moved.
    pub moved_to: Option<VolumePath>,
    /// It is in the trash.
    pub is_in_trash: bool,
}

/// The changes between two moments of a log.
pub struct Differences {
    data: PastData,
    /// The first point in time, if it is a long-term state. `data` then has only the second.
    earlier: Option<Box<PastData>>,
    /// Sorted ranges that include everything that was written in the interval.
    changed: Vec<EncodedRange>,
    moments: [Ts; 2],
    warnings: Vec<Warning>,
}

impl Differences {
    /// Opens the log from a point in time up to that of `source`.
    pub async fn open(source: LogSource, from: &Point, options: Options) -> Result<Self, Failure> {
        let first = starting_at(&source, from).choose().await?;
        Box::pin(Self::open_log(source, first, options)).await
    }

    async fn open_log(
        mut source: LogSource,
        first: Choice,
        options: Options,
    ) -> Result<Self, Failure> {
        let changed = EncodedRange::of_user_keys(selected_keys(&source));
        let from = first.restored;
        if first.is_long_term {
            if source.choose().await?.restored != from {
                return Err(no_log_from_state(from).at(&source.timeline.info().uri));
            }
        } else {
            // Without a snapshot the log has everything, or only the changes were asked for.
            source.policy.begin = Begin::of(first.base, true);
        }

        let data = PastData::open(source, Versions::All, options).await?;
        let to = data.plan().restored;
        check_order(from, to)?;
        Ok(Differences {
            warnings: merge_warnings(&first.warnings, &data.plan().warnings()),
            changed,
            data,
            earlier: None,
            moments: [from, to],
        })
    }

    /// Opens a long-term state and a later point in time, each by itself.
    async fn open_states(sources: [LogSource; 2], options: Options) -> Result<Self, Failure> {
        let changed = EncodedRange::of_user_keys(selected_keys(&sources[1]));
        let [earlier, data] = comparison::open_states(sources, options).await?;
        let moments = [earlier.plan().restored, data.plan().restored];
        check_order(moments[0], moments[1])?;
        Ok(Differences {
            warnings: merge_warnings(&earlier.plan().warnings(), &data.plan().warnings()),
            changed,
            data,
            earlier: Some(Box::new(earlier)),
            moments,
        })
    }

    /// Also finds where the changes are, which speeds up [`Differences::read`].
    async fn open_narrowed(
        source: LogSource,
        from: &Point,
        options: Options,
    ) -> Result<Self, Failure> {
        let start = starting_at(&source, from);
        let first = start.choose().await?;
        if first.is_long_term {
            return Box::pin(Self::open_states([start, source], options)).await;
        }

        let temp_dir = options.temp_dir.clone();
        let mut log = Box::pin(Self::open_log(source.clone(), first, options)).await?;
        let [from, to] = log.moments;
        let window = Window {
            start: Some(from),
            restored: to,
            ranges: log.data.plan().slices.ranges.clone(),
            log_only: true,
        };
        let planning = plan_with_scope(source.timeline.archive(), &window, Some(&temp_dir));
        let (plan, scope) = planning.await.map_err(plan_failure)?;
        // A listing may lag, so this plan needs a proof of its own.
        if !source.policy.accept_gaps {
            assessment::refuse_gaps(&source.timeline, &scope, selected_keys(&source), from).await?;
        }
        log.changed = changed_ranges(&plan, &log.changed);
        Ok(log)
    }

    /// Opens the log for a comparison. If `from` is before the earliest restorable point in time, the comparison starts there. Also
    /// returns whether it does. `from` may be a long-term state; see [`Comparison::has_log`].
    pub async fn open_from_earliest(
        source: LogSource,
        from: &Point,
        options: Options,
    ) -> Result<(Self, bool), Failure> {
        let refusal = match Box::pin(Self::open_narrowed(source.clone(), from, options.clone()))
            .await
        {
            Err(failure) if matches!(failure.code, Code::OutsideWindow | Code::NotProvenEmpty) => {
                failure
            }
            opened => return opened.map(|differences| (differences, false)),
        };
        // With long-term states, the log is not the earliest data: a time between them is refused, and the error names the nearest.
        let is_from_state = starting_at(&source, from).is_before_log().await?;
        if is_from_state || source.is_before_log().await? {
            return Err(refusal);
        }
        let asked = from.resolve(source.when.now, None).unwrap_or(Ts::MAX);
        let Some(first) = earliest(&source).await?.filter(|first| asked < *first) else {
            return Err(refusal);
        };
        let differences =
            Box::pin(Self::open_narrowed(source, &Point::Tso(first), options)).await?;
        Ok((differences, true))
    }

    /// What its user has to know, of either point in time.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// The verdict on one time of the log. What has happened after that time does not count.
    pub fn trust_at(&self, at: Ts) -> Trust {
        self.data.plan().trust_at(at, Purpose::Keys)
    }

    /// The two moments.
    pub fn moments(&self) -> [Ts; 2] {
        self.moments
    }

    /// What is read. It has every moment from the first to the second, unless the [comparison](Differences::comparison) has no log.
    pub fn data(&self) -> &PastData {
        &self.data
    }

    /// The two points in time, and where each is read.
    pub fn comparison(&self) -> Comparison<'_> {
        Comparison {
            data: [self.earlier.as_deref().unwrap_or(&self.data), &self.data],
            times: self.moments,
        }
    }

    /// Runs something that reads at both points in time.
    pub async fn while_read<T>(&self, reader: impl Future<Output = T>) -> T {
        let reading = Box::pin(self.data.while_read(reader));
        match &self.earlier {
            Some(earlier) => Box::pin(earlier.while_read(reading)).await,
            None => reading.await,
        }
    }

    pub(crate) fn changed_ranges(&self) -> Vec<EncodedRange> {
        self.changed.clone()
    }

    /// Reads the differences, in the order of the keys.
    pub fn read(&self, detail: Detail) -> DifferenceReader<'_> {
        DifferenceReader {
            comparison: self.comparison(),
            scan: Some(self.comparison().changes(self.changed_ranges())),
            detail,
            volume: None,
            files: Vec::new(),
        }
    }
}

fn starting_at(source: &LogSource, from: &Point) -> LogSource {
    let mut start = source.clone();
    start.when.point = Some(from.clone());
    start
}

/// The warnings of both points in time, each once.
fn merge_warnings(earlier: &[Warning], later: &[Warning]) -> Vec<Warning> {
    let only_earlier = earlier.iter().filter(|warning| !later.contains(warning));
    only_earlier.chain(later).cloned().collect()
}

fn check_order(from: Ts, to: Ts) -> Result<(), Failure> {
    if from > to {
        let what = "the start of the interval is after its end";
        return Err(Failure::new(Code::BadTime, what));
    }
    Ok(())
}

/// Returns a volume at each of the two points in time.
pub fn trees<'a>(comparison: Comparison<'a>, volume: &str) -> [Tree<'a>; 2] {
    [0, 1].map(|side| Tree::new(comparison.data[side], volume, comparison.times[side]))
}

/// A volume that was formatted again reuses the numbers of inodes and slices, so unrelated files would seem moved or unchanged.
async fn refuse_replaced(comparison: Comparison<'_>, volume: &str) -> Result<(), Failure> {
    let (key, mut uuids) = (setting_key(volume), BTreeSet::new());
    for (data, at) in comparison.data.into_iter().zip(comparison.times) {
        let value = data.get(&key, at).await?.and_then(|found| found.value);
        let setting = value.and_then(|value| Setting::parse(&value).ok());
        uuids.extend(setting.map(|setting| setting.uuid));
    }
    if uuids.len() < 2 {
        return Ok(());
    }

    let [from, to] = comparison.times.map(time::line);
    let what = format!("the volume {volume:?} was formatted again between {from} and {to}");
    Err(Failure::new(Code::VolumeReplaced, what)
        .effect("its files cannot be compared")
        .action(advice![
            "add `--by-key` to compare the keys, or list the files of each point in time with ",
            command!["volumes ls", "--at TIME", Archive]
        ]))
}

/// Its code is not that of a time outside the log, for which a comparison would start later.
fn no_log_from_state(at: Ts) -> Failure {
    let what = format!(
        "{} is a long-term state, and the archive has no log of the changes around it",
        time::line(at)
    );
    Failure::new(Code::BadTime, what).action(advice![
        "read the state by itself with `--at`, or compare it with a later point in time: ",
        command!["diff", "--since STATE", Archive]
    ])
}

fn selected_keys(source: &LogSource) -> &[RawRange] {
    match &source.keys {
        KeySelection::Ranges(keys) => keys,
        _ => source.timeline.ranges(),
    }
}

/// The earliest point in time at which a source can be read.
async fn earliest(source: &LogSource) -> Result<Option<Ts>, Failure> {
    Ok(match &source.policy.begin {
        Begin::Given(snapshot) => Some(snapshot.ts),
        Begin::External(backup) => Some(backup.ts()),
        Begin::LogOnly => Some(source.timeline.info().log_min()),
        Begin::After(at) => Some(*at),
        Begin::LongTerm | Begin::Newest | Begin::Preferred(_) => {
            let window = ArchiveFacts::read(&source.timeline).await?.window();
            window.stretches().first().map(|(first, _)| *first)
        }
    })
}

/// The keys that were written, as far as the metadata of the log says.
fn changed_ranges(plan: &Plan, wanted: &[EncodedRange]) -> Vec<EncodedRange> {
    let mut ranges = Vec::new();
    for slice in plan.reads.iter().flat_map(|read| read.slices) {
        if slice.cf == Cf::Write {
            ranges.push(keys_of(&slice.info.start_key, &slice.info.end_key));
        }
        if ranges.len() > 16 * MAX_RANGES {
            ranges = join(ranges);
        }
    }
    let ranges = join(ranges);
    let parts = ranges.iter().flat_map(|range| {
        let parts = wanted.iter().map(|wanted| wanted.intersect(range));
        parts.flatten()
    });
    parts.collect()
}

/// The encoded keys between two versioned ones, both included; all keys if they cannot be read.
fn keys_of(first: &Bytes, last: &Bytes) -> EncodedRange {
    let encoded = |key: &Bytes| split_versioned(key).ok().map(|(key, _)| key.to_vec());
    let (Some(first), Some(last)) = (encoded(first), encoded(last)) else {
        return EncodedRange::ALL;
    };
    let Ok((mut behind, _)) = decode_prefix(&last) else {
        return EncodedRange::ALL;
    };
    behind.push(0);
    EncodedRange::new(first, EncodedKey::encode(&behind).into_bytes())
}

/// Sorts ranges and joins those that overlap. If too many are left, it joins neighbors.
fn join(mut ranges: Vec<EncodedRange>) -> Vec<EncodedRange> {
    ranges.sort_by(|a, b| a.start.cmp(&b.start));
    ranges.dedup_by(|next, last| {
        let overlaps = last.end.is_empty() || next.start <= last.end;
        if overlaps && !last.end.is_empty() && (next.end.is_empty() || next.end > last.end) {
            last.end = next.end.clone();
        }
        overlaps
    });

    let span = |pair: &[EncodedRange]| {
        EncodedRange::new(pair[0].start.clone(), pair[pair.len() - 1].end.clone())
    };
    while ranges.len() > MAX_RANGES {
        ranges = ranges.chunks(2).map(span).collect();
    }
    ranges
}

/// Reads differences; see [`Differences::read`].
pub struct DifferenceReader<'a> {
    comparison: Comparison<'a>,
    /// `None` at the end.
    scan: Option<PairScan<'a>>,
    detail: Detail,
    /// What the last key begins with, and whether that is a volume.
    volume: Option<(String, bool)>,
    /// The last one is that of the last key. The others have differences left to read.
    files: Vec<FileChanges<'a>>,
}

impl DifferenceReader<'_> {
    /// The next differences, of which there may be none yet; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Difference>>, Failure> {
        let mut differences = Vec::new();
        for files in &mut self.files {
            if files.read_pending(&mut differences).await? {
                return Ok(Some(differences));
            }
        }
        self.files.drain(..self.files.len().saturating_sub(1));
        let Some(scan) = &mut self.scan else {
            return Ok(None);
        };
        let Some(mut entries) = scan.next().await? else {
            self.scan = None;
            self.end_volume(&mut differences).await?;
            return Ok(Some(differences));
        };
        entries.retain(|entry| values(&entry.found)[0] != values(&entry.found)[1]);
        for entries in entries.chunk_by(|one, next| volume_of(&one.key) == volume_of(&next.key)) {
            let volume = volume_of(&entries[0].key).filter(|_| self.detail != Detail::Keys);
            let is_volume = match volume {
                Some(volume) => self.enter_volume(volume, &mut differences).await?,
                None => false,
            };
            let mut others: Vec<_> = entries.iter().collect();
            if is_volume && let Some(files) = self.files.last_mut() {
                others = files.add(entries, &mut differences).await?;
                others.retain(|_| self.detail != Detail::Files);
            }
            differences.extend(others.into_iter().map(key_difference));
        }
        Ok(Some(differences))
    }

    /// Returns whether the keys that begin with this path are those of a volume.
    async fn enter_volume(
        &mut self,
        volume: &str,
        to: &mut Vec<Difference>,
    ) -> Result<bool, Failure> {
        if let Some((_, is_volume)) = self.volume.as_ref().filter(|(known, _)| known == volume) {
            return Ok(*is_volume);
        }
        self.end_volume(to).await?;
        let [before, after] = trees(self.comparison, volume);
        let mut is_volume = after.exists().await?;
        // The log lacks the destruction of a volume, but two states show it.
        if !self.comparison.has_log() && before.exists().await? {
            refuse_replaced(self.comparison, volume).await?;
            is_volume = true;
        }
        if is_volume {
            self.files.push(FileChanges::new(self.comparison, volume));
        }
        self.volume = Some((volume.to_owned(), is_volume));
        Ok(is_volume)
    }

    async fn end_volume(&mut self, to: &mut Vec<Difference>) -> Result<(), Failure> {
        match self.files.last_mut() {
            Some(files) => files.end_inode(to).await,
            None => Ok(()),
        }
    }
}

fn key_difference(entry: &Entry<2>) -> Difference {
    let bytes = values(&entry.found).map(|value| value.map(|value| value.len() as u64));
    Difference::Key(KeyDifference {
        change: match bytes {
            [None, _] => Change::Added,
            [_, None] => Change::Deleted,
            _ => Change::Changed,
        },
        committed: newest(&entry.found),
        bytes,
        key: entry.key.clone(),
    })
}

fn values(found: &[Option<Found>; 2]) -> [Option<&[u8]>; 2] {
    found
        .each_ref()
        .map(|found| found.as_ref()?.value.as_deref())
}

fn newest([_, last]: &[Option<Found>; 2]) -> Ts {
    last.as_ref().map_or(Ts::ZERO, |found| found.committed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> EncodedRange {
        EncodedRange::new(start, end)
    }

    #[test]
    fn ranges_with_changes_are_joined_where_they_overlap() {
        let joined = join(vec![
            range("m", "p"),
            range("a", "c"),
            range("b", "d"),
            range("n", "o"),
        ]);
        assert_eq!(joined, [range("a", "d"), range("m", "p")]);
        assert_eq!(
            join(vec![range("b", "c"), range("a", "")]),
            [range("a", "")]
        );
    }

    #[test]
    fn of_very_many_ranges_neighbors_are_joined() {
        let key = |number: u32| number.to_be_bytes().to_vec();
        let ranges = (0..20_000).map(|n| EncodedRange::new(key(2 * n), key(2 * n + 1)));
        let joined = join(ranges.collect());
        assert!(joined.len() <= MAX_RANGES);
        let is_in = |key: &[u8]| joined.iter().any(|range| range.contains(key));
        assert!(is_in(&key(0)) && is_in(&key(39_998)) && !is_in(&key(39_999)));
    }
}
