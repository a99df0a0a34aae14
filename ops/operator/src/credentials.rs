//! Credentials from Secrets. They never come from the environment of this process, nor go into it: two clusters may have different ones.

use std::fs;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use k8s_openapi::api::core::v1::Secret;
use pitr_cluster::tls::{Security, TlsConfig};
use pitr_failure::Failure;
use pitr_storage::cloud::CloudAccess;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tempfile::TempDir;
use webpki::EndEntityCert;

use crate::problem::Problem;

/// Names of the certificates in a Secret, as cert-manager and TiDB Operator write them.
pub const CA: &str = "ca.crt";
/// Our certificate.
pub const CERTIFICATE: &str = "tls.crt";
/// Its key.
pub const KEY: &str = "tls.key";

/// Variables that Secrets of TiDB Operator have under another name.
pub const TIDB_OPERATOR_KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "access_key"),
    ("AWS_SECRET_ACCESS_KEY", "secret_key"),
    ("GOOGLE_APPLICATION_CREDENTIALS_JSON", "credentials"),
];

/// How storages are reached with the variables in a Secret; without one, with the identity of this pod or its node.
pub fn cloud_access(secret: Option<&Secret>) -> CloudAccess {
    let data = secret.and_then(|secret| secret.data.as_ref());
    pitr_buckets::logins::cloud_access(&|name| {
        let data = data?;
        let other_name = || {
            let mut names = TIDB_OPERATOR_KEYS.iter();
            data.get(names.find(|(variable, _)| *variable == name)?.1)
        };
        let value = other_name().or_else(|| data.get(name))?;
        Some(String::from_utf8_lossy(&value.0).into_owned())
    })
}

/// Certificates of a cluster with TLS, as files that only this process can read. They go with this value.
pub struct Certificates {
    /// For connections.
    pub security: Security,
    _files: TempDir,
}

impl Certificates {
    /// Reads the certificates in a Secret.
    pub fn read(secret: &Secret) -> Result<Self, Problem> {
        let name = secret.metadata.name.as_deref().unwrap_or_default();
        let files = tempfile::Builder::new()
            .prefix("tikv-pitr-certificates-")
            .tempdir()
            .map_err(|error| not_written(name, &error))?;
        let folder = files.path();
        for key in [CA, CERTIFICATE, KEY] {
            let value = secret.data.as_ref().and_then(|data| data.get(key));
            let Some(value) = value else {
                return Err(Problem::new(
                    format!("Secret {name:?} has no key {key:?}"),
                    format!(
                        "add the cluster's certificates to the Secret as {CA}, {CERTIFICATE} and {KEY}"
                    ),
                ));
            };
            write_private(&folder.join(key), &value.0)
                .map_err(|error| not_written(name, &error))?;
        }
        let config = TlsConfig {
            ca_path: folder.join(CA),
            cert_path: folder.join(CERTIFICATE),
            key_path: folder.join(KEY),
            ..TlsConfig::default()
        };
        let security = Security::load(config).map_err(|error| {
            let Problem { what, next_step } = Failure::from(error).into();
            Problem::new(format!("Secret {name:?}: {what}"), next_step)
        })?;
        Ok(Certificates {
            security,
            _files: files,
        })
    }
}

/// Fails if the certificate in a Secret is not valid for a host.
pub fn check_host(secret: &Secret, host: &str) -> Result<(), String> {
    let data = secret.data.as_ref();
    let found = data.and_then(|data| data.get(CERTIFICATE));
    let pem = found.ok_or_else(|| format!("it has no key {CERTIFICATE:?}"))?;
    let certificate = CertificateDer::from_pem_slice(&pem.0).map_err(|error| error.to_string())?;
    let certificate = EndEntityCert::try_from(&certificate).map_err(|error| error.to_string())?;
    let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
    let checked = certificate.verify_is_valid_for_subject_name(&name);
    checked.map_err(|_| format!("its certificate is not valid for {host:?}"))
}

/// Creates a file that only this user can read.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> std::io::Result<()> {
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)
}

fn not_written(name: &str, error: &std::io::Error) -> Problem {
    Problem::new(
        format!(
            "the certificates of Secret {name:?} cannot be written to a temporary file: {error}"
        ),
        "give the operator a writable temporary directory",
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::ByteString;

    use super::*;

    fn secret(values: &[(&str, &str)]) -> Secret {
        let data = values
            .iter()
            .map(|(name, value)| ((*name).to_owned(), ByteString(value.as_bytes().to_vec())));
        Secret {
            data: Some(data.collect::<BTreeMap<_, _>>()),
            ..Secret::default()
        }
    }

    #[test]
    fn each_secret_gives_its_own_keys() {
        let key = |access: &CloudAccess| {
            access
                .s3_access_key
                .clone()
                .map(|key| key.reveal().to_owned())
        };
        let with = |id| {
            cloud_access(Some(&secret(&[
                ("AWS_ACCESS_KEY_ID", id),
                ("AWS_SECRET_ACCESS_KEY", "s"),
            ])))
        };
        assert_eq!(key(&with("one\n")).as_deref(), Some("one"));
        assert_eq!(key(&with("two")).as_deref(), Some("two"));
        assert_eq!(key(&cloud_access(None)), None);
        let of_tidb_operator = secret(&[("access_key", "three"), ("secret_key", "s")]);
        assert_eq!(
            key(&cloud_access(Some(&of_tidb_operator))).as_deref(),
            Some("three")
        );
    }

    #[test]
    fn missing_certificates_are_named() {
        let problem = Certificates::read(&secret(&[(CA, "x")])).err().unwrap();
        assert!(problem.what.contains("no key \"tls.crt\""), "{problem:?}");
    }
}
