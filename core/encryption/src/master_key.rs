//! Master keys: their URLs as BR takes them, and their wrapping keys. Source: pingcap/tidb `br/pkg/task/encryption.go`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pitr_env::{SystemClock, back_off, secret_file};
use pitr_format::Class;
use pitr_proto::encryptionpb::master_key::Backend;
use pitr_proto::encryptionpb::{
    self, AwsKms, EncryptedContent, GcpKms, MasterKeyFile, MasterKeyKms,
};
use pitr_storage::cloud::{CloudAccess, Kms, KmsError};

use crate::KeyError;
use crate::keys::{read_hex, read_own_hex};
use crate::rings::wrong_key;
use crate::wrapping_key::{KEY_LEN, KmsOrigin, WrappingKey, random};

const FORMS: &str = "`local:///FILE`, `aws-kms:///KEY_ID?REGION=REGION` or \
                     `gcp-kms:///projects/PROJECT/locations/LOCATION/keyRings/RING/cryptoKeys/KEY`";
const KMS_ATTEMPTS: u32 = 4;

/// Names a master key. It is displayed without credentials.
#[derive(Clone, PartialEq)]
pub struct MasterKey(Backend);

impl Eq for MasterKey {}

impl fmt::Display for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Backend::File(file) => write!(f, "local://{}", file.path),
            Backend::Kms(kms) if is_aws(kms) => {
                write!(f, "aws-kms:///{}?REGION={}", kms.key_id, kms.region)
            }
            Backend::Kms(kms) => write!(f, "{}-kms:///{}", kms.vendor, kms.key_id),
            Backend::Plaintext(_) => f.write_str("plaintext"),
        }
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl MasterKey {
    /// Reads a URL, and nothing else yet. Errors do not repeat it: it may be a key that was pasted in its place.
    pub fn parse(url: &str) -> Result<Self, KeyError> {
        let invalid = |what: &str| KeyError::Wrong(format!("invalid master key: {what}"));
        let (scheme, rest) = url
            .trim()
            .split_once("://")
            .ok_or_else(|| invalid(&format!("use {FORMS}")))?;
        if scheme == "local" {
            return MasterKey::of_file(Path::new(rest));
        }
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let pairs = query
            .split('&')
            .filter(|pair| !pair.is_empty())
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let mut parameters: BTreeMap<_, _> = pairs
            .map(|(name, value)| (name.to_ascii_uppercase(), decode(value)))
            .collect();
        let mut take = |name| parameters.remove(name).unwrap_or_default();
        let mut kms = MasterKeyKms {
            key_id: decode(path.trim_matches('/')),
            endpoint: take("ENDPOINT"),
            ..MasterKeyKms::default()
        };
        let known = match scheme {
            "aws-kms" => {
                let (access_key, secret_access_key) =
                    (take("AWS_ACCESS_KEY_ID"), take("AWS_SECRET_ACCESS_KEY"));
                (kms.vendor, kms.region) = ("aws".to_owned(), take("REGION"));
                if kms.key_id.is_empty() || kms.region.is_empty() {
                    return Err(invalid(
                        "a key of AWS KMS has the form `aws-kms:///KEY_ID?REGION=REGION`",
                    ));
                }
                if access_key.is_empty() != secret_access_key.is_empty() {
                    return Err(invalid(
                        "specify both `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, or neither",
                    ));
                }
                kms.aws_kms = (!access_key.is_empty()).then_some(AwsKms {
                    access_key,
                    secret_access_key,
                });
                "REGION, ENDPOINT, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
            }
            "gcp-kms" => {
                let parts: Vec<_> = kms.key_id.split('/').collect();
                if !matches!(
                    parts[..],
                    [
                        "projects",
                        _,
                        "locations",
                        _,
                        "keyRings",
                        _,
                        "cryptoKeys",
                        _
                    ]
                ) {
                    return Err(invalid(&format!("use {FORMS}")));
                }
                (kms.vendor, kms.gcp_kms) = (
                    "gcp".to_owned(),
                    Some(GcpKms {
                        credential: take("CREDENTIALS"),
                    }),
                );
                "CREDENTIALS and ENDPOINT"
            }
            _ => return Err(invalid(&format!("this kind is not supported; use {FORMS}"))),
        };
        if !parameters.is_empty() {
            return Err(invalid(&format!(
                "the parameters of `{scheme}` are {known}"
            )));
        }
        Ok(MasterKey(Backend::Kms(kms)))
    }

    /// The key in a file. The path becomes absolute, because other processes read it from the task.
    pub(crate) fn of_file(path: &Path) -> Result<Self, KeyError> {
        let path =
            std::path::absolute(path).map_err(|error| KeyError::unusable(path.display(), error))?;
        Ok(MasterKey(Backend::File(MasterKeyFile {
            path: path.display().to_string(),
        })))
    }

    /// The key that a task or a request names.
    pub fn of(config: &encryptionpb::MasterKey) -> Self {
        MasterKey(
            config
                .backend
                .clone()
                .unwrap_or(Backend::Plaintext(Default::default())),
        )
    }

    /// The key as tasks name it.
    pub fn config(&self) -> encryptionpb::MasterKey {
        encryptionpb::MasterKey {
            backend: Some(self.0.clone()),
        }
    }

    /// Its file, unless it is in a KMS.
    pub fn file(&self) -> Option<&Path> {
        match &self.0 {
            Backend::File(file) => Some(Path::new(&file.path)),
            _ => None,
        }
    }

    /// Whether both have the same URL apart from credentials, or are files with the same key.
    pub fn is_same_key(&self, other: &MasterKey) -> bool {
        let content = |key: &MasterKey| read_hex(key.file()?).ok();
        self.to_string() == other.to_string()
            || content(self).is_some_and(|bytes| Some(bytes) == content(other))
    }

    /// Fails if the key is in a file that cannot be used. A KMS is not asked. A key in a pipe is usable only after this call.
    pub fn check_file(&self) -> Result<(), KeyError> {
        self.file().map_or(Ok(()), |file| {
            self.wrapping_key(&read_own_hex(file)?, None).map(drop)
        })
    }

    /// Fails if TiKV would refuse the file, which it accepts in one form only.
    pub fn check_file_for_tikv(&self) -> Result<(), KeyError> {
        let Some(file) = self.file() else {
            return Ok(());
        };
        let expected = format!("{}\n", hex::encode(self.read(file)?.bytes));
        if !secret_file::is_shareable(file) {
            return Err(KeyError::unusable(
                self,
                "TiKV cannot read a pipe or the standard input of this process; store the key in a regular file at the same path on every TiKV host",
            ));
        }
        let found = std::fs::read(file).map_err(|error| KeyError::unusable(self, error))?;
        if found.eq_ignore_ascii_case(expected.as_bytes()) {
            return Ok(());
        }
        Err(KeyError::unusable(
            self,
            "TiKV accepts only 64 hex digits followed by one line feed, without a carriage return or a byte order mark",
        ))
    }

    /// A wrapping key for new data.
    pub(crate) async fn new_wrapping_key(
        &self,
        clouds: &CloudAccess,
    ) -> Result<WrappingKey, KeyError> {
        let kms = match &self.0 {
            Backend::Kms(kms) => kms,
            Backend::File(file) => return self.read(Path::new(&file.path)),
            Backend::Plaintext(_) => return Err(KeyError::unusable(self, "it encrypts nothing")),
        };
        let (client, proposed) = (self.connect(kms, clouds)?, random()?);
        let (bytes, ciphertext) = self.retry(|| client.generate_key(proposed)).await?;
        // Nothing may be encrypted with a key that the same credentials cannot get back.
        let (decrypted, arn) = self
            .retry(|| client.decrypt_and_identify(&ciphertext))
            .await?;
        if decrypted != bytes {
            return Err(KeyError::unusable(
                self,
                "the KMS decrypts a new key to a different one",
            ));
        }
        self.wrapping_key(
            &bytes,
            Some(KmsOrigin {
                vendor: vendor_of(kms),
                ciphertext: ciphertext.into(),
                arn,
            }),
        )
    }

    /// Whether it is an alias of AWS KMS, which can be moved to another key.
    pub(crate) fn is_alias(&self) -> bool {
        matches!(&self.0, Backend::Kms(kms) if is_aws(kms) && (kms.key_id.starts_with("alias/") || kms.key_id.contains(":alias/")))
    }

    /// Another key of the same KMS, with the same endpoint and credentials.
    pub(crate) fn with_key_id(&self, key_id: &str) -> MasterKey {
        let mut backend = self.0.clone();
        if let Backend::Kms(kms) = &mut backend {
            key_id.clone_into(&mut kms.key_id);
        }
        MasterKey(backend)
    }

    /// The wrapping key that may open `content`; `None` if another kind of master key wrapped it. An alias may have moved since, and TiKV
    /// records no ARN, so the KMS is then left to find the key.
    pub(crate) async fn wrapping_key_of(
        &self,
        content: &EncryptedContent,
        clouds: &CloudAccess,
    ) -> Result<Option<WrappingKey>, KeyError> {
        match self.own_wrapping_key_of(content, clouds).await {
            Err(refusal) if self.is_alias() && refusal.class() != Class::Retry => {
                let found = self
                    .with_key_id("")
                    .own_wrapping_key_of(content, clouds)
                    .await;
                found.map_err(|error| wrong_key(refusal.to_string(), vec![error]))
            }
            result => result,
        }
    }

    /// Like [`MasterKey::wrapping_key_of`], but an alias stands only for its current key.
    pub(crate) async fn own_wrapping_key_of(
        &self,
        content: &EncryptedContent,
        clouds: &CloudAccess,
    ) -> Result<Option<WrappingKey>, KeyError> {
        match (&self.0, KmsOrigin::of(content)) {
            (Backend::File(file), None) => self.read(Path::new(&file.path)).map(Some),
            (Backend::Kms(kms), Some(origin)) if origin.vendor == vendor_of(kms) => {
                let client = self.connect(kms, clouds)?;
                let (bytes, arn) = self
                    .retry(|| client.decrypt_and_identify(&origin.ciphertext))
                    .await?;
                self.wrapping_key(&bytes, Some(KmsOrigin { arn, ..origin }))
                    .map(Some)
            }
            _ => Ok(None),
        }
    }

    fn read(&self, file: &Path) -> Result<WrappingKey, KeyError> {
        self.wrapping_key(&read_hex(file)?, None)
    }

    fn wrapping_key(
        &self,
        bytes: &[u8],
        origin: Option<KmsOrigin>,
    ) -> Result<WrappingKey, KeyError> {
        let wrong_length = |_| {
            KeyError::unusable(
                self,
                format!(
                    "a master key must have {KEY_LEN} bytes, but this one has {}",
                    bytes.len()
                ),
            )
        };
        Ok(WrappingKey {
            bytes: bytes.try_into().map_err(wrong_length)?,
            origin,
        })
    }

    fn connect(&self, kms: &MasterKeyKms, clouds: &CloudAccess) -> Result<Kms, KeyError> {
        Kms::open(kms, clouds).map_err(|error| self.failed(&error))
    }

    async fn retry<T, F: Future<Output = Result<T, KmsError>>>(
        &self,
        call: impl Fn() -> F,
    ) -> Result<T, KeyError> {
        let mut attempt = 0;
        loop {
            match call().await {
                Err(error) if error.class == Class::Retry && attempt + 1 < KMS_ATTEMPTS => {
                    back_off(&SystemClock::new(), attempt).await
                }
                answer => return answer.map_err(|error| self.failed(&error)),
            }
            attempt += 1;
        }
    }

    fn failed(&self, error: &KmsError) -> KeyError {
        if error.class != Class::Retry && !error.is_other_key() {
            return KeyError::unavailable(self, error);
        }
        KeyError::Unusable {
            name: self.to_string(),
            what: error.to_string(),
            class: error.class,
        }
    }
}

fn is_aws(kms: &MasterKeyKms) -> bool {
    matches!(kms.vendor.as_str(), "" | "aws")
}

/// The vendor as TiKV and BR record it in a wrapped key.
fn vendor_of(kms: &MasterKeyKms) -> Bytes {
    Bytes::from_static(if is_aws(kms) { b"AWS" } else { b"gcp" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_urls_of_br_are_read_and_displayed_without_credentials() {
        let aws = MasterKey::parse("aws-kms:///alias/backup?REGION=eu-west-1&AWS_ACCESS_KEY_ID=id&AWS_SECRET_ACCESS_KEY=se+cret%2F").unwrap();
        assert_eq!(
            format!("{aws:?}"),
            "aws-kms:///alias/backup?REGION=eu-west-1"
        );
        let Backend::Kms(kms) = aws.0 else { panic!() };
        assert_eq!(kms.aws_kms.unwrap().secret_access_key, "se+cret/");
        let google = "gcp-kms:///projects/p/locations/l/keyRings/r/cryptoKeys/k";
        assert_eq!(
            MasterKey::parse(&format!("{google}/?CREDENTIALS=/a.json"))
                .unwrap()
                .to_string(),
            google
        );
    }

    #[test]
    fn an_invalid_url_is_not_repeated() {
        for url in [
            "5ec2e7",
            "aws-kms:///k?AWS_SECRET_ACCESS_KEY=5ec2e7",
            "aws-kms:///k?REGION=r&5ec2e7",
            "azure-kms:///k?S=5ec2e7",
            "gcp-kms:///5ec2e7",
        ] {
            let error = MasterKey::parse(url).unwrap_err().to_string();
            assert!(!error.to_lowercase().contains("5ec2e7"), "{error}");
        }
    }

    #[test]
    fn a_file_as_people_save_it_is_read_here_and_refused_for_tikv() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = MasterKey::of_file(file.path()).unwrap();
        for (end, suits_tikv) in [("\n", true), ("", false), ("\r\n", false)] {
            std::fs::write(file.path(), "0F".repeat(32) + end).unwrap();
            key.check_file().unwrap();
            assert_eq!(key.check_file_for_tikv().is_ok(), suits_tikv);
        }
        std::fs::write(file.path(), "0f".repeat(16)).unwrap();
        assert!(
            key.check_file()
                .unwrap_err()
                .to_string()
                .contains("32 bytes")
        );
        std::fs::write(file.path(), "secret").unwrap();
        assert!(!key.check_file().unwrap_err().to_string().contains("secret"));
    }
}
