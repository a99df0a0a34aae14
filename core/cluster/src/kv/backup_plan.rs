//! Groups the regions of a [backup](super::BackupVisit) into the requests for their leaders. It has no I/O.

use std::collections::BTreeMap;

use bytes::Bytes;
use pitr_format::EncodedRange;
use pitr_format::key::check_prefix;

use crate::pd::Region;

/// How much a store is asked for at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestSize {
    /// One range, in which it leads at most so many regions.
    Regions(u64),
    /// All of its regions, as sub-ranges.
    WholeStore,
}

/// What a pass has found in PD.
#[derive(Debug, Default)]
pub struct BackupPlan {
    /// The number of regions that are requested.
    pub regions: u64,
    /// The keys of regions that are bounded by a RawKV key. They are not requested, because TiKV would abort.
    pub skipped: Vec<EncodedRange>,
    /// The first of those regions.
    pub first_skipped: Option<Region>,
}

/// The keys of one request. Between the regions that the store leads there may be others, for which it does not answer.
#[derive(Default)]
pub(super) struct Piece {
    pub ranges: Vec<EncodedRange>,
    regions: u64,
}

pub(super) struct Planner {
    size: RequestSize,
    plan: BackupPlan,
    closed: Vec<(u64, Piece)>,
    open: BTreeMap<u64, Piece>,
    /// The latest parts that follow each other without a gap.
    run: EncodedRange,
}

impl Planner {
    pub fn new(size: RequestSize) -> Self {
        Planner {
            size,
            plan: BackupPlan::default(),
            closed: Vec::new(),
            open: BTreeMap::new(),
            run: EncodedRange::default(),
        }
    }

    /// Adds a part of a region. The parts must ascend.
    pub fn add(&mut self, region: &Region, part: EncodedRange) {
        let meta = &region.meta;
        let bounds = [&meta.start_key, &meta.end_key, &part.start, &part.end];
        if !bounds.into_iter().all(is_decodable) || part.user_keys().is_none() {
            self.plan.skipped.push(part);
            if self.plan.first_skipped.is_none() {
                self.plan.first_skipped = Some(region.clone());
            }
            return;
        }

        // No range spans keys that were not added: they are done, not wanted, or in regions whose bounds may be unsafe.
        if part.start != self.run.end {
            self.run.start = part.start.clone();
            if self.size != RequestSize::WholeStore {
                self.closed.extend(std::mem::take(&mut self.open));
            }
        }
        self.run.end = part.end.clone();

        let Some(leader) = region.leader else {
            return;
        };
        let piece = self.open.entry(leader.store_id).or_default();
        match piece.ranges.last_mut() {
            Some(last) if last.start >= self.run.start => last.end = part.end,
            _ => piece.ranges.push(part),
        }
        piece.regions += 1;
        self.plan.regions += 1;

        if self.size == RequestSize::Regions(piece.regions) {
            self.closed.extend(self.open.remove_entry(&leader.store_id));
        }
    }

    /// Also returns the pieces with their stores. Those of each store ascend.
    pub fn finish(mut self) -> (BackupPlan, Vec<(u64, Piece)>) {
        self.closed.extend(self.open);
        (self.plan, self.closed)
    }
}

fn is_decodable(bound: &Bytes) -> bool {
    bound.is_empty() || check_prefix(bound) == Ok(bound.len())
}

#[cfg(test)]
mod tests {
    use pitr_proto::metapb;

    use super::*;

    /// Encodes ranges such as `-a c-d`.
    fn ranges(text: &'static str) -> Vec<EncodedRange> {
        let bounds = text.split(' ').filter_map(|range| range.split_once('-'));
        let keys: Vec<(Bytes, Bytes)> = bounds
            .map(|(start, end)| (start.into(), end.into()))
            .collect();
        EncodedRange::of_user_keys(&keys)
    }

    /// Plans whole regions with the stores of their leaders, of which zero means none.
    fn plan_of(
        size: RequestSize,
        regions: Vec<EncodedRange>,
        leaders: &[u64],
    ) -> (BackupPlan, Vec<(u64, Piece)>) {
        let mut planner = Planner::new(size);
        for (range, store_id) in regions.into_iter().zip(leaders) {
            let meta = metapb::Region {
                start_key: range.start.clone(),
                end_key: range.end.clone(),
                ..Default::default()
            };
            let leader = metapb::Peer {
                id: *store_id,
                store_id: *store_id,
                ..Default::default()
            };
            planner.add(&Region::new(meta, Some(leader)), range);
        }
        planner.finish()
    }

    fn requests(pieces: &[(u64, Piece)], store_id: u64) -> Vec<Vec<EncodedRange>> {
        let own = pieces.iter().filter(|(id, _)| *id == store_id);
        own.map(|(_, piece)| piece.ranges.clone()).collect()
    }

    #[test]
    fn a_piece_spans_the_regions_of_other_stores_but_no_omitted_keys() {
        let regions = ranges("-b b-c c-d d-e e-f g-h h-");
        let (plan, pieces) = plan_of(RequestSize::Regions(2), regions, &[1, 2, 0, 1, 1, 1, 2]);

        assert_eq!(requests(&pieces, 1), ["-e", "e-f", "g-h"].map(ranges));
        assert_eq!(requests(&pieces, 2), ["b-c", "h-"].map(ranges));
        assert_eq!(plan.regions, 6);
    }

    #[test]
    fn a_store_gets_one_range_for_each_run_in_which_it_leads_a_region() {
        let regions = ranges("-a a-b b-c e-f g-h h-");
        let (_, pieces) = plan_of(RequestSize::WholeStore, regions, &[1, 2, 1, 2, 3, 1]);

        assert_eq!(requests(&pieces, 1), [ranges("-c h-")]);
        assert_eq!(requests(&pieces, 2), [ranges("a-b e-f")]);
        assert_eq!(requests(&pieces, 3), [ranges("g-h")]);
    }

    #[test]
    fn no_backup_spans_a_raw_bound() {
        let safe = ranges("-a c-");
        let before = EncodedRange::new(safe[0].end.clone(), "b");
        let behind = EncodedRange::new("b", safe[1].start.clone());
        let regions = vec![
            safe[0].clone(),
            before.clone(),
            behind.clone(),
            safe[1].clone(),
        ];
        let (plan, pieces) = plan_of(RequestSize::WholeStore, regions, &[1; 4]);

        assert_eq!(requests(&pieces, 1), [safe]);
        assert_eq!(plan.first_skipped.unwrap().range(), before);
        assert_eq!(plan.skipped, [before, behind]);
    }
}
