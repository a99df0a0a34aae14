//! Opens the bucket of a JuiceFS volume, as its settings name it. Its keys come from there too, or else from where this process has those
//! of other storages.

use std::collections::BTreeMap;

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use pitr_storage::cloud::{CloudAccess, ObjectHistory, Retention, Visibility};
use pitr_storage::{Location, SharedStorage};
use serde::Deserialize;
use url::Url;

use super::blocks::Layout;
use crate::codes::Code;
use crate::failure::Failure;

/// Bytes before what is encrypted.
const NONCE: usize = 12;

/// The settings of a volume. It has secrets, so it is never printed.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Format {
    name: String,
    #[serde(rename = "UUID")]
    uuid: String,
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
}

/// The objects of a volume.
pub struct Bucket {
    storage: SharedStorage,
    /// `None` for a directory, which keeps nothing of what is deleted.
    history: Option<ObjectHistory>,
    /// How contents are divided into objects.
    pub layout: Layout,
}

impl Bucket {
    /// `setting`: the value of the key `setting` of the volume. `url`: where the bucket is, if not where the settings say.
    pub fn open(setting: &[u8], url: Option<&str>, clouds: &CloudAccess) -> Result<Self, Failure> {
        let format = Format::parse(setting)?;
        let place = format.place(url)?;
        Ok(Bucket {
            storage: clouds.open_existing(&place)?,
            history: history_of(&place, clouds)?,
            layout: Layout {
                block_bytes: format.block_size.saturating_mul(1024),
                has_hash_prefix: format.hash_prefix,
            },
        })
    }

    /// Where it is, without secrets.
    pub fn uri(&self) -> String {
        self.storage.uri()
    }

    /// For how long it keeps what is deleted from now on.
    pub async fn retention(&self) -> Result<Retention, Failure> {
        retention_of(self.history.as_ref()).await
    }

    /// Shows an object again, from the version that a listing named.
    pub async fn show(&self, path: &str, version: &str) -> Result<(), Failure> {
        match &self.history {
            Some(history) => Ok(history.show(path, version).await?),
            None => Ok(()),
        }
    }

    /// The objects in a folder, by their names in it.
    pub async fn list(&self, folder: &str) -> Result<BTreeMap<String, Visibility>, Failure> {
        let objects = match &self.history {
            Some(history) => history.list(folder).await?,
            None => {
                let listed = self.storage.list(folder).await?.into_iter();
                listed
                    .map(|object| (object.path, Visibility::Shown))
                    .collect()
            }
        };
        let in_folder = |(path, visibility): (String, Visibility)| {
            Some((path.strip_prefix(folder)?.to_owned(), visibility))
        };
        Ok(objects.into_iter().filter_map(in_folder).collect())
    }

    /// Its objects that can be read now.
    pub fn storage(&self) -> &SharedStorage {
        &self.storage
    }
}

/// For how long the bucket of a volume with these settings keeps what is deleted from now on. A directory need not be on this machine.
pub async fn retention(setting: &[u8], clouds: &CloudAccess) -> Result<Retention, Failure> {
    let place = Format::parse(setting)?.place(None)?;
    retention_of(history_of(&place, clouds)?.as_ref()).await
}

fn history_of(place: &Location, clouds: &CloudAccess) -> Result<Option<ObjectHistory>, Failure> {
    Ok(match place {
        Location::Cloud(cloud) => Some(cloud.history(clouds)?),
        _ => None,
    })
}

async fn retention_of(history: Option<&ObjectHistory>) -> Result<Retention, Failure> {
    match history {
        Some(history) => Ok(history.retention().await?),
        None => Ok(Retention::Nothing),
    }
}

impl Format {
    fn parse(setting: &[u8]) -> Result<Self, Failure> {
        serde_json::from_slice(setting).map_err(|error| {
            unknown(format!(
                "the settings of the volume cannot be read: {error}"
            ))
        })
    }

    /// Where the objects are. `url`: the bucket, if it is not the one of the settings.
    fn place(&self, url: Option<&str>) -> Result<Location, Failure> {
        if self.shards > 0 {
            return Err(unknown(
                "its contents are spread over several buckets".to_owned(),
            ));
        }
        let url = match url {
            Some(url) => self.below(url),
            None => self.url()?,
        };
        Ok(Location::parse(&url)?)
    }

    /// The folder of the volume, in the form of our URLs.
    fn url(&self) -> Result<String, Failure> {
        match &*self.storage {
            "file" => Ok(self.below(&format!("local://{}", self.bucket))),
            "s3" | "minio" => self.s3_url(),
            "gs" => Ok(self.google_url()),
            "wasb" => self.azure_url(),
            other => Err(unknown(format!(
                "its contents are in a storage of the kind {other:?}"
            ))),
        }
    }

    fn s3_url(&self) -> Result<String, Failure> {
        let text = if self.bucket.contains("://") {
            self.bucket.clone()
        } else {
            format!("http://{}", self.bucket)
        };
        let url = Url::parse(&text).map_err(|error| unknown(format!("its bucket: {error}")))?;
        let place = S3Place::of(&url)
            .ok_or_else(|| unknown(format!("its bucket has an address of another form: {url}")))?;
        let mut found = Url::parse(&format!("s3://{}/{}", place.bucket, self.name))
            .map_err(|error| unknown(format!("its bucket: {error}")))?;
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
    fn azure_url(&self) -> Result<String, Failure> {
        let place = self.bucket.split_once("://");
        let (scheme, place) = place.unwrap_or(("https", &self.bucket));
        let host = place.split('/').next().unwrap_or_default();
        let (container, suffix) = host.split_once('.').unwrap_or((host, "core.windows.net"));
        let suffix = suffix.strip_prefix("blob.").unwrap_or(suffix);
        let mut url = Url::parse(&self.below(&format!("azure://{container}")))
            .map_err(|error| unknown(format!("its bucket: {error}")))?;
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

/// A bucket in S3, as JuiceFS takes its address: `https://BUCKET.s3.REGION.amazonaws.com`, or `https://HOST/BUCKET`.
struct S3Place {
    bucket: String,
    parameters: Vec<(&'static str, String)>,
}

impl S3Place {
    fn of(url: &Url) -> Option<Self> {
        let host = url.host_str()?;
        let port = url.port().map_or(String::new(), |port| format!(":{port}"));
        let scheme = url.scheme();
        let in_path = url.path().trim_matches('/');
        if !in_path.is_empty() {
            return Some(S3Place {
                bucket: in_path.to_owned(),
                parameters: vec![
                    ("endpoint", format!("{scheme}://{host}{port}")),
                    ("force-path-style", "true".to_owned()),
                ],
            });
        }
        let (bucket, host) = host.split_once('.')?;
        let region = host
            .strip_prefix("s3.")
            .or_else(|| host.strip_prefix("s3-"))
            .and_then(|rest| rest.strip_suffix("amazonaws.com"));
        let parameters = match region.map(|region| region.trim_end_matches('.')) {
            Some("") => Vec::new(),
            Some(region) => vec![("region", region.to_owned())],
            None => vec![
                ("endpoint", format!("{scheme}://{host}{port}")),
                ("force-path-style", "false".to_owned()),
            ],
        };
        Some(S3Place {
            bucket: bucket.to_owned(),
            parameters,
        })
    }
}

fn unknown(why: String) -> Failure {
    Failure::new(Code::UnknownBucket, why).action(
        "say where the bucket is, with `--bucket` and a URL as for an archive: `s3://BUCKET?endpoint=…`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(storage: &str, bucket: &str) -> String {
        let format = Format {
            name: "vol".to_owned(),
            storage: storage.to_owned(),
            bucket: bucket.to_owned(),
            ..Format::default()
        };
        format.url().unwrap_or_else(|failure| failure.what)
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
                "s3://b/vol?endpoint=https%3A%2F%2Fexample.com&force-path-style=false",
            ),
        ] {
            assert_eq!(url("s3", bucket), expected);
        }
        for bucket in ["b", "gs://b", "gs://b.europe-west1/"] {
            assert_eq!(url("gs", bucket), "gcs://b/vol");
        }
        let format = Format {
            name: "vol".to_owned(),
            storage: "wasb".to_owned(),
            bucket: "https://c.core.windows.net".to_owned(),
            access_key: "me".to_owned(),
            secret_key: "k+/=".to_owned(),
            ..Format::default()
        };
        assert_eq!(
            format.url().unwrap(),
            "azure://c/vol?account-name=me&endpoint=https%3A%2F%2Fme.blob.core.windows.net&account-key=k%2B%2F%3D"
        );
    }

    #[test]
    fn secrets_are_read_as_juicefs_encrypts_them() {
        let mut format = Format {
            uuid: "6ff0b4a2-6a34-4dc0-a3e6-b93cf8d6b2a8".to_owned(),
            key_encrypted: true,
            ..Format::default()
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
