//! Limits the resolved timestamp of a region until the rows that TiDB has rewritten there are polled. No I/O.

use std::collections::{BTreeMap, VecDeque};

use pitr_format::{EncodedRange, Ts, tidb_keys};
use pitr_proto::metapb;

use super::Holder;
use super::core::Action;
use crate::cdc::SubId;
use crate::poll::column_changes::Reading;
use crate::poll::{PollEvent, PollRequest};

/// Polls have IDs above those of subscriptions, because the events of a replaced poll may still be queued.
const FIRST_POLL: u64 = 1 << 63;

pub(super) struct Rewrites {
    /// The keys of the task that may belong to a table.
    wanted: Vec<EncodedRange>,
    /// `tables` is complete up to this time.
    known_until: Ts,
    /// The keys and the end of each rewrite, ascending.
    tables: Vec<(EncodedRange, Ts)>,
    /// Why `known_until` does not advance.
    problem: Option<Holder>,
    regions: BTreeMap<SubId, TableRegion>,
    /// The subscription of each poll.
    owners: BTreeMap<SubId, SubId>,
    next_poll: u64,
}

struct TableRegion {
    region: metapb::Region,
    poll: Option<Poll>,
}

struct Poll {
    id: SubId,
    ranges: Vec<EncodedRange>,
    resolved: Ts,
    holder: Option<Holder>,
}

fn within<'a>(
    ranges: &'a [EncodedRange],
    bounds: &'a EncodedRange,
) -> impl Iterator<Item = EncodedRange> {
    ranges.iter().filter_map(|range| range.intersect(bounds))
}

fn range_of(region: &metapb::Region) -> EncodedRange {
    EncodedRange::new(region.start_key.clone(), region.end_key.clone())
}

impl Rewrites {
    pub fn new(wanted: &[EncodedRange]) -> Self {
        Rewrites {
            wanted: within(
                wanted,
                &EncodedRange::of_user_keys(&[tidb_keys::all_tables()])[0],
            )
            .collect(),
            known_until: Ts::ZERO,
            tables: Vec::new(),
            problem: None,
            regions: BTreeMap::new(),
            owners: BTreeMap::new(),
            next_poll: FIRST_POLL,
        }
    }

    pub fn is_needed(&self) -> bool {
        !self.wanted.is_empty()
    }

    pub fn on_reading(&mut self, reading: Reading) {
        self.problem = reading
            .as_ref()
            .err()
            .map(|why| Holder::Poll(format!("the DDL jobs of TiDB are unknown: {why}")));
        let Ok(changes) = reading else { return };
        self.known_until = changes.until;
        self.tables.clear();
        for (table, end) in changes.tables {
            let keys = EncodedRange::of_user_keys(&[tidb_keys::table(table)]);
            self.tables
                .extend(within(&self.wanted, &keys[0]).map(|range| (range, end)));
        }
    }

    pub fn start(&mut self, sub: SubId, region: &metapb::Region) {
        if within(&self.wanted, &range_of(region)).next().is_some() {
            self.regions.insert(
                sub,
                TableRegion {
                    region: region.clone(),
                    poll: None,
                },
            );
        }
    }

    pub fn end(&mut self, sub: SubId, actions: &mut VecDeque<Action>) {
        if let Some(poll) = self.regions.remove(&sub).and_then(|region| region.poll) {
            self.owners.remove(&poll.id);
            actions.push_back(Action::StopPolling(poll.id));
        }
    }

    /// Returns how far a subscription may advance from `resolved`, and starts or stops its poll.
    pub fn limit(&mut self, sub: SubId, resolved: Ts, actions: &mut VecDeque<Action>) -> Ts {
        let Some(TableRegion { region, poll }) = self.regions.get_mut(&sub) else {
            return Ts::MAX;
        };
        let pending = self.tables.iter().filter(|(_, end)| *end > resolved);
        let ranges: Vec<_> = pending
            .filter_map(|(keys, _)| keys.intersect(&range_of(region)))
            .collect();
        if let Some(outdated) = poll.take_if(|poll| poll.ranges != ranges) {
            self.owners.remove(&outdated.id);
            actions.push_back(Action::StopPolling(outdated.id));
        }
        if poll.is_none() && !ranges.is_empty() {
            let id = SubId(self.next_poll);
            self.next_poll += 1;
            self.owners.insert(id, sub);
            actions.push_back(Action::StartPolling(PollRequest {
                sub: id,
                region: region.clone(),
                ranges: ranges.clone(),
                after: resolved,
                only_rewrites: true,
            }));
            *poll = Some(Poll {
                id,
                ranges,
                resolved,
                holder: None,
            });
        }
        poll.as_ref()
            .map_or(Ts::MAX, |poll| poll.resolved)
            .min(self.known_until)
            .max(resolved)
    }

    /// Consumes the progress of these polls. Returns any other event with its subscription.
    pub fn on_poll(&mut self, id: SubId, event: PollEvent) -> Option<(SubId, PollEvent)> {
        if id.0 < FIRST_POLL {
            return Some((id, event));
        }
        let sub = *self.owners.get(&id)?;
        let poll = self.regions.get_mut(&sub)?.poll.as_mut()?;
        match event {
            PollEvent::Resolved(ts) if ts > poll.resolved => {
                (poll.resolved, poll.holder) = (ts, None)
            }
            PollEvent::Resolved(_) => {}
            PollEvent::Blocked(holder) => poll.holder = Some(holder),
            PollEvent::Unavailable(reason) => poll.holder = Some(Holder::Poll(reason.text)),
            PollEvent::Records(_) | PollEvent::HistoryLost { .. } => return Some((sub, event)),
        }
        None
    }

    pub fn holds(&self) -> impl Iterator<Item = (SubId, &Holder)> {
        self.regions.iter().filter_map(|(sub, region)| {
            Some((
                *sub,
                self.problem
                    .as_ref()
                    .or_else(|| region.poll.as_ref()?.holder.as_ref())?,
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::ColumnChanges;

    const SUB: SubId = SubId(1);

    fn read(rewrites: &mut Rewrites, until: u64, tables: &[(i64, u64)]) {
        let tables = tables
            .iter()
            .map(|(table, end)| (*table, Ts::new(*end)))
            .collect();
        rewrites.on_reading(Ok(ColumnChanges {
            until: Ts::new(until),
            tables,
        }));
    }

    #[test]
    fn a_region_advances_only_as_far_as_its_rewrites_are_known_and_polled() {
        let (mut rewrites, mut actions) = (Rewrites::new(&[EncodedRange::ALL]), VecDeque::new());
        let mut limit = |rewrites: &mut Rewrites, resolved| {
            rewrites.limit(SUB, Ts::new(resolved), &mut actions).get()
        };
        let resolve = |rewrites: &mut Rewrites, poll, ts| {
            rewrites.on_poll(SubId(FIRST_POLL + poll), PollEvent::Resolved(Ts::new(ts)))
        };
        rewrites.start(SUB, &metapb::Region::default());
        assert_eq!(limit(&mut rewrites, 10), 10);
        read(&mut rewrites, 20, &[(7, 10)]);
        assert_eq!(limit(&mut rewrites, 10), 20);

        read(&mut rewrites, 30, &[(7, u64::MAX)]);
        assert_eq!(limit(&mut rewrites, 20), 20);
        resolve(&mut rewrites, 0, 35);
        assert_eq!(limit(&mut rewrites, 20), 30);

        // The first poll has not read the second table.
        read(&mut rewrites, 50, &[(7, 32), (8, 34)]);
        assert_eq!(limit(&mut rewrites, 30), 30);
        resolve(&mut rewrites, 0, 45);
        assert_eq!(limit(&mut rewrites, 30), 30);
        resolve(&mut rewrites, 1, 40);
        assert_eq!(limit(&mut rewrites, 30), 40);
        assert_eq!(limit(&mut rewrites, 40), 50);
        assert!(matches!(actions.back(), Some(Action::StopPolling(_))));
    }
}
