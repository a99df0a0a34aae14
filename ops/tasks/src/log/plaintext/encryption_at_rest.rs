//! Keeps the data of stores that encrypt at rest out of a plaintext archive, unless the user has chosen one.

use futures::stream::{StreamExt, iter};
use pitr_cluster::net::status_address;
use pitr_encryption::Keys;
use pitr_failure::{Code, Failure};
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_proto::metapb::Store;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::cluster::pages::store_security::StoreSecurity;

/// Stores that are asked at a time.
const CONCURRENT_STORES: usize = 16;

/// The flags of a log for [`require_choice`].
pub const LOG_CHOICES: &str = "encrypt the archive with `--master-key`, or request server-side encryption with `sse` in an S3 URL. \
    If the storage encrypts by itself, or plaintext is acceptable, add `--log.crypter.method plaintext`";
/// Those of a standalone snapshot.
pub const SNAPSHOT_CHOICES: &str = "encrypt the snapshot with `--crypter.method` and `--crypter.key-file`, or request server-side \
    encryption with `sse` in an S3 URL. \
    If the storage encrypts by itself, or plaintext is acceptable, add \
    `--crypter.method plaintext`";
/// The choices for a new second copy.
pub const COPY_CHOICES: &str = "request server-side encryption with `sse` in the URL of the copy too. \
    If its storage encrypts by itself, or plaintext is acceptable, add `--log.crypter.method plaintext`";

/// Fails if a store encrypts at rest or no store shows whether it does,
/// unless the user has chosen a key, server-side encryption or plaintext.
pub async fn require_choice(
    cluster: &Cluster,
    storage: &StorageBackend,
    keys: &Keys,
    choices: &str,
) -> Result<(), Failure> {
    if !keys.is_empty() || keys.accepts_plaintext || is_encrypted_by_server(storage) {
        return Ok(());
    }

    let ask = |store: Store| async move {
        let address = status_address(&store).await;
        let settings = StoreSecurity::read(cluster.pd.security(), &address).await;
        (store, settings)
    };
    let asked: Vec<_> = cluster.tikv_stores().await?.into_iter().map(ask).collect();
    let mut answers = iter(asked).buffered(CONCURRENT_STORES);
    let mut has_answer = false;
    let mut unreachable = None;
    while let Some((store, settings)) = answers.next().await {
        let place = format!("store {} at {}", store.id, store.address);
        match settings {
            Ok(settings) if settings.encrypts_at_rest() => {
                let what =
                    "the store encrypts its data at rest, and the backup would not be encrypted";
                return Err(Failure::new(Code::EncryptionNotChosen, what)
                    .at(place)
                    .action(choices.to_owned()));
            }
            Ok(_) => has_answer = true,
            Err(reason) => unreachable = Some((place, reason)),
        }
    }

    // One answer suffices, so that a store that is down does not delay the protection.
    let Some((place, reason)) = unreachable.filter(|_| !has_answer) else {
        return Ok(());
    };
    let what = format!(
        "cannot determine whether the stores encrypt at rest, because no status address responds: {reason}"
    );
    Err(Failure::new(Code::ClusterUnreachable, what)
        .at(place)
        .effect("nothing was written, because the backup would not be encrypted")
        .action(format!(
            "make `server.advertise-status-addr` of the stores reachable from here, or {choices}"
        )))
}

/// Returns whether the URL requests server-side encryption.
pub fn is_encrypted_by_server(storage: &StorageBackend) -> bool {
    match &storage.backend {
        Some(Backend::S3(s3)) => !s3.sse.is_empty() || !s3.sse_kms_key_id.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_option_of_the_url_counts_as_server_side_encryption() {
        for (url, expected) in [
            ("s3://b/p?sse=aws:kms", true),
            ("s3://b/p", false),
            ("local:///archive", false),
        ] {
            let storage = pitr_storage::backend_of_url(url).unwrap();
            assert_eq!(is_encrypted_by_server(&storage), expected, "{url}");
        }
    }
}
