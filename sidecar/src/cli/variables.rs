//! Warns of variables that have no effect: those of the environment that a command ignores, and those that no shell has expanded.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;

use clap::Command;
use pitr_daemon::config::{self, Config, findings};
use tracing_subscriber::EnvFilter;

use super::command_line::CommandLine;
use super::defaults::{PD_VARIABLE, STORAGE_VARIABLE, TLS_VARIABLES};
use super::key_args::MASTER_KEY_VARIABLE;
use super::logs::LOG_VARIABLE;

/// The variables of the environment that are addressed to this program and are not empty.
pub(super) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub fn of_process() -> Self {
        let text = |text: OsString| text.to_string_lossy().into_owned();
        Self::new(std::env::vars_os().map(|(name, value)| (text(name), text(value))))
    }

    fn new(all: impl Iterator<Item = (String, String)>) -> Self {
        // Kubernetes defines these for each service whose name begins with `tikv-pitr`.
        let is_service_link = |name: &str| name.contains("_PORT") || name.contains("_SERVICE_");
        let own = all.filter(|(name, value)| {
            name.starts_with("TIKV_PITR_") && !value.is_empty() && !is_service_link(name)
        });
        Variables(own.collect())
    }

    /// The warnings for a command line to which the [defaults](super::defaults) have been added.
    pub fn command_warnings(&self, program: &Command, words: &[OsString]) -> Vec<String> {
        let line = CommandLine::read(program, words);
        let has_file = line.config_file().is_some();
        let mut warnings = self.ignored(|name, value| match (name, &*line.name) {
            (PD_VARIABLE, "status") if !line.has("pd") && !line.has("sidecar") => {
                Some("without `-u`, `status` reports on this machine")
            }
            (STORAGE_VARIABLE, "check" | "speed-test") if !line.has("storage") && !has_file => {
                Some("specify `-s` to test that storage")
            }
            (LOG_VARIABLE, _) => EnvFilter::try_new(value)
                .is_err()
                .then_some("it is not a log filter such as `debug`"),
            // The pods of the operator write their file from this variable.
            ("TIKV_PITR_CONFIG", _) => (!has_file).then_some("specify the file with `--config`"),
            (PD_VARIABLE | STORAGE_VARIABLE | MASTER_KEY_VARIABLE, _) => None,
            _ if is_for_tls(name) || is_for_copy(name) => None,
            _ => Some("this name is unknown; use a flag or the configuration file"),
        });

        // Other commands also take keys and paths of volumes, in which `$` is an ordinary character.
        let has_only_settings = matches!(&*line.name, "serve" | "log start");
        let values = words.iter().skip(1).map(|word| word.to_string_lossy());
        warnings.extend(
            values
                .filter(|word| has_only_settings || word.contains("://"))
                .filter_map(|word| findings::unexpanded("an argument", &word)),
        );
        warnings
    }

    /// The warnings for the settings of `serve`, and for the file that they were read from.
    pub fn config_warnings(&self, config: &Config, file: Option<&Path>) -> Vec<String> {
        let has_archive = config.storage.url.is_some();
        let mut warnings = self.ignored(|name, _| match name {
            STORAGE_VARIABLE if !has_archive => {
                Some("`serve` starts no log without `-s` or `storage.url`")
            }
            MASTER_KEY_VARIABLE if !has_archive && config.restore.storages.is_empty() => Some(
                "without `-s` or `storage.url`, `log start` decides whether its task is encrypted",
            ),
            _ if is_for_tls(name) && config.security.tls().is_none() => {
                Some("TLS is off; set the certificates in `[security]`")
            }
            _ if is_for_copy(name) && config.copy.url.is_none() => {
                Some("`serve` makes no second copy without `--copy-to` or `copy.url`")
            }
            _ => None,
        });
        // A pipe cannot be read again.
        if let Some(Ok(text)) = file.filter(|file| file.is_file()).map(config::read) {
            warnings.extend(findings::unexpanded_in_file(&text));
        }
        warnings
    }

    /// Omits the values, which may be secrets.
    fn ignored(&self, reason: impl Fn(&str, &str) -> Option<&'static str>) -> Vec<String> {
        let warnings = self.0.iter().filter_map(|(name, value)| {
            let reason = reason(name, value)?;
            Some(format!(
                "the environment variable {name} is ignored: {reason}"
            ))
        });
        warnings.collect()
    }
}

fn is_for_tls(name: &str) -> bool {
    TLS_VARIABLES.iter().any(|(_, known)| *known == name)
}

fn is_for_copy(name: &str) -> bool {
    ["AWS", "AZURE", "GOOGLE"]
        .iter()
        .any(|cloud| name.starts_with(&format!("TIKV_PITR_COPY_{cloud}_")))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    fn only(suffix: &str) -> Variables {
        Variables::new([(format!("TIKV_PITR_{suffix}"), "a=secret".to_owned())].into_iter())
    }

    #[test]
    fn a_command_warns_of_the_variables_that_have_no_effect() {
        let program = Cli::command();
        for (line, variable, count) in [
            ("serve -u pd", "RETENTION", 1),
            ("serve -u pd", "COPY_TO", 1),
            ("serve -u pd", "CONFIG", 1),
            ("serve --config file", "CONFIG", 0),
            ("serve -u pd", "SERVICE_HOST", 0),
            ("serve -s /backup/${CLUSTER}", "PD", 1),
            ("gaps -s s3://b/$CLUSTER", "PD", 1),
            ("volumes ls /$RECYCLE.BIN", "PD", 0),
            ("status", "PD", 1),
            ("status -u pd", "PD", 0),
            ("check", "STORAGE", 1),
            ("gaps", "LOG", 1),
        ] {
            let words: Vec<_> = ["program"]
                .into_iter()
                .chain(line.split(' '))
                .map(OsString::from)
                .collect();
            let warnings = only(variable).command_warnings(&program, &words);
            assert_eq!(warnings.len(), count, "{line}: {warnings:?}");
            assert!(!warnings.concat().contains("secret"));
        }
    }

    #[test]
    fn serve_warns_of_a_variable_unless_its_feature_is_configured() {
        let parse = |lines| Config::parse(&format!("pd-endpoints = ['pd']\n{lines}")).unwrap();
        let complete = parse(
            "storage.url = 'local:///a'\ncopy.url = 'local:///b'\n\
             security = { ca-path = 'a', cert-path = 'b', key-path = 'c' }",
        );
        for name in ["STORAGE", "MASTER_KEY", "CA", "COPY_AWS_PROFILE"] {
            let warnings = only(name).config_warnings(&parse(""), None);
            assert!(warnings.concat().contains(&format!("{name} is ignored")));
            assert_eq!(only(name).config_warnings(&complete, None), [""; 0]);
        }
    }
}
