//! What the errors of a cloud mean. The status alone can mislead: for an object in an archive tier, S3 answers 403, and Azure 409.
//!
//! The codes are from the public references of the services, and from the sources of MinIO and Ceph.

use std::io;

use super::identity::IssueError;
use super::response::{ErrorResponse, shorten};
use crate::error::{Cause, Context, find_cause, with_causes};
use crate::{StorageError, StorageErrorKind as Kind};

/// The kind and the cause of an error with a known code, and an explanation that replaces the server's.
fn meaning_of(code: &str) -> Option<(Kind, Option<Cause>, Option<&'static str>)> {
    let explained = |kind, text| Some((kind, None, Some(text)));
    match code.to_ascii_lowercase().as_str() {
        "invalidobjectstate" | "blobarchived" => Some((
            Kind::InvalidConfig,
            Some(Cause::Archived),
            Some("the object is in an archive tier and cannot be read"),
        )),
        "blobimmutableduetopolicy"
        | "blobimmutableduetolegalhold"
        | "retentionpolicynotmet"
        | "objectunderactivehold"
        | "objectlocked"
        | "objectunderretention" => Some((
            Kind::PermissionDenied,
            Some(Cause::Retained),
            Some(
                "a retention policy or a hold of the storage forbids replacing or deleting the object",
            ),
        )),
        "blobbeingrehydrated" => explained(
            Kind::Transient,
            "the object is being retrieved from an archive tier, which takes hours",
        ),
        "nosuchupload" => explained(
            Kind::Transient,
            "the server no longer has the unfinished upload",
        ),
        "requesttimetooskewed" => explained(
            Kind::Transient,
            "the clock of this machine differs from that of the server by more than 15 minutes: correct it",
        ),
        // COS, OSS and OBS.
        "pathstyledomainforbidden" | "secondleveldomainforbidden" | "virtualhostdomainrequired" => {
            explained(
                Kind::InvalidConfig,
                "the server needs the bucket in the host name: add `force-path-style=false` to the URL",
            )
        }
        // Another request for the same name was running, so the object may not exist.
        "conditionalrequestconflict" | "operationaborted" => Some((Kind::Transient, None, None)),
        "expiredtoken" | "invalidtoken" => Some((Kind::PermissionDenied, None, None)),
        "invalidstorageclass" | "notimplemented" => Some((Kind::InvalidConfig, None, None)),
        "quotaexceeded"
        | "xminiostoragefull"
        | "xminioadminbucketquotaexceeded"
        | "insufficientcapacity" => Some((Kind::NoSpace, None, None)),
        _ => None,
    }
}

/// For a request that `object_store` has no kind of error for, such as a listing. What is unknown may pass.
fn kind_of_status(response: &ErrorResponse) -> Kind {
    match response.status.map(|status| status.as_u16()) {
        Some(401 | 403) => Kind::PermissionDenied,
        Some(404) => Kind::NotFound,
        // The bucket is in another region.
        Some(400) if response.advice.is_some() => Kind::InvalidConfig,
        Some(501) => Kind::InvalidConfig,
        Some(507) => Kind::NoSpace,
        _ => Kind::Transient,
    }
}

impl Context<'_> {
    /// `kind` is what the variant of the error says.
    pub(crate) fn cloud(self, error: &object_store::Error, kind: Option<Kind>) -> StorageError {
        match find_cause::<IssueError>(error) {
            Some(error) if error.is_final => return self.fail(Kind::PermissionDenied, error),
            Some(error) => return self.fail(Kind::Transient, error),
            None => {}
        }
        let text = with_causes(error);
        let is_io = find_cause::<io::Error>(error).is_some();
        if let Some(response) = ErrorResponse::in_text(&text).filter(|_| !is_io) {
            return self.response(response, kind);
        }
        let is_redirected = text.contains("incorrectly configured region");
        let kind = kind.or(is_redirected.then_some(Kind::InvalidConfig));
        self.fail(kind.unwrap_or(Kind::Transient), shorten(&text))
    }

    /// `kind` applies unless the code of the response is known.
    pub(super) fn response(self, mut response: ErrorResponse, kind: Option<Kind>) -> StorageError {
        let status = response.status.map(|status| status.as_u16());
        let (kind, cause, explanation) = match response.code.as_deref().and_then(meaning_of) {
            Some(known) => known,
            // A running log keeps trying, because the proxy can be corrected.
            None if status == Some(413) => (
                Kind::Transient,
                None,
                Some(
                    "the server or a proxy before it limits the size of requests: remove the limit, in nginx with \
                     `client_max_body_size 0`",
                ),
            ),
            None => (
                kind.unwrap_or_else(|| kind_of_status(&response)),
                None,
                None,
            ),
        };
        response.advice = response.advice.or(explanation.map(str::to_owned));
        StorageError {
            cause: cause.or(status.map(Cause::Http)).unwrap_or_default(),
            ..self.fail(kind, response)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_and_then_the_status_decide_what_can_be_done() {
        for (text, kind) in [
            ("status code: 403 Forbidden: x", Kind::PermissionDenied),
            (
                "status code: 400 Bad Request: <Code>ExpiredToken</Code>",
                Kind::PermissionDenied,
            ),
            (
                "status code: 400 Bad Request: <Code>RequestTimeout</Code>",
                Kind::Transient,
            ),
            (
                "status code: 403 Forbidden: <Code>InvalidObjectState</Code>",
                Kind::InvalidConfig,
            ),
            (
                "status code: 403 Forbidden: <Code>PathStyleDomainForbidden</Code>",
                Kind::InvalidConfig,
            ),
            (
                "status code: 403 Forbidden: <Key>InvalidObjectState</Key>",
                Kind::PermissionDenied,
            ),
            ("status code: 404 Not Found", Kind::NotFound),
            ("status code: 501 Not Implemented", Kind::InvalidConfig),
            ("status code: 503 Slow Down", Kind::Transient),
            ("status code: 4", Kind::Transient),
            (
                "failed for key a (code: 503): Forbidden (code: 403)",
                Kind::PermissionDenied,
            ),
            ("connection reset", Kind::Transient),
            (
                "redirect, an incorrectly configured region",
                Kind::InvalidConfig,
            ),
        ] {
            let error = object_store::Error::Generic {
                store: "S3",
                source: text.into(),
            };
            assert_eq!(
                Context::open("s3://b").object_store(&error).kind,
                kind,
                "{text}"
            );
        }
    }
}
