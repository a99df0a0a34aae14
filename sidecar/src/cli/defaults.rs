//! Adds the flags that `--config` or the environment supplies to a command line, before it is parsed.
//!
//! A setting must never change what a command does, only spare typing. So it supplies no `-u` or `-s` whose absence has a meaning, and
//! never the cluster that a restore or a standby writes to.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::Path;

use clap::{Arg, Command};
use pitr_buckets::{StorageUrl, storage_url};
use pitr_daemon::advice::has_target;
use pitr_daemon::config::{Config, EncryptionConfig};
use pitr_failure::{Code, Failure};
use pitr_storage::Location;

use super::command_line::{CommandLine, move_config_to_command};
use super::config::bad;

pub(super) const PD_VARIABLE: &str = "TIKV_PITR_PD";
pub(super) const STORAGE_VARIABLE: &str = "TIKV_PITR_STORAGE";
pub(super) const TLS_VARIABLES: [(&str, &str); 4] = [
    ("ca", "TIKV_PITR_CA"),
    ("cert", "TIKV_PITR_CERT"),
    ("key", "TIKV_PITR_KEY"),
    ("tls-domain-name", "TIKV_PITR_TLS_DOMAIN_NAME"),
];
const KEY_FLAGS: [&str; 4] = [
    "master-key",
    "master-key-crypter-method",
    "log.crypter.method",
    "log.crypter.key-file",
];
/// These read the file of `--config` themselves.
const READ_THEIR_FILE: [&str; 4] = ["serve", "check", "config check", "config show"];

/// The long name of a flag, and its value.
type Flag = (&'static str, OsString);

/// Returns the parser, and the command line with the flags that it omits. `variable` reads the environment.
pub(super) fn complete(
    mut program: Command,
    mut words: Vec<OsString>,
    variable: impl Fn(&str) -> Option<OsString>,
) -> Result<(Command, Vec<OsString>), Failure> {
    move_config_to_command(&program, &mut words);
    let line = CommandLine::read(&program, &words);
    let file = line.config_file();
    if line.wants_help() || (file.is_some() && READ_THEIR_FILE.contains(&&*line.name)) {
        return Ok((program, words));
    }

    let config = match &file {
        Some(file) => Some(Config::load(file).map_err(|error| bad(file, &error))?),
        None => None,
    };
    // Also for the storages of tasks, which do not record it, and for those of other flags.
    if let Some(authority) = config.as_ref().and_then(|it| it.storage.ca_path.clone()) {
        storage_url::trust_authority(authority);
    }
    let defaults = Defaults {
        line: &line,
        config: config.as_ref(),
        variable: &|name| variable(name).filter(|value| !value.is_empty()),
    };
    defaults.require_target()?;

    let archive = defaults.archive();
    let mut flags = Vec::from_iter(defaults.cluster());
    flags.extend(defaults.certificates());
    flags.extend(archive.iter().map(Archive::flag));
    flags.extend(defaults.keys());

    let position = line.flags_start;
    let added = flags.into_iter().map(|(name, value)| {
        let mut word = OsString::from(format!("--{name}="));
        word.push(value);
        word
    });
    words.splice(position..position, added);

    if let Some(Archive::Parsed(url)) = &archive {
        program = with_parsed_storage(program, url);
    }
    Ok((program, words))
}

/// The value of an added `--storage`.
enum Archive {
    /// The URL of the configuration file.
    Parsed(StorageUrl),
    /// A URL that clap has yet to parse.
    Text(OsString),
}

impl Archive {
    fn flag(&self) -> Flag {
        match self {
            Archive::Parsed(url) => ("storage", url.with_credentials().into()),
            Archive::Text(text) => ("storage", text.clone()),
        }
    }
}

/// Makes `--storage` return `url`, so that its text is not parsed again.
fn with_parsed_storage(command: Command, url: &StorageUrl) -> Command {
    let replace_parser = |flag: Arg| {
        if flag.get_long() != Some("storage") {
            return flag;
        }
        let url = url.clone();
        flag.value_parser(move |_: &str| Ok::<_, Infallible>(url.clone()))
    };
    command
        .mut_args(replace_parser)
        .mut_subcommands(|inner| with_parsed_storage(inner, url))
}

/// The rules for each setting. The file takes precedence over a variable.
struct Defaults<'a> {
    line: &'a CommandLine<'a>,
    config: Option<&'a Config>,
    variable: &'a dyn Fn(&str) -> Option<OsString>,
}

impl Defaults<'_> {
    /// Without `-u`, the target is this machine. Whoever has named a cluster in a setting may expect that one instead, and must get neither.
    fn require_target(&self) -> Result<(), Failure> {
        let line = self.line;
        let needs_none = match &*line.name {
            "restore point" => line.has("dry-run") || line.has("to"),
            "volumes undelete" => !line.has("as"),
            _ => false,
        };
        let names_cluster = self.config.is_some() || (self.variable)(PD_VARIABLE).is_some();
        if !names_cluster || !has_target(&line.name) || !line.omits("pd") || needs_none {
            return Ok(());
        }
        let what = format!(
            "`{}` does not take its cluster from `--config` or {PD_VARIABLE}",
            line.name
        );
        Err(Failure::new(Code::BadArguments, what).action("specify the PD of the target with `-u`"))
    }

    fn cluster(&self) -> Option<Flag> {
        let line = self.line;
        // Each of these flags selects a mode without a cluster.
        let is_offline = match &*line.name {
            "snapshot create" => line.has("from-archive"),
            "volumes" => line.has("storage"),
            "key remove" => line.has("log-stopped"),
            "serve" => line.has("restore-addr") || line.has("restore-to"),
            _ => false,
        };
        if !line.omits("pd") || line.sets("pd-endpoints") || has_target(&line.name) || is_offline {
            return None;
        }

        let endpoints = self.config.map(|config| config.pd_endpoints.join(","));
        let address = match endpoints.filter(|endpoints| !endpoints.is_empty()) {
            Some(endpoints) => endpoints.into(),
            // Without `-u`, it asks the sidecar on this machine.
            None if line.name == "status" => return None,
            None => (self.variable)(PD_VARIABLE)?,
        };
        Some(("pd", address))
    }

    /// All come from one source, because they only work together.
    fn certificates(&self) -> Vec<Flag> {
        let line = self.line;
        let omits_all = ["ca", "cert", "key"].iter().all(|flag| line.omits(flag));
        if line.flag("pd").is_none() || !omits_all || line.sets("security.") {
            return Vec::new();
        }

        let of_variables: Vec<Flag> = TLS_VARIABLES
            .iter()
            .filter_map(|(flag, name)| Some((*flag, (self.variable)(name)?)))
            .collect();
        // A target usually shares the CA of the file's cluster, but need not.
        let is_plain = line.value("pd").is_some_and(|pd| pd.starts_with("http://"));
        let has_own = has_target(&line.name) && (is_plain || !of_variables.is_empty());
        let of_file = self.config.filter(|_| !has_own);
        let mut flags = match of_file.and_then(|config| config.security.tls()) {
            Some(tls) => {
                let mut flags = vec![
                    ("ca", tls.ca_path.into()),
                    ("cert", tls.cert_path.into()),
                    ("key", tls.key_path.into()),
                ];
                flags.extend(tls.domain_name.map(|name| ("tls-domain-name", name.into())));
                flags
            }
            None => of_variables,
        };
        flags.retain(|(flag, _)| line.omits(flag));
        flags
    }

    fn archive(&self) -> Option<Archive> {
        let line = self.line;
        let is_required = line.flag("storage")?.is_required_set() || line.has("from-archive");
        if !is_required || line.has("storage") || is_for_standalone_snapshot(&line.name) {
            return None;
        }

        self.config
            .and_then(url_of_archive)
            .or_else(|| (self.variable)(STORAGE_VARIABLE).map(Archive::Text))
    }

    fn keys(&self) -> Vec<Flag> {
        match self.config {
            Some(config) if KEY_FLAGS.iter().all(|flag| self.line.omits(flag)) => {
                key_flags(&config.encryption)
            }
            _ => Vec::new(),
        }
    }
}

fn is_for_standalone_snapshot(command: &str) -> bool {
    matches!(command, "backup txn" | "restore txn")
}

/// No flag takes `storage.ca-path`, but the URL of a cloud does.
fn url_of_archive(config: &Config) -> Option<Archive> {
    let url = config.storage.url.as_ref()?;
    let text = url.with_credentials();
    let lacks_authority =
        matches!(url.location(), Ok(Location::Cloud(_))) && url.ca_path().is_none();
    let Some(authority) = config
        .storage
        .ca_path
        .as_deref()
        .filter(|_| lacks_authority)
    else {
        return Some(Archive::Parsed(url.clone()));
    };
    let separator = if text.contains('?') { '&' } else { '?' };
    let extended = format!("{text}{separator}ca-path={}", percent_encoded(authority));
    Some(Archive::Text(extended.into()))
}

fn percent_encoded(path: &Path) -> String {
    let bytes = path.as_os_str().as_encoded_bytes();
    percent_encoding::percent_encode(bytes, percent_encoding::NON_ALPHANUMERIC).to_string()
}

fn key_flags(encryption: &EncryptionConfig) -> Vec<Flag> {
    let method = encryption.method_or_default().into();
    if let Some(file) = &encryption.data_key_file {
        return vec![
            ("log.crypter.method", method),
            ("log.crypter.key-file", file.into()),
        ];
    }

    let mut flags: Vec<Flag> = Vec::new();
    for key in &encryption.master_keys {
        flags.push(("master-key", key.with_credentials().into()));
    }
    if !flags.is_empty() {
        flags.push(("master-key-crypter-method", method));
    }
    flags
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    const VARIABLES: [(&str, &str); 2] = [(PD_VARIABLE, "prod"), (STORAGE_VARIABLE, "/prod")];
    const FILE: &str = r#"
        pd-endpoints = ["a:1", "b:1"]
        storage = { url = "s3://b/p", ca-path = "/my ca" }
        security = { ca-path = "ca", cert-path = "cert", key-path = "key" }
        encryption.master-keys = ["local:///key"]
    "#;

    /// The flags that are added. `FILE` stands for a configuration file.
    fn added(line: &str, variables: &[(&str, &str)]) -> Result<String, Failure> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, FILE).unwrap();
        let line = format!("tikv-pitr {line}").replace("FILE", file.path().to_str().unwrap());
        let given: Vec<OsString> = line.split(' ').map(Into::into).collect();
        let variable = |name: &str| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.into())
        };

        let (parser, complete_line) = complete(Cli::command(), given.clone(), variable)?;
        let mut words = complete_line.clone();
        words.retain(|word| !given.contains(word));
        if !words.is_empty() {
            parser.try_get_matches_from(complete_line).unwrap();
        }
        Ok(words.join(" ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn variables_supply_what_is_required_and_a_flag_wins() {
        for (line, expected) in [
            ("gaps", "--storage=/prod"),
            ("--result-file gaps log status", "--pd=prod"),
            ("verify live", "--pd=prod --storage=/prod"),
            ("verify live -uother --storage=/other", ""),
            ("log truncate --until 1 -ys /other", ""),
            ("get -- -s", "--storage=/prod"),
            ("snapshot create --from-archive", "--storage=/prod"),
            ("version", ""),
        ] {
            assert_eq!(added(line, &VARIABLES).unwrap(), expected, "{line}");
        }
        assert_eq!(added("log status", &[(PD_VARIABLE, "")]).unwrap(), "");
    }

    #[test]
    fn a_variable_supplies_no_flag_whose_absence_has_a_meaning() {
        for (line, expected) in [
            ("serve", "--pd=prod"),
            ("serve --config FILE", ""),
            ("serve --restore-to rocksdb:d", ""),
            ("status", ""),
            ("check", "--pd=prod"),
            ("volumes", "--pd=prod"),
            ("volumes -s /other", ""),
            ("snapshot create", "--pd=prod"),
            ("speed-test", ""),
            ("standby promote -u new", ""),
            ("serve --set pd-endpoints=[]", ""),
            ("key remove --old-key k --log-stopped", "--storage=/prod"),
            ("backup txn -s /new", "--pd=prod"),
            ("restore txn -u new", ""),
        ] {
            assert_eq!(added(line, &VARIABLES).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn no_setting_aims_a_command_that_writes_at_its_cluster() {
        for line in [
            "restore point",
            "restore txn -s /new",
            "restore abort",
            "standby follow",
            "standby promote",
            "standby reload",
            "volumes undelete /a --at -1h --volume v --as w",
            "volumes hide --volume v",
        ] {
            assert_eq!(
                added(line, &VARIABLES).unwrap_err().code,
                Code::BadArguments,
                "{line}"
            );
            let flags = added(&format!("{line} -u new"), &VARIABLES).unwrap();
            assert!(!flags.contains("--pd"), "{line}: {flags}");

            let refusal = added(&format!("{line} --config FILE"), &[]).unwrap_err();
            assert_eq!(refusal.code, Code::BadArguments, "{line}");
            let flags = added(&format!("{line} --config FILE -u new"), &[]).unwrap();
            assert!(
                !flags.contains("--pd") && flags.contains("--ca=ca"),
                "{line}: {flags}"
            );
        }
    }

    #[test]
    fn a_target_may_have_other_certificates_than_the_file_or_none() {
        for target in ["-u http://new", "-uhttp://new", "--pd=http://new"] {
            let flags = added(&format!("restore status --config FILE {target}"), &[]);
            assert_eq!(flags.unwrap(), "");
        }
        let variables = TLS_VARIABLES.map(|(_, name)| (name, "own"));
        let flags = added("restore status --config FILE -u new", &variables).unwrap();
        assert!(flags.starts_with("--ca=own"), "{flags}");
    }

    #[test]
    fn undeleting_contents_needs_no_target() {
        let flags = added("volumes undelete /a --at -1h --volume v", &VARIABLES).unwrap();
        assert!(!flags.contains("--pd"), "{flags}");
    }

    #[test]
    fn a_file_supplies_cluster_certificates_archive_and_keys_before_the_variables() {
        let expected = "--pd=a:1,b:1 --ca=ca --cert=cert --key=key --storage=s3://b/p?ca-path=%2Fmy%20ca \
                        --master-key=local:///key --master-key-crypter-method=aes256-ctr";
        for line in [
            "verify live --config FILE",
            "--config=FILE verify live",
            "verify --config FILE live",
        ] {
            assert_eq!(added(line, &VARIABLES).unwrap(), expected, "{line}");
        }
        let missing = added("gaps --config FILE.missing", &VARIABLES).unwrap_err();
        assert_eq!(missing.code, Code::BadConfig);
    }

    #[test]
    fn the_url_of_a_file_is_not_parsed_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "pd-endpoints = [\"a:1\"]\nstorage.url = \"local:///archive\"",
        )
        .unwrap();
        let path = file.path().to_str().unwrap();
        let given = ["tikv-pitr", "gaps", "--config", path].map(OsString::from);
        let (parser, mut words) = complete(Cli::command(), given.into(), |_| None).unwrap();

        // A second parse would see the changed text.
        assert_eq!(words[2], "--storage=local:///archive");
        words[2] = "--storage=local:///other".into();
        let matches = parser.try_get_matches_from(words).unwrap();
        let gaps = matches.subcommand_matches("gaps").unwrap();
        let url = gaps.get_one::<StorageUrl>("storage").unwrap();
        assert_eq!(url.with_credentials(), "local:///archive");
    }

    #[test]
    fn certificates_come_from_one_source_and_are_not_those_of_a_view() {
        let variables = TLS_VARIABLES.map(|(flag, name)| (name, flag));
        let all = "--ca=ca --cert=cert --key=key --tls-domain-name=tls-domain-name";
        assert_eq!(added("log list", &variables).unwrap(), all);
        assert_eq!(
            added("log list --ca a --cert b --key c", &variables).unwrap(),
            ""
        );
        assert_eq!(added("view -s /a", &variables).unwrap(), "");
    }
}
