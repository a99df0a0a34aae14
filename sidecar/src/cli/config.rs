//! `config check`, `config show`, `config schema`: what a configuration file means, without
//! starting anything.

use std::path::{Path, PathBuf};

use pitr_buckets::storage_url::environment;
use pitr_cluster::tls::Security;
use pitr_daemon::config::effective::{self, Setting, Source};
use pitr_daemon::config::{self, Config, ConfigError, findings};
use pitr_failure::{Code, Exit, Failure};
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::variables::Variables;
use super::{Outcome, output};

const FILE_EXAMPLES: &str = "\
Examples:
  tikv-pitr config check --config /etc/tikv-pitr/tikv-pitr.toml
  tikv-pitr config show --config /etc/tikv-pitr/tikv-pitr.toml";

/// Arguments of `config check` and `config show`.
#[derive(Debug, clap::Args)]
#[command(after_help = FILE_EXAMPLES)]
pub struct FileArgs {
    /// The configuration file (TOML).
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `config schema`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  tikv-pitr config schema")]
pub struct SchemaArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// A configuration that can be used; one that cannot is a failure.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Checked {
    /// The file.
    file: String,
    /// What works but may not be meant.
    warnings: Vec<String>,
}

/// The configuration in effect.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Shown {
    /// The file.
    file: String,
    /// Every key there is.
    settings: Vec<Setting>,
}

/// Runs `config check`.
pub fn check(args: FileArgs) -> Outcome {
    let (config, security) = load(&args.config)?;
    let mut warnings = findings::warnings(&config, &security);
    warnings.extend(Variables::of_process().config_warnings(&config, Some(&args.config)));
    let report = Checked {
        file: args.config.display().to_string(),
        warnings,
    };
    args.output.show(&report, || {
        let mut lines = vec![format!("{}: good", report.file)];
        lines.extend(
            report
                .warnings
                .iter()
                .map(|text| format!("warning: {text}")),
        );
        lines.join("\n")
    })?;
    Ok(Exit::Ok)
}

/// Runs `config show`.
pub fn show(args: FileArgs) -> Outcome {
    let refused = |error: ConfigError| bad(&args.config, &error);
    let text = config::read(&args.config).map_err(refused)?;
    let report = Shown {
        file: args.config.display().to_string(),
        settings: effective::of_file(&text).map_err(refused)?,
    };
    args.output.show(&report, || table(&report))?;
    Ok(Exit::Ok)
}

/// Runs `config schema`.
pub fn schema(args: SchemaArgs) -> Outcome {
    let schema = config::schema();
    args.output.show(&schema, || format!("{schema:#}"))?;
    Ok(Exit::Ok)
}

/// Reads a file, and checks the certificates and the keys that it names.
pub(super) fn load(file: &Path) -> Result<(Config, Security), Failure> {
    let config = Config::load(file).map_err(|error| bad(file, &error))?;
    let security = config.security.load()?;
    config.encryption.load(environment())?;
    Ok((config, security))
}

/// The failure of a file that cannot be used.
pub(super) fn bad(file: &Path, error: &ConfigError) -> Failure {
    Failure::from_error(Code::BadConfig, error).at(file.display().to_string())
}

fn table(report: &Shown) -> String {
    let line = |setting: &Setting| {
        let source = match (setting.source, setting.line) {
            (Source::File, Some(line)) => format!("{}:{line}", report.file),
            (Source::File, None) => report.file.clone(),
            (Source::Default, _) => "default".to_owned(),
            (Source::Unset, _) => "not set".to_owned(),
        };
        let shown = setting.value.as_deref().unwrap_or("-");
        format!("{}\t{shown}\t{source}", setting.key)
    };
    output::table(&Vec::from_iter(report.settings.iter().map(line)))
}
