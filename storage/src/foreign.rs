//! Files that other programs leave beside the objects of an archive. No listing shows them.
//!
//! Many are named after an object, as `._NAME.meta` is, and would otherwise be read as a damaged one. They reach buckets too, through
//! mounts and synchronization tools.

/// Files and folders of file managers, file systems and NAS devices. Windows ignores their case.
const NAMES: [&str; 9] = [
    "Thumbs.db",
    "ehthumbs.db",
    "desktop.ini",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Icon\r",
    "__MACOSX",
    "@eaDir",
    "lost+found",
];

/// Backups of editors, unfinished transfers, and the markers of Windows and Hadoop.
const SUFFIXES: [&str; 12] = [
    "~",
    ".bak",
    ".orig",
    ".swp",
    ".save",
    ".tmp",
    ".part",
    ".partial",
    ".filepart",
    ".crdownload",
    ":Zone.Identifier",
    "_$folder$",
];

/// Whether a file or a folder on this path, which is relative to the archive, belongs to another program.
pub(crate) fn is_foreign(path: &str) -> bool {
    path.split('/').any(|part| {
        // Hidden files of macOS, rsync, NFS and Vim; autosaves of Emacs; the trash of Synology; locks of Office.
        part.starts_with(['.', '#', '~'])
            || NAMES.iter().any(|name| name.eq_ignore_ascii_case(part))
            || SUFFIXES.iter().any(|suffix| part.ends_with(suffix))
    })
}
