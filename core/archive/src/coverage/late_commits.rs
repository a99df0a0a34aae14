//! A transaction writes its values before it commits. So a lost part of the log also spoils the commits of the transactions that were
//! open then, even if a snapshot or a truncation lies in between.

use std::collections::BTreeSet;

use pitr_format::object_name::MetaName;
use pitr_format::{Cf, EncodedRange, Ts};
use pitr_storage::StorageError;

use super::map::Stretch;
use crate::open::{Archive, MetaNames, MetaWalk};

/// See the module.
pub(super) struct LateCommits {
    /// The start of the log. Earlier commits are not needed.
    start: Ts,
    /// No transaction that committed after `start` began before this.
    oldest_begin: Ts,
    /// The newest record of each loss.
    losses: BTreeSet<Ts>,
}

impl LateCommits {
    pub fn new(start: Ts) -> Self {
        LateCommits {
            start,
            oldest_begin: Ts::MAX,
            losses: BTreeSet::new(),
        }
    }

    /// Takes the name of a meta that exists.
    pub fn add_meta(&mut self, path: &str) {
        if let Some((begin, _)) = span_of(path).filter(|(_, last)| *last > self.start) {
            self.oldest_begin = self.oldest_begin.min(begin);
        }
    }

    /// No record up to this ts is needed.
    pub fn needed_after(&self) -> Ts {
        self.start.min(self.oldest_begin.prev())
    }

    /// Records up to this ts are missing.
    pub fn add_loss(&mut self, until: Ts) {
        self.losses.insert(until);
    }

    /// The times of the commits whose values may be lost. Makes no request for an intact or a truncated log.
    pub async fn stretches(&self, archive: &Archive) -> Result<Vec<Stretch>, StorageError> {
        if self.first_loss_in((self.oldest_begin, Ts::MAX)).is_none() {
            return Ok(Vec::new());
        }
        let paths = MetaNames::all(archive.storage())
            .paths_where(|meta| {
                span_of(&meta.path).is_some_and(|span| self.first_loss_in(span).is_some())
            })
            .await?;
        let clock = archive.env().clock.clone();
        let mut walk = MetaWalk::over(archive.storage().clone(), clock, paths);
        let mut stretches = Vec::new();
        while let Some(meta) = walk.next().await? {
            let slices = meta.content.iter().flat_map(|content| &content.slices);
            let commits = slices.filter(|slice| slice.cf == Cf::Write);
            let spoiled = commits.filter_map(|slice| {
                let begin = Ts::new(slice.info.min_begin_ts_in_default_cf);
                let last = Ts::new(slice.info.max_ts);
                let loss = self.first_loss_in((begin, last))?;
                let first = Ts::new(slice.info.min_ts).prev();
                Some((first.max(loss).max(self.start), last))
            });
            let all = spoiled.reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)));
            stretches.extend(all.map(|(from, to)| Stretch {
                range: EncodedRange::ALL,
                from,
                to,
            }));
        }
        Ok(stretches)
    }

    /// The first loss during transactions that began at `begin`, and of which the `last` committed after the start of the log.
    fn first_loss_in(&self, (begin, last): (Ts, Ts)) -> Option<Ts> {
        let loss = *self.losses.range(begin..).next()?;
        (!begin.is_zero() && loss < last && self.start < last).then_some(loss)
    }
}

/// The oldest begin of a transaction in a meta, and its newest record; `None` if its name does not have them.
fn span_of(path: &str) -> Option<(Ts, Ts)> {
    let name = MetaName::parse(path).ok()?;
    (!name.min_begin_ts.is_zero()).then_some((name.min_begin_ts, name.max_ts))
}
