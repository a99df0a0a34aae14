//! What changed between two moments: files and folders of JuiceFS volumes by their paths, all else by its keys.

mod files;

use std::collections::BTreeSet;

use bytes::Bytes;
use pitr_archive::plan::{Plan, Window, plan_with_scope};
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_restore_worker::restore::Versions;

use pitr_failure::restore::plan_failure;
use pitr_failure::{Code, Failure, advice, command};
use pitr_foundation::ranges::RawRange;
use pitr_foundation::time::{self, Point};
use pitr_operations::past::scan::{Entry, Found, Scan};
use pitr_operations::past::{Options, PastData};
use pitr_timeline::recovery_window::ArchiveFacts;
use pitr_timeline::{Begin, KeySelection, LogSource, Warning, When, assessment};
use pitr_volume::keys::{Attributes, Kind, Part};
use pitr_volume::path::VolumePath;
use pitr_volume::ranges::volume_of;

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
    /// When it was written last.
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
    /// When it was written last.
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
    /// Sorted ranges that include everything that was written in the interval.
    changed: Vec<EncodedRange>,
    moments: [Ts; 2],
    warnings: Vec<Warning>,
}

impl Differences {
    /// Opens the log from a point in time up to that of `source`.
    pub async fn open(
        mut source: LogSource,
        from: &Point,
        options: Options,
    ) -> Result<Self, Failure> {
        let timeline = source.timeline.clone();
        let changed = EncodedRange::of_user_keys(selected_keys(&source));
        let when = When {
            point: Some(from.clone()),
            now: source.when.now,
        };
        let first = timeline
            .choice_for(&when, &source.keys, &source.policy)
            .await?;
        let from = first.restored;
        if first.is_long_term {
            let last = timeline.choice_for(&source.when, &source.keys, &source.policy);
            if last.await?.restored != from {
                return Err(no_log_from_state(from).at(&timeline.info().uri));
            }
        } else {
            // Without a snapshot the log has everything, or only the changes were asked for.
            source.policy.begin = Begin::of(first.base, true);
        }

        let data = PastData::open(source, Versions::All, options).await?;
        let to = data.plan().restored;
        if from > to {
            let what = "the start of the interval is after its end";
            return Err(Failure::new(Code::BadTime, what));
        }
        let mut warnings = first.warnings;
        warnings.retain(|warning| !data.plan().warnings().contains(warning));
        warnings.extend_from_slice(data.plan().warnings());
        Ok(Differences {
            warnings,
            changed,
            data,
            moments: [from, to],
        })
    }

    /// Also finds where the changes are, which speeds up [`Differences::read`].
    async fn open_narrowed(
        source: LogSource,
        from: &Point,
        options: Options,
    ) -> Result<Self, Failure> {
        let temp_dir = options.temp_dir.clone();
        let mut log = Self::open(source.clone(), from, options).await?;
        if log.data.plan().long_term().is_some() {
            return Ok(log);
        }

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
    /// returns whether it does.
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
        if source.is_before_log().await? {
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

    /// The two moments.
    pub fn moments(&self) -> [Ts; 2] {
        self.moments
    }

    /// What is read. It has every moment from the first to the second.
    pub fn data(&self) -> &PastData {
        &self.data
    }

    pub(crate) fn changed_ranges(&self) -> Vec<EncodedRange> {
        self.changed.clone()
    }

    /// Reads the differences, in the order of the keys.
    pub fn read(&self, detail: Detail) -> DifferenceReader<'_> {
        DifferenceReader {
            data: &self.data,
            scan: Some(self.data.changes(self.changed_ranges(), self.moments)),
            moments: self.moments,
            detail,
            volume: None,
            files: Vec::new(),
        }
    }
}

/// Its code is not that of a time outside the log, for which a comparison would start later.
fn no_log_from_state(at: Ts) -> Failure {
    let what = format!(
        "{} is a long-term state, and the archive has no log of the changes around it",
        time::line(at)
    );
    Failure::new(Code::BadTime, what).action(advice![
        "read each point in time by itself with `--at`, and compare the results: ",
        command!["scan", Archive],
        " lists keys, and ",
        command!["volumes ls", Archive],
        " lists files"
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
        Begin::LogOnly => Some(source.timeline.info().log_min()),
        Begin::After(at) => Some(*at),
        Begin::Newest | Begin::Preferred(_) => {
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
    data: &'a PastData,
    /// `None` at the end.
    scan: Option<Scan<'a, 2>>,
    moments: [Ts; 2],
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
        let is_volume = Tree::new(self.data, volume, self.moments[1])
            .exists()
            .await?;
        if is_volume {
            self.files
                .push(FileChanges::new(self.data, volume, self.moments));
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
