//! Amazon S3 and what speaks its protocol. A deletion in a bucket with versions adds a delete marker, which hides the object.

use async_trait::async_trait;
use http::Method;
use object_store::aws::{AmazonS3, AwsAuthorizer};
use object_store::client::HttpRequest;
use object_store::path::Path;
use object_store::signer::Signer as _;
use serde::Deserialize;

use super::{
    Call, FIRST_PAUSE, Listed, Retention, Service, StoredVersion, applies, encode, encode_path,
    parse_time, request,
};

/// A bucket.
pub(in crate::cloud) struct S3Bucket {
    pub store: AmazonS3,
    pub region: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Page {
    is_truncated: bool,
    next_key_marker: Option<String>,
    next_version_id_marker: Option<String>,
    version: Vec<Version>,
    delete_marker: Vec<Version>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Version {
    key: String,
    version_id: String,
    is_latest: bool,
    size: Option<u64>,
    last_modified: String,
    e_tag: String,
    storage_class: String,
    restore_status: Option<RestoreStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct RestoreStatus {
    /// Set while a retrieved copy can be read.
    restore_expiry_date: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct VersioningConfiguration {
    status: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LifecycleConfiguration {
    #[serde(rename = "Rule")]
    rules: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Rule {
    status: String,
    /// Where rules of the first form have it.
    prefix: Option<String>,
    filter: Option<Filter>,
    noncurrent_version_expiration: Option<Expiration>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Filter {
    prefix: Option<String>,
    and: Option<Box<Filter>>,
    tag: Vec<Tag>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Tag {
    key: String,
    value: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Expiration {
    noncurrent_days: Option<u32>,
}

impl Filter {
    fn prefix(&self) -> &str {
        let inner = self.and.as_ref().and_then(|and| and.prefix.as_deref());
        self.prefix.as_deref().or(inner).unwrap_or_default()
    }

    /// Whether objects with these tags can have all those of the filter.
    fn accepts(&self, tags: &[(String, String)]) -> bool {
        let is_among = |tag: &Tag| {
            tag.key.is_empty()
                || tags
                    .iter()
                    .any(|(key, value)| (key, value) == (&tag.key, &tag.value))
        };
        self.tag.iter().all(is_among) && self.and.as_ref().is_none_or(|and| and.accepts(tags))
    }
}

impl Rule {
    /// Days after which it removes hidden objects whose names begin so.
    fn days(&self, prefix: &str, tags: &[(String, String)]) -> Option<u32> {
        let filter = self.filter.as_ref();
        let rule = match &self.prefix {
            Some(rule) => rule,
            None => filter.map_or("", Filter::prefix),
        };
        let concerns = self.status == "Enabled"
            && applies(rule, prefix)
            && filter.is_none_or(|filter| filter.accepts(tags));
        let days = self.noncurrent_version_expiration.as_ref()?.noncurrent_days;
        days.filter(|_| concerns)
    }
}

#[async_trait]
impl Service for S3Bucket {
    async fn sign(&self, call: &Call) -> object_store::Result<HttpRequest> {
        // Only the client knows whether the bucket is a part of the host or of the path.
        let any = Path::from("x");
        let mut url = self
            .store
            .signed_url(Method::GET, &any, 300 * FIRST_PAUSE)
            .await?;
        url.set_query(None);
        let mut asked = request(call, url.as_str().strip_suffix('x').unwrap_or_default())?;
        let credential = self.store.credentials().get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut asked, None)?;
        Ok(asked)
    }

    fn list(&self, prefix: &str) -> Call {
        Call {
            headers: vec![(
                "x-amz-optional-object-attributes",
                "RestoreStatus".to_owned(),
            )],
            ..Call::get("", format!("versions&prefix={}", encode(prefix)))
        }
    }

    fn read_page(
        &self,
        call: &Call,
        text: &str,
        listed: &mut Listed,
    ) -> Result<Option<Call>, String> {
        let page: Page = quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
        for version in page.version {
            let is_retrieved = version
                .restore_status
                .is_some_and(|status| status.restore_expiry_date.is_some());
            let stored = StoredVersion {
                is_current: version.is_latest,
                size: version.size,
                written: parse_time(&version.last_modified),
                digest: version.e_tag,
                is_archived: !is_retrieved
                    && ["GLACIER", "DEEP_ARCHIVE"].contains(&&*version.storage_class),
            };
            listed.add(&version.key, stored);
        }
        let markers = page.delete_marker.into_iter().filter(|it| it.is_latest);
        listed
            .hidden
            .extend(markers.map(|marker| (marker.key, marker.version_id)));
        if !page.is_truncated {
            return Ok(None);
        }
        let Some(key) = page.next_key_marker.filter(|key| !key.is_empty()) else {
            return Err(
                "the server truncates its listing without a continuation marker".to_owned(),
            );
        };
        let mut next = format!("&key-marker={}", encode(&key));
        if let Some(version) = page.next_version_id_marker.filter(|id| !id.is_empty()) {
            next += &format!("&version-id-marker={}", encode(&version));
        }
        Ok(Some(call.at(next)))
    }

    /// Removes the marker. An older one may be below it.
    fn show(&self, object: &str, version: &str) -> Call {
        let query = format!("versionId={}", encode(version));
        Call::new(Method::DELETE, encode_path(object), query)
    }

    fn rules(&self) -> Vec<Call> {
        ["versioning", "lifecycle"]
            .map(|query| Call::get("", query.to_owned()))
            .into()
    }

    fn retention(
        &self,
        answers: &[Option<String>],
        prefix: &str,
        tags: &[(String, String)],
    ) -> Result<Retention, String> {
        let [versioning, lifecycle] = answers else {
            return Ok(Retention::Unknown);
        };
        let text = versioning.as_deref().unwrap_or("<None/>");
        let found: VersioningConfiguration =
            quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
        if found.status.as_deref() != Some("Enabled") {
            return Ok(Retention::Nothing);
        }
        let text = lifecycle.as_deref().unwrap_or("<None/>");
        let found: LifecycleConfiguration =
            quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
        let days = found
            .rules
            .iter()
            .filter_map(|rule| rule.days(prefix, tags));
        Ok(days.min().map_or(Retention::Unlimited, Retention::Days))
    }
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3Builder;

    use super::super::Visibility;
    use super::*;

    fn bucket() -> S3Bucket {
        let store = AmazonS3Builder::new()
            .with_bucket_name("b")
            .with_access_key_id("id")
            .with_secret_access_key("secret");
        S3Bucket {
            store: store.build().unwrap(),
            region: "us-east-1".to_owned(),
        }
    }

    #[test]
    fn versions_and_delete_markers_may_come_in_any_order() {
        let text = "<ListVersionsResult><Name>b</Name><IsTruncated>true</IsTruncated>\
            <NextKeyMarker>v/b</NextKeyMarker>\
            <Version><Key>v/a</Key><IsLatest>true</IsLatest><Size>1</Size></Version>\
            <DeleteMarker><Key>v/b</Key><VersionId>7</VersionId><IsLatest>true</IsLatest></DeleteMarker>\
            <Version><Key>v/b</Key><IsLatest>false</IsLatest></Version>\
            <DeleteMarker><Key>v/gone</Key><VersionId>8</VersionId><IsLatest>true</IsLatest></DeleteMarker>\
            </ListVersionsResult>";
        let mut listed = Listed::default();
        let (bucket, first) = (bucket(), bucket().list("v/"));
        let next = bucket.read_page(&first, text, &mut listed).unwrap();
        assert_eq!(next, Some(first.at("&key-marker=v%2Fb".to_owned())));
        let objects = listed.into_objects("v/");
        let hidden = Visibility::Hidden {
            version: "7".to_owned(),
        };
        assert_eq!(objects.len(), 2);
        assert_eq!(objects["a"].visibility, Visibility::Shown);
        assert_eq!(objects["b"].visibility, hidden);
    }

    #[test]
    fn the_strictest_rule_says_how_long_deleted_objects_stay() {
        let retention = |versioning: &str, rules: &str| {
            let versioning =
                format!("<VersioningConfiguration>{versioning}</VersioningConfiguration>");
            let rules = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
            bucket().retention(
                &[Some(versioning), Some(rules)],
                "vol/",
                &[("tier".to_owned(), "cold".to_owned())],
            )
        };
        let rule = |status: &str, filter: &str, days: u32| {
            format!(
                "<Rule><ID>r</ID><Status>{status}</Status>{filter}<NoncurrentVersionExpiration>\
                 <NoncurrentDays>{days}</NoncurrentDays></NoncurrentVersionExpiration></Rule>"
            )
        };
        let on = "<Status>Enabled</Status>";
        assert_eq!(retention("", ""), Ok(Retention::Nothing));
        assert_eq!(
            retention("<Status>Suspended</Status>", ""),
            Ok(Retention::Nothing)
        );
        assert_eq!(retention(on, ""), Ok(Retention::Unlimited));
        let rules = [
            rule("Enabled", "<Filter></Filter>", 30),
            rule(
                "Enabled",
                "<Filter><Prefix>vol/chunks/</Prefix></Filter>",
                20,
            ),
            rule("Disabled", "<Prefix></Prefix>", 3),
            rule("Enabled", "<Filter><Prefix>other/</Prefix></Filter>", 2),
            rule(
                "Enabled",
                "<Filter><And><Prefix>vol/</Prefix><Tag><Key>a</Key><Value>b</Value></Tag></And></Filter>",
                1,
            ),
        ];
        assert_eq!(retention(on, &rules.concat()), Ok(Retention::Days(20)));
        let tagged = rule(
            "Enabled",
            "<Filter><Tag><Key>tier</Key><Value>cold</Value></Tag></Filter>",
            4,
        );
        assert_eq!(
            retention(on, &(rules.concat() + &tagged)),
            Ok(Retention::Days(4))
        );
        assert_eq!(
            bucket().retention(
                &[Some("<V><Status>Enabled</Status></V>".into()), None],
                "",
                &[]
            ),
            Ok(Retention::Unlimited)
        );
    }

    #[test]
    fn a_listing_has_the_class_of_an_object_and_the_time_of_its_contents() {
        let version = |key: &str, is_latest: bool, day: u8, tag: &str, more: &str| {
            format!(
                "<Version><Key>{key}</Key><IsLatest>{is_latest}</IsLatest><Size>{day}</Size><ETag>{tag}</ETag>\
                 <LastModified>2026-11-0{day}T00:00:00.000Z</LastModified>{more}</Version>"
            )
        };
        let glacier = "<StorageClass>GLACIER</StorageClass>";
        let retrieved = "<RestoreStatus><RestoreExpiryDate>2026-12-01T00:00:00.000Z</RestoreExpiryDate></RestoreStatus>";
        let versions = [
            version("copied", true, 2, "x", glacier),
            version("copied", false, 1, "x", ""),
            version("replaced", true, 2, "y", &format!("{glacier}{retrieved}")),
            version("replaced", false, 1, "x", ""),
        ];
        let (text, mut listed) = (format!("<R>{}</R>", versions.concat()), Listed::default());
        bucket()
            .read_page(&bucket().list(""), &text, &mut listed)
            .unwrap();
        let found = listed
            .into_objects("")
            .into_values()
            .map(|object| (object.size, object.written, object.is_archived));
        let day = |day: u8| parse_time(&format!("2026-11-0{day}T00:00:00Z"));
        assert!(day(1).is_some());
        assert_eq!(
            found.collect::<Vec<_>>(),
            [(Some(2), day(1), true), (Some(2), day(2), false)]
        );
    }
}
