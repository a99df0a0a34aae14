//! Settings from the command line. They take precedence over the file, and are checked like it.

use toml::{Table, Value};

/// Keys and their values, in the order in which they were given.
#[derive(Clone, Default)]
pub struct Overrides(Vec<(String, Value)>);

impl Overrides {
    /// Sets a key, with its table: `storage.url`. `None` leaves it as it is.
    pub fn set(&mut self, key: &str, value: Option<impl Into<Value>>) {
        self.0
            .extend(value.map(|value| (key.to_owned(), value.into())));
    }

    /// Sets a key to a value as it is typed in a shell: TOML, or text without quotes.
    pub fn set_text(&mut self, key: &str, text: &str) {
        self.set(
            key,
            Some(text.parse().unwrap_or_else(|_| Value::from(text))),
        );
    }

    pub(super) fn apply_to(&self, file: &mut Table) {
        for (key, value) in &self.0 {
            insert(file, key, value.clone());
        }
    }
}

fn insert(table: &mut Table, key: &str, value: Value) {
    let Some((name, rest)) = key.split_once('.') else {
        table.insert(key.to_owned(), value);
        return;
    };
    // Anything else than a table under this name is refused later.
    if let Value::Table(inner) = table.entry(name).or_insert_with(|| Table::new().into()) {
        insert(inner, rest, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn flags_replace_single_keys_of_the_file_and_are_checked_like_them() {
        let file =
            "pd-endpoints = [\"a\"]\n[log-backup]\nnum-threads = 4\nmax-flush-interval = \"1m\"\n";
        let mut flags = Overrides::default();
        flags.set("pd-endpoints", Some(vec!["b"]));
        flags.set("retention", None::<&str>);
        flags.set_text("log-backup.max-flush-interval", "5s");
        flags.set_text("log-sorting.enable", "true");
        let config = Config::parse_with(file, &flags).unwrap();
        assert_eq!(config.pd_endpoints, ["b:2379"]);
        assert_eq!(config.log_backup.flush_interval().as_secs(), 5);
        assert_eq!(config.log_backup.num_threads, 4);
        assert!(config.log_sorting.enable);
        flags.set_text("retension", "7d");
        let refused = Config::parse_with(file, &flags).unwrap_err().to_string();
        assert!(refused.contains("did you mean `retention`"), "{refused}");
    }
}
