//! Proxies and certificates of a company's network, all of them on this machine.

use std::path::Path;
use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use pitr_storage::cloud::CloudAccess;
use pitr_storage::{Location, SharedStorage};
use rcgen::{BasicConstraints, Certificate, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;

use crate::clouds::scripted::{Scripted, nobody};
use crate::clouds::{CloudServer, Dialect, impatient};

fn open(url: &str, variables: &[(&str, &str)], ca: Option<&Path>) -> SharedStorage {
    let read = |name: &str| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    let mut access = CloudAccess::from_variables(&read);
    access.limits.max_retries = 0;
    access.limits.retry_timeout = impatient().limits.retry_timeout;
    access.network.ca_path = ca.map(Path::to_owned);
    access.open(&Location::parse(url).unwrap()).unwrap()
}

#[tokio::test]
async fn a_proxy_that_refuses_or_is_away_is_named_and_the_way_around_it() {
    let server = CloudServer::start(Dialect::S3).await;
    let refusing = Scripted::start(|_| {
        let page = [(header::CONTENT_TYPE, "text/html")];
        (StatusCode::FORBIDDEN, page, "<html>Access denied</html>").into_response()
    })
    .await;
    let nobody = nobody();
    let away = format!("http://user:canary42@{}", nobody.local_addr().unwrap());
    let encrypted = server.url("p", "").replace("=http:", "=https:");
    for (url, variable, proxy) in [
        (server.url("p", ""), "HTTP_PROXY", &refusing.endpoint),
        (encrypted.clone(), "HTTPS_PROXY", &refusing.endpoint),
        (server.url("p", ""), "HTTP_PROXY", &away),
        (encrypted, "ALL_PROXY", &away),
    ] {
        let storage = open(&url, &[(variable, proxy)], None);
        for error in [
            storage.head("a").await.unwrap_err(),
            storage.get("a").await.unwrap_err(),
        ] {
            let text = error.to_string();
            let address = proxy.rsplit(['@', '/']).next().unwrap();
            for part in [variable, address, "add 127.0.0.1 to NO_PROXY"] {
                assert!(text.contains(part), "{part}: {text}");
            }
            assert!(!text.contains("credentials"), "{text}");
            assert!(!text.contains("canary42"), "{text}");
        }
    }
    assert_eq!(server.requests(), 0);
}

#[tokio::test]
async fn hosts_of_no_proxy_are_reached_directly_and_others_through_it() {
    let server = CloudServer::start(Dialect::S3).await;
    let proxy = Scripted::start(|_| StatusCode::NOT_FOUND.into_response()).await;
    for exceptions in ["*", "other.example, 127.0.0.1", "127.0.0.0/8"] {
        let variables = [("HTTP_PROXY", &*proxy.endpoint), ("no_proxy", exceptions)];
        let storage = open(&server.url("p", ""), &variables, None);
        storage.put("a", "x".into()).await.unwrap();
        assert_eq!(server.requests(), 1, "{exceptions}");
    }
    let variables = [("HTTP_PROXY", &*proxy.endpoint), ("NO_PROXY", "127.0.0.2")];
    let storage = open(&server.url("p", ""), &variables, None);
    // An answer of the storage is passed on by the proxy as it is.
    assert_eq!(storage.head("a").await.unwrap(), None);
    assert_eq!((server.requests(), proxy.seen().len()), (0, 1));
}

/// A company's own authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    async fn serve(&self) -> u16 {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        serve(&certificate, &key).await
    }
}

/// A storage with TLS that knows no object. Returns its port.
async fn serve(certificate: &Certificate, key: &KeyPair) -> u16 {
    let private = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(
        tokio_rustls::rustls::crypto::aws_lc_rs::default_provider(),
    ));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth();
    let config = config.with_single_cert(vec![certificate.der().clone()], private);
    let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // Clients that do not trust it leave.
            let Ok(mut stream) = acceptor.accept(stream).await else {
                continue;
            };
            let _ = stream.read(&mut [0; 4096]).await;
            let answer =
                b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
            let _ = stream.write_all(answer).await;
            let _ = stream.shutdown().await;
        }
    });
    port
}

fn url(port: u16, more: &str) -> String {
    format!(
        "s3://bucket/p?endpoint=https://localhost:{port}&access-key=a&secret-access-key=b{more}"
    )
}

#[tokio::test]
async fn a_certificate_of_the_companys_authority_is_refused_with_the_setting_and_trusted_with_it() {
    let authority = Authority::new();
    let port = authority.serve().await;
    let error = open(&url(port, ""), &[], None).head("a").await.unwrap_err();
    let text = error.to_string();
    for part in ["localhost", "`ca-path=FILE`", "`storage.ca-path`"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ca.pem");
    std::fs::write(&file, &authority.pem).unwrap();
    let in_url = format!("&ca-path={}", file.display());
    for storage in [
        open(&url(port, &in_url), &[], None),
        open(&url(port, ""), &[], Some(&file)),
    ] {
        assert_eq!(storage.head("a").await.unwrap(), None);
    }
    // The task has no field for it.
    let task = |more: &str| pitr_storage::backend_of_url(&url(port, more)).unwrap();
    assert_eq!(task(&in_url), task(""));
}

/// Authorities end, and are replaced in place while logs run.
#[tokio::test]
async fn an_authority_that_is_replaced_is_trusted_without_a_restart() {
    let (old, new) = (Authority::new(), Authority::new());
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ca.pem");
    std::fs::write(&file, &old.pem).unwrap();
    let storage = open(&url(new.serve().await, ""), &[], Some(&file));
    let text = storage.head("a").await.unwrap_err().to_string();
    assert!(text.contains(file.to_str().unwrap()), "{text}");
    std::fs::write(&file, format!("{}{}", old.pem, new.pem)).unwrap();
    assert_eq!(storage.head("a").await.unwrap(), None);
}

/// As `openssl req -x509` makes them: marked as an authority, and often with the host only in the subject.
#[tokio::test]
async fn a_self_signed_certificate_is_trusted_for_its_own_name_while_it_is_valid() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ca.pem");
    for (common_name, other_name, last_year, is_trusted) in [
        ("localhost", None, 2999, true),
        ("minio", Some("localhost"), 2999, true),
        ("minio", None, 2999, false),
        ("localhost", Some("minio"), 2999, false),
        ("localhost", None, 2001, false),
    ] {
        let mut params =
            CertificateParams::new(Vec::from_iter(other_name.map(str::to_owned))).unwrap();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        let url = url(serve(&certificate, &key).await, "");

        // Another certificate with the same names.
        let other = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        std::fs::write(&file, other.pem()).unwrap();
        let storage = open(&url, &[], Some(&file));
        let text = storage.head("a").await.unwrap_err().to_string();
        assert!(
            text.contains("the certificate of localhost") && !text.contains("CaUsed"),
            "{text}"
        );

        std::fs::write(&file, certificate.pem()).unwrap();
        let result = storage.head("a").await;
        assert_eq!(
            result.is_ok(),
            is_trusted,
            "{common_name} {other_name:?} {last_year}: {result:?}"
        );
    }
}
