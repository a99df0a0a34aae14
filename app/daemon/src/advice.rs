//! Replaces the placeholders of suggested commands by known values, so that the commands can be pasted.

use pitr_foundation::storage::quoted;
use pitr_storage::Location;
use pitr_storage::redact::redact_url;

const PROGRAM: &str = "tikv-pitr ";
/// The `-u` of these commands is a target or a standby; that of all others is the protected cluster.
const FOR_TARGET: [&str; 4] = ["restore ", "standby ", "verify scan ", "volumes hide "];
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

fn is_among(command: &str, names: &[&str]) -> bool {
    names.iter().any(|name| command.starts_with(name))
}

fn without_credentials(url: String) -> Option<String> {
    let place = Location::parse(&url).ok()?.uri();
    // The place alone lacks options such as the region.
    Some(
        if redact_url(&url).contains("redacted") || url.contains('#') {
            place
        } else {
            url
        },
    )
}

impl KnownArguments {
    /// `value` returns the value of a long flag of `command`.
    pub fn of(command: &str, value: impl Fn(&str) -> Option<String>) -> Self {
        let command = format!("{command} ");
        let tls = ["ca", "cert", "key", "tls-domain-name"]
            .into_iter()
            .filter_map(|flag| Some(format!(" --{flag} {}", quoted(&value(flag)?))));
        let storage = value("storage").filter(|_| !is_among(&command, &WITH_OTHER_STORAGE));
        KnownArguments {
            cluster: value("pd")
                .filter(|pd| !pd.contains('@'))
                .map(|pd| format!("-u {}{}", quoted(&pd), tls.collect::<String>())),
            is_target: is_among(&command, &FOR_TARGET),
            storage: storage
                .and_then(without_credentials)
                .map(|url| format!("-s {}", quoted(&url))),
        }
    }

    /// Returns the flags that connect to the cluster.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Completes the commands between backticks.
    pub fn fill(&self, text: &str) -> String {
        let fill = |span: &str| {
            let mut filled = span.to_owned();
            if let Some(command) = span.strip_prefix(PROGRAM) {
                if let Some(cluster) = self
                    .cluster()
                    .filter(|_| is_among(command, &FOR_TARGET) == self.is_target)
                {
                    filled = filled.replace("-u PD:2379", cluster);
                }
                if let Some(storage) = self
                    .storage
                    .as_ref()
                    .filter(|_| !is_among(command, &WITH_OTHER_STORAGE))
                {
                    filled = filled.replace("-s URL", storage);
                }
            }
            filled
        };
        text.split('`').map(fill).collect::<Vec<_>>().join("`")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_with_the_same_role_are_filled_in_and_no_secret() {
        let flags = [
            ("pd", "a:1"),
            ("ca", "my ca"),
            ("storage", "s3://b/p?access-key=A&secret-access-key=B"),
        ];
        let value = |name: &str| {
            flags
                .iter()
                .find(|(flag, _)| *flag == name)
                .map(|(_, value)| (*value).to_owned())
        };
        let advice =
            "`tikv-pitr restore point -u PD:2379 -s URL` or `tikv-pitr serve -u PD:2379 -s URL`";
        let [of_target, of_source] = ["restore point", "check"]
            .map(|command| KnownArguments::of(command, value).fill(advice));
        assert!(
            of_target.contains("point -u a:1 --ca 'my ca' -s s3://b/p`")
                && of_target.ends_with("serve -u PD:2379 -s URL`"),
            "{of_target}"
        );
        assert!(
            of_source.contains("point -u PD:2379 -s s3://b/p`")
                && of_source.ends_with("serve -u a:1 --ca 'my ca' -s URL`"),
            "{of_source}"
        );
    }
}
