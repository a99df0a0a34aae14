//! The last steps of a standby, which its promotion performs.

use std::time::Duration;

use pitr_format::Ts;
use pitr_operations::cluster::pages;
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::time;
use pitr_operations::timeline::Timeline;

use super::Promoter;
use crate::LoadOptions;
use crate::advance::{Advanced, advance};
use crate::plan::Goal;

/// How often the distance to a damaged object is halved, to come as close to it as possible.
const APPROACHES: usize = 24;

/// Why steps do not lead further.
pub(super) enum Obstacle {
    /// An object cannot be read, although the metadata is in order.
    Damage(String),
    Other(String),
}

impl Promoter<'_> {
    /// Applies the archive up to `limit`. Returns what has stopped it earlier.
    pub(super) async fn catch_up(
        &mut self,
        timeline: &Timeline,
        limit: Ts,
    ) -> Result<Option<Obstacle>, Failure> {
        self.raise_clock(limit).await?;
        let damage = match self.apply(timeline, limit, None).await? {
            Some(Obstacle::Damage(damage)) => damage,
            other => return Ok(other),
        };
        // A later snapshot may lead past it.
        if self.apply(timeline, limit, Some(&damage)).await?.is_none() {
            return Ok(None);
        }
        let mut damaged = limit;
        for _ in 0..APPROACHES {
            let at = self.seat.state().written_until();
            let middle = Ts::new(at.get().midpoint(damaged.get()));
            if self.seat.state().step.is_some() || time::lag(damaged, at) < Duration::from_millis(2)
            {
                break;
            }
            if self.apply(timeline, middle, None).await?.is_some() {
                damaged = middle;
            }
        }
        Ok(Some(Obstacle::Damage(damage)))
    }

    async fn apply(
        &mut self,
        timeline: &Timeline,
        limit: Ts,
        mut damage: Option<&str>,
    ) -> Result<Option<Obstacle>, Failure> {
        loop {
            let goal = Goal {
                limit,
                waits_for_seals: false,
                damage: damage.take(),
            };
            match advance(
                self.standby,
                self.seat,
                timeline,
                goal,
                &LoadOptions::default(),
            )
            .await
            {
                Ok(Advanced::Changed(keys)) => self.keys += keys,
                Ok(Advanced::Idle) => return Ok(None),
                Ok(Advanced::Blocked(reason)) => return Ok(Some(Obstacle::Other(reason))),
                Err(failure) if failure.code == Code::ArchiveDamaged => {
                    return Ok(Some(Obstacle::Damage(failure.what)));
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Makes PD hand out later timestamps than `at`. Otherwise clients would not see the data, and reading it could abort a TiKV.
    pub(super) async fn raise_clock(&mut self, at: Ts) -> Result<(), Failure> {
        let cluster = &self.standby.cluster;
        let now = cluster.now().await?;
        if now > at {
            return Ok(());
        }
        let request = serde_json::json!({"tso": Ts::compose(at.physical_ms() + 1, 0).to_string()});
        let answer = pages::post_to_pd(cluster, "/pd/api/v1/admin/reset-ts", &request).await;
        if cluster.now().await? <= at {
            let what = format!(
                "the clock of the standby's PD is behind the archive, and cannot be raised: {}",
                answer.err().unwrap_or_default()
            );
            return Err(
                Failure::new(Code::TargetClockBehind, what).effect("the standby was not promoted")
            );
        }
        self.warnings.push(format!(
            "the clock of PD was {} s behind the source, and was raised",
            time::lag(at, now).as_secs()
        ));
        Ok(())
    }
}
