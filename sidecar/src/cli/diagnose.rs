//! `diagnose`: one file for a bug report.

use std::path::PathBuf;

use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::status::check::Request;
use pitr_operations::status::diagnose::collect;
use pitr_operations::time;
use schemars::JsonSchema;
use serde::Serialize;

use super::Outcome;
use super::args::{OutputArgs, PdArgs};
use crate::json;
use crate::storage::environment;

/// Arguments of `diagnose`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Admin address of a sidecar, for when PD is away. Those that PD knows are asked too.
    #[arg(long, value_name = "HOST:PORT")]
    sidecar: Option<String>,
    /// Where it is written. Default: `tikv-pitr-diagnose-TIME.json` here.
    #[arg(short = 'o', long = "output", value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// What the verb prints.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The file that was written.
    file: String,
    /// Sidecars that are in it.
    sidecars: usize,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    let request = Request {
        endpoints: args.pd.endpoints(),
        security: args.pd.security()?,
        storage: None,
        clouds: environment(),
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
            "{} has what {} sidecars and PD say. It has no passwords and keys of storages, but names of hosts, tasks and \
             buckets: read it before you publish it.",
            report.file, report.sidecars
        )
    })?;
    Ok(Exit::Ok)
}
