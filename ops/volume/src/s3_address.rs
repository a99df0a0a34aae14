//! The address of a bucket in S3, in the forms that JuiceFS accepts (juicedata/juicefs `pkg/object/{s3,minio}.go`).

use url::Url;

const AMAZON: &str = ".amazonaws.com";

/// A bucket, and the parameters of our URL for it.
pub(crate) struct S3Address {
    pub bucket: String,
    pub parameters: Vec<(&'static str, String)>,
}

impl S3Address {
    /// `is_minio`: the kind of the storage is `minio`, not `s3`.
    pub fn parse(address: &str, is_minio: bool) -> Option<Self> {
        let scheme = match address {
            _ if address.contains("://") => "",
            _ if is_minio || address.contains('.') && !address.ends_with(AMAZON) => "http://",
            _ => "https://",
        };
        let url = Url::parse(&format!("{scheme}{address}")).ok()?;
        let host = url.host_str()?;
        let whole_path = url.path().trim_matches('/');
        let path = whole_path
            .strip_prefix("minio/")
            .filter(|_| is_minio)
            .unwrap_or(whole_path);
        // JuiceFS ignores the rest of the path.
        let (bucket, server) = match path.split('/').next() {
            Some(bucket) if !bucket.is_empty() => (bucket, host),
            _ if is_minio => return None,
            _ if is_regional(host) => host.split_at(host.find(".s3")?),
            _ => host.split_once('.').unwrap_or((host, "")),
        };
        let server = server.trim_start_matches('.');
        let mut parameters = Vec::new();
        if is_regional(server) && !is_minio {
            parameters.extend(amazon_region(server).map(|region| ("region", region.to_owned())));
        } else if !server.is_empty() {
            let port = url.port().map_or(String::new(), |port| format!(":{port}"));
            parameters.push(("endpoint", format!("{}://{server}{port}", url.scheme())));
            parameters.push(("force-path-style", "true".to_owned()));
            let given = url
                .query_pairs()
                .find(|(name, _)| is_minio && name == "region");
            let region = given
                .map(|(_, region)| region.into_owned())
                .or_else(|| region_in_name(server).map(str::to_owned));
            parameters.extend(region.map(|region| ("region", region)));
        }
        Some(S3Address {
            bucket: bucket.to_owned(),
            parameters,
        })
    }
}

/// Whether a host is a public one of Amazon, and not the endpoint of a private network.
fn is_regional(host: &str) -> bool {
    host.contains(AMAZON) && !host.contains(".vpce.amazonaws.com")
}

/// The region in `s3.REGION.amazonaws.com`, `s3-REGION.…` or `s3.dualstack.REGION.…`.
fn amazon_region(server: &str) -> Option<&str> {
    let (name, _) = server.split_once(AMAZON)?;
    let region = name.rsplit('.').next()?;
    match region.strip_prefix("s3-").unwrap_or(region) {
        "s3" | "external-1" => None,
        region => Some(region),
    }
}

/// The region in the name of another server that needs one.
fn region_in_name(server: &str) -> Option<&str> {
    let suffixes = [".vpce.amazonaws.com", ".oraclecloud.com", ".cloud.ovh.net"];
    let name = suffixes
        .iter()
        .find_map(|suffix| server.strip_suffix(suffix))?;
    name.strip_suffix(".io").unwrap_or(name).rsplit('.').next()
}
