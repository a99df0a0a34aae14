//! Addresses and gRPC channels: one place that knows URL forms, time-outs, keepalive and windows.
//!
//! Whether TLS is spoken is a matter of the certificates that are given, as with PD's own clients,
//! not of the address: with them every address is dialled by TLS, also one written `http://`; without
//! them an `https` address is refused rather than spoken to in the clear. Used by every client of
//! this crate.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::time::Duration;

use pitr_format::Class;
use pitr_format::redact::redact_address;
use pitr_proto::metapb::Store;
use tokio::net::lookup_host;
use tonic::transport::{Channel, Endpoint};

use crate::tls::Security;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
const STREAM_WINDOW: u32 = 2 << 20;
const CONNECTION_WINDOW: u32 = 8 << 20;

/// An address that cannot be dialled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("address {address:?}: {reason}")]
pub struct AddressError {
    /// What was given.
    pub address: String,
    /// What is wrong with it.
    pub reason: String,
}

impl AddressError {
    /// A wrong address stays wrong.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// Brings `host:port` and `http://host:port/` to the form `http://host:port`, or `https://host:port`
/// where there are certificates. PD reports URLs, stores report bare addresses.
pub fn normalize(security: &Security, address: &str) -> Result<String, AddressError> {
    let refuse = |reason: &str| AddressError {
        address: redact_address(address),
        reason: reason.to_owned(),
    };
    let trimmed = address.trim();
    let host = match trimmed.split_once("://") {
        Some(("https", _)) if !security.is_on() => {
            return Err(refuse(
                "TLS needs certificates: ca, cert and key (of `[security]`, or `--ca --cert --key`)",
            ));
        }
        Some(("http" | "https", host)) => host,
        Some(_) => return Err(refuse("expected http://host:port or https://host:port")),
        None => trimmed,
    };
    let host = host.trim_end_matches('/');
    let normalized = format!("{}://{host}", security.scheme());
    let url = url::Url::parse(&normalized).map_err(|error| match host.matches(':').count() {
        2.. if !host.contains('[') => refuse("write an IPv6 address in brackets, as in [::1]:2379"),
        _ => refuse(&error.to_string()),
    })?;
    if url.host_str().is_none_or(str::is_empty) {
        return Err(refuse("host is missing"));
    }
    Ok(normalized)
}

/// Where a PD listens unless told otherwise.
const PD_PORT: u16 = 2379;

/// The address of a PD as people write it, with its port.
pub fn pd_address(given: &str) -> String {
    let given = given.trim();
    let (scheme, rest) = given.split_at(given.find("://").map_or(0, |at| at + 3));
    let rest = rest.trim_end_matches('/');
    let (user, host) = rest.split_at(rest.rfind('@').map_or(0, |at| at + 1));
    if host.is_empty() || host.contains('/') {
        return given.to_owned();
    }
    let host = match host.parse::<Ipv6Addr>() {
        Ok(ip) if !may_end_in_port(host) => format!("[{ip}]"),
        _ => host.to_owned(),
    };
    match host.rfind(':') > host.rfind(']') {
        true => format!("{scheme}{user}{host}"),
        false => format!("{scheme}{user}{host}:{PD_PORT}"),
    }
}

/// Whether the end of an IPv6 address without brackets could be a port as well.
fn may_end_in_port(address: &str) -> bool {
    let last = address.rsplit(':').next().unwrap_or_default();
    last.len() == 4 && last.bytes().all(|digit| digit.is_ascii_digit())
}

/// Channel to a PD member. PD's embedded etcd enforces "at most one ping in 5 s, none without
/// streams", hence no pings while idle.
pub(crate) fn pd_channel(security: &Security, url: &str) -> Result<Channel, AddressError> {
    let endpoint = endpoint(security, url)?.keep_alive_while_idle(false);
    Ok(endpoint.connect_with_connector_lazy(security.grpc(CONNECT_TIMEOUT)))
}

/// Channel to a TiKV store, with the windows and keepalive that TiCDC uses or better.
pub fn store_channel(security: &Security, url: &str) -> Result<Channel, AddressError> {
    let endpoint = endpoint(security, url)?
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW);
    Ok(endpoint.connect_with_connector_lazy(security.grpc(CONNECT_TIMEOUT)))
}

fn endpoint(security: &Security, url: &str) -> Result<Endpoint, AddressError> {
    let url = normalize(security, url)?;
    Ok(Endpoint::from_shared(url.clone())
        .map_err(|e| AddressError {
            address: url,
            reason: e.to_string(),
        })?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}

/// Where this machine finds the status pages of a store; empty if nowhere. Unless told otherwise a TiKV shows them
/// to its own machine only, and tells PD so: elsewhere that address is another store's, or nobody's.
pub async fn status_address(store: &Store) -> String {
    let hidden = is_loopback(&store.status_address) && !is_loopback(&store.address);
    if hidden && own_address(&store.address).await.is_none() {
        return String::new();
    }
    // Under TiDB Operator a store registers the address on which it listens. BR takes the host of the store then, too.
    let (status, own) = (
        store.status_address.rsplit_once(':'),
        store.address.rsplit_once(':'),
    );
    let is_wildcard = |host: &str| {
        host.trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_unspecified())
    };
    match status.zip(own) {
        Some(((host, port), (own_host, _))) if is_wildcard(host) => format!("{own_host}:{port}"),
        _ => store.status_address.clone(),
    }
}

/// Whether `host:port` is an address for one machine only.
pub fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The address of this machine that `host:port` leads to, if it is one of its own.
pub async fn own_address(address: &str) -> Option<IpAddr> {
    let found = lookup_host(address).await;
    let mut ips = found.into_iter().flatten().map(|address| address.ip());
    // A socket can be bound only to an address that the machine has.
    ips.find(|ip| UdpSocket::bind((*ip, 0)).is_ok())
}

/// One line for a status, with the transport's cause that `Display` of a status leaves out.
pub fn describe(status: &tonic::Status) -> String {
    let mut text = format!("{:?}: {}", status.code(), status.message());
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain(address: &str) -> Result<String, AddressError> {
        normalize(&Security::default(), address)
    }

    #[tokio::test]
    async fn status_pages_for_the_machine_of_a_store_are_read_there_only() {
        let store = |address: &str, status_address: &str| Store {
            address: address.to_owned(),
            status_address: status_address.to_owned(),
            ..Store::default()
        };
        let local = "127.0.0.1:20180";
        for (address, status, found) in [
            ("127.0.0.1:20160", local, local),
            // A second address of this machine stands for the one that others know.
            ("127.0.0.2:20160", local, local),
            // Reserved for documentation: no machine has it.
            ("192.0.2.1:20160", local, ""),
            ("192.0.2.1:20160", "localhost:20180", ""),
            ("192.0.2.1:20160", "[::1]:20180", ""),
            ("192.0.2.1:20160", "192.0.2.1:20180", "192.0.2.1:20180"),
            ("192.0.2.1:20160", "", ""),
            ("tikv-0.peer:20160", "0.0.0.0:20180", "tikv-0.peer:20180"),
            ("[2001:db8::1]:20160", "[::]:20180", "[2001:db8::1]:20180"),
        ] {
            let told = status_address(&store(address, status)).await;
            assert_eq!(told, found, "{address} {status}");
        }
    }

    #[test]
    fn bare_addresses_and_urls_come_to_one_form() {
        for given in [
            "127.0.0.1:2379",
            "http://127.0.0.1:2379",
            "http://127.0.0.1:2379/",
        ] {
            assert_eq!(plain(given).unwrap(), "http://127.0.0.1:2379");
        }
        assert_eq!(plain("pd-0.pd:2379").unwrap(), "http://pd-0.pd:2379");
    }

    #[test]
    fn a_pd_without_a_port_gets_the_usual_one() {
        for (given, address) in [
            ("pd", "pd:2379"),
            (" 10.0.0.1 ", "10.0.0.1:2379"),
            ("http://pd/", "http://pd:2379"),
            ("https://me:word@pd", "https://me:word@pd:2379"),
            ("[::1]", "[::1]:2379"),
            ("::1", "[::1]:2379"),
            ("http://fd00::a:1", "http://[fd00::a:1]:2379"),
            ("pd:1", "pd:1"),
            ("http://pd:80", "http://pd:80"),
            ("[::1]:1", "[::1]:1"),
            // A port, or the end of the address?
            ("::1:2379", "::1:2379"),
            ("", ""),
            ("http://", "http://"),
        ] {
            assert_eq!(pd_address(given), address);
        }
        let error = plain("::1:2379").unwrap_err();
        assert!(error.to_string().contains("in brackets"), "{error}");
    }

    #[test]
    fn an_https_address_is_refused_instead_of_being_spoken_to_in_the_clear() {
        let error = plain("https://pd:2379").unwrap_err();
        assert!(error.to_string().contains("--ca"), "{error}");
        assert_eq!(error.class(), Class::Permanent);
        for wrong in ["", "local:///tmp", "http://", "://pd:1"] {
            assert!(plain(wrong).is_err(), "{wrong:?}");
        }
    }
}
