//! What calls and watches have in common: the member that takes them, and how a request is made.

use bytes::Bytes;
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;

/// A member that answered.
#[derive(Clone)]
pub(super) struct Place {
    pub url: String,
    pub channel: Channel,
}

/// A request that a member without a leader refuses.
pub(super) fn with_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// The first key behind every key with `prefix`; `00` = no bound (etcd's convention).
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    pitr_format::key::prefix_end(prefix).map_or(Bytes::from_static(&[0]), Bytes::from)
}
