//! Every key of the configuration with its unit, default and meaning; and the check that names
//! the nearest key when one is misspelt.

use super::ConfigError;

/// What a user wants to know about one key.
#[derive(Clone, Copy, Debug)]
pub struct KeyDoc {
    /// Path of the key, tables joined with dots.
    pub key: &'static str,
    /// Type and unit.
    pub unit: &'static str,
    /// Default as it would be written; `None` = must be given, or has none.
    pub default: Option<&'static str>,
    /// Meaning, limits and cost.
    pub doc: &'static str,
}

/// All keys.
pub const KEYS: &[KeyDoc] = &[
    KeyDoc {
        key: "pd-endpoints",
        unit: "list of URLs",
        default: None,
        doc: "Client URLs of PD (`-u`): `host:port`, with or without a scheme. The default port is 2379, and `[security]` decides whether TLS is used. One member is enough, but with more `serve` can start while one is down. Members are discovered afterwards, and may all be replaced.",
    },
    KeyDoc {
        key: "storage.url",
        unit: "URL",
        default: None,
        doc: "The archive (`-s`). At its start, `serve` starts or continues a log of all keys there, or adopts the task that already writes there. It then takes snapshots and verifies them. Without it, `serve` only serves the tasks of `log start`.",
    },
    KeyDoc {
        key: "retention",
        unit: "duration",
        default: None,
        doc: "How far back the archive in `storage.url` must be restorable, for example `7d`; at least 1h. Older snapshots and log files are deleted once a newer snapshot can replace them. Times protected by `keep` remain. Without it, nothing is deleted. Use the same value on every sidecar.",
    },
    KeyDoc {
        key: "br-backups",
        unit: "URL",
        default: None,
        doc: "For TiDB: the location below which `br backup full` writes its folders (`--br-backups`). The log that `br restore point` needs for a retained time is never deleted, and `status` shows what BR can restore.",
    },
    KeyDoc {
        key: "task-name",
        unit: "name",
        default: None,
        doc: "Name of a new task in `storage.url`. Default: `pitr`.",
    },
    KeyDoc {
        key: "storage.send-credentials-to-tikv",
        unit: "boolean",
        default: Some("false"),
        doc: "Give the TiKVs the credentials that this process has for `storage.url`, as BR does. They are stored in PD. Without it, the TiKVs use their own credentials or those in the URL.",
    },
    KeyDoc {
        key: "encryption.master-keys",
        unit: "list of URLs",
        default: None,
        doc: "Encrypt the archive in `storage.url` with these master keys (`--master-key`): `local:///FILE`, `aws-kms:///KEY_ID?REGION=REGION` or `gcp-kms:///projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY`. Each of them opens the archive. If TiKV writes the log, every TiKV needs them too, a file at the same path. Default: the variable `TIKV_PITR_MASTER_KEY`.",
    },
    KeyDoc {
        key: "encryption.data-key-file",
        unit: "path",
        default: None,
        doc: "Encrypt with the plain data key in this file instead (`--log.crypter.key-file`). It cannot be rotated, and if TiKV writes the log it is stored in PD.",
    },
    KeyDoc {
        key: "encryption.method",
        unit: "aes128-ctr, aes192-ctr or aes256-ctr",
        default: None,
        doc: "Method of the data keys. Default: `aes256-ctr`.",
    },
    KeyDoc {
        key: "copy.url",
        unit: "URL",
        default: None,
        doc: "Maintain a second copy of the archive in this storage (`--copy-to`). The coordinator does it with up to an eighth of `memory-budget`. Variables such as `TIKV_PITR_COPY_AWS_ACCESS_KEY_ID` give it separate credentials. Use the same value on every sidecar.",
    },
    KeyDoc {
        key: "copy.retention",
        unit: "duration",
        default: None,
        doc: "How far back the copy must be restorable (`--copy-retention`); at least 1h. Without it, nothing is deleted from the copy.",
    },
    KeyDoc {
        key: "copy.interval",
        unit: "duration",
        default: Some("1m"),
        doc: "Pause between two passes of the copy; at least 1s.",
    },
    KeyDoc {
        key: "copy.rate-limit",
        unit: "size",
        default: None,
        doc: "Average bytes per second that are copied. Default: no limit.",
    },
    KeyDoc {
        key: "source",
        unit: "cdc, builtin or embedded",
        default: None,
        doc: "Who writes the log. `builtin`: TiKV's own log backup (`log-backup.enable = true` in TiKV), coordinated by one `serve` per cluster. `cdc`: one `serve` next to each store. `embedded`: a fork of TiKV with `pitr-capture`, coordinated like `builtin`. Default: `cdc` if `store-id` or `store-address` is set, otherwise `builtin`.",
    },
    KeyDoc {
        key: "allow-unsafe-version",
        unit: "boolean",
        default: Some("false"),
        doc: "Start the task in `storage.url`, or one that another tool registered, although it can crash this TiKV version, or TiKV ignores its key (`--allow-unsafe-version`, `PITR1107`). A running task continues in any case, with a warning.",
    },
    KeyDoc {
        key: "store-id",
        unit: "integer",
        default: None,
        doc: "The store whose changes this sidecar logs, by ID. Set this or `store-address`.",
    },
    KeyDoc {
        key: "store-address",
        unit: "host:port",
        default: None,
        doc: "The store whose changes this sidecar logs, by the address that PD has for it.",
    },
    KeyDoc {
        key: "status-addr",
        unit: "ip:port",
        default: Some("127.0.0.1:20190"),
        doc: "Listen address of the admin pages: /, /status.json, /metrics, /healthz, /readyz, /config, /loglevel.",
    },
    KeyDoc {
        key: "advertise-status-addr",
        unit: "host:port",
        default: None,
        doc: "Address of the admin pages that is published in PD. Default: `status-addr`, with the host of the store if it listens on all addresses.",
    },
    KeyDoc {
        key: "front-status-addr",
        unit: "ip:port",
        default: None,
        doc: "Listen address of a reverse proxy for the status address of the store. It forwards to `store-status-addr`, reports `log-backup.enable = true` in /config, and adds the log backup metrics of this process to /metrics. Stock `br log start` and `br log status` need it if TiKV's own log backup is off. Use it as the `advertise-status-addr` of the store.",
    },
    KeyDoc {
        key: "store-status-addr",
        unit: "host:port",
        default: None,
        doc: "The status address of the store itself. Required with `front-status-addr`.",
    },
    KeyDoc {
        key: "log-backup-addr",
        unit: "ip:port",
        default: None,
        doc: "Listen address of the log backup service (gRPC), which reports flushes to the coordinator, TiDB or `br log advancer`. Default: a free port on the address of `status-addr`, or on that of the store if `status-addr` is a loopback address.",
    },
    KeyDoc {
        key: "advertise-log-backup-addr",
        unit: "host:port",
        default: None,
        doc: "Address of the log backup service that is published in PD. Default: its listen address, with the host of the store if it listens on all addresses.",
    },
    KeyDoc {
        key: "coordinator",
        unit: "boolean",
        default: Some("true"),
        doc: "Take part in the election of the coordinator, which advances checkpoints and runs the background jobs. TiDB and `br log advancer` are candidates too.",
    },
    KeyDoc {
        key: "pause-lag-limit",
        unit: "duration",
        default: Some("2days"),
        doc: "Lag at which the coordinator pauses a task, so that GC is not blocked forever; at least 1m. It warns at a quarter of this lag, and asks all stores to flush at half of it. A task that is resumed with a larger lag has a quarter of the limit to catch up.",
    },
    KeyDoc {
        key: "claim-renewal",
        unit: "duration",
        default: Some("30s"),
        doc: "How often the coordinator renews its claim on each archive, which keeps a copy of the cluster from writing there. A renewal permits writes for twice this time. If all processes fail at once, their successor waits four times this time.",
    },
    KeyDoc {
        key: "snapshot-interval",
        unit: "duration",
        default: Some("0s"),
        doc: "Maximum age of the newest snapshot of each task; the coordinator then takes a new one. Recent snapshots make restores faster. 0s: only to replace a snapshot that can no longer be used. For the task in `storage.url`, the default without `snapshot-schedule` is a seventh of `retention`, at most 7 days.",
    },
    KeyDoc {
        key: "snapshot-schedule",
        unit: "schedule",
        default: None,
        doc: "When the coordinator takes a snapshot of each task: a cron expression and an optional time zone (default UTC), for example `0 3 * * * Europe/Berlin`. Missed times result in one snapshot. If `snapshot-interval` is set too, whichever is due first applies.",
    },
    KeyDoc {
        key: "base-make-after",
        unit: "share",
        default: None,
        doc: "Create a snapshot from the archive of each task, like `snapshot create --from-archive`, once the log since the newest snapshot reaches this share of its size, for example `50%`. The cluster is not read. It uses one processor, and space in `temp-path`.",
    },
    KeyDoc {
        key: "verify-restore-interval",
        unit: "duration",
        default: Some("0s"),
        doc: "How often the coordinator test-restores a random point in time of each task, like `verify restore`; 0s: never. For the task in `storage.url`, the default is 1 day, and its archive is also checked for gaps twice a day. It reads one snapshot and the log after it, and uses one processor and the space of a few regions in `temp-path`.",
    },
    KeyDoc {
        key: "restore-time-limit",
        unit: "duration",
        default: Some("0s"),
        doc: "The alert `TikvPitrRestoreSlow` fires if a restore to the present would take longer; 0s: never. The estimate uses the speed of the last `verify restore`, so it needs `verify-restore-interval` or runs of that command.",
    },
    KeyDoc {
        key: "lock-standstill",
        unit: "duration",
        default: Some("3m"),
        doc: "If TiKV writes the log: how long a checkpoint may stall before the coordinator resolves the locks of dead transactions.",
    },
    KeyDoc {
        key: "unlogged-check-interval",
        unit: "duration",
        default: Some("15s"),
        doc: "How often the coordinator reads the metrics of the stores to detect range deletes and ingested files, which no log contains. It then records the time and takes a snapshot; 0s: never.",
    },
    KeyDoc {
        key: "lag-limit",
        unit: "duration",
        default: Some("10m"),
        doc: "Lag above which /healthz fails.",
    },
    KeyDoc {
        key: "memory-budget",
        unit: "bytes",
        default: Some("512MiB"),
        doc: "Memory for changes on their way to the archive and for background jobs; at least 32MiB. The process needs up to 64MiB more. Jobs that read data run one at a time, with 64MiB or half of the budget, whichever is less. Changes that do not fit go to temporary files; if those are full, they are read from the store again later.",
    },
    KeyDoc {
        key: "temp-path",
        unit: "path",
        default: None,
        doc: "Directory for temporary files (`--temp-dir`), used by this process only. A sidecar removes leftovers at its start. Default: the temporary directory of the system, for a sidecar `tikv-pitr-store-ID.N` in it. Do not use a file system in memory.",
    },
    KeyDoc {
        key: "temp-file-quota",
        unit: "bytes",
        default: Some("8GiB"),
        doc: "Disk space in which a sidecar buffers changes while the storage is slow or unavailable.",
    },
    KeyDoc {
        key: "log-backup.max-flush-interval",
        unit: "duration",
        default: Some("3m"),
        doc: "Maximum time between two flushes; at least 1s. A shorter interval loses less data with the cluster, and writes more objects. If TiKV writes the log, set the interval in TiKV, and the same value here.",
    },
    KeyDoc {
        key: "log-backup.file-size-limit",
        unit: "bytes",
        default: Some("256MiB"),
        doc: "Amount of buffered changes that starts an early flush, and the maximum size of a log file before compression; at least 64KiB. Memory use grows with it.",
    },
    KeyDoc {
        key: "log-backup.num-threads",
        unit: "integer",
        default: Some("2"),
        doc: "Threads that sort changes for log files; 1 to 64.",
    },
    KeyDoc {
        key: "log-sorting.enable",
        unit: "boolean",
        default: Some("false"),
        doc: "Sort the log in the background once it is an hour old, like `log compact`. Restores and `view` read a long sorted log faster, and it takes up to twice the space. Each sidecar sorts the log of its store; if TiKV writes the log, the coordinator sorts all of it. It uses up to 1GiB in `temp-path`. An explicit `false` differs from the default: it also turns off `log-sorting.volumes`, unless you set that.",
    },
    KeyDoc {
        key: "log-sorting.volumes",
        unit: "boolean",
        default: Some("true"),
        doc: "Sort the log in `storage.url` even without `log-sorting.enable`, if most of its changes belong to JuiceFS volumes. Otherwise `volumes ls` and `volumes history` read all changes to a volume.",
    },
    KeyDoc {
        key: "log-sorting.cpu-limit",
        unit: "share",
        default: Some("25%"),
        doc: "Share of one processor for sorting; at most 100%.",
    },
    KeyDoc {
        key: "log-sorting.rate-limit",
        unit: "bytes",
        default: Some("32MiB"),
        doc: "Average bytes per second that sorting reads and writes; 0: no limit.",
    },
    KeyDoc {
        key: "log-sorting.max-requests",
        unit: "integer",
        default: Some("20"),
        doc: "Requests per second that sorting sends to the storage; 0: no limit.",
    },
    KeyDoc {
        key: "gc-driver.enable",
        unit: "boolean",
        default: Some("false"),
        doc: "Let the coordinator advance GC. Only for clusters in which nothing else does: no TiDB (refused while one is registered), and every JuiceFS mount with `gc-interval=0`. GC never passes a checkpoint, a service safepoint or a barrier. Locks older than `gc-driver.life-time` are rolled back, even those of running transactions. Use the same value on every sidecar.",
    },
    KeyDoc {
        key: "gc-driver.life-time",
        unit: "duration",
        default: Some("1day"),
        doc: "Versions that were replaced longer ago may be removed; at least 10m, and four times `log-backup.max-flush-interval`. A sidecar that is down for longer causes a gap, unless its safepoint is still valid.",
    },
    KeyDoc {
        key: "gc-driver.run-interval",
        unit: "duration",
        default: Some("10m"),
        doc: "Time between two runs of GC; at least 1s.",
    },
    KeyDoc {
        key: "restore.addr",
        unit: "ip:port",
        default: None,
        doc: "Listen address of the restore worker (`--restore-addr`), which serves TiKV's `ImportSST` calls for the store of this process, or for `restore.to`. Without it, there is no worker. Beyond loopback it needs `[security]` or `restore.allow-insecure`.",
    },
    KeyDoc {
        key: "restore.advertise-addr",
        unit: "host:port",
        default: None,
        doc: "The address at which `restore point` reaches the worker. Default: `restore.addr`, with the host of the store in place of 0.0.0.0.",
    },
    KeyDoc {
        key: "restore.to",
        unit: "rocksdb:DIR",
        default: None,
        doc: "A RocksDB that the worker creates or opens, instead of a store (`--restore-to`). The process then needs no PD, and does nothing else.",
    },
    KeyDoc {
        key: "restore.storages",
        unit: "list of URLs",
        default: Some("[]"),
        doc: "Directories and bucket prefixes that callers of the worker may read with the credentials and keys of this process (`--restore-from`), in addition to `storage.url` and `copy.url`.",
    },
    KeyDoc {
        key: "restore.allow-insecure",
        unit: "boolean",
        default: Some("false"),
        doc: "Serve restores beyond loopback without TLS (`--restore-allow-insecure`). Anyone who can connect can then overwrite data.",
    },
    KeyDoc {
        key: "restore.memory-budget",
        unit: "bytes",
        default: Some("512MiB"),
        doc: "Memory of the worker, in addition to `memory-budget`; at least 64MiB. One request runs for each 64MiB, up to 16.",
    },
    KeyDoc {
        key: "security.ca-path",
        unit: "path",
        default: None,
        doc: "CA certificate of a cluster with TLS (PEM; `--ca`). Connections to PD and the stores are then encrypted, and the servers of this process require a client certificate of the same CA. New connections use changed files without a restart. Required with `security.cert-path` and `security.key-path`.",
    },
    KeyDoc {
        key: "security.cert-path",
        unit: "path",
        default: None,
        doc: "Certificate of this process (PEM; `--cert`). It must name the hosts under which the process is reached. If TiKV sets `cert-allowed-cn`, that list must contain its common name.",
    },
    KeyDoc {
        key: "security.key-path",
        unit: "path",
        default: None,
        doc: "Private key of the certificate (PEM, not encrypted; `--key`).",
    },
    KeyDoc {
        key: "security.cert-allowed-cn",
        unit: "list of names",
        default: Some("[]"),
        doc: "Common names of the clients that may connect; empty: any certificate of the CA.",
    },
    KeyDoc {
        key: "security.domain-name",
        unit: "host name",
        default: None,
        doc: "The name in the certificates of PD and the stores, if it differs from their host names. Certificates are always verified.",
    },
    KeyDoc {
        key: "storage.ca-path",
        unit: "path",
        default: None,
        doc: "Additional certificate authorities (PEM) for object storages. A changed file is used without a restart.",
    },
];

/// All keys with unit, default and meaning, for `--help`.
pub fn help() -> String {
    let mut out =
        String::from("Settings (in the configuration file, or with `--set KEY=VALUE`):\n");
    for KeyDoc {
        key,
        unit,
        default,
        doc,
    } in KEYS
    {
        let default = default
            .map(|d| format!(", default {d}"))
            .unwrap_or_default();
        out.push_str(&format!("\n  {key} ({unit}{default})\n      {doc}\n"));
    }
    out
}

/// How different a key may be and still be suggested: edits per length.
const SIMILAR_ENOUGH: f64 = 0.6;

/// Refuses the first key that does not exist.
pub(super) fn check(table: &toml::Table) -> Result<(), ConfigError> {
    let mut unknown = None;
    walk(table, "", &mut |key, _| {
        if unknown.is_none() && !KEYS.iter().any(|doc| doc.key == key) {
            unknown = Some(first_unknown_part(key));
        }
    });
    match unknown {
        None => Ok(()),
        Some(key) => Err(ConfigError::UnknownKey {
            nearest: nearest(&key),
            key,
        }),
    }
}

/// Calls `visit` with the path and the value of every leaf; an empty table counts as a leaf.
pub(super) fn walk(table: &toml::Table, prefix: &str, visit: &mut dyn FnMut(&str, &toml::Value)) {
    for (name, value) in table {
        let path = format!("{prefix}{name}");
        match value {
            toml::Value::Table(inner) if !inner.is_empty() => {
                walk(inner, &format!("{path}."), visit);
            }
            toml::Value::Table(_) if is_table(&path) => {}
            _ => visit(&path, value),
        }
    }
}

/// The table's name when the table itself is unknown, else the whole path.
fn first_unknown_part(key: &str) -> String {
    match key.split_once('.') {
        Some((table, _)) if !is_table(table) => table.to_owned(),
        _ => key.to_owned(),
    }
}

fn is_table(name: &str) -> bool {
    KEYS.iter().any(|doc| {
        doc.key
            .strip_prefix(name)
            .is_some_and(|rest| rest.starts_with('.'))
    })
}

fn nearest(key: &str) -> Option<String> {
    let tables = KEYS
        .iter()
        .filter_map(|doc| doc.key.split_once('.').map(|(table, _)| table));
    KEYS.iter()
        .map(|doc| doc.key)
        .chain(tables)
        .map(|known| (strsim::normalized_damerau_levenshtein(key, known), known))
        .filter(|(similar, _)| *similar >= SIMILAR_ENOUGH)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, known)| known.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_in_docs_has_every_key_as_it_is_here_and_no_other() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
        let row = |doc: &KeyDoc| {
            let default = doc.default.map_or("–".to_owned(), |d| format!("`{d}`"));
            format!(
                "| `{}` | {} | {default} | {} |\n",
                doc.key, doc.unit, doc.doc
            )
        };
        let rows: String = KEYS.iter().map(row).collect();
        let page = std::fs::read_to_string(path).unwrap();
        let (before, _) = page.split_once("\n## Keys\n").unwrap();
        let expected = format!(
            "{before}\n## Keys\n\n| Key | Type | Default | Description |\n|---|---|---|---|\n{rows}"
        );
        if std::env::var_os("PITR_UPDATE_DOCS").is_some() {
            return std::fs::write(path, expected).unwrap();
        }
        assert_eq!(page, expected, "run with PITR_UPDATE_DOCS=1");
    }
}
