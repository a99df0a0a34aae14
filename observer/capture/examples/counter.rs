//! A store whose only data is a counter, which it increments ten times a second: `counter PD_ADDRESS STORE_ID WAL_FILE`.
//!
//! It takes the place of that store in the log, so run it only against an empty test cluster.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::Write;
use std::time::Duration;

use pitr_capture::pitr_observer::pitr_format::write_cf::WriteRecord;
use pitr_capture::pitr_observer::pitr_format::{Cf, EncodedKey, EncodedRange, OpKind, RecordBatch};
use pitr_capture::pitr_observer::{Env, RegionMeta, Ts, metrics::Registry};
use pitr_capture::{BoxError, Config, Feed};

fn commit_record(count: u64, commit_ts: Ts) -> Result<RecordBatch, BoxError> {
    let key = EncodedKey::encode(b"counter").at(commit_ts).into_bytes();
    let value = WriteRecord::put(commit_ts.prev(), Some(count.to_string().into()));
    let mut records = RecordBatch::default();
    records.push(Cf::Write, OpKind::Put, &key, &value.to_bytes())?;
    Ok(records)
}

/// The file has one line for each increment, with its commit timestamp.
async fn count(feed: Feed, path: String) -> Result<Infallible, BoxError> {
    let mut wal = File::options().create(true).append(true).open(&path)?;
    let region = RegionMeta {
        id: 2,
        conf_ver: 1,
        version: 1,
        range: EncodedRange::ALL,
    };
    let subscription = feed.subscribe(region).await?;
    let mut count = 0;
    for line in fs::read_to_string(&path)?.lines() {
        let commit_ts = Ts::new(line.parse()?);
        count += 1;
        if commit_ts > subscription.checkpoint() {
            subscription.send(commit_record(count, commit_ts)?).await?;
        }
    }
    subscription.finish_scan().await?;
    loop {
        let commit_ts = feed.now().await?;
        wal.write_all(format!("{commit_ts}\n").as_bytes())?;
        wal.sync_data()?;
        count += 1;
        subscription.send(commit_record(count, commit_ts)?).await?;
        subscription.resolve(commit_ts).await?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let arguments: Vec<_> = std::env::args().collect();
    let [_, pd, store_id, wal] = arguments
        .try_into()
        .map_err(|_| "usage: counter PD_ADDRESS STORE_ID WAL_FILE")?;
    let mut config = Config::new(vec![pd], store_id.parse()?, "127.0.0.1:0".parse()?);
    config.settings.flush_interval = Duration::from_secs(2);
    let env = Env::with_registry(&Registry::new(), 64 << 20)?;
    let shutdown = async { drop(tokio::signal::ctrl_c().await) };
    Ok(pitr_capture::join(config, env, move |feed| count(feed, wal.clone()), shutdown).await?)
}
