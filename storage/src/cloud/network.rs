//! The way out of a company's network: its own certificate authority, and its proxies. Which requests a proxy gets
//! is decided here, because HTTP clients take `NO_PROXY` in different ways: `*` and `host:port` are common, and the
//! client beneath knows neither for addresses.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use super::{ConnectionPool, Secret};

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
    exceptions: Vec<Exception>,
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

/// An entry of `NO_PROXY`.
#[derive(Clone, Debug, PartialEq)]
struct Exception {
    host: Host,
    port: Option<u16>,
}

#[derive(Clone, Debug, PartialEq)]
enum Host {
    Any,
    /// The name itself and all below it.
    Name(String),
    /// An address, or all that share so many first bits.
    Address(IpAddr, u32),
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
        let exceptions = variable("NO_PROXY").or_else(|| variable("no_proxy"));
        let exceptions = exceptions.unwrap_or_default();
        let exceptions = exceptions.split(|c: char| c == ',' || c.is_whitespace());
        Self {
            http: proxy(["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"]),
            https: proxy(["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]),
            exceptions: exceptions.filter_map(Exception::parse).collect(),
        }
    }

    pub(super) fn http(&self) -> Option<&Proxy> {
        self.http.as_ref()
    }

    pub(super) fn https(&self) -> Option<&Proxy> {
        self.https.as_ref()
    }

    /// Whether requests to this host go to it directly.
    pub(super) fn spare(&self, host: &str, port: Option<u16>) -> bool {
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let address = host.parse::<IpAddr>().ok();
        // The machine's own services answer on the machine alone: a proxy would tell its own identity.
        let own = match address {
            Some(IpAddr::V4(ip)) => ip.is_link_local(),
            Some(IpAddr::V6(ip)) => ip.segments()[..2] == [0xfd00, 0x0ec2],
            None => ["metadata", "metadata.google.internal"].contains(&host),
        };
        own || self.exceptions.iter().any(|exception| {
            exception.port.is_none_or(|wanted| port == Some(wanted))
                && exception.host.matches(host, address)
        })
    }
}

impl Exception {
    fn parse(entry: &str) -> Option<Self> {
        let whole = |host: Host| Some(Self { host, port: None });
        if entry.is_empty() {
            return None;
        }
        if let Some(host) = Host::address(entry) {
            return whole(host);
        }
        let (host, port) = match entry.rsplit_once(':') {
            Some((host, port)) => match port.parse() {
                Ok(port) => (host, Some(port)),
                Err(_) => return whole(Host::name(entry)),
            },
            None => (entry, None),
        };
        let bare = host.trim_start_matches('[').trim_end_matches(']');
        let host = Host::address(bare).unwrap_or_else(|| Host::name(host));
        Some(Self { host, port })
    }
}

impl Host {
    fn name(text: &str) -> Self {
        match text.strip_prefix('*').unwrap_or(text) {
            "" => Self::Any,
            name => Self::Name(name.trim_start_matches('.').to_ascii_lowercase()),
        }
    }

    fn address(text: &str) -> Option<Self> {
        let (address, bits) = text.split_once('/').unwrap_or((text, "128"));
        let address = address.trim_start_matches('[').trim_end_matches(']');
        Some(Self::Address(address.parse().ok()?, bits.parse().ok()?))
    }

    fn matches(&self, host: &str, address: Option<IpAddr>) -> bool {
        match (self, address) {
            (Self::Any, _) => true,
            (Self::Address(own, bits), Some(other)) => shares(*own, other, *bits),
            (Self::Name(name), None) => {
                let host = host.to_ascii_lowercase();
                let above = host.strip_suffix(name.as_str());
                above.is_some_and(|above| above.is_empty() || above.ends_with('.'))
            }
            _ => false,
        }
    }
}

/// Whether the first bits of two addresses are the same.
fn shares(one: IpAddr, other: IpAddr, bits: u32) -> bool {
    let same = |difference: u128, length: u32| {
        difference
            .checked_shr(length.saturating_sub(bits))
            .unwrap_or(0)
            == 0
    };
    match (one, other) {
        (IpAddr::V4(a), IpAddr::V4(b)) => same(u128::from(a.to_bits() ^ b.to_bits()), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => same(a.to_bits() ^ b.to_bits(), 128),
        _ => false,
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

    #[test]
    fn exceptions_are_hosts_domains_addresses_networks_ports_and_everything() {
        for (entry, host, port, spared) in [
            ("*", "10.0.0.9", 9000, true),
            ("*", "s3.amazonaws.com", 443, true),
            ("minio:9000", "minio", 9000, true),
            ("minio:9000", "minio", 9001, false),
            ("10.0.0.9:9000", "10.0.0.9", 9000, true),
            ("10.0.0.9:9000", "10.0.0.9", 443, false),
            ("10.0.0.9", "10.0.0.9", 443, true),
            ("x, 10.0.0.0/8", "10.7.0.9", 443, true),
            ("10.0.0.0/8", "11.7.0.9", 443, false),
            ("0.0.0.0/0", "11.7.0.9", 443, true),
            ("[::1]:9000", "[::1]", 9000, true),
            ("fd00::/8", "[fd12::1]", 9000, true),
            ("fd00::/8", "[fe12::1]", 9000, false),
            ("corp.example", "s3.Corp.example", 443, true),
            (".corp.example", "corp.example", 443, true),
            ("*.corp.example", "s3.corp.example", 443, true),
            ("corp.example", "notcorp.example", 443, false),
            ("", "s3.amazonaws.com", 443, false),
            // The machine's own services are never behind a proxy.
            ("", "169.254.169.254", 80, true),
            ("", "metadata.google.internal", 80, true),
        ] {
            let found = proxies(entry).spare(host, Some(port));
            assert_eq!(found, spared, "NO_PROXY={entry} {host}:{port}");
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
