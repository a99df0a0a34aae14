//! Whether two storages of tasks are one place: credentials, and the spelling of hosts and paths, do not matter.
//!
//! For comparisons only. Nothing is opened by it, shown or kept: keys in PD are named by the storage as it was given.

use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{AzureBlobStorage, StorageBackend};

/// Whether both name the same place. Links, mounts and names of hosts that lead to one machine are not seen through.
pub fn is_same_place(one: &StorageBackend, other: &StorageBackend) -> bool {
    let place = place(one);
    place.is_some() && place == self::place(other)
}

/// Whether one is the other, or a folder in it.
pub fn overlap(one: &StorageBackend, other: &StorageBackend) -> bool {
    let (Some(one), Some(other)) = (place(one), place(other)) else {
        return false;
    };
    let holds = |outer: &str, inner: &str| {
        let rest = inner.strip_prefix(outer);
        outer.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    (one.0, &one.1, &one.2) == (other.0, &other.1, &other.2)
        && (holds(&one.3, &other.3) || holds(&other.3, &one.3))
}

/// Kind, server, bucket and path.
type Place = (&'static str, String, String, String);

fn place(storage: &StorageBackend) -> Option<Place> {
    let cloud = |kind, server, bucket: &str, prefix: &str| {
        Some((kind, server, bucket.to_owned(), path(prefix)))
    };
    match storage.backend.as_ref()? {
        Backend::Local(local) => cloud("local", String::new(), "", &local.path),
        Backend::S3(s3) => cloud("s3", server_of_s3(&s3.endpoint), &s3.bucket, &s3.prefix),
        Backend::Gcs(gcs) => {
            let server = server(&gcs.endpoint);
            // BR's endpoint is that of one API of several.
            let server = server.strip_suffix("/storage/v1").unwrap_or(&server);
            let server = match server {
                "https://storage.googleapis.com" => "",
                other => other,
            };
            cloud("gcs", server.to_owned(), &gcs.bucket, &gcs.prefix)
        }
        Backend::AzureBlobStorage(azure) => cloud(
            "azure",
            server_of_azure(azure),
            &azure.bucket,
            &azure.prefix,
        ),
        Backend::Hdfs(hdfs) => cloud("hdfs", server(&hdfs.remote), "", ""),
        Backend::Noop(_) | Backend::CloudDynamic(_) => None,
    }
}

/// Amazon has one name space for the buckets of all regions, but for those of China.
fn server_of_s3(endpoint: &str) -> String {
    let server = server(endpoint);
    let host = server.split_once("://").map_or("", |(_, host)| host);
    match host.ends_with(".amazonaws.com") {
        true => String::new(),
        false => server,
    }
}

fn server_of_azure(azure: &AzureBlobStorage) -> String {
    match (&*azure.endpoint, &*azure.account_name) {
        ("", "") => String::new(),
        ("", account) => server(&format!("https://{account}.blob.core.windows.net")),
        (endpoint, _) => server(endpoint),
    }
}

/// An endpoint without what its URL may have or not.
fn server(endpoint: &str) -> String {
    let endpoint = endpoint.trim_end_matches('/');
    let Some((scheme, rest)) = endpoint.split_once("://") else {
        return endpoint.to_owned();
    };
    let scheme = scheme.to_ascii_lowercase();
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.to_ascii_lowercase();
    let usual_port = if scheme == "https" { ":443" } else { ":80" };
    let host = host.strip_suffix(usual_port).unwrap_or(&host);
    format!("{scheme}://{host}{path}")
}

/// A path without doubled slashes, those at its ends, and parts that mean nothing.
fn path(path: &str) -> String {
    let parts = path.split('/').filter(|part| !matches!(*part, "" | "."));
    parts.collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::{Gcs, Local, S3};

    use super::*;

    fn of(backend: Backend) -> StorageBackend {
        StorageBackend {
            backend: Some(backend),
        }
    }

    fn s3(endpoint: &str, prefix: &str) -> StorageBackend {
        of(Backend::S3(S3 {
            endpoint: endpoint.to_owned(),
            bucket: "b".to_owned(),
            prefix: prefix.to_owned(),
            // Each caller may have keys of its own.
            access_key: endpoint.to_owned(),
            ..S3::default()
        }))
    }

    fn azure(endpoint: &str, account: &str) -> StorageBackend {
        of(Backend::AzureBlobStorage(AzureBlobStorage {
            endpoint: endpoint.to_owned(),
            account_name: account.to_owned(),
            bucket: "b".to_owned(),
            ..AzureBlobStorage::default()
        }))
    }

    fn local(path: &str) -> StorageBackend {
        of(Backend::Local(Local {
            path: path.to_owned(),
        }))
    }

    fn gcs(endpoint: &str) -> StorageBackend {
        of(Backend::Gcs(Gcs {
            endpoint: endpoint.to_owned(),
            bucket: "b".to_owned(),
            ..Gcs::default()
        }))
    }

    #[test]
    fn one_place_has_many_spellings() {
        for (one, other) in [
            (s3("http://h:80/", "a b"), s3("http://H", "/a b/")),
            (s3("https://h:443", ""), s3("HTTPS://h//", "/")),
            (s3("", "p"), s3("https://s3.eu-north-1.amazonaws.com", "p")),
            (
                azure("", "acc"),
                azure("https://acc.blob.core.windows.net/", ""),
            ),
            (gcs(""), gcs("https://storage.googleapis.com/storage/v1/")),
            (local("/data/archive"), local("/data//./archive/")),
        ] {
            assert!(is_same_place(&one, &other), "{one:?} {other:?}");
        }
    }

    #[test]
    fn a_folder_overlaps_those_around_it_and_none_beside_it() {
        for (one, other, expected) in [
            (local("/a/b"), local("/a/b/"), true),
            (local("/a/b/c"), local("/a/b"), true),
            (local("/"), local("/a"), true),
            (local("/a/b"), local("/a/bc"), false),
            (s3("http://h", ""), s3("http://h:80", "p/q"), true),
            (s3("http://h", "p"), s3("http://h", "q"), false),
            (s3("http://h", "p"), s3("http://g", "p"), false),
        ] {
            assert_eq!(overlap(&one, &other), expected, "{one:?} {other:?}");
            assert_eq!(overlap(&other, &one), expected, "{other:?} {one:?}");
        }
    }

    #[test]
    fn other_places_stay_apart() {
        let all = [
            s3("http://h:9000", "p"),
            s3("http://h:9001", "p"),
            s3("http://h:9000", "P"),
            s3("http://h:9000", "p/q"),
            s3("", "p"),
            s3("https://s3.cn-north-1.amazonaws.com.cn", "p"),
            azure("", "one"),
            azure("", "two"),
            azure("http://h:10000/one", "one"),
            gcs(""),
            local("/p"),
        ];
        for (at, one) in all.iter().enumerate() {
            for (other_at, other) in all.iter().enumerate() {
                assert_eq!(
                    is_same_place(one, other),
                    at == other_at,
                    "{one:?} {other:?}"
                );
            }
        }
        let none = StorageBackend { backend: None };
        assert!(!is_same_place(&none, &none), "a task without a storage");
    }
}
