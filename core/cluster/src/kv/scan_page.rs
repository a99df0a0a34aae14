//! The answer of `KvScan`, read into less memory: in the generated messages each pair has room for every error there is, which is more
//! than most rows take.

use bytes::Bytes;
use pitr_proto::errorpb;
use pitr_proto::kvrpcpb::KeyError;

use super::region_call::RegionAnswer;

/// `kvrpcpb.ScanResponse`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ScanPage {
    #[prost(message, optional, boxed, tag = "1")]
    pub region_error: Option<Box<errorpb::Error>>,
    #[prost(message, repeated, tag = "2")]
    pub pairs: Vec<ScanPair>,
    #[prost(message, optional, boxed, tag = "3")]
    pub error: Option<Box<KeyError>>,
}

/// `kvrpcpb.KvPair`.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ScanPair {
    #[prost(message, optional, boxed, tag = "1")]
    pub error: Option<Box<KeyError>>,
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub value: Bytes,
}

impl RegionAnswer for ScanPage {
    fn region_error(&self) -> Option<&errorpb::Error> {
        self.region_error.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use pitr_proto::kvrpcpb::{KvPair, LockInfo, ScanResponse};
    use prost::Message;

    use super::*;

    #[test]
    fn a_page_has_everything_of_the_answer() {
        let error = |retryable: &str| KeyError {
            retryable: retryable.to_owned(),
            ..KeyError::default()
        };
        let locked = KeyError {
            locked: Some(LockInfo {
                key: "k2".into(),
                ..LockInfo::default()
            }),
            ..KeyError::default()
        };
        let region_error = errorpb::Error {
            message: "not here".to_owned(),
            ..errorpb::Error::default()
        };
        let pair = |key: &'static str, error: Option<KeyError>| KvPair {
            key: key.into(),
            value: "value".into(),
            error,
            commit_ts: 0,
        };
        let answer = ScanResponse {
            region_error: Some(region_error.clone()),
            pairs: vec![pair("k1", None), pair("k2", Some(locked.clone()))],
            error: Some(error("of the page")),
        };
        let page = ScanPage::decode(&answer.encode_to_vec()[..]).unwrap();
        let pair = |key: &'static str, error: Option<KeyError>| ScanPair {
            key: key.into(),
            value: "value".into(),
            error: error.map(Box::new),
        };
        assert_eq!(page.region_error(), Some(&region_error));
        assert_eq!(page.error.as_deref(), Some(&error("of the page")));
        assert_eq!(page.pairs, [pair("k1", None), pair("k2", Some(locked))]);
        assert!(size_of::<ScanPair>() * 8 < size_of::<KvPair>());
    }
}
