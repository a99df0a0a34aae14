//! TiKV's own log backup, as the configuration of the stores tells of it (`/config` at the status
//! address). A sidecar must not tail a store that has it on; a task with `source = "builtin"` needs
//! it on at every store. Source: tikv/tikv `src/config/mod.rs` (`BackupStreamConfig`).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{StreamExt, iter};
use pitr_cluster::net::status_address;
use pitr_cluster::tls::Security;
use pitr_coordinator::advancers::{foreign_advancer, is_coordinated};
use pitr_coordinator::own_log::{OwnLog, read_metrics};
use pitr_failure::{Code, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::RawRange;
use pitr_proto::metapb::Store;
use pitr_tikv::cluster::members::{self, StoreStatus};
use pitr_tikv::cluster::store_metrics::of_log_backup;
use pitr_tikv::cluster::task_state::{StateOnStore, TaskOnStore};
use pitr_tikv::cluster::{Cluster, pages};
use pitr_tikv::juicefs;
use pitr_tikv::source::Source;
use serde_json::Value;

use crate::preflight::{FREQUENT_FLUSHES, Preflight};

/// Beside `log-backup.enable` where it is true of the sidecar and not of TiKV, so that our own tools can
/// tell the two.
pub const BY_SIDECAR: &str = "by-sidecar";
/// Stores that are asked at a time.
const AT_A_TIME: usize = 16;

/// What a store says of its own log backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnLogBackup {
    /// Whether it is on; what a sidecar's status front says to BR is not.
    pub enable: bool,
    /// Longest time between two flushes, if it says so in a way that can be read.
    pub max_flush_interval: Option<Duration>,
}

/// Asks the store whose status address this is; else why nothing is known.
pub async fn read(security: &Security, status_address: &str) -> Result<OwnLogBackup, String> {
    parse(&pages::get(security, status_address, "/config").await?)
}

fn parse(page: &[u8]) -> Result<OwnLogBackup, String> {
    let config: Value = serde_json::from_slice(page)
        .map_err(|error| format!("the response is not a TiKV configuration: {error}"))?;
    let log_backup = &config["log-backup"];
    let interval = log_backup["max-flush-interval"].as_str();
    let by_sidecar = log_backup[BY_SIDECAR] == Value::Bool(true);
    Ok(OwnLogBackup {
        enable: log_backup["enable"] == Value::Bool(true) && !by_sidecar,
        max_flush_interval: interval.and_then(|text| humantime::parse_duration(text).ok()),
    })
}

/// Asks each store; returns its id and address, and what it says of itself or why nothing is known.
pub async fn read_all(
    cluster: &Cluster,
    stores: &[Store],
) -> Vec<(String, Result<OwnLogBackup, String>)> {
    let security = cluster.pd.security();
    let ask = |store: Store| async move {
        let address = status_address(&store).await;
        (shown(&store), read(security, &address).await)
    };
    let asked: Vec<_> = stores.iter().cloned().map(ask).collect();
    iter(asked).buffered(AT_A_TIME).collect().await
}

/// Returns the longest flush interval of the stores that answer, and a store that has it.
pub async fn longest_interval<'a>(
    cluster: &Cluster,
    stores: &'a [Store],
) -> Option<(Duration, &'a Store)> {
    let answers = read_all(cluster, stores).await.into_iter().zip(stores);
    answers
        .filter_map(|((_, answer), store)| Some((answer.ok()?.max_flush_interval?, store)))
        .max_by_key(|(interval, _)| *interval)
}

/// Returns whether every store says that its own log backup is on, so that no sidecar can tail it.
pub async fn is_on_everywhere(cluster: &Cluster, stores: &[Store]) -> bool {
    let answers = read_all(cluster, stores).await;
    !answers.is_empty() && stores_with(&answers, true).len() == answers.len()
}

/// Finds out who would write a new log: TiKV if its own log backup is on, because no sidecar can serve such a store.
pub async fn detect_source(cluster: &Cluster) -> Result<Source, Failure> {
    let answers = read_all(cluster, &cluster.tikv_stores().await?).await;
    let coordinators = members::coordinators(&cluster.etcd).await?;
    let is_embedded = coordinators.iter().any(|member| member.embedded)
        || members::stores(cluster)
            .await?
            .iter()
            .any(StoreStatus::is_embedded);
    let is_builtin = if answers.iter().any(|(_, answer)| answer.is_ok()) {
        // With both kinds of stores, the start then names those on which it is off.
        !stores_with(&answers, true).is_empty()
    } else {
        !is_embedded && !coordinators.is_empty()
    };
    Ok(if is_builtin {
        Source::Builtin
    } else if is_embedded {
        Source::Embedded
    } else {
        Source::Cdc
    })
}

/// The stores which say that their own log backup is on, or that it is off.
fn stores_with(answers: &[(String, Result<OwnLogBackup, String>)], enable: bool) -> Vec<&str> {
    answers
        .iter()
        .filter(|(_, answer)| answer.as_ref().is_ok_and(|own| own.enable == enable))
        .map(|(store, _)| store.as_str())
        .collect()
}

/// Refuses sidecars for stores whose TiKV writes the same log. Both ways out are open after the start of a log, as the
/// registration is the same for both.
pub async fn refuse_second_writer(cluster: &Cluster, stores: &[Store]) -> Result<(), Failure> {
    let answers = read_all(cluster, stores).await;
    let on = stores_with(&answers, true);
    if on.is_empty() {
        return Ok(());
    }
    let what = format!(
        "TiKV's own log backup is on (`log-backup.enable`, its default), and a sidecar refuses such a store ({})",
        Code::TwoObservers
    );
    Err(Failure::new(Code::TwoObservers, what).at(on.join(", ")))
}

/// Refuses stores that would not write the log of a task, and flushes too rare for what GC leaves.
/// A store that cannot be asked is taken, with a note.
pub async fn check(
    cluster: &Cluster,
    stores: &[Store],
    ranges: &[RawRange],
    now: Ts,
    preflight: &mut Preflight,
) -> Result<Vec<String>, Failure> {
    let answers = read_all(cluster, stores).await;
    let off = stores_with(&answers, false);
    if !off.is_empty() {
        let what = "TiKV's own log backup is off there (`log-backup.enable` is not true, or a sidecar's status front reports this \
         in place of TiKV)";
        return Err(Failure::new(Code::NoOwnLogBackup, what).at(off.join(", ")));
    }
    let known = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    if let Some(longest) = known.filter_map(|own| own.max_flush_interval).max() {
        let frequent = juicefs::refuse_rare_flushes(cluster, ranges, now, longest).await;
        preflight.require(&FREQUENT_FLUSHES, frequent)?;
    }
    let unknown = answers.iter().filter_map(|(store, answer)| {
        let why = answer.as_ref().err()?;
        Some(format!(
            "cannot determine whether the log backup of {store} is on ({why}): if it is off, the checkpoint will stall"
        ))
    });
    Ok(unknown.collect())
}

/// What the stores without a sidecar tell of logs that TiKV itself writes.
pub struct OwnLogs {
    /// Their metrics of log backup, if they can be read.
    metrics: BTreeMap<u64, Option<Bytes>>,
    /// One of our processes coordinates where no store has a sidecar: with `source = "builtin"`.
    coordinated: bool,
    /// Anybody raises checkpoints: one of our processes, a TiDB, or `br log advancer`.
    has_advancer: bool,
}

impl OwnLogs {
    /// Asks each of them once.
    pub async fn read(cluster: &Cluster, stores: &[StoreStatus]) -> Result<Self, Failure> {
        let without = |id| {
            stores
                .iter()
                .any(|s| s.store_id == id && s.sidecar.is_none())
        };
        let mut asked = cluster.tikv_stores().await?;
        asked.retain(|store| without(store.id));
        let security = cluster.pd.security();
        let ask = |store: Store| async move {
            let address = status_address(&store).await;
            let page = pages::store_metrics(security, &address).await;
            (store.id, page.ok().map(|page| of_log_backup(&page)))
        };
        let asked: Vec<_> = asked.into_iter().map(ask).collect();
        let metrics = iter(asked).buffer_unordered(AT_A_TIME).collect().await;
        let no_sidecar = stores.iter().all(|store| store.sidecar.is_none());
        let is_coordinated = is_coordinated(&cluster.etcd).await?;
        Ok(OwnLogs {
            metrics,
            coordinated: no_sidecar && is_coordinated,
            has_advancer: is_coordinated || foreign_advancer(&cluster.etcd).await?.is_some(),
        })
    }

    /// Where a task stands on a store, given what PD knows of its sidecar.
    pub fn state(&self, task: &str, start_ts: Ts, on: &TaskOnStore) -> StateOnStore {
        let logs = match self.metrics.get(&on.store_id) {
            Some(Some(metrics)) => read_metrics(metrics, task, start_ts) != OwnLog::Absent,
            // Who cannot be asked is believed to do what the coordinator is there for; the lag tells if it does not.
            _ => self.coordinated,
        };
        match (&on.state, logs) {
            (StateOnStore::NoSidecar, true) if self.has_advancer => StateOnStore::LoggedByTikv,
            (StateOnStore::NoSidecar, true) => StateOnStore::NotCoordinated,
            (state, _) => state.clone(),
        }
    }
}

fn shown(store: &Store) -> String {
    format!("store {} at {}", store.id, store.address)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::on_store;

    #[test]
    fn a_store_that_cannot_be_asked_is_judged_by_who_coordinates() {
        let metrics = |page: &'static [u8]| Some(of_log_backup(page));
        let (here, elsewhere) = (
            metrics(b"a 1\ntikv_log_backup_task_status{task=\"t\"} 0\n"),
            metrics(b"a 1\n"),
        );
        let state = |metrics, coordinated| {
            let own_logs = OwnLogs {
                metrics: BTreeMap::from([(1, metrics)]),
                coordinated,
                has_advancer: coordinated,
            };
            let on = on_store(1, StateOnStore::NoSidecar);
            own_logs.state("t", Ts::new(5), &on)
        };
        assert_eq!(state(here.clone(), true), StateOnStore::LoggedByTikv);
        assert_eq!(state(here, false), StateOnStore::NotCoordinated);
        assert_eq!(state(elsewhere, true), StateOnStore::NoSidecar);
        assert_eq!(state(None, true), StateOnStore::LoggedByTikv);
        assert_eq!(state(None, false), StateOnStore::NoSidecar);
    }

    fn told(page: &str) -> Option<(bool, Option<u64>)> {
        let own = parse(page.as_bytes()).ok()?;
        Some((
            own.enable,
            own.max_flush_interval.map(|span| span.as_secs()),
        ))
    }

    #[test]
    fn only_a_configuration_that_says_so_has_a_log_backup() {
        let page = r#"{"log-backup":{"enable":true,"num-threads":4,"max-flush-interval":"2m30s"}}"#;
        assert_eq!(told(page), Some((true, Some(150))));
        for (page, expect) in [
            (r#"{"log-backup":{"enable":false}}"#, Some((false, None))),
            (r#"{"log-backup":{}}"#, Some((false, None))),
            (r#"{"backup":{"enable":true}}"#, Some((false, None))),
            (r#"{"log-backup":{"enable":"true"}}"#, Some((false, None))),
            (
                r#"{"log-backup":{"enable":true,"max-flush-interval":"soon"}}"#,
                Some((true, None)),
            ),
            (
                r#"{"log-backup":{"enable":true,"by-sidecar":true}}"#,
                Some((false, None)),
            ),
            ("[]", Some((false, None))),
            ("{", None),
            ("", None),
        ] {
            assert_eq!(told(page), expect, "{page}");
        }
        assert!(parse(b"\xFF").is_err());
    }
}
