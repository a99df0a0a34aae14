//! `diagnose`: one file for a bug report.

use std::path::PathBuf;

use pitr_buckets::storage_url::environment;
use pitr_daemon::json;
use pitr_failure::{Code, Exit, Failure};
use pitr_notation::time;
use pitr_tasks::status::check::Request;
use pitr_tasks::status::diagnose::collect;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr diagnose -u PD:2379
  tikv-pitr diagnose --sidecar 127.0.0.1:20190 -o report.json";

/// Arguments of `diagnose`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Admin address of a sidecar, for use when PD is unavailable. Sidecars registered in PD are also queried.
    #[arg(long, value_name = "HOST:PORT")]
    sidecar: Option<String>,
    /// Output file. Default: `tikv-pitr-diagnose-TIME.json` in the current directory.
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The result of `diagnose`.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The file that was written.
    file: String,
    /// Number of sidecars in the file.
    sidecars: usize,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let request = Request {
        endpoints: Some(args.pd.endpoints()),
        security: args.pd.security()?,
        storage: None,
        clouds: environment(),
        key: None,
        snapshot_rate_limit: None,
        retention: None,
    };
    let version = env!("CARGO_PKG_VERSION");
    let bundle = collect(version, &request, args.sidecar.as_deref()).await;
    let file = args.file.unwrap_or_else(|| {
        let seconds = time::local_now().physical_ms() / 1000;
        PathBuf::from(format!("tikv-pitr-diagnose-{seconds}.json"))
    });
    let cannot = |error: &(dyn std::error::Error + 'static)| {
        Failure::from_error(Code::CannotWriteFile, error).at(file.display().to_string())
    };
    let text = json::pretty(&bundle).map_err(|error| cannot(&error))?;
    std::fs::write(&file, text).map_err(|error| cannot(&error))?;
    let report = Report {
        file: file.display().to_string(),
        sidecars: bundle.sidecars.len(),
    };
    args.output.show(&report, || {
        format!(
            "wrote {} with the state of PD and {} sidecars. It contains no passwords or storage credentials, but does \
             contain host, task and bucket names: review it before you share it.",
            report.file, report.sidecars
        )
    })?;
    Ok(Exit::Ok)
}
