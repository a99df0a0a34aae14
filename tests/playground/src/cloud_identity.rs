//! The playground has no cloud identity. It takes unauthenticated requests, so it must not act with the permissions of its machine.

use pitr_storage::cloud::CloudAccess;

const REFUSAL: &str = "the request has no credentials, and the playground never looks for any; specify them in the URL";

/// Uses the credentials in a request, and no environment variable, profile or metadata service.
pub(crate) fn none() -> CloudAccess {
    CloudAccess::default().without_identity(REFUSAL)
}

#[cfg(test)]
mod tests {
    use pitr_proto::encryptionpb::{AwsKms, MasterKeyKms};
    use pitr_storage::cloud::Kms;

    /// Opening a client sends no request, so this contacts no metadata service even if it fails.
    #[test]
    fn a_kms_needs_the_credentials_of_the_request() {
        let key = |vendor: &str| MasterKeyKms {
            vendor: vendor.to_owned(),
            region: "eu-west-1".to_owned(),
            endpoint: "http://127.0.0.1:0".to_owned(),
            ..MasterKeyKms::default()
        };
        for vendor in ["", "aws", "gcp", "gcp_v2"] {
            let error = Kms::open(&key(vendor), &super::none()).err().unwrap();
            assert!(
                error.to_string().contains("the request has no credentials"),
                "{vendor}: {error}"
            );
        }
        let mut complete = key("aws");
        complete.aws_kms = Some(AwsKms {
            access_key: "dummy".to_owned(),
            secret_access_key: "dummy".to_owned(),
        });
        assert!(Kms::open(&complete, &super::none()).is_ok());
    }
}
