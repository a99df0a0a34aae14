//! Watches for column changes of TiDB. The stores of a cluster without TiDB get no request.

use std::sync::Arc;
use std::time::Duration;

use pitr_format::Ts;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::pace::{self, QUIET_INTERVAL};
use crate::etcd::{EtcdClient, EtcdError};
use crate::kv::{ColumnChangeReader, ColumnChanges, KvClient};

/// A TiDB creates this key before it runs a DDL job, and never deletes it.
const SCHEMA_VERSION: &[u8] = b"/tidb/ddl/global_schema_version";
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const MAX_INTERVAL: Duration = Duration::from_secs(15);
/// A watch is renewed after this time, in case it has stopped without an error.
const WATCH_LIFETIME: Duration = Duration::from_secs(30);

pub(crate) type Reading = Result<ColumnChanges, String>;

/// Sends readings until their receiver is dropped. The time between them adds to the lag, as `poll_interval` does.
pub(crate) async fn watch(
    etcd: Arc<EtcdClient>,
    client: KvClient,
    poll_interval: Duration,
    mut flushes: watch::Receiver<()>,
    readings: mpsc::Sender<Reading>,
) {
    let interval = poll_interval.clamp(MIN_INTERVAL, QUIET_INTERVAL);
    let watching = async {
        // A sidecar that cannot reach PD publishes no checkpoint either, so the last reading can stay in effect.
        while let Err(error) = wait_for_tidb(&etcd, &readings).await {
            tracing::debug!(%error, "cannot check whether the cluster has a TiDB");
            sleep(MIN_INTERVAL).await;
        }
        let (mut reader, mut reading) = (
            ColumnChangeReader::new(client),
            Ok(ColumnChanges::default()),
        );
        let (mut earliest, mut latest) = (Instant::now(), Instant::now());
        while readings.send(reading).await.is_ok() {
            pace::wait(&mut flushes, earliest, latest).await;
            let began = Instant::now();
            reading = reader.read().await.map_err(|error| error.to_string());
            // All sidecars read the same region.
            let pause = (began.elapsed() * 10).clamp(MIN_INTERVAL, MAX_INTERVAL);
            (earliest, latest) = (Instant::now() + pause, Instant::now() + pause.max(interval));
        }
    };
    tokio::select! {
        () = watching => {}
        () = readings.closed() => {}
    }
}

async fn wait_for_tidb(
    etcd: &EtcdClient,
    readings: &mpsc::Sender<Reading>,
) -> Result<(), EtcdError> {
    loop {
        let (found, revision) = etcd.get_prefix(SCHEMA_VERSION).await?;
        if !found.is_empty() {
            return Ok(());
        }

        let _ = readings
            .send(Ok(ColumnChanges {
                until: Ts::MAX,
                ..ColumnChanges::default()
            }))
            .await;

        let created = async {
            let mut watcher = etcd.watch_prefix(SCHEMA_VERSION, revision + 1).await?;
            watcher.next().await
        };
        if let Ok(Err(error)) = timeout(WATCH_LIFETIME, created).await {
            return Err(error);
        }
    }
}
