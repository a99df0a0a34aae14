//! `standby promote`.
//!
//! First it brings the standby to the point in time, as a follower would. A failure up to there leaves an ordinary standby. Then it records
//! the promotion, which ends all followers, and prepares the cluster for clients. Running it again completes an interrupted one.

mod catch_up;
mod decide;
mod rewind;
mod switchover;

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_format::Ts;
use pitr_operations::cluster::{Cluster, tidb};
use pitr_operations::codes::Code;
use pitr_operations::failure::Failure;
use pitr_operations::juicefs;
use pitr_operations::restore::juicefs_counters::set_next_chunk;
use pitr_operations::restore::last::LastRestore;
use pitr_operations::time::{self, Point, Shown};
use pitr_operations::timeline::{Timeline, base};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use crate::seat::Seat;
use crate::state::Promotion;
use crate::{Source, Standby, follow, upkeep};

/// How long the promotion waits for what it can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(12);
/// What a promotion is asked for.
pub struct PromoteOptions {
    /// The archive; `None` if it is lost, so that the standby stays at its position.
    pub source: Option<Source>,
    /// The point in time. Default: the end of the archive, which a delayed standby refuses.
    pub at: Option<Point>,
    /// The source cluster, for a planned switch.
    pub origin: Option<Cluster>,
    /// How long a planned switch waits for the archive.
    pub timeout: Duration,
    /// Leave the counters of JuiceFS volumes as they are.
    pub keep_counters: bool,
}

/// The result of a promotion.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Promoted {
    /// The cluster contains every transaction that the source committed up to this time, and no later one.
    pub promoted_at: Shown,
    /// The end of the archive; absent if it was not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_end: Option<Shown>,
    /// Whether a planned switch has found that the source stopped writing before `promoted_at`, so that no acknowledged write to the keys of the
    /// log is lost.
    pub nothing_lost: bool,
    /// For a planned switch: the source has committed nothing from this time to `promoted_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_idle_since: Option<Shown>,
    /// Whether nothing is known to be wrong with the data.
    pub verified: bool,
    /// Why the data may be wrong.
    pub doubts: Vec<String>,
    /// The keys that this run has written and read back.
    pub keys_written: u64,
    /// The JuiceFS volumes in the cluster.
    pub volumes: Vec<String>,
    /// What else has to be known.
    pub warnings: Vec<String>,
    /// The duration of this run.
    pub seconds: f64,
}

impl Promoted {
    /// Fails if the data may be wrong.
    pub fn judge(&self) -> Result<(), Failure> {
        self.doubts.first().map_or(Ok(()), |doubt| {
            Err(Failure::new(
                Code::PromotedWithDoubts,
                format!("promoted, but {doubt}"),
            ))
        })
    }
}

/// Promotes a standby.
pub async fn promote(standby: &Standby, options: &PromoteOptions) -> Result<Promoted, Failure> {
    let began = Instant::now();
    let seat = Seat::preempt(&standby.cluster).await?;
    let mut promoter = Promoter {
        standby,
        seat: &seat,
        options,
        began,
        keys: 0,
        archive_end: None,
        lost_end: None,
        warnings: Vec::new(),
    };
    let promoted = seat.hold(Box::pin(promoter.run())).await;
    seat.leave().await;
    promoted
}

struct Promoter<'a> {
    standby: &'a Standby,
    seat: &'a Seat,
    options: &'a PromoteOptions,
    began: Instant,
    keys: u64,
    archive_end: Option<Ts>,
    /// A later time that the log has reached, if its checkpoint is missing.
    lost_end: Option<Ts>,
    warnings: Vec<String>,
}

/// Adds the way around an archive that cannot be opened to its failure.
pub fn archive_unreadable(failure: Failure) -> Failure {
    let action = format!(
        "{} If the archive is lost, specify a copy with `-s`, or promote the standby at its position with `--without-archive`.",
        failure.action
    );
    failure
        .effect("the standby was not promoted")
        .action(action)
}

impl Promoter<'_> {
    async fn run(&mut self) -> Result<Promoted, Failure> {
        let (cluster, state) = (&self.standby.cluster, self.seat.state());
        match &state.promotion {
            None => Box::pin(self.decide(&state)).await?,
            Some(begun) if begun.is_rewound && !begun.is_finished => self.retarget(&state).await?,
            Some(begun) => {
                // A relative time means another one in each run.
                let asked = self
                    .options
                    .at
                    .as_ref()
                    .filter(|point| matches!(point, Point::Tso(_) | Point::Instant(_)));
                if asked
                    .map(|point| point.resolve(Ts::ZERO, None))
                    .transpose()?
                    .is_some_and(|asked| asked.get() != begun.at)
                {
                    return Err(follow::promoted(&state));
                }
                self.warnings.extend(
                    begun
                        .is_finished
                        .then(|| "the standby was promoted before; nothing was changed".to_owned()),
                );
            }
        }
        let promotion = self.seat.state().promotion.unwrap_or_default();
        let at = Ts::new(promotion.at);
        if !promotion.is_finished && promotion.is_rewound {
            Box::pin(self.rewind(at)).await.map_err(|failure| {
                let action = format!("{} To promote at another time, specify `--at`; `--without-archive` returns to the position.", failure.action);
                failure.effect("the promotion is not complete, and the cluster must not be used yet").action(action)
            })?;
        }
        let (mut volumes, now) = (BTreeSet::new(), cluster.now().await?);
        for path in self.seat.state().volumes.into_keys() {
            // A volume may be gone, and keys of other applications may resemble those of a volume.
            if juicefs::setting_value(cluster, &path, now).await?.is_some() {
                volumes.insert(path);
            }
        }
        if !promotion.is_finished {
            if !self.options.keep_counters {
                set_next_chunk(cluster, &volumes, now).await?;
            }
            LastRestore::mark_ended(cluster).await?;
            self.seat
                .update(|state| {
                    state.promotion = Some(Promotion {
                        is_finished: true,
                        ..promotion.clone()
                    })
                })
                .await?;
        }
        self.release_pins().await;
        self.warnings.extend(
            promotion
                .unproven
                .iter()
                .cloned()
                .chain(self.seat.state().warnings()),
        );
        self.warnings.extend(
            tidb::schema(cluster)
                .await
                .map(|_| tidb::BEFORE_START.to_owned()),
        );
        Ok(Promoted {
            promoted_at: time::show(at),
            archive_end: self.archive_end.map(time::show),
            nothing_lost: promotion.source_idle_since.is_some()
                && promotion.doubts.is_empty()
                && promotion.unproven.is_none(),
            source_idle_since: promotion
                .source_idle_since
                .map(|since| time::show(Ts::new(since))),
            verified: promotion.doubts.is_empty(),
            doubts: promotion.doubts,
            keys_written: self.keys,
            volumes: volumes.into_iter().collect(),
            warnings: std::mem::take(&mut self.warnings),
            seconds: self.began.elapsed().as_secs_f64(),
        })
    }

    async fn open(&mut self, source: &Source) -> Result<Timeline, Failure> {
        let timeline = self
            .standby
            .open(source)
            .await
            .map_err(archive_unreadable)?;
        self.seat
            .state()
            .lineage(&timeline)
            .await
            .map_err(archive_unreadable)?;
        // A missing key is not a gap in the archive.
        base::data_key(timeline.archive()).await?;
        let facts = timeline.inventory(Some(Ts::MAX)).await?.facts;
        self.archive_end = facts.latest_until(Ts::MAX);
        self.lost_end = facts.latest().err().map(|lost| lost.up_to);
        Ok(timeline)
    }

    async fn release_pins(&mut self) {
        if self.seat.state().pinned.is_none() {
            return;
        }
        let releasing = async {
            let is_followed = |source: &&Source| source.storage.uri() == self.seat.state().archive;
            upkeep::release_pins(
                self.standby,
                self.options.source.as_ref().filter(is_followed)?,
            )
            .await
            .ok()?;
            self.seat.update(|state| state.pinned = None).await.ok()
        };
        if !matches!(timeout(OPTIONAL_TIMEOUT, releasing).await, Ok(Some(()))) {
            self.warnings.push("the pin of the standby is still in the archive, and blocks its retention: `tikv-pitr keep -s URL` lists it".to_owned());
        }
    }
}
