//! Mutual TLS between the view and `juicefs`, so that other users of the machine cannot read the metadata and the keys of the volume.

use std::error::Error;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use pitr_cluster::tls::{Security, TlsConfig};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::TempDir;

/// Named after the parameters of JuiceFS.
const FILES: [&str; 3] = ["ca", "cert", "key"];

/// An authority and one certificate for both sides, in a private directory.
pub(super) struct Certificates {
    pub security: Security,
    dir: TempDir,
}

impl Certificates {
    pub fn create(scratch: &Path) -> Result<Self, Box<dyn Error>> {
        let dir = tempfile::Builder::new()
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(scratch)?;
        let [ca_path, cert_path, key_path] = FILES.map(|name| dir.path().join(name));
        let (mut authority, authority_key, key) = (
            CertificateParams::default(),
            KeyPair::generate()?,
            KeyPair::generate()?,
        );
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority
            .distinguished_name
            .push(DnType::CommonName, "tikv-pitr recovery");
        fs::write(&ca_path, authority.self_signed(&authority_key)?.pem())?;
        let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?
            .signed_by(&key, &Issuer::new(authority, authority_key))?;
        fs::write(&cert_path, certificate.pem())?;
        fs::write(&key_path, key.serialize_pem())?;
        Ok(Certificates {
            security: Security::load(TlsConfig {
                ca_path,
                cert_path,
                key_path,
                ..TlsConfig::default()
            })?,
            dir,
        })
    }

    /// Returns the parameters of a metadata URL.
    pub fn parameters(&self) -> Vec<(&'static str, String)> {
        FILES
            .map(|name| (name, self.dir.path().join(name).display().to_string()))
            .into()
    }
}
