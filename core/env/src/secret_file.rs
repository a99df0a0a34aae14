//! Reads keys, certificates, credentials and settings from files that may be pipes, such as `/dev/stdin` or `<(command)`.
//!
//! A regular file is read each time, so that a replacement takes effect. A pipe delivers its content only once, so that is cached for the
//! life of the process.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// A device may be named by mistake. A bundle of all public certificate authorities has a few hundred kilobytes.
const MAX_LEN: u64 = 4 << 20;
const STDIN: &str = "/dev/stdin";

/// The contents of the pipes that the user has named.
static PIPES: Mutex<BTreeMap<PathBuf, Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Returns the content of a file. The first call for a pipe blocks until its writer closes it.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_with(path, |pipe| {
        // Standard input cannot be opened by name if it is a socket, or a pipe of another user.
        if pipe == Path::new(STDIN) {
            read_bounded(io::stdin())
        } else {
            read_bounded(File::open(pipe)?)
        }
    })
}

/// Like [`read`], but fails for a pipe that this process has not read before. For paths that another process may have chosen.
pub fn read_without_waiting(path: &Path) -> io::Result<Vec<u8>> {
    read_with(path, |pipe| {
        pipe.metadata()?;
        Err(io::Error::other(
            "it is not a regular file, and was not passed to this process",
        ))
    })
}

/// Whether other processes on this machine find the same content at this path.
pub fn is_shareable(path: &Path) -> bool {
    let private = [STDIN, "/dev/fd", "/proc/self"];
    path.is_file() && !private.iter().any(|prefix| path.starts_with(prefix))
}

fn read_with(
    path: &Path,
    read_pipe: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> io::Result<Vec<u8>> {
    if path.is_file() {
        return read_bounded(File::open(path)?);
    }
    let path = match path.to_str() {
        Some("/dev/fd/0" | "/proc/self/fd/0") => STDIN.into(),
        _ => std::path::absolute(path)?,
    };
    // Locked while reading, so that two threads do not each get a part.
    let mut pipes = PIPES.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(content) = pipes.get(&path) {
        return Ok(content.clone());
    }
    let content = read_pipe(&path)?;
    pipes.insert(path, content.clone());
    Ok(content)
}

fn read_bounded(source: impl Read) -> io::Result<Vec<u8>> {
    read_at_most(source, MAX_LEN)
}

/// Reads to the end, and fails as soon as there are more than `limit` bytes.
pub fn read_at_most(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if source
        .take(limit.saturating_add(1))
        .read_to_end(&mut content)? as u64
        > limit
    {
        let reason = format!("longer than {limit} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_pipe_is_read_once_and_only_on_request() {
        let (reader, mut writer) = io::pipe().unwrap();
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        read_without_waiting(&path).unwrap_err();
        writer.write_all(b"secret").unwrap();
        drop(writer);
        for content in [read(&path), read(&path), read_without_waiting(&path)] {
            assert_eq!(content.unwrap(), b"secret");
        }
        assert!(!is_shareable(&path));
    }

    #[test]
    fn an_endless_device_is_refused() {
        let error = read(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
