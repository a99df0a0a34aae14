//! Reads a path in a JuiceFS volume: its bytes, or the text that is printed for them.
//!
//! Such a path starts at the root of the volume, with or without a slash. Whoever types a relative one may mean the current directory.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::builder::{OsStringValueParser, TypedValueParser};
use pitr_buckets::storage::quoted;
use pitr_juicefs::model::mounts;
use pitr_volume::path::{self, VolumePath};

use super::output;

/// For a command that only reads. An ambiguous path gets a warning.
pub(super) fn volume_path() -> impl TypedValueParser<Value = VolumePath> {
    volume_path_text().map(|text| VolumePath::parse(text.as_bytes()))
}

/// Like [`volume_path`], where a trailing slash matters.
pub(super) fn volume_path_text() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().map(|text| {
        if let Err(doubt) = parse(text.as_bytes()) {
            output::say(&format!("warning: {doubt}"));
        }
        text
    })
}

/// For a command that changes something. An ambiguous path is refused.
pub(super) fn unambiguous_path() -> impl TypedValueParser<Value = VolumePath> {
    OsStringValueParser::new().try_map(|text| parse(text.as_bytes()))
}

fn parse(text: &[u8]) -> Result<VolumePath, String> {
    let from_root = VolumePath::parse(text);
    if text.starts_with(b"/") {
        return Ok(from_root);
    }
    let shown = |path: &VolumePath| quoted(&path.to_string());
    let rule = format!(
        "paths start at the root of the volume, so `{}` means {}",
        String::from_utf8_lossy(text),
        shown(&from_root)
    );
    let Ok(dir) = std::env::current_dir() else {
        return Err(format!(
            "{rule}. The current directory no longer exists: specify a path that begins with `/`"
        ));
    };
    let Some(folder) = mounts::folder_at(&dir) else {
        return Err(format!(
            "{rule}. It is not known which folder this mount shows: specify a path that begins with `/`"
        ));
    };
    let bytes = path::unescape(text);
    let local = VolumePath::simplified(&[folder.names(), path::split(&bytes)].concat());
    if local != from_root {
        return Err(format!(
            "{rule}. Specify that, or {} if the path starts at the current directory",
            shown(&local)
        ));
    }
    // The directory may be in a mount that is not recognized, for example through NFS.
    if from_root.names().is_empty() {
        output::say(&format!("warning: {rule}, the whole volume"));
    }
    Ok(from_root)
}
