//! Google Cloud Storage, by its JSON API. Versions are called generations there, and a bucket that was made with the defaults also keeps
//! deleted objects for a week, without versions (soft deletion).

use async_trait::async_trait;
use http::header::AUTHORIZATION;
use http::{HeaderValue, Method};
use object_store::client::HttpRequest;
use object_store::gcp::GcpCredentialProvider;
use serde::Deserialize;

use super::{
    Call, Listed, Retention, Service, StoredVersion, applies, encode, parse_time, request,
};

/// Begins the query of a listing with all versions.
const VERSIONS: &str = "versions=true";
/// Begins that of one with what was deleted softly.
const SOFTLY_DELETED: &str = "softDeleted=true";
/// Stands before the generation of an object that was deleted softly.
const SOFT: &str = "soft:";
/// Seconds.
const DAY: u64 = 86_400;

/// A bucket.
pub(in crate::cloud) struct GoogleBucket {
    pub credentials: GcpCredentialProvider,
    /// Without a slash at its end.
    pub endpoint: String,
    pub bucket: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Page {
    next_page_token: Option<String>,
    items: Vec<Item>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Item {
    name: String,
    generation: String,
    time_deleted: Option<String>,
    soft_delete_time: Option<String>,
    size: String,
    time_created: String,
    crc32c: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Rules {
    versioning: Versioning,
    soft_delete_policy: SoftDeletePolicy,
    lifecycle: Lifecycle,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Versioning {
    enabled: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SoftDeletePolicy {
    /// A number as text, as in all of this API.
    retention_duration_seconds: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Lifecycle {
    rule: Vec<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Rule {
    action: Action,
    condition: Condition,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Action {
    r#type: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    days_since_noncurrent_time: Option<u32>,
    num_newer_versions: Option<u32>,
    is_live: Option<bool>,
    matches_prefix: Vec<String>,
}

impl Rule {
    /// Days after which it removes hidden objects whose names begin so.
    fn days(&self, prefix: &str) -> Option<u32> {
        let Condition {
            days_since_noncurrent_time,
            num_newer_versions,
            is_live,
            matches_prefix,
        } = &self.condition;
        let concerns = self.action.r#type == "Delete"
            && *is_live != Some(true)
            // A deleted object has no newer version.
            && num_newer_versions.unwrap_or_default() == 0
            && (matches_prefix.is_empty()
                || matches_prefix.iter().any(|rule| applies(rule, prefix)));
        // Whatever else it looks at may be true when the object is deleted.
        concerns.then(|| days_since_noncurrent_time.unwrap_or_default())
    }
}

impl GoogleBucket {
    fn path(&self) -> String {
        format!("/b/{}", encode(&self.bucket))
    }
}

#[async_trait]
impl Service for GoogleBucket {
    async fn sign(&self, call: &Call) -> object_store::Result<HttpRequest> {
        let mut asked = request(call, &format!("{}/storage/v1", self.endpoint))?;
        let credential = self.credentials.get_credential().await?;
        if let Ok(bearer) = HeaderValue::from_str(&format!("Bearer {}", credential.bearer)) {
            asked.headers_mut().insert(AUTHORIZATION, bearer);
        }
        Ok(asked)
    }

    fn list(&self, prefix: &str) -> Call {
        let objects = format!("{}/o", self.path());
        Call::get(&objects, format!("{VERSIONS}&prefix={}", encode(prefix)))
    }

    fn read_page(
        &self,
        call: &Call,
        text: &str,
        listed: &mut Listed,
    ) -> Result<Option<Call>, String> {
        let page: Page = serde_json::from_str(text).map_err(|error| error.to_string())?;
        for item in page.items {
            let stored = StoredVersion {
                is_current: item.soft_delete_time.is_none() && item.time_deleted.is_none(),
                size: item.size.parse().ok(),
                written: parse_time(&item.time_created),
                digest: item.crc32c,
                // Objects of every class can be read at once.
                is_archived: false,
            };
            listed.add(&item.name, stored);
            let version = match (item.soft_delete_time, item.time_deleted) {
                (Some(_), _) => format!("{SOFT}{}", item.generation),
                (None, Some(_)) => item.generation,
                (None, None) => continue,
            };
            let newest = listed.hidden.entry(item.name).or_default();
            if generation(&version) > generation(newest) {
                *newest = version;
            }
        }
        if let Some(token) = page.next_page_token.filter(|token| !token.is_empty()) {
            return Ok(Some(call.at(format!("&pageToken={}", encode(&token)))));
        }
        let softly = call.query.strip_prefix(VERSIONS).map(|rest| Call {
            query: format!("{SOFTLY_DELETED}{rest}"),
            is_optional: true,
            ..call.at(String::new())
        });
        Ok(softly)
    }

    /// Never in the place of an object that exists.
    fn show(&self, object: &str, version: &str) -> Call {
        let object = format!("{}/o/{}", self.path(), encode(object));
        let (path, source) = match version.strip_prefix(SOFT) {
            Some(_) => (format!("{object}/restore"), "generation"),
            None => (format!("{object}/copyTo{object}"), "sourceGeneration"),
        };
        let query = format!("{source}={}&ifGenerationMatch=0", generation(version));
        Call::new(Method::POST, path, query)
    }

    fn rules(&self) -> Vec<Call> {
        let fields = "fields=versioning,softDeletePolicy,lifecycle";
        vec![Call::get(&self.path(), fields.to_owned())]
    }

    fn retention(
        &self,
        answers: &[Option<String>],
        prefix: &str,
        _: &[(String, String)],
    ) -> Result<Retention, String> {
        let [Some(text)] = answers else {
            return Ok(Retention::Unknown);
        };
        let rules: Rules = serde_json::from_str(text).map_err(|error| error.to_string())?;
        let versions = if rules.versioning.enabled {
            let rules = rules.lifecycle.rule.iter();
            let days = rules.filter_map(|rule| rule.days(prefix));
            days.min().map_or(Retention::Unlimited, Retention::Days)
        } else {
            Retention::Nothing
        };
        let seconds = rules.soft_delete_policy.retention_duration_seconds;
        let softly = match seconds.parse::<u64>().unwrap_or_default() / DAY {
            0 => Retention::Nothing,
            days => Retention::Days(days.try_into().unwrap_or(u32::MAX)),
        };
        Ok(versions.or(softly))
    }
}

/// The number of a version.
fn generation(version: &str) -> u64 {
    let number = version.strip_prefix(SOFT).unwrap_or(version);
    number.parse().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use object_store::StaticCredentialProvider;
    use object_store::gcp::GcpCredential;

    use super::super::Visibility;
    use super::*;

    fn bucket() -> GoogleBucket {
        let credential = GcpCredential {
            bearer: "token".to_owned(),
        };
        GoogleBucket {
            credentials: Arc::new(StaticCredentialProvider::new(credential)),
            endpoint: "http://127.0.0.1:1".to_owned(),
            bucket: "b".to_owned(),
        }
    }

    #[test]
    fn versions_come_first_and_softly_deleted_objects_after_them() {
        let (bucket, mut listed) = (bucket(), Listed::default());
        let first = bucket.list("v/");
        let page = r#"{"nextPageToken": "t", "items": [
            {"name": "v/a", "generation": "1", "timeDeleted": "2026-11-01T00:00:00Z"},
            {"name": "v/a", "generation": "2"},
            {"name": "v/b", "generation": "9", "timeDeleted": "2026-11-01T00:00:00Z"},
            {"name": "v/b", "generation": "10", "timeDeleted": "2026-11-01T00:00:00Z"}]}"#;
        let second = bucket.read_page(&first, page, &mut listed).unwrap();
        assert_eq!(second, Some(first.at("&pageToken=t".to_owned())));
        let third = bucket.read_page(&second.unwrap(), "{}", &mut listed);
        let third = third.unwrap().unwrap();
        assert_eq!(third.query, "softDeleted=true&prefix=v%2F");
        assert!(third.is_optional && third.page.is_empty());
        let page = r#"{"items": [{"name": "v/c", "generation": "3", "softDeleteTime": "2026-11-01T00:00:00Z",
            "timeDeleted": "2026-11-01T00:00:00Z"}]}"#;
        assert_eq!(bucket.read_page(&third, page, &mut listed), Ok(None));
        let objects = listed.into_objects("v/").into_iter();
        let objects: Vec<_> = objects
            .map(|(name, object)| (name, object.visibility))
            .collect();
        let hidden = |version: &str| Visibility::Hidden {
            version: version.to_owned(),
        };
        let expected = [
            ("a", Visibility::Shown),
            ("b", hidden("10")),
            ("c", hidden("soft:3")),
        ];
        let expected = expected.map(|(name, state)| (name.to_owned(), state));
        assert_eq!(objects, expected);
    }

    #[test]
    fn an_object_is_copied_from_its_version_or_restored() {
        let shown = |version: &str| {
            let call = bucket().show("v/a", version);
            format!("{} {}?{}", call.method, call.path, call.query)
        };
        assert_eq!(
            shown("7"),
            "POST /b/b/o/v%2Fa/copyTo/b/b/o/v%2Fa?sourceGeneration=7&ifGenerationMatch=0"
        );
        assert_eq!(
            shown("soft:7"),
            "POST /b/b/o/v%2Fa/restore?generation=7&ifGenerationMatch=0"
        );
    }

    #[test]
    fn versions_and_soft_deletion_both_keep_objects() {
        let retention = |text: &str| bucket().retention(&[Some(text.to_owned())], "v/", &[]);
        assert_eq!(retention("{}"), Ok(Retention::Nothing));
        let soft = r#""softDeletePolicy": {"retentionDurationSeconds": "604800"}"#;
        assert_eq!(retention(&format!("{{{soft}}}")), Ok(Retention::Days(7)));
        let versions = r#""versioning": {"enabled": true}"#;
        assert_eq!(
            retention(&format!("{{{soft}, {versions}}}")),
            Ok(Retention::Unlimited)
        );
        let rules = r#""lifecycle": {"rule": [
            {"action": {"type": "Delete"}, "condition": {"daysSinceNoncurrentTime": 30}},
            {"action": {"type": "Delete"}, "condition": {"numNewerVersions": 3}},
            {"action": {"type": "Delete"}, "condition": {"age": 1, "isLive": true}},
            {"action": {"type": "Delete"}, "condition": {"age": 1, "matchesPrefix": ["w/"]}},
            {"action": {"type": "SetStorageClass"}, "condition": {"age": 1}}]}"#;
        assert_eq!(
            retention(&format!("{{{versions}, {rules}}}")),
            Ok(Retention::Days(30))
        );
    }
}
