//! What a bucket keeps of objects that were deleted, and how they are shown again.
//!
//! | service | what keeps deleted objects | what shows one again |
//! |---|---|---|
//! | [`s3`] | versions; a delete marker becomes the newest one | removing the marker |
//! | [`google`] | versions, and soft deletion | a copy inside the service, or a restoration |
//! | [`azure`] | versions, and soft deletion | a copy inside the service, or a restoration |
//!
//! `object_store` has no calls for any of this, so the requests are made and signed here.

mod azure;
mod google;
mod s3;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use http::Method;
use http::header::CONTENT_LENGTH;
use object_store::client::{HttpClient, HttpRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pitr_proto::backup::storage_backend::Backend;

pub(super) use self::azure::AzureContainer;
pub(super) use self::google::GoogleBucket;
pub(super) use self::s3::S3Bucket;
use super::response::{ErrorResponse, shorten};
use super::storage::scrubbed;
use super::{CloudAccess, CloudLocation, Secret, connect};
use crate::Result;
use crate::error::with_causes;
use crate::error::{Context, StorageErrorKind};

/// Attempts of one request.
const ATTEMPTS: u32 = 5;
/// Before the second attempt; then twice as long each time.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const NO_VERSIONS: &str = "the server does not implement versions of objects";
/// What stands in names of objects as it is.
const IN_NAME: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// Whether an object can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// It is there.
    Shown,
    /// It was deleted, and the bucket keeps it.
    Hidden {
        /// The version to show again, or the delete marker that hides it, in the words of the service.
        version: String,
    },
}

/// An object, as readers get it now or once it is shown again.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedObject {
    /// Whether it was deleted.
    pub visibility: Visibility,
    /// Its size, if the service reports it.
    pub size: Option<u64>,
    /// When these contents were first written under this name, if the service reports it. Copies of a version do not count.
    pub written: Option<SystemTime>,
    /// It is in a storage class from which it has to be retrieved before it can be read.
    pub is_archived: bool,
}

/// For how long a bucket keeps objects that are deleted from now on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// They are gone at once.
    Nothing,
    /// They stay for this many days.
    Days(u32),
    /// No rule removes them.
    Unlimited,
    /// The service does not say.
    Unknown,
}

impl Retention {
    /// What holds where objects are kept in two ways: the longer time.
    fn or(self, other: Self) -> Self {
        match (self, other) {
            (Retention::Unlimited, _) | (_, Retention::Unlimited) => Retention::Unlimited,
            (Retention::Days(one), Retention::Days(other)) => Retention::Days(one.max(other)),
            (Retention::Nothing, other) => other,
            (this, _) => this,
        }
    }
}

/// A bucket whose deleted objects can be listed.
pub struct ObjectHistory {
    service: Box<dyn Service>,
    client: HttpClient,
    /// Of all objects, with a `/` at its end; or empty.
    prefix: String,
    uri: String,
    secrets: Vec<Secret>,
    tags: Vec<(String, String)>,
}

/// A client for requests that `object_store` does not know, and who signs them.
pub(super) struct Connected {
    pub service: Box<dyn Service>,
    pub client: HttpClient,
}

/// A request that is not signed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    method: Method,
    /// In the URL, below what the service always has there.
    path: String,
    query: String,
    /// Which page of a listing is meant: more of the query.
    page: String,
    headers: Vec<(&'static str, String)>,
    /// The service may not know it: then there is nothing of that kind.
    is_optional: bool,
}

impl Call {
    fn new(method: Method, path: String, query: String) -> Self {
        Call {
            method,
            path,
            query,
            page: String::new(),
            headers: Vec::new(),
            is_optional: false,
        }
    }

    fn get(path: &str, query: String) -> Self {
        Call::new(Method::GET, path.to_owned(), query)
    }

    /// The same listing from another page on.
    fn at(&self, page: String) -> Self {
        Call {
            page,
            ..self.clone()
        }
    }
}

/// The objects in the pages of a listing that were read so far.
#[derive(Debug, Default)]
pub(super) struct Listed {
    /// Their versions that could be read.
    versions: BTreeMap<String, Vec<StoredVersion>>,
    /// What hides them, or which version can be shown again.
    hidden: BTreeMap<String, String>,
}

/// A version of an object in a listing.
#[derive(Debug, Default)]
struct StoredVersion {
    is_current: bool,
    size: Option<u64>,
    written: Option<SystemTime>,
    /// Equal for equal contents; empty if it is not known.
    digest: String,
    is_archived: bool,
}

/// Reads a time in RFC 3339.
fn parse_time(text: &str) -> Option<SystemTime> {
    super::temporary::system_time(text.parse().ok()?)
}

/// How one service is asked. Objects have their full names here.
#[async_trait]
pub(super) trait Service: Send + Sync {
    /// Makes the request.
    async fn sign(&self, call: &Call) -> object_store::Result<HttpRequest>;

    /// Asks for the first page of a listing.
    fn list(&self, prefix: &str) -> Call;

    /// Reads the answer to such a call, and returns the next one.
    fn read_page(
        &self,
        call: &Call,
        text: &str,
        listed: &mut Listed,
    ) -> std::result::Result<Option<Call>, String>;

    /// Shows an object again. The answer does not matter.
    fn show(&self, object: &str, version: &str) -> Call;

    /// Asks for the rules by which deleted objects are kept, one answer after the other.
    fn rules(&self) -> Vec<Call>;

    /// What these answers mean for objects whose names begin so; `None` is an answer that says that there is no such rule.
    fn retention(
        &self,
        answers: &[Option<String>],
        prefix: &str,
        tags: &[(String, String)],
    ) -> std::result::Result<Retention, String>;
}

impl ObjectHistory {
    pub(super) fn open(place: &CloudLocation, access: &CloudAccess) -> Result<Self> {
        let (uri, secrets) = (place.uri(), connect::secrets_of(place, access));
        let context = Context::open(&uri);
        let connected = connect::history(place, access)
            .map_err(|error| scrubbed(context.object_store(&error), &secrets))?;
        let prefix = match &place.backend {
            Backend::S3(s3) => &s3.prefix,
            Backend::Gcs(gcs) => &gcs.prefix,
            Backend::AzureBlobStorage(azure) => &azure.prefix,
            _ => "",
        };
        Ok(ObjectHistory {
            service: connected.service,
            client: connected.client,
            prefix: match prefix.trim_matches('/') {
                "" => String::new(),
                prefix => format!("{prefix}/"),
            },
            uri,
            secrets,
            tags: Vec::new(),
        })
    }

    /// Sets the tags that the objects may have, keys and values. Life-cycle rules for other tags do not apply.
    #[must_use]
    pub fn with_tags(mut self, tags: Vec<(String, String)>) -> Self {
        self.tags = tags;
        self
    }

    /// For how long the bucket keeps what is deleted from now on.
    pub async fn retention(&self) -> Result<Retention> {
        let mut answers = Vec::new();
        for call in self.service.rules() {
            answers.push(match self.send("", &call).await {
                Ok(text) => text,
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error),
            });
        }
        let found = self.service.retention(&answers, &self.prefix, &self.tags);
        found.map_err(|why| self.unusable("", why))
    }

    /// All objects whose names begin so, with those that are hidden.
    pub async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Visibility>> {
        let objects = self
            .list_objects(prefix)
            .await?
            .ok_or_else(|| self.unusable(prefix, NO_VERSIONS))?;
        Ok(objects
            .into_iter()
            .map(|(name, object)| (name, object.visibility))
            .collect())
    }

    /// The same with details; `None` if the server cannot list versions.
    pub async fn list_objects(
        &self,
        prefix: &str,
    ) -> Result<Option<BTreeMap<String, ListedObject>>> {
        let full = format!("{}{prefix}", self.prefix);
        let (mut listed, mut next) = (Listed::default(), Some(self.service.list(&full)));
        while let Some(call) = next {
            let text = match self.send(prefix, &call).await {
                Err(error) if call.is_optional && error.kind == StorageErrorKind::InvalidConfig => {
                    break;
                }
                Ok(None) if call.is_optional => break,
                Ok(None) => return Ok(None),
                text => text?.unwrap_or_default(),
            };
            let read = self.service.read_page(&call, &text, &mut listed);
            next = read.map_err(|why| self.unusable(prefix, why))?;
            if next.as_ref() == Some(&call) {
                let why = "the server keeps returning the same page";
                return Err(self.unusable(prefix, why));
            }
        }
        Ok(Some(listed.into_objects(&self.prefix)))
    }

    /// Shows an object again. It may be hidden still: then another version is listed.
    pub async fn show(&self, path: &str, version: &str) -> Result<()> {
        let call = self
            .service
            .show(&format!("{}{path}", self.prefix), version);
        match self.send(path, &call).await {
            // Somebody else has shown it since it was listed.
            Err(error) if error.kind == StorageErrorKind::AlreadyExists => Ok(()),
            answer => answer?
                .map(drop)
                .ok_or_else(|| self.unusable(path, NO_VERSIONS)),
        }
    }

    fn unusable(&self, path: &str, why: impl ToString) -> crate::StorageError {
        self.context(path)
            .fail(StorageErrorKind::InvalidConfig, why)
    }

    /// Returns `None` if the server does not implement the call.
    async fn send(&self, path: &str, call: &Call) -> Result<Option<String>> {
        let (mut pause, mut attempt) = (FIRST_PAUSE, 1);
        loop {
            match self.send_once(path, call).await {
                Err(error) if error.kind == StorageErrorKind::Transient && attempt < ATTEMPTS => {
                    tokio::time::sleep(pause).await;
                    pause *= 2;
                    attempt += 1;
                }
                answer => return answer.map_err(|error| scrubbed(error, &self.secrets)),
            }
        }
    }

    async fn send_once(&self, path: &str, call: &Call) -> Result<Option<String>> {
        let context = self.context(path);
        let signed = self.service.sign(call).await;
        let request = signed.map_err(|error| context.object_store(&error))?;
        let failed = |error: object_store::client::HttpError| {
            context.fail(StorageErrorKind::Transient, shorten(&with_causes(&error)))
        };
        let answer = self.client.execute(request).await.map_err(failed)?;
        let status = answer.status();
        let body = answer.into_body().bytes().await.map_err(failed)?;
        let text = String::from_utf8_lossy(&body).into_owned();
        if status.is_success() {
            return Ok(Some(text));
        }
        let kind = match status.as_u16() {
            401 | 403 => StorageErrorKind::PermissionDenied,
            404 => StorageErrorKind::NotFound,
            409 | 412 => StorageErrorKind::AlreadyExists,
            501 => return Ok(None),
            429 | 500..=599 => StorageErrorKind::Transient,
            _ => StorageErrorKind::InvalidConfig,
        };
        Err(context.response(ErrorResponse::new(Some(status), &text), Some(kind)))
    }

    fn context<'a>(&'a self, path: &'a str) -> Context<'a> {
        Context {
            action: "see or change what was deleted of",
            path,
            uri: &self.uri,
        }
    }
}

impl Listed {
    fn add(&mut self, name: &str, version: StoredVersion) {
        self.versions
            .entry(name.to_owned())
            .or_default()
            .push(version);
    }

    /// By their names below a prefix. An object whose versions are all gone does not exist.
    fn into_objects(mut self, prefix: &str) -> BTreeMap<String, ListedObject> {
        let object = |(name, versions): (String, Vec<StoredVersion>)| {
            // Of two versions of the same time, the first one in the listing is the newer one.
            let read = versions
                .iter()
                .rev()
                .max_by_key(|version| (version.is_current, version.written))?;
            let visibility = match self.hidden.remove(&name) {
                Some(version) if !read.is_current => Visibility::Hidden { version },
                _ => Visibility::Shown,
            };
            let copies = versions
                .iter()
                .filter(|version| !read.digest.is_empty() && version.digest == read.digest);
            let object = ListedObject {
                visibility,
                size: read.size,
                written: copies
                    .filter_map(|copy| copy.written)
                    .min()
                    .or(read.written),
                is_archived: read.is_archived,
            };
            Some((name.strip_prefix(prefix)?.to_owned(), object))
        };
        self.versions.into_iter().filter_map(object).collect()
    }
}

/// The request without a signature. `base`: what stands before its path.
fn request(call: &Call, base: &str) -> object_store::Result<HttpRequest> {
    let url = format!("{base}{}?{}{}", call.path, call.query, call.page);
    let mut asked = super::http_client::request(call.method.clone(), &url)?;
    if [Method::POST, Method::PUT].contains(&call.method) {
        let empty = http::HeaderValue::from_static("0");
        asked.headers_mut().insert(CONTENT_LENGTH, empty);
    }
    for (name, value) in &call.headers {
        let Ok(value) = http::HeaderValue::from_str(value) else {
            return Err(object_store::Error::Generic {
                store: "HTTP",
                source: format!("{name} cannot be sent").into(),
            });
        };
        asked.headers_mut().insert(*name, value);
    }
    Ok(asked)
}

/// A value in a query.
fn encode(text: &str) -> String {
    utf8_percent_encode(text, IN_NAME).to_string()
}

/// The path of an object, whose folders stay folders.
fn encode_path(object: &str) -> String {
    let parts: Vec<_> = object.split('/').map(encode).collect();
    parts.join("/")
}

/// Whether a rule for names that begin with `rule` applies to some that begin with `prefix`.
fn applies(rule: &str, prefix: &str) -> bool {
    prefix.starts_with(rule) || rule.starts_with(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_of_two_ways_to_keep_objects_counts() {
        use Retention::{Days, Nothing, Unknown, Unlimited};
        for (one, other, expected) in [
            (Nothing, Days(7), Days(7)),
            (Days(30), Days(7), Days(30)),
            (Days(7), Unlimited, Unlimited),
            (Nothing, Nothing, Nothing),
            (Days(7), Nothing, Days(7)),
            (Nothing, Unknown, Unknown),
        ] {
            assert_eq!(one.or(other), expected, "{one:?} {other:?}");
        }
    }
}
