//! The way out of a company's network: its own certificate authority, and its proxies.

use std::fmt;
use std::path::PathBuf;

#[cfg(feature = "cloud")]
use hyper_util::client::proxy::matcher::Matcher;

use super::{ConnectionPool, Secret};

/// The metadata services of the clouds, in the syntax of `NO_PROXY`. Through a proxy, they would return the identity of its machine.
const METADATA_SERVICES: &str = "169.254.0.0/16,fd00:ec2::/32,metadata,metadata.google.internal";

/// What stands between this process and its storages.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Network {
    /// Authorities (PEM) that are trusted beside those of the system.
    pub ca_path: Option<PathBuf>,
    /// Without them the HTTP client looks for proxies itself.
    pub proxies: Option<Proxies>,
    /// Without it, each storage has its own connections.
    #[doc(hidden)]
    pub connections: Option<ConnectionPool>,
}

/// The proxies of an environment.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    no_proxy: String,
}

/// One proxy. Its URL may hold a password.
#[derive(Clone)]
pub(super) struct Proxy {
    pub(super) url: Secret,
    variable: &'static str,
}

/// For messages: the variable, and the URL without its user.
impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = crate::redact::scrub(self.url.reveal(), &[]);
        write!(f, "{shown} ({})", self.variable)
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Proxies {
    /// `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY`, `NO_PROXY`, or the same in lower case.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Self {
        let proxy = |names: [&'static str; 4]| {
            names.into_iter().find_map(|name| {
                let url = variable(name).filter(|url| !url.trim().is_empty())?;
                let url = match url.contains("://") {
                    true => url,
                    false => format!("http://{url}"),
                };
                Some(Proxy {
                    url: Secret::new(url),
                    variable: name,
                })
            })
        };
        let no_proxy = variable("NO_PROXY").or_else(|| variable("no_proxy"));
        Self {
            http: proxy(["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]),
            https: proxy(["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]),
            no_proxy: no_proxy.unwrap_or_default(),
        }
    }

    pub(super) fn http(&self) -> Option<&Proxy> {
        self.http.as_ref()
    }

    pub(super) fn https(&self) -> Option<&Proxy> {
        self.https.as_ref()
    }

    /// Intercepts the requests that are not exempt from proxies. `reqwest` uses the same matcher, but does not report its decision,
    /// and an error must name the proxy only if the request went there.
    #[cfg(feature = "cloud")]
    #[allow(
        deprecated,
        reason = "`build_lossy` requires a newer tokio than TiKV 8.5 has"
    )]
    pub(super) fn matcher(&self) -> Matcher {
        // With the real URLs, an invalid one would silently mean a direct connection.
        Matcher::builder()
            .all("http://proxy.invalid")
            .no(format!("{METADATA_SERVICES},{}", self.no_proxy))
            .build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(no_proxy: &str) -> Proxies {
        Proxies::from_variables(&|name| match name {
            "https_proxy" => Some("http://user:canary42@proxy.corp:3128".to_owned()),
            "ALL_PROXY" => Some("fallback.corp:3128".to_owned()),
            "NO_PROXY" => Some(no_proxy.to_owned()),
            _ => None,
        })
    }

    #[cfg(feature = "cloud")]
    #[test]
    fn only_metadata_services_and_the_hosts_of_no_proxy_are_exempt() {
        for (no_proxy, url, is_exempt) in [
            ("", "http://169.254.169.254/", true),
            ("", "http://169.254.170.23/", true),
            ("", "http://[fd00:ec2::254]/", true),
            ("", "http://metadata/", true),
            ("corp.example", "http://metadata.google.internal/", true),
            ("corp.example", "https://s3.corp.example:9000/", true),
            ("corp.example", "https://s3.amazonaws.com/", false),
            ("", "http://10.0.0.9:9000/", false),
        ] {
            let proxy = proxies(no_proxy).matcher().intercept(&url.parse().unwrap());
            assert_eq!(proxy.is_none(), is_exempt, "NO_PROXY={no_proxy} {url}");
        }
    }

    #[test]
    fn a_proxy_is_shown_with_its_variable_and_without_its_password() {
        let proxies = proxies("");
        let shown = |proxy: Option<&Proxy>| proxy.unwrap().to_string();
        let https = "http://proxy.corp:3128 (https_proxy)";
        assert_eq!(shown(proxies.https()), https);
        assert_eq!(
            shown(proxies.http()),
            "http://fallback.corp:3128 (ALL_PROXY)"
        );
        assert!(!format!("{proxies:?}").contains("canary42"));
    }
}
