//! The gRPC metadata that the coordinator adds to the calls of TiKV's `LogBackup` service. A stock TiKV ignores it.

use std::time::Duration;

use tonic::metadata::MetadataMap;

use crate::claim::grants::Grant;

/// Request metadata that names the task which is meant, by the revision of its registration.
pub const REGISTRATION: &str = "pitr-registration";
/// Request metadata with the name of the only task that a sidecar should flush.
pub const FLUSHED_TASK: &str = "pitr-task-bin";
/// Request metadata: a [`Grant`], or nothing but the question for a moment.
pub const CLAIM: &str = "pitr-claim";
/// Metadata of the answer: a moment of the sidecar's clock.
pub const MOMENT: &str = "pitr-claim-moment";
/// In a request, it asks how many changes the sidecar has captured. The answer has their number.
pub const CHANGES: &str = "pitr-changes";

/// Returns the value of [`CLAIM`] for a grant.
pub fn encode_grant(grant: &Grant) -> String {
    let ms = grant.holds.as_millis();
    format!("{} {ms} {}", grant.moment, grant.number)
}

fn decode_grant(text: &str) -> Option<Grant> {
    let mut parts = text.split(' ');
    let mut next = || parts.next().filter(|part| !part.is_empty());
    Some(Grant {
        moment: next()?.to_owned(),
        holds: Duration::from_millis(next()?.parse().ok()?),
        number: next()?.to_owned(),
    })
}

/// What a request says of the claim: nothing, the question for a moment, or a grant.
pub fn read_claim(metadata: &MetadataMap) -> Option<Option<Grant>> {
    let text = metadata.get(CLAIM)?.to_str().ok()?;
    Some(decode_grant(text))
}

/// Answers with a moment of the own clock.
pub fn write_moment(metadata: &mut MetadataMap, moment: &str) {
    if let Ok(moment) = moment.parse() {
        metadata.insert(MOMENT, moment);
    }
}

/// Returns the value of [`CHANGES`] in an answer.
pub fn read_changes(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(CHANGES)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_read_back_and_a_question_is_none() {
        let grant = Grant {
            moment: "9f-12".to_owned(),
            holds: Duration::from_millis(59_001),
            number: "ab".to_owned(),
        };
        assert_eq!(decode_grant(&encode_grant(&grant)), Some(grant));
        for text in ["", "9f-12", "9f-12 x ab", "9f-12 5 "] {
            assert_eq!(decode_grant(text), None, "{text:?}");
        }
        let mut metadata = MetadataMap::new();
        assert_eq!(read_claim(&metadata), None);
        metadata.insert(CLAIM, "".parse().unwrap());
        assert_eq!(read_claim(&metadata), Some(None));
    }
}
