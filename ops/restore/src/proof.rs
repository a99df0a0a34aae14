//! Compares what readers of a restored cluster see with what the records say that they must.
//!
//! The cheapest digest that the [`Method`] allows is compared first. Only a partition that differs, or whose cheaper digests are unknown, is
//! read with SHA-256, which also locates the difference.

use std::collections::BTreeSet;
use std::num::NonZero;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::available_parallelism;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use pitr_failure::{Argument, Code, Failure, advice, chain, command};
use pitr_format::Ts;
use pitr_format::digest::{QuickDigest, ScanDigest};
use pitr_notation::plural::counted;
use pitr_notation::ranges::{self, RawRange};
use pitr_restore_worker::restore::ExpectedPart;
use pitr_tikv::cluster::{Cluster, scan};
use pitr_tikv::juicefs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// Parts of a partition that are read at a time.
const CONCURRENT_PARTS: usize = 4;
/// Partitions that are read back at a time, for each processor. Each of their parts holds a page in memory.
const READ_BACKS_PER_PROCESSOR: usize = 2;

/// How a restored cluster is compared with the archive.
// Ordered by how much they rely on checksums.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// Read every key and value, and compare a 128-bit digest.
    ReadBack,
    /// Read the keys that the log has changed, and compare the stores' checksum for snapshot files that are unchanged since their SHA-256 was checked. Read back the rest.
    #[default]
    Changes,
    /// Compare the checksum that the stores compute. It is faster, but misses swapped values, and the same change in two values.
    Checksum,
}

/// What readers of the target see.
#[derive(Clone, Debug, Default)]
pub struct Proof {
    /// At the restored ts.
    pub then: ScanDigest,
    /// Now: the same, unless the target holds newer records that a reader at the restored ts does
    /// not see, for example deletes of a former life that hide what was restored.
    pub now: ScanDigest,
    /// The first keys that differ.
    pub differs: Option<RawRange>,
    /// The paths of the JuiceFS volumes among the keys that this process has read.
    pub volumes: BTreeSet<String>,
}

impl Proof {
    /// Readers see exactly what is expected.
    pub(super) fn equal_to(expected: ScanDigest, volumes: BTreeSet<String>) -> Self {
        Proof {
            then: expected,
            now: expected,
            differs: None,
            volumes,
        }
    }

    /// Returns whether readers see what the archive holds.
    pub fn holds(&self, expected: &ScanDigest) -> bool {
        self.then == *expected && self.now == *expected
    }

    /// Adds what readers see of other keys.
    pub fn merge(&mut self, other: Proof) {
        self.then.merge(&other.then);
        self.now.merge(&other.now);
        self.volumes.extend(other.volumes);
        self.differs = match (self.differs.take(), other.differs) {
            (Some(own), Some(other)) => Some(own.min(other)),
            (own, other) => own.or(other),
        };
    }
}

/// Keys of which everything was restored.
pub struct ProvenRanges<'a> {
    /// The keys, in order; nothing else is looked at.
    pub ranges: Vec<RawRange>,
    /// Records up to this ts were restored.
    pub restored: Ts,
    /// What readers must see of all of these keys.
    pub expected: ScanDigest,
    /// The same part by part, as far as that is known, so that a difference is found where it is.
    pub parts: &'a [ExpectedPart],
    /// The JuiceFS volumes among their records, which a checksum does not reveal.
    pub volumes: BTreeSet<String>,
}

/// Compares the partitions of one restore.
pub(super) struct Verifier {
    method: Method,
    read_backs: Semaphore,
    has_warned: AtomicBool,
}

impl Verifier {
    pub fn new(method: Method) -> Self {
        Verifier {
            method,
            read_backs: Semaphore::new(concurrent_read_backs()),
            has_warned: AtomicBool::new(false),
        }
    }

    /// Finds what readers see now.
    pub async fn verify(
        &self,
        cluster: &Cluster,
        restored: ProvenRanges<'_>,
    ) -> Result<Proof, Failure> {
        let expected = restored.expected;
        if self.method == Method::Checksum {
            match compare_checksum(cluster, &restored).await {
                Ok(()) => return Ok(Proof::equal_to(expected, restored.volumes)),
                Err(reason) if !self.has_warned.swap(true, Relaxed) => {
                    tracing::warn!(
                        reason,
                        "some data is read back, which takes longer than its checksum"
                    );
                }
                Err(_) => {}
            }
        }
        let _turn = self.read_backs.acquire().await;
        if let Some(quick) = expected.quick() {
            let (seen, volumes) = read_back(cluster, &restored).await?;
            if seen == quick {
                return Ok(Proof::equal_to(expected, volumes));
            }
        }
        read_back_with_sha256(cluster, restored).await
    }
}

/// Returns how many partitions this machine reads back at a time.
pub(super) fn concurrent_read_backs() -> usize {
    READ_BACKS_PER_PROCESSOR * available_parallelism().map_or(1, NonZero::get)
}

/// The error is the reason why the checksum does not confirm the data.
async fn compare_checksum(cluster: &Cluster, restored: &ProvenRanges<'_>) -> Result<(), String> {
    let expected = restored
        .expected
        .checksum()
        .ok_or("an older version has computed its digests")?;
    let (client, now) = (
        cluster.kv(),
        cluster.now().await.map_err(|failure| failure.one_line())?,
    );
    let seen = client
        .checksum(&restored.ranges, now)
        .await
        .map_err(|error| chain(&error))?;
    if seen == expected {
        Ok(())
    } else {
        Err("its checksum differs from that of the archive".to_owned())
    }
}

async fn read_back(
    cluster: &Cluster,
    restored: &ProvenRanges<'_>,
) -> Result<(QuickDigest, BTreeSet<String>), Failure> {
    let (client, now) = (cluster.kv(), cluster.now().await?);
    let mut reads = stream::iter(cut(restored))
        .map(|part| scan::quick_digest(&client, part, now, note_volume))
        .buffer_unordered(CONCURRENT_PARTS);
    let (mut seen, mut volumes) = (QuickDigest::default(), BTreeSet::new());
    while let Some((digest, found)) = reads.try_next().await? {
        seen.merge(&digest);
        volumes.extend(found);
    }
    Ok((seen, volumes))
}

fn note_volume(volumes: &mut BTreeSet<String>, key: &[u8]) {
    volumes.extend(juicefs::mark_of(key).map(|(path, _)| path.to_owned()));
}

/// Reads everything as it is now. What differs is read again at the restored time, to learn since when it does.
async fn read_back_with_sha256(
    cluster: &Cluster,
    restored: ProvenRanges<'_>,
) -> Result<Proof, Failure> {
    let now = cluster.now().await?;
    let read = |part: Vec<RawRange>| async move {
        let mut volumes = BTreeSet::new();
        let find_volumes = |page: &[(Bytes, Bytes)]| {
            page.iter()
                .for_each(|(key, _)| note_volume(&mut volumes, key));
        };
        let seen = scan::digest(cluster, &part, now, find_volumes).await?;
        Ok::<_, Failure>((part, seen, volumes))
    };
    let reads: Vec<_> = cut(&restored).into_iter().map(read).collect();
    let mut reads = stream::iter(reads).buffered(CONCURRENT_PARTS);
    let (mut proof, mut parts) = (Proof::default(), restored.parts.iter());
    let mut is_same = true;
    while let Some((part, seen, volumes)) = reads.try_next().await? {
        proof.volumes.extend(volumes);
        let part_expected = parts.next().map(|part| part.until_here);
        let expected = part_expected.unwrap_or(restored.expected);
        proof.now.merge(&seen);
        if !is_same || proof.now == expected {
            proof.then.merge(&seen);
            continue;
        }
        is_same = false;
        let then = scan::digest(cluster, &part, restored.restored, |_| ()).await?;
        proof.then.merge(&then);
        proof.differs = part.into_iter().next();
    }
    Ok(proof)
}

/// The keys of each part, and of what lies behind the last one. Together they are all that was restored.
fn cut(restored: &ProvenRanges<'_>) -> Vec<Vec<RawRange>> {
    let mut start = Bytes::new();
    let mut parts = Vec::with_capacity(restored.parts.len() + 1);
    for part in restored.parts {
        let behind = Bytes::from([&part.last_key[..], &[0]].concat());
        parts.push(ranges::within(&restored.ranges, &(start, behind.clone())));
        start = behind;
    }
    parts.push(ranges::within(&restored.ranges, &(start, Bytes::new())));
    parts
}

/// Refuses a target that does not show what the archive holds.
pub fn judge(proof: &Proof, expected: &ScanDigest) -> Result<(), Failure> {
    if proof.holds(expected) {
        return Ok(());
    }
    let line = |digest: &ScanDigest| format!("{digest} over {}", counted(digest.count(), "key"));
    let (what, seen) = match proof.then == *expected {
        true => (
            "the current data of the target differs from its data at the restored time: it already had newer records, \
             or a client is writing to it",
            &proof.now,
        ),
        false => (
            "the data in the target differs from the archive",
            &proof.then,
        ),
    };
    let first = proof.differs.as_ref().map_or(String::new(), |range| {
        format!("; the first difference is in {}", ranges::show(range))
    });
    Err(Failure::new(Code::TargetDiffers, what)
        .at(format!(
            "scan digest {}, expected {}{first}",
            line(seen),
            line(expected)
        ))
        .effect("do not use the target")
        .action("restore again into a new, empty cluster; make sure that no client writes to it"))
}

/// The data is there, but the proof could not be made. `keys`: what the restore wrote to.
pub fn unverified(
    failure: Failure,
    at: Option<Ts>,
    keys: &[RawRange],
    expected: &ScanDigest,
) -> Failure {
    let mut flags = Vec::from_iter(at.map(|at| format!("--at {at}")));
    for (start, end) in keys.iter().filter(|range| !ranges::is_everything(range)) {
        flags.push(format!(
            "--range {}:{}",
            hex::encode(start),
            hex::encode(end)
        ));
    }
    let mut scan = command!["verify scan", Cluster];
    scan.arguments
        .extend(flags.into_iter().map(Argument::Words));

    Failure {
        code: Code::ProofNotMade,
        what: format!(
            "restored, but the target could not be read for verification: {}",
            failure.what
        ),
        ..failure
    }
    .effect("the record digests match; the data visible to clients was not compared")
    .action(advice![
        "run ",
        scan,
        format!(
            " on the target; it must show {expected} over {}",
            counted(expected.count(), "key")
        )
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_cover_every_key_of_the_range_once() {
        let part = |last_key: &str| ExpectedPart {
            last_key: last_key.into(),
            until_here: ScanDigest::default(),
        };
        let parts = [part("b"), part("d")];
        let range =
            |(start, end): &(&'static str, &'static str)| (Bytes::from(*start), Bytes::from(*end));
        let cut = |ranges: &[(&'static str, &'static str)]| {
            let ranges = ranges.iter().map(range).collect();
            super::cut(&ProvenRanges {
                ranges,
                restored: Ts::new(1),
                expected: ScanDigest::default(),
                parts: &parts,
                volumes: BTreeSet::new(),
            })
        };
        let parts = |parts: [&[(&'static str, &'static str)]; 3]| {
            parts.map(|part| part.iter().map(range).collect::<Vec<_>>())
        };
        assert_eq!(
            cut(&[("", "")]),
            parts([&[("", "b\0")], &[("b\0", "d\0")], &[("d\0", "")]])
        );
        let some = cut(&[("a", "aa"), ("b", "c"), ("cc", "d")]);
        assert_eq!(
            some,
            parts([
                &[("a", "aa"), ("b", "b\0")],
                &[("b\0", "c"), ("cc", "d")],
                &[]
            ])
        );
    }
}
