//! S3 buckets with object lock refuse writes without a checksum, and TiKV sends one only if its backend has `object_lock_enabled`.
//!
//! Amazon always gets checksums. Detecting the lock would need another permission, and would miss one that is enabled later.

use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::backup::{S3, StorageBackend};

/// The backend as a TiKV must get it in order to write. Apply it to both sides to compare backends: a task that an earlier version
/// registered from the same URL lacks the flag.
pub fn with_write_checksums(mut storage: StorageBackend) -> StorageBackend {
    if let Some(Backend::S3(s3)) = &mut storage.backend {
        // Directory buckets support neither object lock nor `Content-MD5`.
        s3.object_lock_enabled |= is_amazon(s3) && !s3.bucket.ends_with("--x-s3");
    }
    storage
}

/// Includes regional, FIPS and VPC endpoints, but not another server on EC2 or behind one of Amazon's load balancers.
pub(super) fn is_amazon(s3: &S3) -> bool {
    let endpoint = s3.endpoint.to_ascii_lowercase();
    let authority = endpoint
        .split_once("://")
        .map_or(&*endpoint, |(_, rest)| rest);
    let host = authority.split([':', '/']).next().unwrap_or_default();
    let service = host
        .strip_suffix(".amazonaws.com")
        .or(host.strip_suffix(".amazonaws.com.cn"));
    let labels = || service.unwrap_or_default().split('.');
    let is_s3 = labels().any(|label| label == "s3" || label.starts_with("s3-"));
    endpoint.is_empty() || (is_s3 && !labels().any(|label| label == "elb"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend_of_url;

    #[test]
    fn amazon_gets_checksums_and_other_servers_only_on_request() {
        for (url, expected) in [
            ("s3://b/p", true),
            (
                "s3://b/p?endpoint=https://S3.eu-west-1.amazonaws.com:443/",
                true,
            ),
            (
                "s3://b/p?endpoint=https://s3-fips.us-gov-west-1.amazonaws.com",
                true,
            ),
            (
                "s3://b/p?endpoint=https://s3.cn-north-1.amazonaws.com.cn",
                true,
            ),
            (
                "s3://b/p?endpoint=https://bucket.vpce-1.s3.us-east-1.vpce.amazonaws.com",
                true,
            ),
            (
                "s3://b/p?endpoint=http://minio:9000&object-lock-enabled=true",
                true,
            ),
            ("s3://b/p?endpoint=http://minio:9000", false),
            ("s3://b/p?endpoint=https://s3.amazonaws.com.example", false),
            (
                "s3://b/p?endpoint=https://s3-ceph-1.us-east-1.elb.amazonaws.com",
                false,
            ),
            ("s3://b--usw2-az1--x-s3/p", false),
        ] {
            let sent = with_write_checksums(backend_of_url(url).unwrap());
            let is_set = matches!(sent.backend, Some(Backend::S3(s3)) if s3.object_lock_enabled);
            assert_eq!(is_set, expected, "{url}");
        }
    }
}
