//! Plans a rewind of a part of the keys, compares the plan with the model, and commits it there.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, stream};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_queries::{Access, Options};
use pitr_reader::Begin;
use pitr_rewind::{Difference, Period, Standing};

use crate::answers::require_cause;
use crate::copy::LogState;
use crate::readers::{PART, part_of};
use crate::steps::Time;
use crate::{Invariant, Violation, World};

impl World {
    pub(crate) async fn rewind(&mut self, at: Time, until: Option<Time>) -> Result<(), Violation> {
        // The command first has the log reach the present, and checks that the archive has the history of the cluster.
        let now = self.checkpoint;
        let is_current = !self.model.has_change(now, Ts::MAX) && !self.has_open_transaction();
        let start = self.resolve(at);
        let end = until.map_or(now, |until| self.resolve(until));
        if self.log_state != LogState::Running || !is_current || end <= start {
            return Ok(());
        }
        let differences = match Box::pin(self.plan_rewind([start, end], now)).await {
            Ok(differences) => differences,
            Err(failure) => return require_cause(&failure),
        };

        let [before, after, present] = [start, end, now].map(|at| part_of(self.model.at(at)));
        let changed = before.keys().chain(after.keys());
        let expected: BTreeMap<_, _> = changed
            .map(|key| {
                (
                    key.clone(),
                    [&before, &after].map(|it| it.get(key).cloned()),
                )
            })
            .filter(|(_, [before, after])| before != after)
            .collect();
        let values = |it: &Difference| [&it.wanted, &it.undone].map(|it| it.clone().map(Vec::from));
        let found = differences.iter().map(|it| (it.key.to_vec(), values(it)));
        let found: BTreeMap<_, _> = found.collect();
        if found != expected {
            let what =
                format!("the rewind from {start} to {end} has {found:?} instead of {expected:?}");
            return Invariant::RightOrRefused.violated(what);
        }

        let commit = self.tick();
        for difference in differences {
            let value = present.get(&difference.key[..]).cloned().map(Bytes::from);
            if difference.standing(value.as_ref()) == Standing::Pending {
                self.commit_at(&difference.key, difference.wanted.as_deref(), commit);
            }
        }
        self.counts.borrow_mut().exact += 1;
        Ok(())
    }

    async fn plan_rewind(
        &self,
        [start, end]: [Ts; 2],
        now: Ts,
    ) -> Result<Vec<Difference>, Failure> {
        let period = Period {
            timeline: self.timeline(self.shared()).await?,
            begin: Begin::Newest,
            options: Options {
                temp_dir: self.temp_dir(),
                cache_bytes: 1 << 20,
                index_dir: None,
                access: Access::Scan,
            },
            keys: vec![(PART.0.into(), PART.1.into())],
            rename: None,
            start,
            end,
        };
        let compare = async || {
            let cluster = part_of(self.model.at(end)).into_iter();
            let page = cluster
                .map(|(key, value)| (key.into(), value.into()))
                .collect();
            period.compare(stream::iter([Ok(page)]).boxed()).await
        };
        let plan = Box::pin(period.plan(Ok(now), compare)).await?;
        let batches: Vec<_> = plan.differences.batches().collect::<Result<_, _>>()?;
        Ok(batches.concat())
    }
}
