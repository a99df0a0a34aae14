//! JuiceFS: which of its volumes are probably among the keys of a cluster, and what its users must know of
//! logs and restores. `log start` and `restore point` ask for notes, a session for a refusal.
//!
//! Files lie in a bucket, which the settings of a volume name: a
//! restored volume has the bucket of the living one.
//!
//! Where PD has no GC states, clients of JuiceFS move the GC safepoint to now less
//! their `gc-interval`, whatever holds it (up to 1.4.1; later ones do not run GC there at all), so
//! that only that setting keeps history. Source: juicedata/juicefs `pkg/meta/tkv_tikv.go`.

pub mod bucket;
pub mod kept;
pub mod ownership;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pitr_buckets::storage::quoted;
use pitr_cluster::kv::KvClient;
use pitr_failure::{Advice, Code, Failure, advice, command};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_storage::cloud::CloudAccess;
use pitr_volume::ranges::SETTING;
pub use pitr_volume::ranges::{
    Mark, SEPARATOR, counter_range, mark_of, next_chunk_key, range_of, session_end, session_range,
    setting_key, volume_of,
};
pub use pitr_volume::setting::Setting;
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::juicefs::kept::KeptContents;

/// Pages of other applications' keys that a quick search reads in full, before it begins to skip.
const QUICK_SEARCH_PAGES: usize = 64;
/// Ranges of a task in which a quick search also looks at the bounds of regions.
const RANGES: usize = 16;
/// Regions of each of them.
const REGIONS: usize = 256;
/// Keys that a search for volumes asks for at a time.
const SEARCH_PAGE: u32 = 1024;
/// The history that GC leaves must be this many flush intervals at least.
const INTERVALS: u32 = 4;
/// Days of trash that are recommended to whoever has fewer.
const LONG_TRASH_DAYS: u64 = 7;
/// How long a quick search reads keys: very many empty regions may lie before them.
const SEARCH_LIMIT: Duration = Duration::from_secs(5);
/// How long the settings of a volume are waited for: a lock may lie on them.
const SETTING_LIMIT: Duration = Duration::from_secs(2);

/// What the clients of a volume that replaces the original must do.
pub const EMPTY_CACHES: &str = "mount each JuiceFS client with an empty cache directory, because a cached block may have the name of a new one";

/// Makes metadata URLs of a cluster, as clients of JuiceFS take them.
#[derive(Clone, Debug, Default)]
pub struct MetadataUrls {
    hosts: String,
    /// Names and values, the certificates of a cluster with TLS.
    parameters: Vec<(&'static str, String)>,
}

impl MetadataUrls {
    /// For a PD with these end points.
    pub fn new(endpoints: &[String], parameters: Vec<(&'static str, String)>) -> Self {
        let host = |url: &String| {
            let host = url.split_once("://").map_or(url.as_str(), |(_, host)| host);
            host.trim_end_matches('/').to_owned()
        };
        let hosts: Vec<_> = endpoints.iter().map(host).collect();
        MetadataUrls {
            hosts: hosts.join(","),
            parameters,
        }
    }

    /// The URL of the volume at this path, quoted for a shell where that is needed.
    pub fn of(&self, path: &str) -> String {
        self.with(path, &[])
    }

    fn with(&self, path: &str, more: &[(&'static str, String)]) -> String {
        let path = match path {
            "" => String::new(),
            path => format!("/{}", percent_encode(path)),
        };
        let parameters = self.parameters.iter().chain(more);
        let parameters =
            parameters.map(|(name, value)| format!("{name}={}", percent_encode(value)));
        let query = match parameters.collect::<Vec<_>>().join("&") {
            none if none.is_empty() => none,
            query => format!("?{query}"),
        };
        let url = format!("tikv://{}{path}{query}", self.hosts);
        match query.is_empty() {
            true => url,
            false => format!("'{url}'"),
        }
    }
}

/// Encodes what has a meaning in a URL or in a shell.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'/')
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// What whoever starts a log of these ranges should know.
pub async fn notes(
    cluster: &Cluster,
    ranges: &[RawRange],
    urls: &MetadataUrls,
    now: Ts,
    clouds: &CloudAccess,
) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for volume in volumes(cluster, ranges, now).await? {
        let kept = KeptContents::of_volume(cluster, &volume, now, clouds).await;
        found.push((volume, kept));
    }
    if found.is_empty() {
        return Ok(Vec::new());
    }
    let mut notes = vec![note_of_contents(&found, urls)];
    if cluster.pd.gc_state().await?.is_none() {
        notes.push(note_of_gc(&found, urls));
    } else if crate::cluster::tidb::schema(cluster).await.is_none() {
        notes.push(
            "JuiceFS cannot run GC on this PD version, so old versions accumulate unless `serve` has `gc-driver.enable = true`. \
             With that setting, mount JuiceFS with `gc-interval=0`"
                .to_owned(),
        );
    }
    Ok(notes)
}

/// Volumes with what they keep of deleted contents, where their settings can be read.
fn note_of_contents(volumes: &[(String, Option<KeptContents>)], urls: &MetadataUrls) -> String {
    let mut note = "the archive contains the metadata of JuiceFS volumes, not their file contents. The bucket must retain those for \
     longer than the period that you want to be able to restore:"
        .to_owned();
    for (volume, kept) in volumes {
        let shown = match kept {
            Some(kept) => kept.to_string(),
            None => "its settings cannot be read now".to_owned(),
        };
        note.push_str(&format!("\n  {volume:?}: {shown}"));
    }
    let is_short =
        |kept: &KeptContents| kept.trash_days < LONG_TRASH_DAYS && kept.keeps_deleted != Some(true);
    let short = volumes
        .iter()
        .filter(|(_, kept)| kept.as_ref().is_none_or(is_short));
    for (volume, _) in short {
        let url = urls.of(volume);
        note.push_str(&format!(
            "\n  juicefs config {url} --trash-days {LONG_TRASH_DAYS}"
        ));
    }
    note
}

fn note_of_gc(volumes: &[(String, Option<KeptContents>)], urls: &MetadataUrls) -> String {
    let volume = volumes.first().map_or("", |(volume, _)| volume);
    let url = |interval: &str| urls.with(volume, &[("gc-interval", interval.to_owned())]);
    let others = if volumes.len() > 1 {
        ", and likewise for the other volumes"
    } else {
        ""
    };
    format!(
        "JuiceFS 1.4.1 and older ignore GC safepoints on this PD version. Set `gc-interval` of every mount to at least \
         2 x (duration of a snapshot + longest allowed pause), 24h or more is recommended, or to 0 with `gc-driver` \
         on. Set it in the metadata URL of each client of the volume: {} or {}{others}. If it is already set, no \
         action is needed",
        url("24h"),
        url("0")
    )
}

/// What whoever restored volumes must know before one is opened; nothing if there are none. `keep_counters`: they are exactly as the
/// originals were, so they name their next files as those do, and have no guard.
pub fn warning_of_restored(
    volumes: &BTreeSet<String>,
    urls: &MetadataUrls,
    keep_counters: bool,
) -> Option<Advice> {
    if volumes.is_empty() {
        return None;
    }
    let commands = |arguments: &dyn Fn(&str) -> String| -> String {
        let line = |volume: &String| format!("\n  juicefs {}", arguments(volume));
        volumes.iter().map(line).collect()
    };
    let names: Vec<_> = volumes.iter().map(|volume| format!("{volume:?}")).collect();
    let names = names.join(", ");
    let read_only = commands(&|volume| {
        format!(
            "mount --read-only --no-bgjob {} /mnt/restored",
            urls.of(volume)
        )
    });
    let writable = commands(&|volume| {
        let url = urls.with(volume, &[("gc-interval", "24h".to_owned())]);
        format!("mount --cache-dir EMPTY_DIR {url} MOUNT_POINT")
    });

    let mut ownership = Advice::default();
    let sharing = if keep_counters {
        "If mounted for writing, it overwrites files of the live volume, and deletes their contents"
    } else {
        ownership = ownership.then(", then let this one delete contents:");
        for volume in volumes.iter().map(|volume| quoted(volume)) {
            let own = command!["volumes own", Cluster, "--volume {volume}"];
            ownership = advice![ownership, "\n  ", own];
        }
        "It deletes nothing there, but the live volume does"
    };
    Some(advice![
        "the target now contains a JuiceFS volume ({names}) that shares its bucket with the live volume. {sharing}. ",
        "To copy files from it:{read_only}\n",
        "To replace the original volume:\n",
        "1. unmount the original permanently on all machines, and stop its gateways",
        ownership,
        "\n2. {EMPTY_CACHES}:{writable}"
    ])
}

/// The failure of a command that was given a path without a volume.
pub fn no_such_volume(volume: &str) -> Failure {
    let what = format!("the cluster has no JuiceFS volume {volume:?}");
    Failure::new(Code::UnknownBucket, what)
        .effect("nothing was changed")
        .action(advice![
            "specify one of the paths that ",
            command!["volumes", Cluster],
            " lists"
        ])
}

/// Refuses to tail a volume whose history may be gone before it is flushed.
pub async fn refuse_rare_flushes(
    cluster: &Cluster,
    ranges: &[RawRange],
    now: Ts,
    interval: Duration,
) -> Result<(), Failure> {
    let safe_point = cluster.pd.gc_safe_point().await?;
    let history = time::lag(now, safe_point);
    if safe_point.is_zero() || often_enough(interval, history) {
        return Ok(());
    }
    // Without GC states, nothing but its own settings saves a volume from GC.
    if cluster.pd.gc_state().await?.is_some() {
        return Ok(());
    }
    let Some(volume) = volumes(cluster, ranges, now).await?.pop_first() else {
        return Ok(());
    };
    let shown = |span: Duration| humantime::format_duration(Duration::from_secs(span.as_secs()));
    let what = format!(
        "`log-backup.max-flush-interval` is {}, and GC retains {} of history: at most a quarter of that is safe",
        shown(interval),
        shown(history)
    );
    Err(Failure::new(Code::FlushesTooRare, what).at(format!("JuiceFS volume {volume:?}")))
}

/// Whether several flushes happen before what one of them needs is gone.
fn often_enough(interval: Duration, history: Duration) -> bool {
    interval.saturating_mul(INTERVALS) <= history
}

/// The paths of the volumes in the ranges, from a search of bounded cost. It can miss a volume only if tens of thousands of other keys precede
/// it, and over a thousand of them begin as its path does.
pub async fn volumes(
    cluster: &Cluster,
    ranges: &[RawRange],
    now: Ts,
) -> Result<BTreeSet<String>, Failure> {
    let client = cluster.kv();
    let mut found = BTreeSet::new();
    let mut bounds = BTreeSet::new();
    for encoded in EncodedRange::of_user_keys(&ranges[..ranges.len().min(RANGES)]) {
        let regions = cluster
            .pd
            .scan_regions(&encoded.start, &encoded.end, REGIONS);
        for region in regions.await? {
            let bound = region.meta.start_key;
            let key = EncodedKey::from_encoded(bound.clone()).decode();
            if encoded.contains(&bound)
                && let Some(volume) = key.ok().as_deref().and_then(volume_of)
            {
                bounds.insert(volume.to_owned());
            }
        }
    }
    let search = async {
        for volume in &bounds {
            add_if_formatted(&client, volume, now, &mut found).await?;
        }
        for range in ranges {
            search_range(&client, range, now, QUICK_SEARCH_PAGES, &mut found).await?;
        }
        Ok::<(), Failure>(())
    };
    // What was found until then counts.
    timeout(SEARCH_LIMIT, search).await.unwrap_or(Ok(()))?;
    Ok(found)
}

/// Once `full_pages` pages had no volume, the search skips the common prefix of consecutive pages of other keys. That prefix shrinks with
/// each page, so any number of such keys takes only a few more requests.
async fn search_range(
    client: &KvClient,
    (start, end): &RawRange,
    now: Ts,
    full_pages: usize,
    found: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    let mut start = start.clone();
    let mut other_pages = 0;
    let mut skipping_from: Option<Bytes> = None;
    loop {
        let keys = client
            .first_keys(start, end.clone(), now, SEARCH_PAGE)
            .await?;
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Ok(());
        };
        let mut paths: Vec<_> = keys.iter().filter_map(|key| volume_of(key)).collect();
        paths.dedup();
        for path in paths {
            add_if_formatted(client, path, now, found).await?;
        }

        start = match volume_of(last) {
            Some(path) => behind_volume(last, path),
            None if other_pages < full_pages => {
                other_pages += 1;
                next_possible_volume_key(last)
            }
            None => {
                let from = skipping_from
                    .filter(|from| from.first() == first.first())
                    .unwrap_or_else(|| first.clone());
                let next = behind_common_prefix(&from, last);
                skipping_from = Some(from);
                next
            }
        };
        if start.is_empty() || (!end.is_empty() && start >= *end) {
            return Ok(());
        }
    }
}

/// Keys of other applications may resemble those of a volume, but have no settings.
async fn add_if_formatted(
    client: &KvClient,
    path: &str,
    now: Ts,
    found: &mut BTreeSet<String>,
) -> Result<(), Failure> {
    let (key, end) = ranges::of_key(&setting_key(path));
    if !found.contains(path) && !client.first_keys(key, end, now, 1).await?.is_empty() {
        found.insert(path.to_owned());
    }
    Ok(())
}

/// The paths of all volumes of the cluster, for callers that must not miss one. Keys of other applications are read too, unless
/// their beginning rules out a volume, as that of TiDB's tables does.
pub async fn all_volumes(cluster: &Cluster, now: Ts) -> Result<BTreeSet<String>, Failure> {
    let mut found = BTreeSet::new();
    search_range(
        &cluster.kv(),
        &RawRange::default(),
        now,
        usize::MAX,
        &mut found,
    )
    .await?;
    Ok(found)
}

/// Skips the keys that begin as both of these do, except for a volume whose path is that prefix.
fn behind_common_prefix(first: &[u8], last: &[u8]) -> Bytes {
    let next = next_possible_volume_key(last);
    let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
    if common == 0 || next.is_empty() {
        return next;
    }
    next.max([&last[..common], &[SEPARATOR]].concat().into())
}

/// The first key behind this one, which is of no volume, that may be of one; empty if there is none.
fn next_possible_volume_key(key: &[u8]) -> Bytes {
    // Control characters, and bytes with which no character of UTF-8 begins.
    let ends_every_path = |byte: u8| byte < 0xC2 || byte > 0xF4 && byte != SEPARATOR;
    match key.iter().position(|byte| !(b' '..=b'~').contains(byte)) {
        Some(0) if key[0] == 0xFF => Bytes::new(),
        Some(at) if ends_every_path(key[at]) => ranges::prefix_range(&key[..=at]).1,
        _ => [key, &[0]].concat().into(),
    }
}

/// The first key behind those of the volume that this key belongs to.
fn behind_volume(key: &[u8], volume: &str) -> Bytes {
    match key == SETTING {
        true => [key, &[0]].concat().into(),
        false => range_of(volume).1,
    }
}

/// Reads the settings of a volume, if that is possible at the moment.
pub async fn setting(cluster: &Cluster, volume: &str, now: Ts) -> Option<Setting> {
    let value = setting_value(cluster, volume, now).await.ok()??;
    serde_json::from_slice(&value).ok()
}

/// Reads the settings of a volume as they are written; `None` if there is no such volume.
pub async fn setting_value(
    cluster: &Cluster,
    volume: &str,
    now: Ts,
) -> Result<Option<Bytes>, Failure> {
    let client = cluster.kv();
    let Ok(value) = timeout(SETTING_LIMIT, get(&client, &setting_key(volume), now)).await else {
        let what = format!("the settings of the JuiceFS volume {volume:?} cannot be read now");
        return Err(Failure::new(Code::ClusterUnreachable, what));
    };
    value
}

/// Reads one key of a volume.
pub async fn get(client: &KvClient, key: &[u8], now: Ts) -> Result<Option<Bytes>, Failure> {
    let (start, end) = ranges::of_key(key);
    let page = client.scan(start, end, now).next_page().await?;
    Ok(page.into_iter().flatten().next().map(|(_, value)| value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_for_volumes_skips_other_keys_and_never_a_volume() {
        assert_eq!(next_possible_volume_key(b"t\x80\0\0_r1"), &b"t\x81"[..]);
        let bytes = [0, b'a', b'b', 0x7F, 0x80, 0xBC, 0xC3, 0xFC, SEPARATOR, 0xFF];
        let words = |shorter: Vec<Vec<u8>>| {
            let longer = shorter
                .iter()
                .flat_map(|word| bytes.map(|byte| [&word[..], &[byte]].concat()));
            longer.chain([Vec::new()]).collect::<Vec<_>>()
        };
        let keys = words(words(words(vec![Vec::new()])));
        let (of_volumes, others): (Vec<_>, Vec<_>) =
            keys.iter().partition(|key| volume_of(key).is_some());
        for key in others {
            let next = next_possible_volume_key(key);
            assert!(next.is_empty() || next > **key, "{key:?}");
            let is_skipped =
                |other: &&&Vec<u8>| **other > key && (next.is_empty() || next > ***other);
            assert_eq!(of_volumes.iter().find(is_skipped), None, "{key:?}");
        }
    }

    #[test]
    fn a_quick_search_skips_only_the_common_prefix_of_other_keys() {
        let behind = behind_common_prefix;
        assert_eq!(behind(b"user/0001", b"user/0999"), &b"user/0\xFD"[..]);
        assert_eq!(behind(b"user/0001", b"user/7000"), &b"user/\xFD"[..]);
        assert_eq!(behind(b"a1", b"b1"), &b"b1\0"[..]);
        assert_eq!(behind(b"t\x80\0a", b"t\x80\0b"), &b"t\x81"[..]);
    }

    #[test]
    fn the_next_look_is_behind_all_keys_of_a_volume() {
        assert_eq!(behind_volume(b"vol\xFDA1", "vol"), &b"vol\xFE"[..]);
        assert_eq!(behind_volume(b"\xFDC", ""), &b"\xFE"[..]);
        assert_eq!(behind_volume(b"setting", ""), &b"setting\0"[..]);
    }

    #[test]
    fn a_metadata_url_can_be_pasted_into_a_shell() {
        let endpoints = ["http://a:2379/".to_owned(), "b:2379".to_owned()];
        let urls = MetadataUrls::new(&endpoints, Vec::new());
        assert_eq!(urls.of("vol"), "tikv://a:2379,b:2379/vol");
        assert_eq!(urls.of(""), "tikv://a:2379,b:2379");
        assert_eq!(urls.of("a b/c'd"), "tikv://a:2379,b:2379/a%20b/c%27d");
        let ca = vec![("ca", "/etc/ca&1.pem".to_owned())];
        let with_tls = MetadataUrls::new(&endpoints[1..], ca);
        assert_eq!(with_tls.of("v"), "'tikv://b:2379/v?ca=/etc/ca%261.pem'");
    }

    #[test]
    fn four_flushes_must_fit_into_the_history_that_gc_leaves() {
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        assert!(often_enough(minutes(3), minutes(12)));
        assert!(!often_enough(
            minutes(3),
            minutes(12) - Duration::from_millis(1)
        ));
        assert!(!often_enough(minutes(3), Duration::ZERO));
        assert!(!often_enough(Duration::MAX, minutes(12)));
    }
}
