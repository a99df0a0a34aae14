//! The metrics of a standby. They are read from its PD for each scrape, so the lag rises even if the follower hangs, and a spare follower
//! reports the same as the active one.

use std::sync::Arc;
use std::time::Duration;

use pitr_standby::cluster::StandbyCluster;
use pitr_standby::status::{Phase, StandbyStatus};
use prometheus::{IntCounter, Registry};
use tokio::time::timeout;

use super::registration::{gauge, gauges};

/// Less than the default timeout of a scrape.
const READ_TIMEOUT: Duration = Duration::from_secs(8);

/// The current metrics.
pub async fn collect(cluster: Arc<dyn StandbyCluster>) -> prometheus::Result<Registry> {
    let status = timeout(READ_TIMEOUT, StandbyStatus::poll(&*cluster))
        .await
        .ok()
        .and_then(Result::ok);
    let registry = Registry::new();
    let phases = gauges(
        &registry,
        "tikv_pitr_standby_phase",
        "1 for the current phase of the standby.",
        &["phase"],
    )?;
    let current = status
        .as_ref()
        .map_or("unknown", |status| status.phase.as_str());
    for phase in Phase::ALL.map(Phase::as_str).into_iter().chain(["unknown"]) {
        phases
            .with_label_values(&[phase])
            .set((phase == current).into());
    }
    let Some(status) = status else {
        return Ok(registry);
    };
    let values = [
        (
            "position_ts",
            "The point in time at which the standby equals the source.",
            status.position.map(|at| at.tso),
        ),
        (
            "lag_seconds",
            "The current time minus the position of the standby.",
            status.lag_seconds,
        ),
        (
            "delay_seconds",
            "How far the standby stays behind on purpose.",
            Some(status.delay_seconds),
        ),
        (
            "obstacles",
            "The number of reasons why the standby could not take clients, such as stores that are down or full.",
            Some(status.obstacles.len() as u64),
        ),
        (
            "diverged",
            "1 if the data of the standby is or may be wrong.",
            Some(status.divergence.is_some().into()),
        ),
        (
            "last_comparison_ts",
            "When all keys were last compared with the archive.",
            status.last_comparison.map(|last| last.ended.tso),
        ),
        (
            "promotion_seconds",
            "The estimated duration of a promotion.",
            status.promotion_seconds,
        ),
    ];
    for (name, help, value) in values {
        if let Some(value) = value {
            gauge(&registry, &format!("tikv_pitr_standby_{name}"), help)?.set(value as i64);
        }
    }
    let reloads = IntCounter::new("tikv_pitr_standby_reloads", "The reloads of the standby.")?;
    reloads.inc_by(status.reloads);
    registry.register(Box::new(reloads))?;
    Ok(registry)
}
