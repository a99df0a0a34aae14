//! `standby follow`.

use std::net::SocketAddr;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_catalog::base;
use pitr_daemon::admin::standby_metrics;
use pitr_failure::{Exit, Failure};
use pitr_restore::store_access::StoreAccess;
use pitr_standby::status::StandbyStatus;
use pitr_standby::{FollowOptions, LoadOptions};

use super::WriterArgs;
use crate::cli::args::{OutputArgs, StorageArgs, interval};
use crate::cli::interrupt::Interrupt;
use crate::cli::{Outcome, metrics_page, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr standby follow -u STANDBY_PD:2379 -s s3://BUCKET/prod
  tikv-pitr standby follow -u STANDBY_PD:2379 -s s3://BUCKET/prod --delay 1h --status-addr 0.0.0.0:20190

The cluster must be empty at first, and must have no clients until it is promoted. The command runs
until it is interrupted or the standby is promoted. Its state is in the standby's PD, so it can
continue on any machine. A second follower waits until the first one ends.";

/// Arguments of `standby follow`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    writer: WriterArgs,
    #[command(flatten)]
    storage: StorageArgs,
    /// Stay this far behind the source, so that an accident can be kept out. Default: the delay that the standby has, at first none.
    #[arg(long, value_name = "DURATION", value_parser = crate::cli::args::duration)]
    delay: Option<Duration>,
    /// Serve `/metrics` and `/healthz` at this address.
    #[arg(long, value_name = "IP:PORT")]
    status_addr: Option<SocketAddr>,
    /// The pause between two checks for new changes.
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = interval, hide_short_help = true)]
    interval: Duration,
    /// The time between two comparisons of all keys with the archive.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = interval, hide_short_help = true)]
    compare_interval: Duration,
    /// How long the standby keeps the versions before its position.
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = interval, hide_short_help = true)]
    gc_life_time: Duration,
    /// Do not pin the position in the archive, for example because the archive is read-only or has an object lock.
    #[arg(long, hide_short_help = true)]
    no_pin: bool,
    /// Follow although the archive contains TiDB data. See `tikv-pitr explain PITR1805` for the limits.
    #[arg(long, hide_short_help = true)]
    accept_tidb: bool,
    /// Send the files of the first snapshot to the stores. By default, the stores download them if they can reach the storage.
    #[arg(long, hide_short_help = true)]
    send_snapshot: bool,
    #[command(flatten)]
    pub(super) output: OutputArgs,
}

pub(super) async fn run(args: Args) -> Outcome {
    let stop = Interrupt::listen()?.into_signal();
    let preparing = async {
        let (source, standby) = (
            args.writer.open(&args.storage.storage)?,
            args.writer.connect().await?,
        );
        // This also reports a wrong or missing key before anything is written.
        let key =
            base::data_key(&Archive::open(source.storage.clone(), standby.env.clone()).await?)
                .await?;
        let snapshot_access = if args.send_snapshot {
            None
        } else {
            StoreAccess::of_url(&args.storage.storage, key.as_ref()).await
        };
        let load = LoadOptions {
            snapshot_access,
            accept_tidb: args.accept_tidb,
            ..LoadOptions::default()
        };
        Ok::<_, Failure>((source, standby, load))
    };
    let (source, standby, load) = tokio::select! {
        prepared = preparing => prepared?,
        () = stop.clone() => return Ok(Exit::Ok),
    };
    let options = FollowOptions {
        delay: args.delay,
        interval: args.interval,
        compare_interval: args.compare_interval,
        gc_life_time: args.gc_life_time,
        pins: !args.no_pin,
        load,
    };
    let cluster = standby.cluster.clone();
    let is_promoted = tokio::select! {
        biased;
        Err(failure) = metrics_page::serve(args.status_addr, move || standby_metrics::collect(cluster.clone())) => return Err(failure),
        ended = pitr_standby::follow(&standby, &source, &options, stop) => ended?,
    };
    if is_promoted {
        output::say("the standby is promoted, so this follower has stopped");
    }
    if args.output.json {
        output::json(&StandbyStatus::poll(&*standby.cluster).await?)?;
    }
    Ok(Exit::Ok)
}
