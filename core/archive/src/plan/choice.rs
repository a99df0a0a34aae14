//! The choice of slices, meta by meta; what it keeps of them is a [`SliceList`].

use std::io;
use std::sync::Arc;

use pitr_format::object_name::MetaName;
use pitr_format::sorted_part::SortedPartName;
use pitr_format::{Cf, EncodedRange, Ts};
use pitr_proto::backup::{DataFileInfo, FileType};

use super::error::PlanError;
use super::model::{Plan, Skipped, Window};
use crate::merge::SortError;
use crate::open::Archive;
use crate::scratch::Scratch;
use crate::slices::{FinishError, PushError, ReadLimits, Slice, SliceList};

/// Slices of `write` are known to be wanted when they are seen; of `default`, those that begin
/// before the end of the window are kept until the shift ts is known.
pub(super) struct Choice {
    uri: String,
    start: Ts,
    restored: Ts,
    ranges: Vec<EncodedRange>,
    /// Smallest begin of a transaction in the write slices of the window.
    shift: Option<Ts>,
    chosen: SliceList,
    most: u64,
    limit: u64,
    skipped: Skipped,
}

impl Choice {
    pub(super) fn new(
        archive: &Archive,
        window: &Window,
        start: Ts,
        scratch: Option<Arc<Scratch>>,
    ) -> Self {
        let budget = &archive.env().budget;
        let most = budget.limit() / 4;
        Choice {
            uri: archive.info.uri.clone(),
            start,
            restored: window.restored,
            ranges: window.ranges.clone(),
            shift: None,
            chosen: SliceList::new(budget.nothing(), most, scratch),
            most,
            limit: budget.limit(),
            skipped: Skipped::default(),
        }
    }

    pub(super) fn add(&mut self, slices: &[Slice]) -> Result<(), PlanError> {
        slices.iter().try_for_each(|slice| self.weigh(slice))
    }

    /// Whether a sorted part may have records of the window.
    pub(super) fn meets(&self, part: &SortedPartName) -> bool {
        // Most of what a flush has was committed since the one before it.
        self.start < part.until && part.after < self.restored
    }

    /// Whether at least half of the time of a sorted part is in the window. Of others the log has less to read.
    pub(super) fn wants_most_of(&self, part: &[Slice]) -> bool {
        let writes = part.iter().filter(|slice| slice.cf == Cf::Write);
        let bounds = writes.map(|slice| (slice.info.min_ts, slice.info.max_ts));
        let all = bounds.reduce(|(first, last), (min, max)| (first.min(min), last.max(max)));
        let Some((first, last)) = all else {
            return true;
        };
        let length = |from: Ts, to: Ts| to.physical_ms().saturating_sub(from.physical_ms());
        let (first, last) = (Ts::new(first), Ts::new(last));
        let (from, to) = (first.max(self.start), last.min(self.restored));
        from <= to && 2 * length(from, to) >= length(first, last)
    }

    fn weigh(&mut self, slice: &Slice) -> Result<(), PlanError> {
        let info = &slice.info;
        let write = slice.cf == Cf::Write;
        let before = write && info.max_ts <= self.start.get();
        if info.r#type == FileType::Delete as i32 {
            self.skipped.deletes.add(info);
            return Ok(());
        }
        if before || info.min_ts > self.restored.get() {
            self.skipped.by_window.add(info);
            return Ok(());
        }
        if write {
            let begin = Ts::new(info.min_begin_ts_in_default_cf);
            self.shift = Some(self.shift.map_or(begin, |shift| shift.min(begin)));
        }
        if !overlaps(info, &self.ranges) {
            self.skipped.by_range.add(info);
            return Ok(());
        }
        self.chosen.push(slice).map_err(|error| match error {
            PushError::Full => PlanError::TooLittleMemory {
                slices: self.chosen.len(),
                most: self.most,
                limit: self.limit,
            },
            PushError::Disk(error) => failed(&error),
        })
    }

    /// Whether a meta that cannot be read may hold something that is wanted, by its name. To be asked when all others were
    /// added: values that they refer to may lie in it.
    pub(super) fn may_need(&self, path: &str) -> bool {
        let first = Ts::new(self.start.get().saturating_add(1));
        let first = self.shift.map_or(first, |shift| shift.min(first));
        MetaName::parse(path).map_or(true, |name| !name.can_skip(first, self.restored))
    }

    /// No record up to this ts is needed. To be asked when all slices of `write` were added.
    pub(super) fn needed_after(&self) -> Ts {
        self.shift
            .map_or(self.start, |shift| shift.prev().min(self.start))
    }

    pub(super) fn finish(self) -> Result<Plan, PlanError> {
        let shift = self.shift.unwrap_or(self.start);
        let finished = self.chosen.finish(shift, ReadLimits::default());
        let (reads, found) = finished.map_err(|error| match error {
            FinishError::Damage(damage) => damage.into(),
            FinishError::Disk(error) => failed(&error),
        })?;
        let mut skipped = self.skipped;
        skipped.by_window.merge(found.older);
        Ok(Plan {
            uri: self.uri,
            start: self.start,
            shift,
            restored: self.restored,
            ranges: self.ranges,
            reads,
            write: found.write,
            default: found.default,
            skipped,
        })
    }
}

/// The directory for slices without room in memory failed.
pub(super) fn failed(error: &SortError) -> PlanError {
    let SortError::Run { path, source, .. } = error;
    PlanError::TempDir {
        path: path.clone(),
        source: io::Error::new(source.kind(), source.to_string()),
    }
}

fn overlaps(info: &DataFileInfo, ranges: &[EncodedRange]) -> bool {
    let unknown = info.start_key.is_empty() && info.end_key.is_empty();
    let overlaps =
        |r: &EncodedRange| info.end_key >= r.start && (r.end.is_empty() || info.start_key < r.end);
    unknown || ranges.is_empty() || ranges.iter().any(overlaps)
}
