//! The simulated stores of `make bench-scale`, with a storage and counting fronts of a real PD.
//!
//! The first line of the input is a [`Config`], and each further one a [`Command`], as JSON. Each is answered by a line of JSON. The
//! process ends with its input.

mod backup;
mod cdc;
mod cluster;
mod counts;
mod front;
mod kv;
mod log;
mod pd;
mod regions;
mod restore;
mod s3;
mod seats;
mod status;
mod store;
mod wire;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use serde::Deserialize;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use crate::cluster::{Cluster, Config};

type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, Error>;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    /// Returns the counts so far.
    Counts,
    /// Returns the global checkpoint, or zero without a task.
    Checkpoint,
    /// Returns the revision at which the coordinator stood for election, and the store that it serves or zero. Null without one.
    Coordinator,
    /// Sets whether the check for an empty range finds a key, so that it need not read every region.
    ShowKey(bool),
    /// Sets how many regions of each store get a write: in a second of a change stream, or in a flush of TiKV's log.
    Write(u64),
    /// Ends a store. It still leads its regions.
    Stop(u64),
    /// Moves the leaders of a store to other peers.
    Evict(u64),
    /// Starts a store again, and returns its leaders to it.
    Start(u64),
    /// Lets the next flush of TiKV's log write this many rows, each in a slice of its own.
    LogRows(u64),
    /// Returns what a restore of that many rows has left.
    Restored(u64),
    /// Counts a pipelined write at each store.
    Pipeline,
    /// Replaces all locks by those of a dead transaction in this many regions.
    Lock(usize),
    /// Switches TiKV's own log off, and imitates the sidecars of the stores after this one.
    Imitate(u64),
    /// Removes the imitated sidecars.
    StopImitating,
}

async fn execute(cluster: &Arc<Cluster>, command: Command) -> Result<Value> {
    match command {
        Command::Counts => return Ok(cluster.counts.to_json()),
        Command::Checkpoint => {
            return Ok(cluster
                .task
                .lock()
                .as_ref()
                .map_or(0, |task| task.checkpoint)
                .into());
        }
        Command::Coordinator => return seats::coordinator(cluster).await,
        Command::ShowKey(shows) => cluster.shows_key.store(shows, Relaxed),
        Command::Write(rate) => cluster.write_rate.store(rate, Relaxed),
        Command::Stop(id) => cluster.store(id)?.stop(),
        Command::Evict(id) => cluster.move_leaders(id, 1).await?,
        Command::Start(id) => {
            store::start(cluster, id).await?;
            cluster.move_leaders(id, 0).await?;
        }
        Command::LogRows(rows) => cluster.restore.log_rows(rows),
        Command::Restored(rows) => return restore::outcome(cluster, rows).await,
        Command::Pipeline => {
            for store in &cluster.stores {
                store.state.lock().pipelined_writes += 1;
            }
        }
        Command::Lock(regions) => kv::leave_locks(cluster, regions).await?,
        Command::Imitate(last_real) => cluster.real_sidecars.store(last_real, Relaxed),
        Command::StopImitating => cluster.real_sidecars.store(0, Relaxed),
    }
    Ok(Value::Null)
}

fn runtime(threads: usize) -> std::io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .build()
}

fn main() -> Result<()> {
    // A request to PD must not wait behind the work of a hundred stores. More threads would mostly wake each other.
    let threads = (std::thread::available_parallelism()?.get() / 2).max(1);
    let (stores, fronts) = (runtime(threads)?, runtime(1)?);
    let mut lines = std::io::stdin().lines();
    let config: Config = serde_json::from_str(&lines.next().ok_or("no configuration")??)?;

    let cluster = stores.block_on(Cluster::start(config, fronts.handle()))?;
    println!("null");

    for line in lines {
        let reply = stores.block_on(execute(&cluster, serde_json::from_str(&line?)?))?;
        println!("{reply}");
    }
    Ok(())
}
