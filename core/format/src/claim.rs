//! `tikv-pitr/claim/<version>.json`: which cluster writes into the archive.
//!
//! A copy of a cluster has its id, its task and the registration of it, and would write into the same archive. So the
//! claim also holds what is not copied with disks: where PD answers, and a number that only the memory of the
//! processes has that write. The newest version counts; storages that can replace an object on a condition have one
//! version only. Ours alone: stock tools ignore it. Written by the elected coordinator, read by `serve` and
//! `log start`.
//!
//! ```json
//! {"cluster_id":7,"task":"pitr","pd":["http://10.0.0.1:2379"],"number":"9f…","renewal":4,"patience_ms":120000,"checkpoint":470630700887572481}
//! ```
//!
//! The last member, `sha256`, is the checksum of the text before it. Older versions neither write nor check it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{Class, Ts};

/// Folder of the versions.
pub const CLAIM_DIR: &str = "tikv-pitr/claim/";

/// What precedes and follows the checksum.
const SUM_FRAME: (&str, &str) = (",\"sha256\":\"", "\"}");
/// Hex digits of the checksum.
const SUM_LEN: usize = 64;

/// The object is not the expected JSON.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the claim on the archive is damaged: {0}")]
pub struct ClaimError(String);

impl ClaimError {
    /// Damaged bytes stay damaged.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}

/// Who writes into an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Id of the cluster.
    pub cluster_id: u64,
    /// Name of its task.
    pub task: String,
    /// Client URLs of PD when the claim was renewed.
    pub pd: Vec<String>,
    /// Known to the processes that write for this claim, and kept nowhere else.
    pub number: String,
    /// Rises with each renewal, so that one that is kept can be told from one that is left.
    pub renewal: u64,
    /// Who does not know the number waits for so long without a renewal.
    pub patience_ms: u64,
    /// A checkpoint that the archive had reached before the renewal.
    #[serde(with = "ts")]
    pub checkpoint: Ts,
    /// The process that renews it, in a form of its own.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub holder: String,
    /// It was given up in order: the same PD need not wait for its end.
    #[serde(default, skip_serializing_if = "is_false")]
    pub released: bool,
    /// No log goes on here, and nothing behind the checkpoint is to be restored: the history of the archive was given
    /// up, or another cluster wrote into it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub closed: bool,
    /// The stores write the log themselves: their metas prove nothing, and there are none before the first change.
    #[serde(default, skip_serializing_if = "is_false")]
    pub by_stores: bool,
    /// This claim and those before it, the newest last: not more than [`MAX_TERMS`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub terms: Vec<Term>,
}

/// So many claims are remembered.
pub const MAX_TERMS: usize = 64;

/// The time of one claim, from the moment on at which somebody took the archive who did not know the number before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// What the metas of this time call it: see [`short_name`].
    pub name: u64,
    /// The checkpoint of the archive when it began.
    #[serde(with = "ts")]
    pub from: Ts,
}

/// The claim as metas name it: the first half of its number, which gives nobody the right to write. Zero without one.
pub fn short_name(number: &str) -> u64 {
    let half = number.get(..16).unwrap_or_default();
    u64::from_str_radix(half, 16).unwrap_or_default()
}

impl Claim {
    /// Returns whether it was renewed at the PD with these client URLs. A clone has the IDs of its original, but other addresses.
    pub fn is_of_pd(&self, urls: &[String]) -> bool {
        // With certificates the same member has another scheme.
        let host = |url: &String| url.rsplit("://").next().unwrap_or_default().to_owned();
        let hosts: Vec<_> = urls.iter().map(host).collect();
        self.pd.iter().any(|url| hosts.contains(&host(url)))
    }

    /// Adds the term of this claim, which begins where the archive has reached `from`.
    pub fn begin_term(&mut self, from: Ts) {
        let name = short_name(&self.number);
        self.terms.push(Term { name, from });
        let surplus = self.terms.len().saturating_sub(MAX_TERMS);
        self.terms.drain(..surplus);
    }
}

fn is_false(flag: &bool) -> bool {
    !flag
}

mod ts {
    use serde::{Deserialize, Deserializer, Serializer};

    use crate::Ts;

    pub fn serialize<S: Serializer>(ts: &Ts, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(ts.get())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ts, D::Error> {
        u64::deserialize(deserializer).map(Ts::new)
    }
}

/// Name of a version.
pub fn path(version: u64) -> String {
    format!("{CLAIM_DIR}{version:016}.json")
}

/// The version that an object is, if it is one.
pub fn version_of(path: &str) -> Option<u64> {
    let name = path.strip_prefix(CLAIM_DIR)?.strip_suffix(".json")?;
    name.parse().ok()
}

/// The JSON text.
pub fn encode(claim: &Claim) -> Result<Bytes, ClaimError> {
    let mut text = serde_json::to_vec(claim).map_err(|e| ClaimError(e.to_string()))?;
    // The frame of the checksum has the closing brace.
    text.pop();

    let sum = hex::encode(Sha256::digest(&text));
    text.extend([SUM_FRAME.0, &sum, SUM_FRAME.1].concat().bytes());
    Ok(text.into())
}

/// Reads the JSON text; members of later versions are ignored.
pub fn decode(bytes: &[u8]) -> Result<Claim, ClaimError> {
    let is_wrong =
        |(text, sum): (&[u8], &[u8])| hex::encode(Sha256::digest(text)).as_bytes() != sum;
    if split_sum(bytes).is_some_and(is_wrong) {
        return Err(ClaimError("its SHA-256 is wrong".to_owned()));
    }

    serde_json::from_slice(bytes).map_err(|e| ClaimError(e.to_string()))
}

/// The checked text and its checksum, if it has one.
fn split_sum(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let unclosed = bytes.strip_suffix(SUM_FRAME.1.as_bytes())?;
    let (text, sum) = unclosed.split_last_chunk::<SUM_LEN>()?;
    Some((text.strip_suffix(SUM_FRAME.0.as_bytes())?, sum.as_slice()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_is_read_back_and_members_of_later_versions_are_ignored() {
        let claim = Claim {
            cluster_id: u64::MAX,
            task: "t".to_owned(),
            pd: vec!["http://a:1".to_owned()],
            number: "9f".to_owned(),
            renewal: 3,
            patience_ms: 120_000,
            checkpoint: Ts::MAX,
            holder: String::new(),
            released: false,
            closed: false,
            by_stores: false,
            terms: Vec::new(),
        };
        let text = encode(&claim).unwrap();
        let expect = r#"{"cluster_id":18446744073709551615,"task":"t","pd":["http://a:1"],"number":"9f","renewal":3,"patience_ms":120000,"checkpoint":18446744073709551615}"#;
        assert!(text.starts_with(expect.trim_end_matches('}').as_bytes()));
        for bit in 0..text.len() * 8 {
            let mut flipped = text.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&flipped).ok().is_none_or(|read| read == claim));
        }
        assert_eq!(decode(&text).as_ref(), Ok(&claim));
        let later = expect.replace("\"task\"", "\"new\":[1],\"task\"");
        assert_eq!(decode(later.as_bytes()), Ok(claim));
        assert!(decode(&text[1..]).is_err());
    }

    #[test]
    fn the_newest_terms_are_kept_and_named_as_metas_name_them() {
        let mut claim = decode(
            br#"{"cluster_id":7,"task":"t","pd":[],"number":"00000000000000ff0000000000000001","renewal":1,"patience_ms":1,"checkpoint":5}"#,
        )
        .unwrap();
        for from in 0..100 {
            claim.begin_term(Ts::new(from));
        }
        assert_eq!(claim.terms.len(), MAX_TERMS);
        assert_eq!(
            claim.terms.last().map(|term| (term.name, term.from)),
            Some((0xFF, Ts::new(99)))
        );
        assert_eq!(decode(&encode(&claim).unwrap()), Ok(claim));
    }

    #[test]
    fn versions_are_sorted_by_their_names() {
        assert_eq!(version_of(&path(12)), Some(12));
        assert!(path(9) < path(10) && path(99) < path(1 << 50));
        assert_eq!(version_of("tikv-pitr/claim/x.json"), None);
        assert_eq!(version_of("tikv-pitr/start.json"), None);
    }
}
