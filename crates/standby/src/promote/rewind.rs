//! Makes a standby show a point in time that steps do not lead to.

use pitr_format::Ts;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::Begin;

use super::Promoter;
use crate::compare::{self, Pairs};
use crate::plan;

impl Promoter<'_> {
    /// Hides every version after `at` by a new one. This reads all keys.
    pub(super) async fn rewind(&mut self, at: Ts) -> Result<(), Failure> {
        tracing::warn!(
            to = time::line(at),
            "rewinding the standby, which reads all of its keys"
        );
        let (state, client) = (self.seat.state(), self.standby.cluster.kv());
        let keys = state.log.keys();
        if state.step.is_some() {
            self.seat.fence().await?;
        }
        // At its position the standby has the versions itself, unless the archive is to replace wrong ones.
        let doubts = state.promotion.as_ref().map(|promotion| &promotion.doubts);
        let is_own = state.at() == Some(at) && doubts == Some(&state.doubts());
        let Some(source) = self.options.source.as_ref().filter(|_| !is_own) else {
            return self.correct(Pairs::of_cluster(&client, &keys, at)).await;
        };
        let timeline = self.open(source).await?;
        let wanted = plan::whole_state(&timeline, at, Begin::Newest)
            .await?
            .map_err(|why| Failure::new(Code::ArchiveIncomplete, why))?;
        let data = compare::open(self.standby, &timeline, &wanted).await?;
        data.while_read(self.correct(Pairs::of_archive(&data, &keys)))
            .await
    }

    async fn correct(&mut self, mut expected: Pairs<'_>) -> Result<(), Failure> {
        let (client, now) = (self.standby.cluster.kv(), self.standby.cluster.now().await?);
        let mut actual = Pairs::of_cluster(&client, &self.seat.state().log.keys(), now);
        loop {
            let page = compare::next_page(&mut expected, &mut actual).await?;
            compare::correct(&client, self.seat, &page, now).await?;
            self.keys += page.differences.len() as u64;
            self.seat
                .update(|state| {
                    state
                        .volumes
                        .extend(page.volumes.into_iter().map(|path| (path, None)))
                })
                .await?;
            if page.next_key.is_none() {
                return Ok(());
            }
        }
    }
}
