//! The coordinator cannot read the metrics of a store for a while, so it would not notice a range delete.

use pitr_catalog::{catalog, findings};
use pitr_format::Ts;
use pitr_format::finding::{Finding, FindingKind};

use crate::oracle::Interval;
use crate::{Violation, World};

impl World {
    /// The interval begins with the last reading, which the checkpoint has passed by the time that the coordinator gives up.
    pub(crate) async fn begin_blindness(&mut self) -> Result<(), Violation> {
        if self.is_blind() {
            return Ok(());
        }

        let since = self.checkpoint.prev();
        let finding = Finding::new(
            FindingKind::Unmonitored,
            (since, Ts::MAX),
            "the metrics of store 1 cannot be read",
        );
        let recording = async {
            let archive = catalog::open(&self.shared()).await?;
            findings::record(&archive, &[finding]).await
        };
        if let Err(failure) = recording.await {
            return self.check_failure(&failure);
        }

        self.model.oracle.blind.push(Interval::new(since, Ts::MAX));
        Ok(())
    }

    /// Unless the store `has_restarted`, its counters cover the interval, and nothing was missed.
    pub(crate) async fn end_blindness(&mut self, has_restarted: bool) -> Result<(), Violation> {
        if !self.is_blind() {
            return Ok(());
        }

        let end = has_restarted.then_some(self.tick());
        let recording = async {
            let archive = catalog::open(&self.shared()).await?;
            findings::end_unmonitored(&archive, end).await
        };
        if let Err(failure) = recording.await {
            return self.check_failure(&failure);
        }

        let blind = &mut self.model.oracle.blind;
        let since = blind.pop().unwrap().after;
        blind.extend(end.map(|end| Interval::new(since, end)));
        Ok(())
    }

    fn is_blind(&self) -> bool {
        let last = self.model.oracle.blind.last();
        last.is_some_and(|times| times.up_to == Ts::MAX)
    }
}
