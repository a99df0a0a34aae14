//! Files that other programs leave beside the objects of an archive. No listing shows them.
//!
//! Many are named after an object, as `._NAME.meta` is, and would otherwise be read as a damaged one. They reach buckets too, through
//! mounts and synchronization tools.

/// Files and folders of file managers, file systems and NAS devices. Windows ignores their case.
const NAMES: [&str; 11] = [
    "Thumbs.db",
    "ehthumbs.db",
    "desktop.ini",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Icon\r",
    "__MACOSX",
    "@eaDir",
    "#recycle",
    "#snapshot",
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

/// Whether the file at this path, which is relative to the archive, belongs to another program.
pub(crate) fn is_foreign_file(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    // Autosaves of Emacs, and locks of Office.
    name.starts_with(['#', '~'])
        || SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || is_foreign_folder(path)
}

/// Whether everything in this folder belongs to another program. Users name their own folders freely, such as `before-upgrade.bak`.
pub(crate) fn is_foreign_folder(path: &str) -> bool {
    path.split('/').any(|part| {
        part.starts_with('.') || NAMES.iter().any(|name| name.eq_ignore_ascii_case(part))
    })
}
