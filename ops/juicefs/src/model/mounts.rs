//! The mounts of a volume on this machine. The archive does not record them, but absolute symbolic links refer to them.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::Duration;

use pitr_volume::path::{self, VolumePath};
use pitr_volume::setting::Setting;
use serde_json::Value;

/// A mount does not answer while its cluster is down.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// A mount of a volume.
pub(crate) struct Mount {
    pub point: VolumePath,
    /// The folder that is mounted there.
    pub folder: VolumePath,
    /// Its settings could be read. Otherwise only the name of the volume is known to match, and `folder` lacks a `--subdir`.
    pub is_verified: bool,
    pub is_read_only: bool,
}

/// A line of the kernel's table of mounts.
struct Entry {
    point: VolumePath,
    /// The folder of the file system that is bound there.
    root: VolumePath,
    /// The name of the volume; `None` for other file systems.
    volume: Option<Vec<u8>>,
}

/// If a local path is in a mount of the volume with these settings, returns the mount point and the folder that is mounted there.
pub(super) async fn containing(
    setting: &[u8],
    local: &[&[u8]],
) -> Option<(VolumePath, VolumePath)> {
    let mount = describe(setting, local).await?;
    Some((mount.point, mount.folder))
}

/// Like [`containing`], with everything that is known of the mount.
pub(crate) async fn describe(setting: &[u8], local: &[&[u8]]) -> Option<Mount> {
    let setting = Setting::parse(setting).ok()?;
    let (mount, root) = in_table(table(), &setting.name, local)?;
    // Only the owner of a mount may read its configuration. Others have only the name of the volume.
    let point = mount.clone();
    let Ok(Some(config)) = tokio::task::spawn_blocking(move || read_config(&point)).await else {
        return Some(Mount {
            point: mount,
            folder: root,
            is_verified: false,
            is_read_only: false,
        });
    };
    if config["Format"]["UUID"] != *setting.uuid {
        return None;
    }
    Some(Mount {
        point: mount,
        folder: VolumePath::simplified(&[subdir(&config), root.names()].concat()),
        is_verified: true,
        is_read_only: config["Meta"]["ReadOnly"] == true,
    })
}

/// Returns the folder that a local directory shows of any volume, or the root if it is in no mount of JuiceFS. It may block briefly.
///
/// Returns `None` if the `--subdir` of the mount is unknown, because only its owner may read its configuration.
pub fn folder_at(dir: &Path) -> Option<VolumePath> {
    let local = path::split(dir.as_os_str().as_bytes());
    let Some(entry) = innermost(table(), &local).filter(|it| it.volume.is_some()) else {
        return Some(VolumePath::default());
    };
    let config = read_config(&entry.point)?;
    let inside = local[entry.point.names().len()..].to_vec();
    Some(VolumePath::simplified(
        &[subdir(&config), entry.root.names(), inside].concat(),
    ))
}

fn subdir(config: &Value) -> Vec<&[u8]> {
    let text = config["Meta"]["Subdir"].as_str().unwrap_or_default();
    path::split(text.as_bytes())
}

/// Returns the mount points of all JuiceFS volumes.
pub(crate) fn points() -> Vec<VolumePath> {
    let volumes = table().into_iter().filter(|it| it.volume.is_some());
    volumes.map(|it| it.point).collect()
}

/// Returns each mount point of the volume with these settings, and the folder that is mounted there.
pub(crate) async fn all(setting: &[u8]) -> Vec<(VolumePath, VolumePath)> {
    let mut found = Vec::new();
    for point in points() {
        found.extend(containing(setting, &point.names()).await);
    }
    found
}

/// Returns the mounts of this machine; none if they cannot be read.
fn table() -> Vec<Entry> {
    parse(&std::fs::read("/proc/self/mountinfo").unwrap_or_default())
}

fn parse(table: &[u8]) -> Vec<Entry> {
    let entry = |line: &[u8]| {
        let fields: Vec<_> = line.split(|byte| *byte == b' ').collect();
        let separator = fields.iter().position(|field| *field == b"-")?;
        let path_at = |index: usize| {
            let bytes = unescape(fields.get(index)?);
            Some(VolumePath::of_names(&path::split(&bytes)))
        };
        let volume = fields.get(separator + 2)?.strip_prefix(b"JuiceFS:");
        Some(Entry {
            point: path_at(4)?,
            root: path_at(3)?,
            volume: volume.map(unescape),
        })
    };
    table
        .split(|byte| *byte == b'\n')
        .filter_map(entry)
        .collect()
}

/// Returns the innermost mount point above a local path, and what is bound to it, if that is a volume of this name.
fn in_table(table: Vec<Entry>, name: &str, local: &[&[u8]]) -> Option<(VolumePath, VolumePath)> {
    let entry = innermost(table, local)?;
    (entry.volume? == name.as_bytes()).then_some((entry.point, entry.root))
}

fn innermost(table: Vec<Entry>, local: &[&[u8]]) -> Option<Entry> {
    (table.into_iter())
        .filter(|it| local.starts_with(&it.point.names()))
        .max_by_key(|it| it.point.as_bytes().len())
}

/// The kernel writes some bytes as a backslash and three octal digits.
fn unescape(mut field: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let [first, rest @ ..] = field {
        let octal = rest
            .get(..3)
            .filter(|_| *first == b'\\')
            .and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(octal.unwrap_or(*first));
        field = &rest[if octal.is_some() { 3 } else { 0 }..];
    }
    bytes
}

fn read_config(mount: &VolumePath) -> Option<Value> {
    let dir = Path::new(OsStr::from_bytes(mount.as_bytes())).to_owned();
    let (sender, receiver) = std::sync::mpsc::channel();
    let read = move || {
        // The first name is that on a mount with `--prefix-internal`.
        let names = [".jfs.config", ".config"];
        let _ = sender.send(names.iter().find_map(|it| std::fs::read(dir.join(it)).ok()));
    };
    // The runtime would wait for one of its own threads when the program ends.
    std::thread::Builder::new().spawn(read).ok()?;
    serde_json::from_slice(&receiver.recv_timeout(MOUNT_TIMEOUT).ok()??).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_path_belongs_to_the_innermost_mount() {
        let table = br"22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
50 22 0:44 / /mnt/my\040vol rw,relatime - fuse.juicefs JuiceFS:vol rw,user_id=0
51 50 0:45 / /mnt/my\040vol/tmp rw - tmpfs tmpfs rw
52 22 0:44 /pvc/1 /data rw shared:2 - fuse.juicefs JuiceFS:vol rw
53 22 0:46 / /mnt/other rw - fuse.juicefs JuiceFS:other rw
";
        let found = |local: &str| {
            let (mount, root) = in_table(parse(table), "vol", &path::split(local.as_bytes()))?;
            Some(format!("{root} at {mount}"))
        };
        assert_eq!(found("/mnt/my vol/a").unwrap(), "/ at /mnt/my vol");
        assert_eq!(found("/data/a").unwrap(), "/pvc/1 at /data");
        for local in ["/etc/a", "/mnt/my vol/tmp/a", "/mnt/other/a", "/database"] {
            assert_eq!(found(local), None, "{local}");
        }
    }
}
