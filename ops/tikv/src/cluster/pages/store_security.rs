//! The `[security]` section of a store's configuration, from `/config` at its status address.

use pitr_cluster::tls::Security;
use serde::Deserialize;

/// The settings that tikv-pitr must not undercut.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct StoreSecurity {
    /// The common names of the clients that the store admits; all if it is empty.
    pub cert_allowed_cn: Vec<String>,
    encryption: Encryption,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Encryption {
    data_encryption_method: Option<String>,
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    security: StoreSecurity,
}

impl StoreSecurity {
    /// Asks the store at a status address.
    pub async fn read(security: &Security, status_address: &str) -> Result<Self, String> {
        let page = super::get(security, status_address, "/config").await?;
        let page: Page = serde_json::from_slice(&page)
            .map_err(|error| format!("the response is not a TiKV configuration: {error}"))?;
        Ok(page.security)
    }

    /// Returns whether the store encrypts its data on disk.
    pub fn encrypts_at_rest(&self) -> bool {
        let method = self.encryption.data_encryption_method.as_deref();
        method.is_some_and(|method| method != "plaintext")
    }
}
