//! Azure Blob Storage. An account keeps versions, or what was deleted softly, or both.

use std::sync::Arc;

use async_trait::async_trait;
use http::Method;
use object_store::CredentialProvider;
use object_store::azure::{AzureAuthorizer, AzureCredential};
use object_store::client::HttpRequest;
use serde::Deserialize;

use super::{Call, Listed, Retention, Service, StoredVersion, encode, encode_path, request};
use crate::cloud::temporary::system_time;

/// A container.
pub(in crate::cloud) struct AzureContainer {
    pub credentials: Arc<dyn CredentialProvider<Credential = AzureCredential>>,
    pub account: String,
    /// Of the account, without a slash at its end.
    pub endpoint: String,
    pub container: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Page {
    blobs: Blobs,
    next_marker: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Blobs {
    blob: Vec<Blob>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Blob {
    name: String,
    deleted: bool,
    /// Only where the account keeps versions.
    version_id: Option<String>,
    is_current_version: bool,
    properties: BlobProperties,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct BlobProperties {
    #[serde(rename = "Content-Length")]
    length: Option<u64>,
    #[serde(rename = "Last-Modified")]
    modified: String,
    #[serde(rename = "Content-MD5")]
    md5: String,
    #[serde(rename = "AccessTier")]
    tier: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Properties {
    delete_retention_policy: DeleteRetentionPolicy,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct DeleteRetentionPolicy {
    enabled: bool,
    days: Option<u32>,
}

impl AzureContainer {
    fn path(&self) -> String {
        format!("/{}", encode(&self.container))
    }
}

#[async_trait]
impl Service for AzureContainer {
    async fn sign(&self, call: &Call) -> object_store::Result<HttpRequest> {
        let credential = self.credentials.get_credential().await?;
        let mut call = call.clone();
        // The signature of a request does not count for the version that it copies.
        if let AzureCredential::SASToken(pairs) = &*credential {
            for (name, source) in &mut call.headers {
                if *name == COPY_SOURCE {
                    let pairs = pairs.iter();
                    source.extend(pairs.map(|(name, value)| format!("&{name}={}", encode(value))));
                }
            }
        }
        let mut asked = request(&call, &self.endpoint)?;
        AzureAuthorizer::new(&credential, &self.account).try_authorize(&mut asked)?;
        Ok(asked)
    }

    fn list(&self, prefix: &str) -> Call {
        let query = "restype=container&comp=list&include=deleted,versions&prefix=";
        Call::get(&self.path(), format!("{query}{}", encode(prefix)))
    }

    fn read_page(
        &self,
        call: &Call,
        text: &str,
        listed: &mut Listed,
    ) -> Result<Option<Call>, String> {
        // Answers begin with a byte order mark.
        let text = text.trim_start_matches('\u{feff}');
        let page: Page = quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
        for blob in page.blobs.blob {
            let modified = jiff::fmt::rfc2822::parse(&blob.properties.modified);
            let stored = StoredVersion {
                is_current: !blob.deleted && (blob.version_id.is_none() || blob.is_current_version),
                size: blob.properties.length,
                written: modified.ok().and_then(|time| system_time(time.timestamp())),
                digest: blob.properties.md5,
                is_archived: blob.properties.tier == "Archive",
            };
            listed.add(&blob.name, stored);
            let version = match blob.version_id {
                _ if blob.deleted => String::new(),
                Some(version) if !blob.is_current_version => version,
                _ => continue,
            };
            // They are times. What was deleted softly has to come back before it can be copied, so it comes last.
            let newest = listed.hidden.entry(blob.name).or_default();
            *newest = version.max(std::mem::take(newest));
        }
        let next = page.next_marker.filter(|marker| !marker.is_empty());
        Ok(next.map(|marker| call.at(format!("&marker={}", encode(&marker)))))
    }

    /// Never in the place of an object that exists.
    fn show(&self, object: &str, version: &str) -> Call {
        let path = format!("{}/{}", self.path(), encode_path(object));
        if version.is_empty() {
            return Call::new(Method::PUT, path, "comp=undelete".to_owned());
        }
        let source = format!("{}{path}?versionid={}", self.endpoint, encode(version));
        Call {
            headers: vec![(COPY_SOURCE, source), ("if-none-match", "*".to_owned())],
            ..Call::new(Method::PUT, path, String::new())
        }
    }

    fn rules(&self) -> Vec<Call> {
        vec![Call::get("/", "restype=service&comp=properties".to_owned())]
    }

    /// Whether there are versions is said by the management of the account alone.
    fn retention(
        &self,
        answers: &[Option<String>],
        _: &str,
        _: &[(String, String)],
    ) -> Result<Retention, String> {
        let [Some(text)] = answers else {
            return Ok(Retention::Unknown);
        };
        let text = text.trim_start_matches('\u{feff}');
        let properties: Properties =
            quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
        let policy = properties.delete_retention_policy;
        let days = policy.days.filter(|_| policy.enabled);
        Ok(days.map_or(Retention::Unknown, Retention::Days))
    }
}

/// The header that names what is copied.
const COPY_SOURCE: &str = "x-ms-copy-source";

#[cfg(test)]
mod tests {
    use object_store::StaticCredentialProvider;

    use super::super::Visibility;
    use super::*;

    fn container() -> AzureContainer {
        let pairs = vec![("sig".to_owned(), "a+b".to_owned())];
        AzureContainer {
            credentials: Arc::new(StaticCredentialProvider::new(AzureCredential::SASToken(
                pairs,
            ))),
            account: "account".to_owned(),
            endpoint: "https://account.blob.core.windows.net".to_owned(),
            container: "c".to_owned(),
        }
    }

    #[test]
    fn old_versions_and_softly_deleted_blobs_are_hidden() {
        let text = "\u{feff}<?xml version=\"1.0\" encoding=\"utf-8\"?><EnumerationResults><Prefix>v/</Prefix><Blobs>\
            <Blob><Name>v/a</Name><VersionId>2026-11-01T00:00:00.0000000Z</VersionId><Properties/></Blob>\
            <Blob><Name>v/a</Name><VersionId>2026-11-02T00:00:00.0000000Z</VersionId>\
            <IsCurrentVersion>true</IsCurrentVersion><Properties/></Blob>\
            <Blob><Name>v/b</Name><VersionId>2026-11-03T00:00:00.0000000Z</VersionId><Properties/></Blob>\
            <Blob><Name>v/c</Name><Deleted>true</Deleted><Properties/></Blob>\
            <Blob><Name>v/d</Name><Properties/></Blob></Blobs><NextMarker>m/1</NextMarker></EnumerationResults>";
        let (container, mut listed) = (container(), Listed::default());
        let first = container.list("v/");
        let next = container.read_page(&first, text, &mut listed).unwrap();
        assert_eq!(next, Some(first.at("&marker=m%2F1".to_owned())));
        let objects = listed.into_objects("v/").into_iter();
        let objects: Vec<_> = objects
            .map(|(name, object)| (name, object.visibility))
            .collect();
        let hidden = |version: &str| Visibility::Hidden {
            version: version.to_owned(),
        };
        let expected = [
            ("a", Visibility::Shown),
            ("b", hidden("2026-11-03T00:00:00.0000000Z")),
            ("c", hidden("")),
            ("d", Visibility::Shown),
        ];
        let expected = expected.map(|(name, state)| (name.to_owned(), state));
        assert_eq!(objects, expected);
    }

    #[tokio::test]
    async fn a_version_is_copied_inside_the_service_with_the_right_to_read_it() {
        let container = container();
        let copied = container.show("v/b", "2026");
        let request = container.sign(&copied).await.unwrap();
        assert_eq!(request.uri().path(), "/c/v/b");
        assert_eq!(
            request.headers()[COPY_SOURCE],
            "https://account.blob.core.windows.net/c/v/b?versionid=2026&sig=a%2Bb"
        );
        assert_eq!(request.headers()["if-none-match"], "*");
        assert_eq!(container.show("v/c", "").query, "comp=undelete");
    }

    #[test]
    fn the_account_says_how_long_it_keeps_what_was_deleted_softly() {
        let retention = |policy: &str| {
            let text = format!(
                "<StorageServiceProperties><DeleteRetentionPolicy>{policy}</DeleteRetentionPolicy>\
                 </StorageServiceProperties>"
            );
            container().retention(&[Some(text)], "", &[])
        };
        let on = "<Enabled>true</Enabled><Days>14</Days>";
        assert_eq!(retention(on), Ok(Retention::Days(14)));
        assert_eq!(
            retention("<Enabled>false</Enabled>"),
            Ok(Retention::Unknown)
        );
    }
}
