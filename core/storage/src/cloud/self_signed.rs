//! Accepts a server's certificate that is itself among the trusted ones, as curl does.
//!
//! `openssl req -x509` marks a certificate as an authority, and names the host only in the subject. rustls refuses both, and `object_store`
//! takes no other verifier.

use std::fmt;
use std::sync::Arc;

use object_store::client::{HttpClient, HttpConnector};
use object_store::{ClientConfigKey, ClientOptions};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use webpki::EndEntityCert;

/// The DER encoding of the object identifier of a common name.
const COMMON_NAME: [u8; 5] = [6, 3, 85, 4, 3];

/// Makes clients that trust the system's certificates, as they are now, and those in a PEM file.
#[derive(Debug)]
pub(super) struct SelfSignedConnector(ClientConfig);

impl SelfSignedConnector {
    pub(super) fn new(pem: &[u8]) -> Option<Self> {
        let mut trusted = rustls_native_certs::load_native_certs().certs;
        trusted.extend(CertificateDer::pem_slice_iter(pem).flatten());
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());

        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let standard =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let verifier = Verifier {
            standard: standard.build().ok()?,
            trusted,
        };
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Some(Self(config.with_no_client_auth()))
    }

    /// Applies the options that this crate sets.
    fn client(&self, options: &ClientOptions) -> reqwest::Result<reqwest::Client> {
        let option = |key| options.get_config_value(&key);
        let duration = |key| humantime::parse_duration(&option(key)?).ok();
        let mut builder = reqwest::Client::builder()
            .tls_backend_preconfigured(self.0.clone())
            .https_only(option(ClientConfigKey::AllowHttp).as_deref() != Some("true"))
            .pool_idle_timeout(duration(ClientConfigKey::PoolIdleTimeout))
            .no_gzip();
        if let Some(timeout) = duration(ClientConfigKey::Timeout) {
            builder = builder.timeout(timeout);
        }
        if let Some(timeout) = duration(ClientConfigKey::ConnectTimeout) {
            builder = builder.connect_timeout(timeout);
        }
        if let Some(url) = option(ClientConfigKey::ProxyUrl) {
            let excluded = option(ClientConfigKey::ProxyExcludes);
            let excluded = excluded.as_deref().and_then(reqwest::NoProxy::from_string);
            builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
        }
        builder.build()
    }
}

impl HttpConnector for SelfSignedConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self
            .client(options)
            .map_err(|error| object_store::Error::Generic {
                store: "TLS",
                source: error.into(),
            });
        client.map(HttpClient::new)
    }
}

struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

/// webpki reports these only for a certificate within its period of validity.
fn is_about_issuer_or_name(error: &CertificateError) -> bool {
    match error {
        CertificateError::Other(other) => {
            matches!(
                other.0.downcast_ref(),
                Some(webpki::Error::CaUsedAsEndEntity)
            )
        }
        CertificateError::UnknownIssuer | CertificateError::NotValidForNameContext { .. } => true,
        _ => false,
    }
}

/// The common name counts only in a certificate without other names.
fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let (Ok(parsed), Ok(length)) = (
        EndEntityCert::try_from(certificate),
        u8::try_from(host.len()),
    ) else {
        return false;
    };
    // The identifier, the type of the string, its length and its text.
    let mut attributes = parsed.subject().windows(COMMON_NAME.len() + 2 + host.len());
    parsed.valid_dns_names().next().is_none()
        && attributes.any(|attribute| match attribute.strip_prefix(&COMMON_NAME) {
            Some([_, size, text @ ..]) => {
                *size == length && text.eq_ignore_ascii_case(host.as_bytes())
            }
            _ => false,
        })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self
            .standard
            .verify_server_cert(certificate, intermediates, name, ocsp, now)
        {
            Err(Error::InvalidCertificate(error))
                if is_about_issuer_or_name(&error)
                    && self.trusted.iter().any(|trusted| trusted == certificate) =>
            {
                if !has_common_name(certificate, &name.to_str()) {
                    rustls::client::verify_server_name(
                        &ParsedCertificate::try_from(certificate)?,
                        name,
                    )?;
                }
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
