//! Rewrites values whose meaning is clear into the form of the schema, and refuses those that would be misread.

use std::net::SocketAddr;

use toml::{Table, Value};

use super::{ConfigError, KEYS, KeyDoc, refuse};

/// TiKV's own configuration writes these as `""` when they are not set, and its sections are copied here.
const UNSET_IF_EMPTY: [&str; 7] = [
    "security.ca-path",
    "security.cert-path",
    "security.key-path",
    "security.domain-name",
    "storage.ca-path",
    "advertise-status-addr",
    "temp-path",
];

/// Normalizes the value of every known key. Values of a wrong type are left to the parser.
pub(super) fn normalize(given: &mut Table) -> Result<(), ConfigError> {
    for doc in KEYS.iter() {
        let (table, name) = match doc.key.split_once('.') {
            Some((table, name)) => (given.get_mut(table).and_then(Value::as_table_mut), name),
            None => (Some(&mut *given), doc.key),
        };
        let Some(table) = table else { continue };
        let Some(value) = table.get_mut(name) else {
            continue;
        };

        let is_empty = value.as_str().is_some_and(|text| text.trim().is_empty());
        if is_empty && UNSET_IF_EMPTY.contains(&doc.key) {
            table.remove(name);
        } else if is_empty {
            return refuse(
                doc.key,
                "\"\"",
                "it is empty; give a value, or omit the setting",
            );
        } else if doc.unit.starts_with("list of") {
            normalize_list(doc, value)?;
        } else if let Value::String(text) = value {
            normalize_text(doc, text)?;
        }
    }
    Ok(())
}

/// Accepts a single string, and URLs that are joined with commas, as on the command line.
fn normalize_list(doc: &KeyDoc, value: &mut Value) -> Result<(), ConfigError> {
    let entries = value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice);
    let Some(entries) = entries
        .iter()
        .map(Value::as_str)
        .collect::<Option<Vec<_>>>()
    else {
        return Ok(());
    };
    // A common name may contain a comma, and its parts would admit other clients.
    if let (&[name], "list of names") = (&entries[..], doc.unit)
        && name.contains(',')
    {
        let rule = "write each name as a string of its own: [\"a\", \"b\"]";
        return refuse(doc.key, format!("{name:?}"), rule);
    }

    let mut list = Vec::new();
    for entry in entries {
        if entry.trim().is_empty() {
            return refuse(
                doc.key,
                "[\"\"]",
                "an entry is empty; fill it in, or remove it",
            );
        }
        if doc.key == "pd-endpoints" {
            let is_separator = |c: char| c == ',' || c == ';' || c.is_whitespace();
            list.extend(entry.split(is_separator).filter(|part| !part.is_empty()));
        } else if has_several_urls(entry) {
            list.extend(entry.split(',').map(str::trim));
        } else {
            list.push(entry);
        }
    }
    *value = list.into();
    Ok(())
}

fn normalize_text(doc: &KeyDoc, text: &mut String) -> Result<(), ConfigError> {
    match doc.unit {
        // It may have credentials.
        "URL" if has_several_urls(text) => refuse(doc.key, "several URLs", "it takes one"),
        "host:port" | "host name" if text.contains(',') => {
            refuse(doc.key, text, "it takes one value")
        }
        "name" if text.contains('/') => refuse(doc.key, text, "a name must not contain `/`"),
        "ip:port" => normalize_listen_address(doc.key, text),
        _ => Ok(()),
    }
}

/// A path or an option of a single URL may contain a comma too.
fn has_several_urls(text: &str) -> bool {
    text.contains(',') && text.split(',').all(|part| part.contains("://"))
}

/// Other names are not resolved: every command reads the file, also on other machines, and before DNS is available.
fn normalize_listen_address(key: &'static str, text: &mut String) -> Result<(), ConfigError> {
    let address = match text.rsplit_once(':') {
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => format!("127.0.0.1:{port}"),
        _ => text.clone(),
    };
    if address.parse::<SocketAddr>().is_err() {
        let rule = "a listen address is an IP address or `localhost`, and a port; 0.0.0.0 means all addresses. \
                    A host name belongs in the corresponding `advertise` setting";
        return refuse(key, format!("{text:?}"), rule);
    }
    *text = address;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    fn parse(lines: &str) -> Result<Config, String> {
        Config::parse(&format!("pd-endpoints = ['a']\n{lines}")).map_err(|error| error.to_string())
    }

    #[test]
    fn joined_members_of_pd_are_split() {
        for value in ["['a:1,b']", "'a:1, b,'", "['a:1 b']"] {
            let config = Config::parse(&format!("pd-endpoints = {value}")).unwrap();
            assert_eq!(config.pd_endpoints, ["a:1", "b:2379"], "{value}");
        }
    }

    #[test]
    fn every_empty_value_is_unset_or_refused_by_name() {
        for doc in KEYS.iter().filter(|doc| doc.key != "pd-endpoints") {
            match parse(&format!("{} = ''", doc.key)) {
                Ok(config) => {
                    assert!(UNSET_IF_EMPTY.contains(&doc.key), "{}", doc.key);
                    assert_eq!(Ok(config), parse(""));
                }
                Err(error) => assert!(
                    error.contains(doc.key) && error.contains("empty"),
                    "{error}"
                ),
            }
        }
    }

    #[test]
    fn localhost_is_a_listen_address() {
        let config = parse("status-addr = 'localhost:1'").unwrap();
        assert_eq!(config.status_addr.to_string(), "127.0.0.1:1");
    }

    #[test]
    fn a_refusal_names_the_cause() {
        for (lines, cause) in [
            ("[storage]\nretention = '7d'", "move it above the first"),
            ("[security]\nurl = 's3://b'", "`[storage]` or `[copy]`"),
            ("cert-path = 'a'", "move it below `[security]`"),
            ("status-addr = 'db1:1'", "IP address"),
            ("store-address = 'a:1,b:1'", "one value"),
            ("storage.url = 's3://a/p,s3://b/p'", "takes one"),
            ("encryption.master-keys = ['']", "empty"),
            ("security.cert-allowed-cn = ['a,b']", "of its own"),
        ] {
            let error = parse(lines).unwrap_err();
            assert!(error.contains(cause), "{lines}: {error}");
        }
    }
}
