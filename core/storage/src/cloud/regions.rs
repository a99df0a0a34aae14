//! AWS's regions: their hosts, and which one a bucket is in.

use std::time::Duration;

use http::Method;
use object_store::ClientOptions;
use object_store::client::HttpConnector;

use super::http_client::{Connector, request};

/// Where requests go that name no region, and what other servers call theirs.
pub(super) const DEFAULT: &str = "us-east-1";
/// In every refusal and in every answer for a bucket, whoever asks.
pub(super) const HEADER: &str = "x-amz-bucket-region";

/// The domain below which a region's services are. Regions of China and of some governments have their own.
pub(super) fn domain(region: &str) -> &'static str {
    const OWN: [(&str, &str); 6] = [
        ("cn-", "amazonaws.com.cn"),
        ("eusc-", "amazonaws.eu"),
        ("us-iso-", "c2s.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov"),
        ("us-isof-", "csp.hci.ic.gov"),
        ("eu-isoe-", "cloud.adc-e.uk"),
    ];
    let own = OWN.iter().find(|(start, _)| region.starts_with(start));
    own.map_or("amazonaws.com", |(_, domain)| domain)
}

/// Whether `object_store` knows the host of S3 there.
pub(super) fn is_usual(region: &str) -> bool {
    domain(region) == "amazonaws.com"
}

/// Where S3 answers.
pub(super) fn s3(region: &str) -> String {
    format!("https://{}", s3_domain(region))
}

/// The host of S3, below which buckets may have hosts of their own.
pub(super) fn s3_domain(region: &str) -> String {
    format!("s3.{region}.{}", domain(region))
}

/// Where roles are assumed.
pub(super) fn sts(region: &str) -> String {
    format!("https://sts.{region}.{}", domain(region))
}

/// Asks the server for the region of a bucket. `None` where it does not say, or does not answer: whoever uses the
/// bucket next is told why.
pub(super) async fn of_bucket(
    endpoint: &str,
    bucket: &str,
    connector: &Connector,
    options: &ClientOptions,
) -> Option<String> {
    let options = options.clone().with_timeout(Duration::from_secs(10));
    let client = connector.connect(&options).ok()?;
    let url = format!("{}/{bucket}", endpoint.trim_end_matches('/'));
    let answer = client
        .execute(request(Method::HEAD, &url).ok()?)
        .await
        .ok()?;
    let region = answer.headers().get(HEADER)?.to_str().ok()?;
    Some(region.to_owned()).filter(|region| !region.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_of_other_partitions_have_hosts_of_their_own() {
        for (region, s3_host) in [
            ("eu-west-1", "https://s3.eu-west-1.amazonaws.com"),
            ("us-gov-west-1", "https://s3.us-gov-west-1.amazonaws.com"),
            ("cn-north-1", "https://s3.cn-north-1.amazonaws.com.cn"),
            ("us-iso-east-1", "https://s3.us-iso-east-1.c2s.ic.gov"),
            ("us-isob-east-1", "https://s3.us-isob-east-1.sc2s.sgov.gov"),
        ] {
            assert_eq!(s3(region), s3_host);
        }
        assert_eq!(
            sts("cn-northwest-1"),
            "https://sts.cn-northwest-1.amazonaws.com.cn"
        );
    }
}
