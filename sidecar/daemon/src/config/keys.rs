//! Every key of the configuration with its unit, default and meaning; and the check that names
//! the nearest key when one is misspelt.

use std::sync::LazyLock;

use serde_json::Value;

use super::{ConfigError, schema};

/// What a user wants to know about one key.
#[derive(Clone, Debug)]
pub struct KeyDoc {
    /// Path of the key, tables joined with dots.
    pub key: &'static str,
    /// Type and unit.
    pub unit: &'static str,
    /// Default as it would be written; `None` = must be given, or has none.
    pub default: Option<String>,
    /// Meaning, limits and cost.
    pub doc: String,
}

/// The keys in the order in which users read them, which mixes the tables, each with its unit.
const UNITS: &[(&str, &str)] = &[
    ("pd-endpoints", "list of URLs"),
    ("storage.url", "URL"),
    ("retention", "duration"),
    ("keep-weekly", "integer"),
    ("keep-monthly", "integer"),
    ("keep-yearly", "integer"),
    ("keep-timezone", "time zone"),
    ("br-backups", "URL"),
    ("task-name", "name"),
    ("storage.send-credentials-to-tikv", "boolean"),
    ("encryption.master-keys", "list of URLs"),
    ("encryption.data-key-file", "path"),
    ("encryption.method", "aes128-ctr, aes192-ctr or aes256-ctr"),
    ("copy.url", "URL"),
    ("copy.retention", "duration"),
    ("copy.interval", "duration"),
    ("copy.rate-limit", "size"),
    ("source", "cdc, builtin or embedded"),
    ("allow-unsafe-version", "boolean"),
    ("store-id", "integer"),
    ("store-address", "host:port"),
    ("status-addr", "ip:port"),
    ("advertise-status-addr", "host:port"),
    ("front-status-addr", "ip:port"),
    ("store-status-addr", "host:port"),
    ("log-backup-addr", "ip:port"),
    ("advertise-log-backup-addr", "host:port"),
    ("relay", "boolean"),
    ("coordinator", "boolean"),
    ("pause-lag-limit", "duration"),
    ("claim-renewal", "duration"),
    ("snapshot-interval", "duration"),
    ("snapshot-schedule", "schedule"),
    ("snapshot-rate-limit", "bytes"),
    ("snapshot-from-archive-after", "share"),
    ("verify-restore-interval", "duration"),
    ("restore-time-limit", "duration"),
    ("lock-standstill", "duration"),
    ("unlogged-check-interval", "duration"),
    ("lag-limit", "duration"),
    ("job-cpu-limit", "share"),
    ("memory-budget", "bytes"),
    ("temp-path", "path"),
    ("temp-file-quota", "bytes"),
    ("log-backup.max-flush-interval", "duration"),
    ("log-backup.file-size-limit", "bytes"),
    ("log-backup.num-threads", "integer"),
    ("log-sorting.enable", "boolean"),
    ("log-sorting.volumes", "boolean"),
    ("log-sorting.cpu-limit", "share"),
    ("log-sorting.rate-limit", "bytes"),
    ("log-sorting.max-requests", "integer"),
    ("gc-driver.enable", "boolean"),
    ("gc-driver.life-time", "duration"),
    ("gc-driver.run-interval", "duration"),
    ("restore.addr", "ip:port"),
    ("restore.advertise-addr", "host:port"),
    ("restore.to", "rocksdb:DIR"),
    ("restore.storages", "list of URLs"),
    ("restore.allow-insecure", "boolean"),
    ("restore.memory-budget", "bytes"),
    ("security.ca-path", "path"),
    ("security.cert-path", "path"),
    ("security.key-path", "path"),
    ("security.cert-allowed-cn", "list of names"),
    ("security.domain-name", "host name"),
    ("storage.ca-path", "path"),
];

/// The values that the struct begins with are not their defaults: the first is required, and the second depends on the store.
const WITHOUT_DEFAULT: [&str; 2] = ["pd-endpoints", "source"];

/// All keys. The meaning of each is the doc comment of its field in [`super::Config`].
pub static KEYS: LazyLock<Vec<KeyDoc>> = LazyLock::new(|| {
    let fields = schema::of_struct();
    let describe = |&(key, unit): &(&'static str, &'static str)| {
        let field = fields
            .pointer(&schema::pointer(key))
            .unwrap_or(&Value::Null);
        let comment = field["description"].as_str().unwrap_or_default();
        let default = match &field["default"] {
            Value::Null => None,
            Value::String(text) => Some(text.clone()),
            other => Some(other.to_string()),
        };

        KeyDoc {
            key,
            unit,
            default: default.filter(|_| !WITHOUT_DEFAULT.contains(&key)),
            doc: comment.split_whitespace().collect::<Vec<_>>().join(" "),
        }
    };
    UNITS.iter().map(describe).collect()
});

/// All keys with unit, default and meaning, for `--help`.
pub fn help() -> String {
    let mut out =
        String::from("Settings (in the configuration file, or with `--set KEY=VALUE`):\n");
    for KeyDoc {
        key,
        unit,
        default,
        doc,
    } in KEYS.iter()
    {
        let default = default
            .as_ref()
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
    let Some(key) = unknown else {
        return Ok(());
    };
    Err(match proper_place(&key) {
        Some(place) => ConfigError::MisplacedKey { key, place },
        None => ConfigError::UnknownKey {
            nearest: nearest(&key),
            key,
        },
    })
}

/// Where a key of this name belongs. A line that is appended to a file ends up in its last table.
fn proper_place(key: &str) -> Option<String> {
    let name = key.rsplit('.').next()?;
    if KEYS.iter().any(|doc| doc.key == name) {
        return Some("above the first `[table]` of the file".to_owned());
    }
    let tables: Vec<_> = KEYS
        .iter()
        .filter_map(|doc| doc.key.split_once('.'))
        .filter(|(_, known)| *known == name)
        .map(|(table, _)| format!("`[{table}]`"))
        .collect();
    (!tables.is_empty()).then(|| format!("below {}", tables.join(" or ")))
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
        let path = "../../docs/configuration.md";
        let row = |doc: &KeyDoc| {
            // The defaults of these keys are derived from other settings.
            let default = match (doc.key, &doc.default) {
                ("snapshot-interval", _) => "`auto` with `storage.url`, otherwise `0s`".to_owned(),
                ("log-backup.max-flush-interval", _) => "TiKV's setting, or `auto`".to_owned(),
                ("log-sorting.enable", _) => "on with `auto` flushes".to_owned(),
                (_, Some(default)) => format!("`{default}`"),
                (_, None) => "–".to_owned(),
            };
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
