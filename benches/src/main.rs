//! `tikv-pitr-bench`: what each path of data costs, as a ratio to what the libraries under it need
//! for the same bytes.
//!
//! Every bench measures, in turn and in one process, the bare library calls of a path (its
//! *limits*), our code for single stages, and the whole path; each line is the best of several
//! rounds. The limit of a path is composed: `1 / Σ (1 / rate)` over the calls that it cannot do
//! without. See [`bench`] for the method and [`limits`] for the calls.

mod apply;
mod archive;
mod backup_scan;
mod base;
mod bench;
mod capture;
mod changed_storage;
mod clock;
mod core;
mod feed;
mod first_read;
mod gaps;
mod growth;
mod grpc;
mod latency;
mod limits;
mod log_store;
mod long_history;
mod month;
mod opening;
mod parallel;
mod pause;
mod planning;
#[allow(dead_code, reason = "the tests use all of it")]
#[path = "../../storage/tests/it/proxy.rs"]
mod proxy;
mod restore;
mod rows;
mod sorting;
mod stages;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// The allocator of the daemon.
#[global_allocator]
static ALLOCATOR: pitr_allocator::Jemalloc = pitr_allocator::Jemalloc;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T> = std::result::Result<T, Error>;

/// Measures the paths of tikv-pitr against the machine.
///
/// Lines: `limit NAME MB/s` (bare library calls, nothing of this project), `bench NAME MB/s RATIO`
/// (ratio to the limits of the same bytes), `growth NAME x=N NS/EVENT RATIO` (ratio to the first x),
/// `pause NAME p50=MS p99=MS max=MS`, `gaps RUN metas=N S, MiB` (the proof that an archive is complete, with 20 ms
/// for each request), `history flushes=N log S, reads; sorted S, reads; sorting S` (CPU seconds, and
/// what a restore reads from the storage), `month NAME: N objects, MB` (what an archive needs, with its sorted log and indexes),
/// `opening days=N N reads, N listings, N names` (what a restore asks of the storage until it has a proven plan),
/// `latency put|get ms=MS MB/s RATIO` (large objects on a gigabit line of so long a way, by the clock; ratio to none).
///
/// MB are 10^6 bytes of log records (length fields, keys, values). MB/s means per CPU second: the CPU
/// time of the whole process, kernel and all threads included, so that the numbers mean one core
/// and hold on a busy machine. The process keeps to one processor; the sender of a change stream to
/// the others. Compare ratios of one run; absolute numbers belong to a machine.
#[derive(Parser)]
#[command(name = "tikv-pitr-bench", version)]
struct Args {
    /// Only benches whose name begins with this, for example `capture-grpc` or `restore-sst-long`.
    #[arg(long, default_value = "")]
    filter: String,
    /// Wall seconds for each bench, at least two rounds; setting up comes on top.
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// MB of records that one round works on.
    #[arg(long, default_value_t = 32)]
    megabytes: usize,
    /// Largest number of regions and of slices in the growth benches and of regions in the pause
    /// bench.
    #[arg(long, default_value_t = 10_000)]
    regions: usize,
    /// Metas of the archive whose proof is measured.
    #[arg(long, default_value_t = 100_000)]
    metas: u64,
    /// Days of the longest log whose opening is measured.
    #[arg(long, default_value_t = 100)]
    days: u64,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Serves a change stream; started by the bench itself, so that the sender's CPU time is not
    /// counted.
    #[command(hide = true)]
    Feed {
        #[arg(long)]
        shape: rows::Shape,
        #[arg(long)]
        megabytes: usize,
    },
    /// Adds simulated days to a log, and prints its end and the digest that a restore must have.
    WriteHistory(long_history::Args),
}

fn main() -> ExitCode {
    let args = Args::parse();
    let done = match &args.command {
        Some(Command::Feed { shape, megabytes }) => {
            core::leave().and_then(|()| feed::serve(*shape, *megabytes))
        }
        Some(Command::WriteHistory(history)) => long_history::run(history),
        None => core::keep_to_one().and_then(|()| run(&args)),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench failed: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<()> {
    let rounds = bench::Rounds {
        wall: std::time::Duration::try_from_secs_f64(args.seconds)?,
    };
    let mut ran = 0;
    let mut wanted = |name: &str| {
        let wanted = name.starts_with(&args.filter) || args.filter.starts_with(&format!("{name}-"));
        ran += usize::from(wanted);
        wanted
    };
    for shape in rows::Shape::ALL {
        let named = |path: &str| format!("{path}-{shape}");
        type Make = fn(rows::Shape, usize) -> Result<bench::Bench>;
        let benches: [(&str, Make); 7] = [
            ("capture", capture::bench),
            ("capture-grpc", grpc::bench),
            ("restore-sst", restore::bench),
            ("restore-apply", apply::bench),
            ("restore-base", base::bench),
            ("backup-scan", backup_scan::bench),
            ("sorting", sorting::bench),
        ];
        for (path, make) in benches {
            if wanted(&named(path)) {
                make(shape, args.megabytes)?.run(rounds)?;
            }
        }
    }
    if wanted("growth") {
        growth::run(args.regions, args.megabytes)?;
    }
    if wanted("pause") {
        pause::run(args.regions)?;
    }
    if wanted("gaps") {
        gaps::run(args.metas)?;
    }
    if wanted("month") {
        month::run(args.metas)?;
    }
    if wanted("opening") {
        opening::run(args.days)?;
    }
    if wanted("planning") {
        planning::run(args.metas)?;
    }
    if wanted("first-read") {
        first_read::run(args.metas)?;
    }
    if wanted("parallel") {
        parallel::run(4 * args.megabytes)?;
    }
    if wanted("sorting-limited") {
        sorting::limited(args.megabytes)?;
    }
    if wanted("history") {
        sorting::history(args.megabytes)?;
    }
    if wanted("latency") {
        latency::run(4 * args.megabytes * 1_000_000)?;
    }
    match ran {
        0 => Err(format!("no bench has a name that begins with {:?}", args.filter).into()),
        _ => Ok(()),
    }
}
