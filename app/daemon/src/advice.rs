//! Completes suggested commands with the arguments of this process, so that they can be pasted.

use pitr_failure::{Advice, Argument, NextCommand};
use pitr_foundation::StorageUrl;
use pitr_foundation::storage::quoted;
use pitr_storage::redact::redact_url;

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

/// The arguments of the running command.
#[derive(Clone, Debug, Default)]
pub struct KnownArguments {
    cluster: Option<String>,
    is_target: bool,
    storage: Option<String>,
}

/// Whether the `-u` of a command is the target of a restore or a standby.
pub fn has_target(command: &str) -> bool {
    is_among(command, &FOR_TARGET)
}

fn is_among(command: &str, names: &[&str]) -> bool {
    let words = format!("{command} ");
    names.iter().any(|name| words.starts_with(name))
}

fn without_credentials(url: &StorageUrl) -> Option<String> {
    let place = url.location().ok()?.uri();
    let text = url.with_credentials();
    let has_secret = redact_url(text).contains("redacted") || text.contains('#');

    // The place alone lacks options such as the region.
    Some(if has_secret { place } else { text.to_owned() })
}

impl KnownArguments {
    /// `storage` is the `-s` of `command`, and `value` returns the value of one of its long flags.
    pub fn of(
        command: &str,
        storage: Option<&StorageUrl>,
        value: impl Fn(&str) -> Option<String>,
    ) -> Self {
        let tls = ["ca", "cert", "key", "tls-domain-name"]
            .into_iter()
            .filter_map(|flag| Some(format!(" --{flag} {}", quoted(&value(flag)?))));
        let storage = storage.filter(|_| !is_among(command, &WITH_OTHER_STORAGE));
        KnownArguments {
            cluster: value("pd")
                .filter(|pd| !pd.contains('@'))
                .map(|pd| format!("-u {}{}", quoted(&pd), tls.collect::<String>())),
            is_target: has_target(command),
            storage: storage
                .and_then(without_credentials)
                .map(|url| format!("-s {}", quoted(&url))),
        }
    }

    /// Returns the flags that connect to the cluster.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Returns the advice with the values that have the same role in its commands.
    pub fn render(&self, advice: &Advice) -> String {
        advice.map_commands(|command| self.complete(command)).into()
    }

    fn complete(&self, mut command: NextCommand) -> NextCommand {
        if let Some(cluster) = &self.cluster
            && has_target(&command.name) == self.is_target
        {
            command = command.with(&Argument::Cluster, cluster);
        }
        if let Some(storage) = &self.storage
            && !is_among(&command.name, &WITH_OTHER_STORAGE)
        {
            command = command.with(&Argument::Archive, storage);
        }
        command
    }
}

#[cfg(test)]
mod tests {
    use pitr_failure::{advice, command};

    use super::*;

    #[test]
    fn only_values_with_the_same_role_are_filled_in_and_no_secret() {
        let flags = [("pd", "a:1"), ("ca", "my ca")];
        let url = StorageUrl::from("s3://b/p?access-key=A&secret-access-key=B".to_owned());
        let value = |name: &str| {
            flags
                .iter()
                .find(|(flag, _)| *flag == name)
                .map(|(_, value)| (*value).to_owned())
        };
        let advice = advice![
            command!["restore point", Cluster, Archive],
            " or ",
            command!["serve", Cluster, Archive]
        ];
        let [of_target, of_source] = ["restore point", "check"]
            .map(|command| KnownArguments::of(command, Some(&url), value).render(&advice));
        assert!(
            of_target.contains("point -u a:1 --ca 'my ca' -s s3://b/p`")
                && of_target.ends_with(&command!["serve", Cluster, Archive].to_string()),
            "{of_target}"
        );
        assert!(
            of_source.starts_with(&command!["restore point", Cluster, "-s s3://b/p"].to_string())
                && of_source.ends_with("serve -u a:1 --ca 'my ca' -s URL`"),
            "{of_source}"
        );
    }
}
