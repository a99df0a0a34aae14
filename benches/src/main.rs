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
mod check;
mod clock;
mod copy;
mod core;
mod encryption;
mod feed;
mod first_read;
mod flush_pace;
mod gaps;
mod generated_storage;
mod growth;
mod grpc;
mod latency;
mod limits;
mod log_store;
mod long_history;
mod month;
mod opening;
mod paged_storage;
mod parallel;
mod pause;
mod planning;
mod restore;
mod retained;
mod rows;
mod sorting;
mod stages;
mod workers;

use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand, value_parser};

/// The allocator of the daemon.
#[global_allocator]
static ALLOCATOR: pitr_allocator::Jemalloc = pitr_allocator::Jemalloc;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Result<T, E = Error> = std::result::Result<T, E>;

/// Measures the paths of tikv-pitr against the machine.
///
/// Each bench runs in a process of its own, and fails unless it did the work that it reports.
///
/// Lines: `limit NAME MB/s` (bare library calls, nothing of this project), `bench NAME MB/s RATIO`
/// (ratio to the limits of the same bytes), `growth NAME x=N NS/EVENT RATIO` (ratio to the first x),
/// `pause NAME p50=MS p99=MS max=MS`, `gaps RUN metas=N S, MiB` (the proof that an archive is complete, with 20 ms
/// for each request), `history flushes=N log S, reads; sorted S, reads; sorting S` (CPU seconds, and
/// what a restore reads from the storage), `month NAME: N objects, MB` (what an archive needs, with its sorted log and indexes),
/// `opening days=N N reads, N listings, N names` (what a restore asks of the storage until it has a proven plan),
/// `workers count=N MB/s RATIO` (`restore point` by the clock; ratio to one worker),
/// `copy slow=SIDE N MB: MB/s RATIO, MiB` (`archive copy` by the clock; ratio to the slow storage alone),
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
    /// Prints the names of the benches instead of running them.
    #[arg(long)]
    list: bool,
    /// Runs the bench of exactly this name, in this process.
    #[arg(long, hide = true)]
    only: Option<String>,
    /// Wall seconds for each bench, at least two rounds; setting up comes on top.
    #[arg(long, default_value_t = 6.0)]
    seconds: f64,
    /// MB of records that one round works on.
    #[arg(long, default_value_t = 32, value_parser = positive())]
    megabytes: usize,
    /// Largest number of regions and of slices in the growth benches and of regions in the pause
    /// bench.
    #[arg(long, default_value_t = 10_000, value_parser = positive())]
    regions: usize,
    /// Metas of the archives of `gaps`, `month`, `planning`, `first-read`, `retained` and `flush-pace`.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(log_store::STORES..))]
    metas: u64,
    /// Days of the longest log whose opening is measured.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    days: u64,
    #[command(subcommand)]
    command: Option<Command>,
}

fn positive() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..)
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
        None => run(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("bench failed: {error}");
            ExitCode::FAILURE
        }
    }
}

type Run = Box<dyn Fn(&Args) -> Result<()>>;

/// A bench that can be selected by name.
struct Benchmark {
    name: String,
    run: Run,
}

/// Every bench, in the order in which they run.
fn benchmarks() -> Vec<Benchmark> {
    type Make = fn(rows::Shape, usize) -> Result<bench::Bench>;
    type Run = fn(&Args) -> Result<()>;
    let paths: &[(&str, Make)] = &[
        ("capture", capture::bench),
        ("capture-grpc", grpc::bench),
        ("restore-sst", restore::bench),
        ("restore-apply", apply::bench),
        ("restore-base", base::bench),
        ("backup-scan", backup_scan::bench),
        ("sorting", sorting::bench),
        ("encrypted-capture", encryption::of_capture),
        ("encrypted-restore", encryption::of_log),
        ("encrypted-snapshot", encryption::of_snapshot),
    ];
    let others: &[(&str, Run)] = &[
        ("growth", |args| growth::run(args.regions, args.megabytes)),
        ("pause", |args| pause::run(args.regions)),
        ("gaps", |args| gaps::run(args.metas)),
        ("month", |args| month::run(args.metas)),
        ("opening", |args| opening::run(args.days)),
        ("planning", |args| planning::run(args.metas)),
        ("first-read", |args| first_read::run(args.metas)),
        ("retained", |args| retained::run(args.metas)),
        ("flush-pace", |args| {
            flush_pace::run(args.megabytes as u64, args.metas)
        }),
        ("parallel", |args| parallel::run(4 * args.megabytes)),
        ("workers", |args| {
            workers::run(4 * args.megabytes, 10.0 * args.seconds)
        }),
        ("sorting-limited", |args| sorting::limited(args.megabytes)),
        ("history", |args| sorting::history(args.megabytes)),
        ("copy", |args| copy::run(8 * args.megabytes)),
        ("latency", |args| {
            latency::run(4 * args.megabytes * 1_000_000)
        }),
    ];
    let mut all = Vec::new();
    for shape in rows::Shape::ALL {
        all.extend(paths.iter().map(|&(path, make)| Benchmark {
            name: format!("{path}-{shape}"),
            run: Box::new(move |args| {
                let wall = Duration::try_from_secs_f64(args.seconds)?;
                make(shape, args.megabytes)?.run(wall)
            }),
        }));
    }
    all.extend(others.iter().map(|&(name, run)| Benchmark {
        name: name.to_owned(),
        run: Box::new(run),
    }));
    all
}

fn run(args: &Args) -> Result<()> {
    let mut selected = benchmarks();
    selected.retain(|benchmark| match &args.only {
        Some(name) => benchmark.name == *name,
        None => benchmark.name.starts_with(&args.filter),
    });
    if selected.is_empty() {
        let wanted = args.only.as_ref().unwrap_or(&args.filter);
        return Err(format!("no bench has a name that begins with {wanted:?}; see --list").into());
    }
    let mut failed = Vec::new();
    for Benchmark { name, run } in selected {
        if args.list {
            println!("{name}");
        } else if args.only.is_some() {
            core::keep_to(1)?;
            run(args).map_err(|error| format!("{name}: {error}"))?;
        } else {
            let status = run_in_own_process(&name)?;
            if !status.success() {
                failed.push(format!("{name} ({status})"));
            }
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(failed.join(", ").into())
}

/// Peak memory and the choice of processors belong to a process: in a shared one, they would carry
/// over into the figures of the next bench.
fn run_in_own_process(name: &str) -> Result<ExitStatus> {
    let status = std::process::Command::new(std::env::current_exe()?)
        .args(["--only", name])
        .args(std::env::args_os().skip(1))
        .status()?;
    Ok(status)
}
