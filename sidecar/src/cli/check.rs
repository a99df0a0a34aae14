//! `check`: whether everything is there that a log and a restore need.

use std::path::PathBuf;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage_url::environment_with;
use pitr_daemon::config::{Config, Span, findings};
use pitr_daemon::storage::environment_of;
use pitr_failure::{Exit, Failure};
use pitr_tasks::preflight::report::{Report, Verdict};
use pitr_tasks::status::check::{self, ConfiguredKey, Request};
use pitr_tikv::Source;

use super::args::{OutputArgs, PdArgs};
use super::variables::Variables;
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr check -u PD:2379 -s s3://BUCKET/prod
  tikv-pitr check -s s3://BUCKET/prod
  tikv-pitr check --config /etc/tikv-pitr/tikv-pitr.toml";

/// Arguments of `check`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    pd: PdArgs,
    /// Also check this configuration file and its temporary directory. It supplies the defaults of `-u` and `-s`.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Also check a storage that no task uses yet. Without `-u` or `--config`, check only that.
    #[arg(short = 's', long = "storage", value_name = "URL")]
    storage: Option<StorageUrl>,
    /// Use the exit codes of Nagios plugins: 0 for OK, 1 for a warning, 2 for a failure.
    #[arg(long, hide_short_help = true)]
    nagios: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the verb.
pub async fn run(args: Args) -> Outcome {
    // A storage can be checked before any cluster exists.
    let is_storage_only = args.storage.is_some() && !args.pd.is_given() && args.config.is_none();
    let mut request = Request {
        endpoints: (!is_storage_only).then(|| args.pd.endpoints()),
        security: args.pd.security()?,
        storage: args
            .storage
            .as_ref()
            .map(StorageUrl::location)
            .transpose()?
            .cloned(),
        clouds: environment_with(args.storage.as_ref()),
        key: None,
        snapshot_rate_limit: None,
        retention: None,
    };
    let mut seen = Report::default();
    if let Some(file) = &args.config {
        match super::config::load(file) {
            Ok((config, security)) => {
                seen = findings::look(&config, &security);
                for warning in Variables::of_process().config_warnings(&config, Some(file)) {
                    seen.mend("variables", Verdict::Warn, warning, "");
                }
                request.retention = config.retention.map(Span::get);
                request.clouds = environment_of(&config.storage);
                request.snapshot_rate_limit = config.snapshot_rate();
                if let (None, Some(url)) = (&request.storage, &config.storage.url) {
                    request.storage = Some(url.location()?.clone());
                }
                match configured_key(&config) {
                    Ok(key) => request.key = key,
                    Err(failure) => seen.failed("encryption", &failure),
                }
                if !args.pd.is_given() {
                    request.endpoints = Some(config.pd_endpoints);
                }
                if !request.security.is_on() {
                    request.security = security;
                }
            }
            Err(failure) => seen.failed("configuration", &failure),
        }
    }
    let report = check::look(seen, &request).await;
    args.output
        .show(&report, || output::stored(&report.to_string()))?;
    if args.nagios {
        return Ok(of_nagios(&report));
    }
    report.judge().map(|()| Exit::Ok)
}

fn configured_key(config: &Config) -> Result<Option<ConfiguredKey>, Failure> {
    if config.storage.url.is_none() {
        return Ok(None);
    }
    let keys = config.encryption.load(environment_of(&config.storage))?;
    let registered = keys.security_config(config.source == Source::Builtin)?;
    Ok(registered.map(|key| ConfiguredKey {
        config: key,
        source: config.source,
        allow_unsafe_version: config.allow_unsafe_version,
    }))
}

/// The exit codes with the numbers that Nagios expects.
fn of_nagios(report: &Report) -> Exit {
    match report.verdict() {
        Verdict::Ok => Exit::Ok,
        Verdict::Warn => Exit::Internal,
        Verdict::Fail => Exit::Usage,
    }
}
