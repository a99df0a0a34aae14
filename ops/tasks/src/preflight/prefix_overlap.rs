//! What a `--prefix` covers beside the name that was meant: `--prefix vol` has the keys of `vol2` too. Asked by
//! `log start`.
//!
//! Names end where a letter or digit no longer follows. With the keys `vol/1`, `vol/2` and `vol2/1`, the prefix
//! `vol` has two names, `vol` and `vol2`, and `vol/` has one. With `user0001` and `user0002` the prefix `user` has
//! no name that ends with it, so that nothing but all of them can be meant.

use bytes::Bytes;
use pitr_cluster::kv::KvClient;
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs;

/// What goes on with a name.
const WORDS: [(u8, u8); 3] = [(b'0', b'9'), (b'A', b'Z'), (b'a', b'z')];

/// A note for each prefix that covers other names than itself.
pub async fn notes(cluster: &Cluster, prefixes: &[String]) -> Result<Vec<String>, Failure> {
    let now = cluster.now().await?;
    let mut notes = Vec::new();
    for prefix in prefixes {
        notes.extend(note(cluster, prefix, now).await?);
    }
    Ok(notes)
}

async fn note(cluster: &Cluster, prefix: &str, now: Ts) -> Result<Option<String>, Failure> {
    if !prefix.ends_with(|last: char| last.is_ascii_alphanumeric()) {
        return Ok(None);
    }
    let client = cluster.kv();
    let (longer, ended) = split(prefix.as_bytes());
    let Some(other) = first_key(&client, &longer, now).await? else {
        return Ok(None);
    };
    let own = match first_key(&client, &ended, now).await? {
        Some(own) => own,
        // A volume of JuiceFS is a name of its own, whether there is another one yet or not.
        None if juicefs::volume_of(&other).is_some() => {
            [prefix.as_bytes(), &[juicefs::SEPARATOR]].concat().into()
        }
        None => return Ok(None),
    };
    Ok(Some(format!(
        "`--prefix {prefix}` also covers the keys of {:?}. To log only those of {prefix:?}, stop the task and start it \
         in another storage with {}",
        name_in(&other, prefix.len()),
        flag_of_name(&own, prefix.len())
    )))
}

/// The keys of longer names, and those of the name that the prefix is.
fn split(prefix: &[u8]) -> (Vec<RawRange>, Vec<RawRange>) {
    let (mut next, end) = ranges::prefix_range(prefix);
    let (mut longer, mut ended) = (Vec::new(), Vec::new());
    for (first, last) in WORDS {
        let from: Bytes = [prefix, &[first]].concat().into();
        let to: Bytes = [prefix, &[last + 1]].concat().into();
        ended.push((next, from.clone()));
        longer.push((from, to.clone()));
        next = to;
    }
    ended.push((next, end));
    (longer, ended)
}

/// The first key that is visible in the ranges.
pub(crate) async fn first_key(
    client: &KvClient,
    ranges: &[RawRange],
    now: Ts,
) -> Result<Option<Bytes>, Failure> {
    for (start, end) in ranges {
        let keys = client.first_keys(start.clone(), end.clone(), now, 1);
        if let Some(key) = keys.await?.pop() {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// The name that a key begins with; it has at least `len` bytes.
fn name_in(key: &[u8], len: usize) -> String {
    let rest = key.iter().skip(len);
    let more = rest.take_while(|byte| byte.is_ascii_alphanumeric()).count();
    let name = key.get(..len + more).unwrap_or(key);
    String::from_utf8_lossy(name).into_owned()
}

/// The flag for the keys of one name: it ends with the byte that follows the name in this key.
fn flag_of_name(key: &[u8], len: usize) -> String {
    let with_end = key.get(..=len).unwrap_or(key);
    let path = with_end.strip_suffix(&[juicefs::SEPARATOR]);
    let is_plain = |c: char| c.is_alphanumeric() || "-_./".contains(c);
    if let Some(path) = path.and_then(|path| str::from_utf8(path).ok())
        && path.chars().all(is_plain)
    {
        return format!("`--volume {path}`");
    }
    match str::from_utf8(with_end) {
        Ok(text) if !text.contains(|c: char| c.is_control() || c == '\'') => {
            format!("`--prefix '{text}'`")
        }
        _ => {
            let (start, end) = ranges::prefix_range(with_end);
            format!("`--range {}:{}`", hex::encode(start), hex::encode(end))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_with_the_prefix_belongs_to_it_or_to_a_longer_name() {
        let (longer, ended) = split(b"vol");
        let has = |ranges: &[RawRange], key: &[u8]| {
            let inside = |(start, end): &&RawRange| &start[..] <= key && key < &end[..];
            ranges.iter().filter(inside).count()
        };
        for (key, is_longer) in [
            (&b"vol"[..], false),
            (b"vol/1", false),
            (b"vol\xFDA", false),
            (b"vol-2", false),
            (b"vol2", true),
            (b"vol9\xFD", true),
            (b"volume", true),
            (b"volZ", true),
        ] {
            let seen = (has(&longer, key), has(&ended, key));
            assert_eq!(
                seen,
                (usize::from(is_longer), usize::from(!is_longer)),
                "{key:?}"
            );
        }
    }

    #[test]
    fn the_flag_ends_with_what_follows_the_name() {
        assert_eq!(flag_of_name(b"vol/1", 3), "`--prefix 'vol/'`");
        assert_eq!(flag_of_name(b"vol\xFDA", 3), "`--volume vol`");
        assert_eq!(flag_of_name(b"vol\x01A", 3), "`--range 766f6c01:766f6c02`");
        assert_eq!(name_in(b"vol22\xFDA", 3), "vol22");
    }
}
