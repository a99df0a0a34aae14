//! The settings of a volume, and the URL of its bucket (juicedata/juicefs `pkg/meta/config.go`).

use std::collections::BTreeMap;
use std::fmt;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use serde::Deserialize;
use url::Url;

use crate::s3_address::S3Address;
use crate::slices::{Block, Layout};

/// Bytes before what is encrypted.
const NONCE: usize = 12;

/// The settings of a volume.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Setting {
    /// The name that it was formatted with.
    pub name: String,
    /// Chosen at random when it was formatted.
    #[serde(rename = "UUID")]
    pub uuid: String,
    /// For how long it keeps what was deleted or overwritten.
    pub trash_days: u64,
    storage: String,
    bucket: String,
    access_key: String,
    secret_key: String,
    session_token: String,
    /// KiB.
    block_size: u32,
    shards: u32,
    hash_prefix: bool,
    key_encrypted: bool,
    encrypt_algo: String,
    encrypt_key: String,
    compression: String,
    tiers: Option<BTreeMap<String, Tier>>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Tier {
    /// `key=value`, or empty.
    tag: String,
}

/// Omits the secrets.
impl fmt::Debug for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Setting");
        shown.field("name", &self.name).field("uuid", &self.uuid);
        shown.finish_non_exhaustive()
    }
}

impl Setting {
    /// Reads the value of [`crate::ranges::setting_key`].
    pub fn parse(value: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(value)
            .map_err(|error| format!("the settings of the volume cannot be read: {error}"))
    }

    /// Whether those who can read the metadata can read the bucket.
    pub fn holds_a_secret(&self) -> bool {
        !self.secret_key.is_empty() && !self.key_encrypted
    }

    /// Whether it names a storage for contents, as every volume that `juicefs format` has created does.
    pub fn has_bucket(&self) -> bool {
        !self.storage.is_empty()
    }

    /// Whether both name the same bucket.
    pub fn has_bucket_of(&self, other: &Setting) -> bool {
        (&self.storage, &self.bucket) == (&other.storage, &other.bucket)
    }

    /// How contents are divided into objects.
    pub fn layout(&self) -> Layout {
        Layout {
            block_bytes: self.block_size.saturating_mul(1024),
            has_hash_prefix: self.hash_prefix,
        }
    }

    /// The smallest size at which the object of a block can be complete.
    pub fn least_size(&self, block: Block) -> u64 {
        let is_compressed = !["", "none"].contains(&&*self.compression.to_lowercase());
        if is_compressed {
            return 1;
        }
        u64::from(block.bytes) + u64::from(!self.encrypt_key.is_empty())
    }

    /// The tags that its storage tiers give to objects: keys and values.
    pub fn tags(&self) -> Vec<(String, String)> {
        let tiers = self.tiers.iter().flat_map(BTreeMap::values);
        let tags = tiers.filter_map(|tier| tier.tag.split_once('='));
        tags.map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect()
    }

    /// The URL of the folder of the volume, with its credentials. `bucket`: where the bucket is, if not where the settings say.
    pub fn objects_url(&self, bucket: Option<&str>) -> Result<String, String> {
        if self.shards > 1 {
            return Err("its contents are spread over several buckets".to_owned());
        }
        bucket.map_or_else(|| self.url(), |url| Ok(self.below(url)))
    }

    /// The folder of the volume, in the form of our URLs.
    fn url(&self) -> Result<String, String> {
        match &*self.storage.to_lowercase() {
            "file" => Ok(self.below(&format!("local://{}", self.bucket))),
            "s3" => self.s3_url(false),
            "minio" => self.s3_url(true),
            "gs" => Ok(self.google_url()),
            "wasb" => self.azure_url(),
            other => Err(format!(
                "its contents are in an unsupported storage type, {other:?}"
            )),
        }
    }

    fn s3_url(&self, is_minio: bool) -> Result<String, String> {
        let place = S3Address::parse(&self.bucket, is_minio).ok_or_else(|| {
            format!(
                "the address of its bucket has an unsupported form: {}",
                self.bucket
            )
        })?;
        let mut found = Url::parse(&format!("s3://{}/{}", place.bucket, self.name))
            .map_err(|error| format!("its bucket: {error}"))?;
        let mut query = found.query_pairs_mut();
        query.extend_pairs(place.parameters);
        if let (false, Some(secret)) = (self.access_key.is_empty(), self.secret(&self.secret_key)) {
            query.append_pair("access-key", &self.access_key);
            query.append_pair("secret-access-key", &secret);
            if let Some(token) = self.secret(&self.session_token) {
                query.append_pair("session-token", &token);
            }
        }
        drop(query);
        Ok(found.into())
    }

    /// `gs://BUCKET` or `gs://BUCKET.REGION`. The keys are those of the process.
    fn google_url(&self) -> String {
        let place = match self.bucket.split_once("://") {
            Some((_, place)) => place,
            None => &self.bucket,
        };
        let bucket = place.split(['.', '/']).next().unwrap_or_default();
        self.below(&format!("gcs://{bucket}"))
    }

    /// `https://CONTAINER.SUFFIX`, where the suffix is that of the account: `core.windows.net`.
    fn azure_url(&self) -> Result<String, String> {
        let place = self.bucket.split_once("://");
        let (scheme, place) = place.unwrap_or(("https", &self.bucket));
        let host = place.split('/').next().unwrap_or_default();
        let (container, suffix) = host.split_once('.').unwrap_or((host, "core.windows.net"));
        let suffix = suffix.strip_prefix("blob.").unwrap_or(suffix);
        let mut url = Url::parse(&self.below(&format!("azure://{container}")))
            .map_err(|error| format!("its bucket: {error}"))?;
        let account = &self.access_key;
        let mut query = url.query_pairs_mut();
        query.append_pair("account-name", account);
        query.append_pair("endpoint", &format!("{scheme}://{account}.blob.{suffix}"));
        if let Some(key) = self.secret(&self.secret_key) {
            query.append_pair("account-key", &key);
        }
        drop(query);
        Ok(url.into())
    }

    /// The folder of the volume in this bucket.
    fn below(&self, url: &str) -> String {
        let (place, query) = url.split_once('?').unwrap_or((url, ""));
        let query = match query {
            "" => String::new(),
            query => format!("?{query}"),
        };
        format!("{}/{}{query}", place.trim_end_matches('/'), self.name)
    }

    /// A secret of the settings; `None` if there is none that can be read.
    fn secret(&self, text: &str) -> Option<String> {
        if text.is_empty() || text == "removed" {
            return None;
        }
        if !self.key_encrypted {
            return Some(text.to_owned());
        }
        if self.encrypt_algo.starts_with("sm4") {
            return None;
        }
        let mut bytes = BASE64_STANDARD.decode(text).ok()?;
        let nonce = Nonce::try_assume_unique_for_key(bytes.get(..NONCE)?).ok()?;
        let key = UnboundKey::new(&AES_128_GCM, &Md5::digest(&self.uuid)).ok()?;
        let sealed = bytes.get_mut(NONCE..)?;
        let plain = LessSafeKey::new(key).open_in_place(nonce, Aad::empty(), sealed);
        String::from_utf8(plain.ok()?.to_vec()).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(storage: &str, bucket: &str) -> String {
        let format = Setting {
            name: "vol".to_owned(),
            storage: storage.to_owned(),
            bucket: bucket.to_owned(),
            ..Setting::default()
        };
        format.url().unwrap_or_else(|why| why)
    }

    #[test]
    fn addresses_of_buckets_have_the_forms_that_juicefs_knows() {
        for (bucket, expected) in [
            (
                "https://b.s3.eu-west-1.amazonaws.com",
                "s3://b/vol?region=eu-west-1",
            ),
            ("https://b.s3.amazonaws.com", "s3://b/vol?"),
            (
                "http://127.0.0.1:9000/b",
                "s3://b/vol?endpoint=http%3A%2F%2F127.0.0.1%3A9000&force-path-style=true",
            ),
            (
                "https://b.example.com",
                "s3://b/vol?endpoint=https%3A%2F%2Fexample.com&force-path-style=true",
            ),
            ("b", "s3://b/vol?"),
            (
                "my.b.s3-eu-west-1.amazonaws.com",
                "s3://my.b/vol?region=eu-west-1",
            ),
            (
                "https://b.s3.dualstack.eu-west-1.amazonaws.com",
                "s3://b/vol?region=eu-west-1",
            ),
            (
                "https://s3.cn-north-1.amazonaws.com.cn/b",
                "s3://b/vol?region=cn-north-1",
            ),
            (
                "http://host/b/team",
                "s3://b/vol?endpoint=http%3A%2F%2Fhost&force-path-style=true",
            ),
            (
                "http://host/minio/b",
                "s3://minio/vol?endpoint=http%3A%2F%2Fhost&force-path-style=true",
            ),
        ] {
            assert_eq!(url("s3", bucket), expected);
        }
        assert_eq!(
            url("MinIO", "host:9000/minio/b?region=r"),
            "s3://b/vol?endpoint=http%3A%2F%2Fhost%3A9000&force-path-style=true&region=r"
        );
        for bucket in ["b", "gs://b", "gs://b.europe-west1/"] {
            assert_eq!(url("gs", bucket), "gcs://b/vol");
        }
        let format = Setting {
            name: "vol".to_owned(),
            storage: "wasb".to_owned(),
            bucket: "https://c.core.windows.net".to_owned(),
            access_key: "me".to_owned(),
            secret_key: "k+/=".to_owned(),
            ..Setting::default()
        };
        assert_eq!(
            format.url().unwrap(),
            "azure://c/vol?account-name=me&endpoint=https%3A%2F%2Fme.blob.core.windows.net&account-key=k%2B%2F%3D"
        );
    }

    #[test]
    fn secrets_are_read_as_juicefs_encrypts_them() {
        let mut format = Setting {
            uuid: "6ff0b4a2-6a34-4dc0-a3e6-b93cf8d6b2a8".to_owned(),
            key_encrypted: true,
            ..Setting::default()
        };
        let key = UnboundKey::new(&AES_128_GCM, &Md5::digest(&format.uuid)).unwrap();
        let mut sealed = b"a secret".to_vec();
        let nonce = Nonce::assume_unique_for_key([7; NONCE]);
        let seal = LessSafeKey::new(key);
        seal.seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed)
            .unwrap();
        let text = BASE64_STANDARD.encode([&[7; NONCE][..], &sealed].concat());
        assert_eq!(format.secret(&text).as_deref(), Some("a secret"));
        format.uuid = "another".to_owned();
        assert_eq!(format.secret(&text), None);
        assert_eq!(format.secret("removed"), None);
    }
}
