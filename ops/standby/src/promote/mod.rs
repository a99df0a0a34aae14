//! `standby promote`.
//!
//! ```text
//! request     stores the point in time
//! decide      brings the standby there (reach, switchover), and compares the result with a restore
//! commit      checks everything again, and records the promotion: the only irreversible write
//! finish      prepares the cluster for clients
//! ```
//!
//! A failure before the commit leaves an ordinary standby. Running the command again completes an interrupted one.

mod advice;
mod decide;
mod reach;
mod request;
mod switchover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use pitr_cluster::kv::complement;
use pitr_failure::{Advice, Code, Failure, command};
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time::{self, Point, Shown};
use pitr_restore::juicefs_counters::{VolumeKeys, separation_keys};
use pitr_tikv::cluster::tidb;
use pitr_volume::ranges::setting_key;
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::{Instant, timeout};

use crate::cluster::{Readings, SourceCluster};
use crate::executor::Executor;
use crate::seat::Seat;
use crate::state::{Cause, Promotion, Role};
use crate::{LoadOptions, Source, Standby, clients, upkeep};

/// How long the promotion waits for what it can do without.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(12);

/// What a promotion is asked for.
#[derive(Clone)]
pub struct PromoteOptions {
    /// The archive; `None` if it is lost, so that the standby stays at its position.
    pub source: Option<Source>,
    /// The point in time. Default: the end of the archive, which a delayed standby refuses.
    pub at: Option<Point>,
    /// The source cluster, for a planned switch.
    pub origin: Option<Arc<dyn SourceCluster>>,
    /// How long a planned switch waits for the archive.
    pub timeout: Duration,
    /// Leave the counters of JuiceFS volumes as they are.
    pub keep_counters: bool,
    /// Promote although a change may have bypassed the log, and do not report a lack of proof as a failure.
    pub accept_doubts: bool,
    /// Check and read everything, and change nothing.
    pub dry_run: bool,
}

/// The result of a promotion.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Promoted {
    /// The cluster contains every transaction that the source committed up to this time, and no later one.
    pub promoted_at: Shown,
    /// The end of the archive; absent if it was not read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archive_end: Option<Shown>,
    /// Whether a planned switch has proven that the cluster has every write of the source, to any key, up to `source_checked_until`.
    pub nothing_lost: bool,
    /// For a planned switch: the stores of the source have no commit to the keys of the log from `promoted_at` to this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_checked_until: Option<Shown>,
    /// Whether nothing was changed, and this is what a promotion would report.
    pub dry_run: bool,
    /// Whether all keys had to be compared, which takes time in proportion to the data.
    pub scanned_all_keys: bool,
    /// For a planned switch: the source has committed nothing from this time to `promoted_at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_idle_since: Option<Shown>,
    /// Whether the data is proven to be exact.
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
        let failure = |what| Failure::new(Code::PromotedWithDoubts, what);
        match self.doubts.first() {
            None => Ok(()),
            Some(doubt) if self.dry_run => {
                Err(failure(format!("it would be promoted, but {doubt}"))
                    .effect("nothing was changed"))
            }
            Some(doubt) => Err(failure(format!("promoted, but {doubt}"))),
        }
    }
}

/// Promotes a standby.
pub async fn promote(standby: &Standby, options: &PromoteOptions) -> Result<Promoted, Failure> {
    let (cluster, began) = (&*standby.cluster, Instant::now());
    // A relative time counts from here, however long the wait for the seat is.
    let clocks = (cluster.now().await?, cluster.wall_clock());
    let seat = if options.dry_run {
        Seat::preview(cluster).await?
    } else {
        Seat::preempt(cluster).await?
    };
    let promoter = Promoter {
        executor: Executor::new(standby, &seat, LoadOptions::default()),
        standby,
        seat: &seat,
        options,
        began,
        source_time: seat.state().source_time(clocks.0, clocks.1),
        archive_end: None,
        proven_end: None,
        lost_end: None,
        source_counts: Readings::new(),
        is_resumed: false,
        warnings: Vec::new(),
    };
    seat.hold(Box::pin(promoter.run())).await
}

struct Promoter<'a> {
    standby: &'a Standby,
    seat: &'a Seat<'a>,
    options: &'a PromoteOptions,
    executor: Executor<'a>,
    began: Instant,
    /// When the command began.
    source_time: Ts,
    archive_end: Option<Ts>,
    /// An earlier time that `latest` means, because the last flushes are unproven.
    proven_end: Option<Ts>,
    /// A later time that the log has reached, if its checkpoint is missing.
    lost_end: Option<Ts>,
    source_counts: Readings,
    /// Whether this run continues an interrupted request.
    is_resumed: bool,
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

fn refusal(what: impl Into<String>, action: impl Into<Advice>) -> Failure {
    Failure::new(Code::NotPromoted, what).action(action)
}

impl Promoter<'_> {
    async fn run(mut self) -> Result<Promoted, Failure> {
        let promotion = match self.seat.state().role {
            Role::Promoted(promotion) => {
                self.refuse_other_time(&promotion)?;
                self.warnings
                    .push("the standby was promoted before; nothing was changed".to_owned());
                return self.report(promotion).await;
            }
            Role::Committed(promotion) => {
                self.refuse_other_time(&promotion)?;
                self.check_since_interruption(promotion).await?
            }
            Role::Following | Role::Requested(_) | Role::Refused { .. } => {
                match Box::pin(self.decide()).await {
                    Ok(promotion) => promotion,
                    Err(failure) => return Err(self.end_request(failure).await),
                }
            }
        };
        self.seat
            .update(|state| state.role = Role::Committed(promotion.clone()))
            .await?;
        if let Some(lease) = self.seat.lease() {
            let finishing = async {
                if !self.options.keep_counters {
                    lease.raise_counters(&self.volumes().await?).await?;
                }
                lease.end_restore().await?;
                self.seat
                    .update(|state| state.role = Role::Promoted(promotion.clone()))
                    .await
            };
            finishing.await.map_err(|failure| {
                failure.effect(
                    "the promotion is not complete; run it again before clients use the cluster",
                )
            })?;
        }
        self.report(promotion).await
    }

    /// It is too late to refuse, so writes to either cluster become doubts.
    async fn check_since_interruption(
        &self,
        mut promotion: Promotion,
    ) -> Result<Promotion, Failure> {
        let state = self.seat.state();
        let now = self.seat.cluster.now().await?;
        let mut own_writes = Vec::new();
        for path in state.volumes.keys() {
            let before = self.volume_keys(path, state.data.checked_until).await?;
            let pairs = self
                .volume_keys(path, now)
                .await?
                .own_pairs(path, &before)?;
            own_writes.extend(pairs.iter().map(|(key, _)| ranges::of_key(key)));
        }
        clients::check_versions(self.seat, &complement(own_writes)).await?;
        let data = self.seat.state().data;
        let mut found = Vec::from_iter(data.doubt(Cause::Client).map(str::to_owned));
        if let (Some(origin), Some(proof)) = (&self.options.origin, &mut promotion.source) {
            switchover::require_cluster(origin.as_ref(), &state)?;
            let extending = async {
                proof.is_complete &=
                    switchover::check_coverage(origin.as_ref(), &state, &mut Readings::new())
                        .await?
                        .is_empty();
                switchover::prove_idle(origin.as_ref(), &state, proof.idle_since).await
            };
            match extending.await {
                Err(failure) if failure.code == Code::NotPromoted => found.push(failure.what),
                extended => proof.checked_until = extended?,
            }
        }
        found.retain(|doubt| !promotion.doubts.contains(doubt));
        promotion.doubts.extend(found);
        Ok(promotion)
    }

    async fn volume_keys(&self, volume: &str, at: Ts) -> Result<VolumeKeys, Failure> {
        let mut values = BTreeMap::new();
        for key in separation_keys(volume) {
            let mut pages = self.seat.cluster.scan(ranges::of_key(&key), at);
            while let Some(page) = pages.try_next().await? {
                values.extend(page);
            }
        }
        Ok(VolumeKeys { at, values })
    }

    /// Whether the standby has a key in a range now.
    async fn has_keys(&self, range: RawRange) -> Result<bool, Failure> {
        let now = self.seat.cluster.now().await?;
        let first_page = self.seat.cluster.scan(range, now).try_next().await?;
        Ok(first_page.is_some())
    }

    async fn volumes(&self) -> Result<BTreeSet<String>, Failure> {
        let mut volumes = BTreeSet::new();
        for path in self.seat.state().volumes.into_keys() {
            // A volume may be gone, and keys of other applications may resemble those of a volume.
            if self.has_keys(ranges::of_key(&setting_key(&path))).await? {
                volumes.insert(path);
            }
        }
        Ok(volumes)
    }

    async fn report(mut self, promotion: Promotion) -> Result<Promoted, Failure> {
        if !self.options.dry_run {
            self.release_pins().await;
        }
        if self.seat.cluster.has_tidb().await {
            self.warnings.push(tidb::BEFORE_START.to_owned());
        }
        let data = self.seat.state().data;
        let is_proven = data
            .position()
            .is_none_or(|position| position.unproven.is_none());
        let verified = promotion.doubts.is_empty() && is_proven;
        let proof = promotion.source;
        Ok(Promoted {
            promoted_at: time::show(promotion.at),
            archive_end: self.archive_end.map(time::show),
            nothing_lost: verified && proof.is_some_and(|proof| proof.is_complete),
            source_checked_until: proof.map(|proof| time::show(proof.checked_until)),
            source_idle_since: proof.map(|proof| time::show(proof.idle_since)),
            dry_run: self.options.dry_run,
            scanned_all_keys: self.executor.has_scanned,
            verified,
            doubts: promotion.doubts,
            keys_written: self.executor.keys_written,
            volumes: self.volumes().await?.into_iter().collect(),
            warnings: [promotion.warnings, self.warnings].concat(),
            seconds: self.began.elapsed().as_secs_f64(),
        })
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
            self.warnings.push(format!("the pin of the standby is still in the archive, and blocks its retention: {} lists it", command!["keep", Archive]));
        }
    }
}
