//! Completes suggested commands with the arguments of this process and with what its cluster's tasks say, so that they can be pasted.

mod archive_flags;
#[cfg(test)]
mod tests;

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::quoted;
use pitr_cluster::tasks::Task;
use pitr_failure::{Advice, Argument, NextCommand};

use crate::config::{Config, SecurityConfig};
use archive_flags::{ArchiveFlags, key_flags};

/// The `-u` of these commands is a target or a standby; that of all others is the protected cluster.
const FOR_TARGET: [&str; 6] = [
    "restore ",
    "standby ",
    "verify scan ",
    "volumes hide ",
    "volumes own ",
    "volumes undelete ",
];
/// The `-s` of these may be another storage than the archive at hand.
const WITH_OTHER_STORAGE: [&str; 6] = [
    "serve ",
    "log start ",
    "backup ",
    "restore txn ",
    "archive copy ",
    "speed-test ",
];
/// These register a task, and take `--send-credentials-to-tikv`.
const START_A_LOG: [&str; 2] = ["serve ", "log start "];
/// These take the flags for encryption keys, except for [`WITHOUT_KEYS`].
const WITH_KEYS: [&str; 21] = [
    "serve ",
    "log start ",
    "log compact ",
    "log truncate ",
    "snapshot create ",
    "snapshot export ",
    "restore point ",
    "standby follow ",
    "standby promote ",
    "verify ",
    "view ",
    "get ",
    "scan ",
    "history ",
    "diff ",
    "keep ",
    "key ",
    "archive cat ",
    "archive find ",
    "volumes ",
    "tables ",
];
const WITHOUT_KEYS: [&str; 3] = ["verify scan ", "volumes hide ", "volumes own "];
const SEND_CREDENTIALS: &str = "--send-credentials-to-tikv";

/// The arguments of the running command.
#[derive(Clone, Debug, Default)]
pub struct KnownArguments {
    pd: Option<String>,
    security: SecurityConfig,
    is_target: bool,
    /// The archive of `-s`.
    archive: Option<ArchiveFlags>,
    /// Whether `-s` is the archive that the advice is about.
    names_archive: bool,
    keys: String,
    sends_credentials: bool,
    tasks: Vec<ArchiveFlags>,
}

/// Whether the `-u` of a command is the target of a restore or a standby.
pub fn has_target(command: &str) -> bool {
    is_among(command, &FOR_TARGET)
}

/// Whether a command has `--master-key` and its siblings.
pub fn takes_keys(command: &str) -> bool {
    is_among(command, &WITH_KEYS) && !is_among(command, &WITHOUT_KEYS)
}

fn is_among(command: &str, names: &[&str]) -> bool {
    let words = format!("{command} ");
    names.iter().any(|name| words.starts_with(name))
}

impl KnownArguments {
    /// `storage` is the `-s` of `command`, and `value` returns the value of one of its long flags.
    pub fn of(
        command: &str,
        storage: Option<&StorageUrl>,
        value: impl Fn(&str) -> Option<String>,
    ) -> Self {
        KnownArguments {
            pd: value("pd").filter(|pd| !pd.contains('@')),
            security: SecurityConfig {
                ca_path: value("ca").map(Into::into),
                cert_path: value("cert").map(Into::into),
                key_path: value("key").map(Into::into),
                domain_name: value("tls-domain-name"),
                ..SecurityConfig::default()
            },
            is_target: has_target(command),
            archive: storage.and_then(ArchiveFlags::of_url),
            names_archive: !is_among(command, &WITH_OTHER_STORAGE),
            keys: key_flags(&value),
            sends_credentials: value("send-credentials-to-tikv").is_some_and(|set| set == "true"),
            tasks: Vec::new(),
        }
    }

    /// The arguments that correspond to the configuration of `serve`.
    pub fn of_config(config: &Config) -> Self {
        let encryption = &config.encryption;
        let masters: Vec<_> = encryption
            .master_keys
            .iter()
            .map(|key| key.with_credentials())
            .collect();
        let data_key = encryption.data_key_file.as_ref();
        let value = |flag: &str| match flag {
            "pd" => Some(config.pd_endpoints.join(",")),
            "master-key" if !masters.is_empty() => Some(masters.join(",")),
            "log.crypter.method" => data_key.map(|_| {
                encryption
                    .method
                    .as_deref()
                    .unwrap_or("aes256-ctr")
                    .to_owned()
            }),
            "log.crypter.key-file" => data_key.map(|file| file.display().to_string()),
            _ => None,
        };
        KnownArguments {
            security: config.security.clone(),
            names_archive: true,
            sends_credentials: config.storage.send_credentials_to_tikv,
            ..KnownArguments::of("serve", config.storage.url.as_ref(), value)
        }
    }

    /// Adds what the tasks of the cluster say about their archives.
    pub fn add_tasks(&mut self, tasks: &[Task]) {
        if !self.is_target {
            let infos = tasks.iter().map(|task| &task.info);
            self.tasks = infos.filter_map(ArchiveFlags::of_task).collect();
        }
    }

    /// Returns the flags with which `command` connects to the cluster of this process.
    pub fn cluster(&self, command: &str) -> Option<String> {
        let mut flags = format!("-u {}", quoted(self.pd.as_ref()?));
        let Some(tls) = self.security.tls() else {
            return Some(flags);
        };
        let [ca, mut cert, mut key] = [&tls.ca_path, &tls.cert_path, &tls.key_path]
            .map(|path| quoted(&path.to_string_lossy()));
        let is_for_clients = || {
            let loaded = self.security.load();
            loaded.is_ok_and(|security| security.check_server(None).is_err())
        };
        if command == "serve" && is_for_clients() {
            cert = "SERVER_CERT".to_owned();
            key = "SERVER_KEY".to_owned();
        }
        flags = format!("{flags} --ca {ca} --cert {cert} --key {key}");
        if let Some(name) = &tls.domain_name {
            flags = format!("{flags} --tls-domain-name {}", quoted(name));
        }
        Some(flags)
    }

    /// Returns the advice with the values that have the same role in its commands.
    pub fn render(&self, advice: &Advice) -> String {
        let complete = |command| self.complete(command);
        if advice.has_commands() {
            return advice.map_commands(complete).into();
        }
        // The libraries, and other processes, have only text.
        Advice::parse(advice).map_commands(complete).into()
    }

    fn complete(&self, mut command: NextCommand) -> NextCommand {
        let is_same_cluster = has_target(&command.name) == self.is_target;
        if let Some(cluster) = self.cluster(&command.name).filter(|_| is_same_cluster) {
            command = command.with(&Argument::Cluster, &cluster);
        }

        let starts_log = is_among(&command.name, &START_A_LOG);
        let is_open = command.arguments.contains(&Argument::Archive);
        let archive = if !is_open {
            self.complete_named_archive(&mut command)
        } else if is_among(&command.name, &WITH_OTHER_STORAGE) {
            // A new log needs what the present one needs.
            self.archive_at_hand().filter(|_| starts_log)
        } else {
            let archive = self.archive_at_hand();
            if let Some(archive) = archive {
                command = command.with(&Argument::Archive, &format!("-s {}", quoted(&archive.url)));
            }
            archive
        };
        if archive.is_none() && !(is_open && starts_log) {
            return command;
        }

        let task =
            archive.and_then(|archive| self.tasks.iter().find(|task| task.uri == archive.uri));
        let keys = match task {
            Some(task) if self.keys.is_empty() => &task.keys,
            _ => &self.keys,
        };
        let line = command.to_string();
        let has_keys = line.contains("--master-key") || line.contains("--log.crypter");
        if takes_keys(&command.name) && !keys.is_empty() && !has_keys {
            command.arguments.push(Argument::Words(keys.clone()));
        }
        let is_sent = self.sends_credentials || task.is_some_and(|task| task.sends_credentials);
        if starts_log && is_sent && !line.contains(SEND_CREDENTIALS) {
            command
                .arguments
                .push(Argument::Words(SEND_CREDENTIALS.to_owned()));
        }
        command
    }

    /// That of `-s`, or else of the only task.
    fn archive_at_hand(&self) -> Option<&ArchiveFlags> {
        match (&self.archive, &self.tasks[..]) {
            (Some(own), _) if self.names_archive => Some(own),
            (_, [only]) => Some(only),
            _ => None,
        }
    }

    /// Adds the options to an `-s` that has only the name of an archive, and returns that archive.
    fn complete_named_archive(&self, command: &mut NextCommand) -> Option<&ArchiveFlags> {
        for archive in self.archive.iter().chain(&self.tasks) {
            let named = format!("-s {}", quoted(&archive.uri));
            for argument in &mut command.arguments {
                let Argument::Words(words) = argument else {
                    continue;
                };
                let rest = words.strip_prefix(&named);
                if let Some(rest) = rest.filter(|rest| rest.is_empty() || rest.starts_with(' ')) {
                    *words = format!("-s {}{rest}", quoted(&archive.url));
                    return Some(archive);
                }
            }
        }
        None
    }
}
