//! How connections are made: TCP, and TLS over it where there are certificates.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_rustls::{
    DefaultServerNameResolver, FixedServerNameResolver, HttpsConnector, MaybeHttpsStream,
    ResolveServerName,
};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::{AlertDescription, CertificateError, InvalidMessage};
use tokio::net::TcpStream;
use tower::Service;

use super::{Credentials, Security};

type Cause = Box<dyn std::error::Error + Send + Sync>;
type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// HTTP/1.1 has no pings. TCP probes keep a firewall from dropping an idle connection, and close one that was dropped.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 3;

/// Makes connections; each with the certificates that are there when it begins.
#[derive(Clone)]
pub struct Connector {
    security: Security,
    /// What is spoken over the connection, as named in the handshake.
    protocol: &'static [u8],
    tcp: HttpConnector,
}

/// A handshake that failed, with what a person can do where that is known.
#[derive(Debug, thiserror::Error)]
#[error("TLS with {server}: {reason}{}", .advice.map(|text| format!(" ({text})")).unwrap_or_default())]
pub struct HandshakeError {
    /// Who was dialled, `host:port`.
    pub server: String,
    /// The library's words.
    pub reason: String,
    /// What helps.
    pub advice: Option<&'static str>,
}

impl Security {
    /// Makes connections for gRPC.
    pub fn grpc(&self, tcp_timeout: Duration) -> Connector {
        self.connector(b"h2", tcp_timeout)
    }

    /// Makes connections for HTTP/1.1.
    pub fn http(&self, tcp_timeout: Duration) -> Connector {
        let mut connector = self.connector(b"http/1.1", tcp_timeout);
        connector.tcp.set_keepalive(Some(KEEPALIVE_INTERVAL));
        connector
            .tcp
            .set_keepalive_interval(Some(KEEPALIVE_INTERVAL));
        connector.tcp.set_keepalive_retries(Some(KEEPALIVE_PROBES));
        connector
    }

    fn connector(&self, protocol: &'static [u8], tcp_timeout: Duration) -> Connector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(tcp_timeout));
        Connector {
            security: self.clone(),
            protocol,
            tcp,
        }
    }
}

impl Connector {
    fn encrypted(&self, credentials: &Credentials) -> HttpsConnector<HttpConnector> {
        let loaded = credentials.current();
        let mut config = loaded.client.clone();
        config.alpn_protocols = vec![self.protocol.to_vec()];
        let names: Arc<dyn ResolveServerName + Send + Sync> = match &loaded.server_name {
            Some(name) => Arc::new(FixedServerNameResolver::new(name.clone())),
            None => Arc::new(DefaultServerNameResolver::default()),
        };
        HttpsConnector::new(self.tcp.clone(), config, true, names)
    }
}

impl Service<Uri> for Connector {
    type Response = Stream;
    type Error = Cause;
    type Future = Pin<Box<dyn Future<Output = Result<Stream, Cause>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Cause>> {
        self.tcp.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let Some(credentials) = self.security.0.clone() else {
            let connecting = self.tcp.call(server);
            return Box::pin(async move { Ok(Stream::Http(connecting.await?)) });
        };
        let name = server.authority().map(ToString::to_string);
        let connecting = self.encrypted(&credentials).call(server);
        Box::pin(async move {
            let connected = connecting.await;
            connected.map_err(|cause| explained(cause, &name.unwrap_or_default()))
        })
    }
}

/// The handshake's own error in a chain of causes, with advice; others as they are.
fn explained(cause: Cause, server: &str) -> Cause {
    let mut next: Option<&(dyn std::error::Error + 'static)> = Some(cause.as_ref());
    while let Some(error) = next {
        let inner = error
            .downcast_ref::<std::io::Error>()
            .and_then(std::io::Error::get_ref);
        let found = error
            .downcast_ref::<rustls::Error>()
            .or_else(|| inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()));
        if let Some(error) = found {
            return Box::new(HandshakeError {
                server: server.to_owned(),
                reason: error.to_string(),
                advice: advice(error),
            });
        }
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    cause
}

fn advice(error: &rustls::Error) -> Option<&'static str> {
    Some(match error {
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            "connect with a name that its certificate lists, or set the TLS domain name to one; a common name alone is \
             not sufficient"
        }
        // An authority that was made anew under its old name gives the second.
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "its certificate is not signed by the configured CA",
        rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        ) => "its certificate has expired, or this machine's clock is wrong",
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not use TLS at that address"
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "the client certificate has expired"
        }
        rustls::Error::AlertReceived(
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            | AlertDescription::AccessDenied
            | AlertDescription::CertificateRequired,
        ) => {
            "it rejects the client certificate: check the server's CA and the names that it allows"
        }
        _ => return None,
    })
}
