//! The flags with which a command opens an archive. None of them contains a secret.

use pitr_buckets::StorageUrl;
use pitr_buckets::storage::quoted;
use pitr_format::redact::is_public_option;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::stream_backup_task_security_config::Encryption;
use pitr_proto::backup::{StorageBackend, StreamBackupTaskInfo};
use pitr_proto::encryptionpb::{MasterKey, master_key};
use pitr_storage::Location;
use pitr_storage::cloud::has_credentials;
use url::form_urlencoded::{byte_serialize, parse};

const KEY_FLAGS: [&str; 4] = [
    "master-key",
    "master-key-crypter-method",
    "log.crypter.method",
    "log.crypter.key-file",
];

#[derive(Clone, Debug)]
pub(super) struct ArchiveFlags {
    /// The name of the archive in messages, which lacks options such as the region.
    pub uri: String,
    /// The value of `-s`.
    pub url: String,
    /// The keys that its task names.
    pub keys: String,
    /// Whether the stores depend on the credentials in the task.
    pub sends_credentials: bool,
}

impl ArchiveFlags {
    pub fn of_url(url: &StorageUrl) -> Option<Self> {
        Some(ArchiveFlags {
            uri: url.location().ok()?.uri(),
            url: without_secrets(url.with_credentials()),
            keys: String::new(),
            sends_credentials: false,
        })
    }

    pub fn of_task(info: &StreamBackupTaskInfo) -> Option<Self> {
        let storage = info.storage.as_ref()?;
        let uri = Location::from_backend(storage).ok()?.uri();
        let encryption = info
            .security_config
            .as_ref()
            .and_then(|config| config.encryption.as_ref());
        Some(ArchiveFlags {
            url: with_options(&uri, &options_of(storage)),
            uri,
            keys: encryption.map(keys_of_task).unwrap_or_default(),
            sends_credentials: has_credentials(storage),
        })
    }
}

/// The flags of the running command that name encryption keys. `value` returns the value of a long flag.
pub(super) fn key_flags(value: &impl Fn(&str) -> Option<String>) -> String {
    let given = KEY_FLAGS.into_iter().filter_map(|flag| {
        let values: Vec<_> = value(flag)?.split(',').map(without_secrets).collect();
        Some(format!("--{flag} {}", quoted(&values.join(","))))
    });
    given.collect::<Vec<_>>().join(" ")
}

fn without_secrets(url: &str) -> String {
    if !url.contains("://") || url.starts_with("local://") || url.starts_with("file://") {
        return url.to_owned();
    }
    let url = url.split('#').next().unwrap_or_default();
    let (place, query) = url.split_once('?').unwrap_or((url, ""));
    let is_public = |option: &&str| {
        let decoded = parse(option.as_bytes()).next();
        decoded.is_some_and(|(name, value)| is_public_option(&name, &value))
    };
    let options: Vec<_> = query.split('&').filter(is_public).collect();
    if options.is_empty() {
        return place.to_owned();
    }
    format!("{place}?{}", options.join("&"))
}

/// The options that the name of a storage lacks.
fn options_of(storage: &StorageBackend) -> Vec<(&'static str, &str)> {
    match &storage.backend {
        Some(Backend::S3(s3)) => vec![
            ("region", &s3.region),
            ("provider", &s3.provider),
            (
                "force-path-style",
                if s3.force_path_style { "" } else { "false" },
            ),
            ("role-arn", &s3.role_arn),
            ("external-id", &s3.external_id),
            ("sse", &s3.sse),
            ("sse-kms-key-id", &s3.sse_kms_key_id),
            ("storage-class", &s3.storage_class),
            ("acl", &s3.acl),
            // Amazon gets this option anyway.
            (
                "object-lock-enabled",
                if s3.object_lock_enabled && !s3.endpoint.is_empty() {
                    "true"
                } else {
                    ""
                },
            ),
        ],
        Some(Backend::Gcs(gcs)) => vec![("storage-class", &gcs.storage_class)],
        Some(Backend::AzureBlobStorage(azure)) => vec![
            ("account-name", &azure.account_name),
            ("access-tier", &azure.storage_class),
        ],
        _ => Vec::new(),
    }
}

fn with_options(url: &str, options: &[(&str, &str)]) -> String {
    let mut url = url.to_owned();
    for (name, value) in options.iter().filter(|(_, value)| !value.is_empty()) {
        let separator = if url.contains('?') { '&' } else { '?' };
        let value: String = byte_serialize(value.as_bytes()).collect();
        url = format!("{url}{separator}{name}={value}");
    }
    url
}

fn keys_of_task(encryption: &Encryption) -> String {
    match encryption {
        Encryption::MasterKeyConfig(config) if !config.master_keys.is_empty() => {
            let urls: Vec<_> = config.master_keys.iter().filter_map(url_of_key).collect();
            format!("--master-key {}", quoted(&urls.join(",")))
        }
        Encryption::PlaintextDataKey(key) if !key.cipher_key.is_empty() => {
            let bits = key.cipher_key.len() * 8;
            format!("--log.crypter.method aes{bits}-ctr --log.crypter.key-file KEY_FILE")
        }
        _ => String::new(),
    }
}

fn url_of_key(key: &MasterKey) -> Option<String> {
    match key.backend.as_ref()? {
        master_key::Backend::File(file) => Some(format!("local://{}", file.path)),
        master_key::Backend::Kms(kms) => {
            let is_google = kms.vendor.starts_with("gcp");
            let scheme = if is_google { "gcp-kms" } else { "aws-kms" };
            let region = if is_google { "" } else { &kms.region };
            let options = [("REGION", region), ("ENDPOINT", &kms.endpoint)];
            let url = with_options(&format!("{scheme}:///{}", kms.key_id), &options);
            Some(without_secrets(&url))
        }
        master_key::Backend::Plaintext(_) => None,
    }
}
