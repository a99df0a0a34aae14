//! `[restore]`.

use std::net::SocketAddr;
use std::path::Path;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ByteSize, Config, ConfigError, StorageUrl, at_least, check_host_and_port, refuse};

/// `[restore]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct RestoreConfig {
    /// Listen address of the restore worker (`--restore-addr`), which serves TiKV's `ImportSST` calls for the store of this process, or for
    /// `restore.to`. Without it, there is no worker. Beyond loopback it needs `[security]` or `restore.allow-insecure`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub addr: Option<SocketAddr>,
    /// The address at which `restore point` reaches the worker. Default: `restore.addr`, with the host of the store in place of 0.0.0.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_addr: Option<String>,
    /// A RocksDB that the worker creates or opens, instead of a store (`--restore-to`). The process then needs no PD, and does nothing
    /// else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Directories and bucket prefixes that callers of the worker may read with the credentials and keys of this process
    /// (`--restore-from`), in addition to `storage.url` and `copy.url`.
    #[schemars(with = "Vec<String>")]
    pub storages: Vec<StorageUrl>,
    /// Serve restores beyond loopback without TLS (`--restore-allow-insecure`). Anyone who can connect can then overwrite data.
    pub allow_insecure: bool,
    /// Memory of the worker, in addition to `memory-budget`; at least 64MiB. One request runs for each 64MiB, up to 16.
    pub memory_budget: ByteSize,
}

impl Default for RestoreConfig {
    fn default() -> Self {
        RestoreConfig {
            addr: None,
            advertise_addr: None,
            to: None,
            storages: Vec::new(),
            allow_insecure: false,
            memory_budget: ByteSize::mib(512),
        }
    }
}

impl RestoreConfig {
    /// The directory in `to`.
    pub fn directory(&self) -> Option<&Path> {
        self.to
            .as_ref()?
            .strip_prefix("rocksdb:")
            .filter(|path| !path.is_empty())
            .map(Path::new)
    }

    pub(super) fn check(&self, config: &Config) -> Result<(), ConfigError> {
        let Some(addr) = self.addr else {
            if *self == RestoreConfig::default() {
                return Ok(());
            }
            return refuse(
                "restore.addr",
                "none",
                "the other settings of the restore worker need it (`--restore-addr`)",
            );
        };
        if !addr.ip().is_loopback() && config.security.tls().is_none() && !self.allow_insecure {
            let rule = "anyone who can connect could overwrite data. Use a loopback address or the cluster's certificates (`--ca`, `--cert`, `--key`), \
                        or add `--restore-allow-insecure` in a trusted network";
            return refuse("restore.addr", addr, rule);
        }
        check_host_and_port("restore.advertise-addr", self.advertise_addr.as_deref())?;
        at_least(
            "restore.memory-budget",
            self.memory_budget,
            ByteSize::mib(64),
        )?;
        let has_store = config.store_id.is_some() || config.store_address.is_some();
        match &self.to {
            None if !has_store => refuse(
                "restore.addr",
                addr,
                "needs a destination: `--store-address HOST:PORT` or `--restore-to rocksdb:DIR`",
            ),
            Some(to) if self.directory().is_none() => {
                refuse("restore.to", to, "write `rocksdb:DIR`")
            }
            Some(to)
                if has_store || !config.pd_endpoints.is_empty() || config.storage.url.is_some() =>
            {
                refuse(
                    "restore.to",
                    to,
                    "runs without a cluster: omit `-u`, `-s` and the store, and name the archive with `--restore-from`",
                )
            }
            _ => self
                .storages
                .iter()
                .try_for_each(|url| super::check_url(url, "restore.storages")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: &str = "pd-endpoints = ['pd']\nstore-id = 1\n";

    #[test]
    fn the_port_is_off_by_default_and_needs_tls_or_a_flag_beyond_loopback() {
        assert_eq!(Config::parse(STORE).unwrap().restore.addr, None);
        for addr in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1"] {
            let parse =
                |more: &str| Config::parse(&format!("{STORE}restore.addr = '{addr}'\n{more}"));
            assert!(
                parse("")
                    .unwrap_err()
                    .to_string()
                    .contains("--restore-allow-insecure")
            );
            parse("restore.allow-insecure = true").unwrap();
            parse("security = { ca-path = 'a', cert-path = 'b', key-path = 'c' }").unwrap();
        }
    }

    #[test]
    fn a_worker_has_exactly_one_destination() {
        let is_valid =
            |text: &str| Config::parse(&format!("restore.addr = '127.0.0.1:1'\n{text}")).is_ok();
        assert!(is_valid(STORE));
        assert!(is_valid(&format!("{STORE}source = 'builtin'")));
        assert!(is_valid("restore.to = 'rocksdb:db'"));
        assert!(!is_valid("restore.to = 'db'"));
        assert!(!is_valid("pd-endpoints = ['pd']"));
        assert!(!is_valid(&format!("{STORE}restore.to = 'rocksdb:db'")));
    }
}
