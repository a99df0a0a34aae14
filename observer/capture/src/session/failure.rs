//! Counts and describes the errors of a session.

use pitr_archive::ArchiveError;
use pitr_archive::fetch::FetchError;
use pitr_authority::AuthorityError;
use pitr_observer::{FlushError, PublishError};

use crate::{CaptureError, Context};

/// Returns the text for the reporter. A storage error before or after the upload also counts as a failed flush: in an outage, the
/// check of the claim fails first, and the alert on failed flushes must still fire.
pub(super) fn record(context: &Context, error: CaptureError) -> String {
    if is_storage_error_outside_upload(&error) {
        context
            .env
            .metrics
            .errors
            .with_label_values(&["flush"])
            .inc();
    }
    context.reporter.describe(error)
}

/// The flusher counts the failed uploads itself.
fn is_storage_error_outside_upload(error: &CaptureError) -> bool {
    matches!(
        error,
        CaptureError::Storage(_)
            | CaptureError::Authority(
                AuthorityError::Storage(_) | AuthorityError::Archive(ArchiveError::Storage(_))
            )
            | CaptureError::Keys(FetchError::Storage(_))
            | CaptureError::Flush(FlushError::Open(_))
            | CaptureError::Publish(PublishError::Open(_) | PublishError::Object { .. })
    )
}
