//! What a server refuses by a word of its own, where the status alone would mislead: S3 answers 403 to a
//! reader who may read, because the object is in an archive tier, and Azure answers the same with 409, which
//! elsewhere means that an object exists already.
//!
//! The words are those of the public references: "Error responses" of Amazon S3, "Blob Storage error codes" of
//! Azure; those of MinIO and Ceph are in their sources.

use crate::StorageErrorKind;

/// How the detail of an error begins that is about an archived object.
pub(crate) const ARCHIVED: &str = "the object is in an archive tier and cannot be read";

/// How the detail of an error begins that is about an object that cannot be replaced or deleted for now.
pub(crate) const RETAINED: &str =
    "a retention policy or a hold of the storage forbids replacing or deleting the object";

/// What a refusal means.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    word: &'static str,
    pub(crate) kind: StorageErrorKind,
    /// In words, for those whose kind says too little.
    pub(crate) explanation: &'static str,
}

const fn refusal(word: &'static str, kind: StorageErrorKind, explanation: &'static str) -> Refusal {
    Refusal {
        word,
        kind,
        explanation,
    }
}

const KNOWN: [Refusal; 19] = {
    use StorageErrorKind as K;
    [
        refusal("InvalidObjectState", K::InvalidConfig, ARCHIVED),
        refusal("BlobArchived", K::InvalidConfig, ARCHIVED),
        refusal(
            "BlobBeingRehydrated",
            K::Transient,
            "the object is being retrieved from an archive tier, which takes hours",
        ),
        refusal("BlobImmutableDueToPolicy", K::PermissionDenied, RETAINED),
        refusal("BlobImmutableDueToLegalHold", K::PermissionDenied, RETAINED),
        // Google's words, and then those of servers that speak the protocol of S3.
        refusal("RetentionPolicyNotMet", K::PermissionDenied, RETAINED),
        refusal("ObjectUnderActiveHold", K::PermissionDenied, RETAINED),
        refusal("ObjectLocked", K::PermissionDenied, RETAINED),
        refusal("ObjectUnderRetention", K::PermissionDenied, RETAINED),
        // Another request for the same name was under way: whether the object exists will be seen.
        refusal("ConditionalRequestConflict", K::Transient, ""),
        refusal("OperationAborted", K::Transient, ""),
        refusal(
            "NoSuchUpload",
            K::Transient,
            "the server no longer has the unfinished upload",
        ),
        refusal(
            "RequestTimeTooSkewed",
            K::Transient,
            "the clock of this machine differs from that of the server by more than 15 minutes: correct it",
        ),
        refusal("InvalidStorageClass", K::InvalidConfig, ""),
        // With 501, or with 400.
        refusal("NotImplemented", K::InvalidConfig, ""),
        refusal("QuotaExceeded", K::NoSpace, ""),
        refusal("XMinioStorageFull", K::NoSpace, ""),
        refusal("XMinioAdminBucketQuotaExceeded", K::NoSpace, ""),
        refusal("InsufficientCapacity", K::NoSpace, ""),
    ]
};

/// The refusal whose word stands in a server's answer.
pub(crate) fn find(answer: &str) -> Option<&'static Refusal> {
    let (_, rest) = answer.split_once("<Code>")?;
    let (word, _) = rest.split_once("</Code>")?;
    let word = word.trim();
    KNOWN
        .iter()
        .find(|refusal| refusal.word.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_counts_only_where_the_server_says_it_itself() {
        let answer = "403 Forbidden: <Error><Code>InvalidObjectState</Code><Message>m</Message>";
        assert_eq!(find(answer).unwrap().explanation, ARCHIVED);
        for other in [
            "403 Forbidden: <Code>AccessDenied</Code><Key>InvalidObjectState</Key>",
            "InvalidObjectState",
            "<Code>InvalidObjectState",
            "",
        ] {
            assert_eq!(find(other), None, "{other}");
        }
    }
}
