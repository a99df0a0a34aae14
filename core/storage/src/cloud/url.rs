//! Cloud URLs as BR reads them (pingcap/tidb `br/pkg/storage/parse.go`): `scheme://bucket/prefix`
//! and options in the query; `_` in an option's name is `-`, case does not matter, and `+` in a value
//! is a plus sign, because secret keys hold one.
//!
//! Stricter than BR in one way: an option that nobody knows is an error, since a mistyped `sse` would
//! otherwise write objects in the clear.

use std::collections::BTreeMap;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use pitr_format::text;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{AzureBlobStorage, AzureCustomerKey, Gcs, S3};

use super::CloudLocation;
use crate::Result;
use crate::error::{Context, StorageErrorKind};

/// The company's certificate authority. It is this process's own setting: BR's message has no field for it, so no store
/// could read it from a task.
const CA_PATH: &str = "ca-path";
const OSS_PROVIDER: &str = "oss-sdk";
const S3_OPTIONS: [&str; 17] = [
    "access-key",
    "acl",
    CA_PATH,
    "endpoint",
    "external-id",
    "force-path-style",
    "object-lock-enabled",
    "profile",
    "provider",
    "region",
    "role-arn",
    "secret-access-key",
    "session-token",
    "sse",
    "sse-kms-key-id",
    "storage-class",
    "use-accelerate-endpoint",
];
const GCS_OPTIONS: [&str; 5] = [
    CA_PATH,
    "credentials-file",
    "endpoint",
    "predefined-acl",
    "storage-class",
];
const AZURE_OPTIONS: [&str; 8] = [
    "access-tier",
    "account-key",
    "account-name",
    CA_PATH,
    "encryption-key",
    "encryption-scope",
    "endpoint",
    "sas-token",
];

/// The options of one URL, taken out one by one.
struct Options(BTreeMap<String, String>);

type Read<T> = std::result::Result<T, String>;

/// Reads what follows `scheme://`; `None` if the scheme is no cloud's.
pub(crate) fn parse(
    scheme: &str,
    rest: &str,
    context: Context<'_>,
) -> Option<Result<CloudLocation>> {
    let (known, read): (&[&str], ReadBackend) = match scheme {
        "s3" => (&S3_OPTIONS, s3),
        "oss" => (&S3_OPTIONS, oss),
        "ks3" => (&S3_OPTIONS, ks3),
        "gcs" | "gs" => (&GCS_OPTIONS, gcs),
        "azure" | "azblob" => (&AZURE_OPTIONS, azure),
        _ => return None,
    };
    let place = read_place(rest, known, read)
        .map_err(|why| context.fail(StorageErrorKind::InvalidConfig, why))
        .and_then(|place| CloudLocation::from_backend(&place.backend).map(|_| place));
    Some(place)
}

type ReadBackend = fn(&str, &mut Options) -> Read<Backend>;

fn read_place(rest: &str, known: &[&str], read: ReadBackend) -> Read<CloudLocation> {
    if rest.contains('#') {
        return Err("write '#' as %23".into());
    }
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    // The place first: with a key in it, nothing behind it is worth a message.
    bucket_and_prefix(place)?;
    let mut options = Options::read(query, known)?;
    let path = |name: &str| {
        options
            .0
            .get(name)
            .filter(|path| !path.is_empty())
            .map(PathBuf::from)
    };
    Ok(CloudLocation {
        ca_path: path(CA_PATH),
        credentials_file: path("credentials-file"),
        backend: read(place, &mut options)?,
    })
}

fn bucket_and_prefix(place: &str) -> Read<(String, String)> {
    let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
    // A key with a slash in it ends up in both parts.
    if place.contains('@') && bucket.contains([':', '@']) {
        return Err("credentials are options, not a user before the bucket".into());
    }
    let prefix = decode(prefix.trim_matches('/'), "prefix")?;
    Ok((bucket.to_owned(), prefix))
}

fn s3(place: &str, options: &mut Options) -> Read<Backend> {
    let (bucket, prefix) = bucket_and_prefix(place)?;
    let provider = options.text("provider");
    let given = options.flag("force-path-style")?;
    if options.flag("use-accelerate-endpoint")? == Some(true) {
        return Err("use-accelerate-endpoint is not supported: give the bucket's endpoint".into());
    }
    // BR's rule: these do not support the path style.
    let hosted = matches!(
        provider.as_str(),
        "alibaba" | "netease" | "tencent" | OSS_PROVIDER
    );
    Ok(Backend::S3(S3 {
        bucket,
        prefix,
        endpoint: options.text("endpoint").trim_end_matches('/').to_owned(),
        region: options.text("region"),
        storage_class: options.text("storage-class"),
        sse: options.text("sse"),
        sse_kms_key_id: options.text("sse-kms-key-id"),
        acl: options.text("acl"),
        access_key: options.text("access-key"),
        secret_access_key: options.text("secret-access-key"),
        session_token: options.text("session-token"),
        force_path_style: given.unwrap_or(true) && !hosted,
        role_arn: options.text("role-arn"),
        external_id: options.text("external-id"),
        object_lock_enabled: options.flag("object-lock-enabled")?.unwrap_or(false),
        profile: options.text("profile"),
        provider,
    }))
}

/// BR uses the vendor's SDK, and TiKV the S3 protocol, as we do.
fn oss(place: &str, options: &mut Options) -> Read<Backend> {
    if let Some(region) = options.0.get("region") {
        let region = region.trim_start_matches("oss-");
        let endpoint = format!("https://oss-{region}.aliyuncs.com");
        options.0.entry("endpoint".to_owned()).or_insert(endpoint);
    }
    vendor_s3(place, options, OSS_PROVIDER)
}

fn ks3(place: &str, options: &mut Options) -> Read<Backend> {
    vendor_s3(place, options, "ks3-sdk")
}

fn vendor_s3(place: &str, options: &mut Options, provider: &str) -> Read<Backend> {
    // Otherwise the requests would go to Amazon.
    if options.0.get("endpoint").is_none_or(String::is_empty) {
        return Err("add the endpoint of the bucket's region: `?endpoint=https://…`".into());
    }
    options.0.insert("provider".to_owned(), provider.to_owned());
    s3(place, options)
}

fn gcs(place: &str, options: &mut Options) -> Read<Backend> {
    let (bucket, prefix) = bucket_and_prefix(place)?;
    let file = options.text("credentials-file");
    let credentials_blob = if file.is_empty() {
        String::new()
    } else {
        pitr_env::secret_file::read(file.as_ref())
            .and_then(text::decode)
            .map_err(|error| format!("cannot read the credentials-file {file}: {error}"))?
    };
    Ok(Backend::Gcs(Gcs {
        bucket,
        prefix,
        endpoint: options.text("endpoint"),
        storage_class: options.text("storage-class"),
        predefined_acl: options.text("predefined-acl"),
        credentials_blob,
    }))
}

fn azure(place: &str, options: &mut Options) -> Read<Backend> {
    let (bucket, prefix) = bucket_and_prefix(place)?;
    let customer_key = options.text("encryption-key");
    Ok(Backend::AzureBlobStorage(AzureBlobStorage {
        bucket,
        prefix,
        endpoint: options.text("endpoint").trim_end_matches('/').to_owned(),
        storage_class: options.text("access-tier"),
        account_name: options.text("account-name"),
        shared_key: options.text("account-key"),
        access_sig: options.text("sas-token"),
        encryption_scope: options.text("encryption-scope"),
        // Refused by the check that follows; its content is never needed.
        encryption_key: (!customer_key.is_empty()).then(AzureCustomerKey::default),
    }))
}

impl Options {
    fn read(query: &str, known: &[&str]) -> Read<Self> {
        let mut found = BTreeMap::new();
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let key = decode(key, "query")?.to_lowercase().replace('_', "-");
            if !known.contains(&key.as_str()) {
                return Err(unknown(&key, known));
            }
            // A value that was read from a file ends with a line break.
            let value = decode(value, &key)?.trim().to_owned();
            if value.chars().any(char::is_control) {
                return Err(format!("control characters in {key}"));
            }
            if found.insert(key.clone(), value).is_some() {
                return Err(format!("{key} is given twice"));
            }
        }
        Ok(Self(found))
    }

    fn text(&mut self, key: &str) -> String {
        self.0.remove(key).unwrap_or_default()
    }

    fn flag(&mut self, key: &str) -> Read<Option<bool>> {
        match self.0.remove(key).map(|value| value.to_lowercase()) {
            None => Ok(None),
            Some(value) => match value.as_str() {
                "true" | "1" | "t" => Ok(Some(true)),
                "false" | "0" | "f" => Ok(Some(false)),
                _ => Err(format!("{key} must be true or false")),
            },
        }
    }
}

/// Names the nearest option. The unknown one is shown only if it looks like one: a secret with an
/// unescaped '&' ends up here.
fn unknown(key: &str, known: &[&str]) -> String {
    let distance = |option: &&&str| strsim::damerau_levenshtein(key, option);
    let nearest = known.iter().min_by_key(distance).unwrap_or(&"endpoint");
    if strsim::damerau_levenshtein(key, nearest) <= 4 {
        format!("unknown option; did you mean {nearest}?")
    } else {
        format!("unknown option; known ones are {}", known.join(", "))
    }
}

fn decode(text: &str, what: &str) -> Read<String> {
    let decoded = percent_decode_str(text).decode_utf8();
    let decoded = decoded.map_err(|_| format!("the {what} is not UTF-8"))?;
    Ok(decoded.into_owned())
}
