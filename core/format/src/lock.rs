//! The content of `backup.lock`: its presence marks the storage as used, its text is for people.
//! Source: pingcap/tidb `br/pkg/metautil/metafile.go`. BR does not read it.

/// Stands in an archive while it is truncated, by BR or by us; source: pingcap/tidb `br/pkg/task/stream.go`.
pub const TRUNCATING: &str = "truncating.lock";

/// A do-not-delete notice and its reason, joined by one line feed, without a final one.
pub const TEXT: &str = "DO NOT DELETE\n\
    This storage holds a log backup of a TiKV cluster; no other backup may use it.";

/// The same after `log start --single-writer`, which allows writes without a condition.
pub const SINGLE_WRITER_TEXT: &str = "DO NOT DELETE\n\
    This storage holds a log backup of a TiKV cluster, which is its single writer; no other backup may use it.";

/// The same for a snapshot.
pub const SNAPSHOT_TEXT: &str = "DO NOT DELETE\n\
    This storage holds a snapshot of a TiKV cluster; no other backup may use it.";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_two_lines_says_what_not_to_do() {
        let lines: Vec<&str> = TEXT.split('\n').collect();
        assert_eq!(lines.len(), 2);
        assert_eq!(lines[0], "DO NOT DELETE");
    }
}
