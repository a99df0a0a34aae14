//! The playground has no cloud identity. It takes unauthenticated requests, so it must not act with the permissions of its machine.

use pitr_storage::cloud::{AwsIdentity, AzureIdentity, CloudAccess, GoogleIdentity};

const REFUSAL: &str = "the request has no credentials, and the playground never looks for any; specify them in the URL";

/// Uses the credentials in a request, and no environment variable, profile or metadata service.
pub(crate) fn none() -> CloudAccess {
    let mut access = CloudAccess::default();
    access.aws = AwsIdentity::Unusable(REFUSAL.to_owned());
    access.azure = AzureIdentity::Unusable(REFUSAL.to_owned());
    access.google = GoogleIdentity::Unusable(REFUSAL.to_owned());
    access
}
