//! The folders of a snapshot in a directory. The stores write into them as the user that runs TiKV, who mostly is another
//! one than ours, and only into a directory that exists.
//!
//! Each store gets its folder here, because those that TiKV creates are closed to the group under the usual umask: nobody
//! else could remove the files in them again.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use pitr_failure::{Code, Failure};
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_tikv::cluster::Cluster;

/// What to do if TiKV has no right to write into a directory.
pub(super) const ACTION: &str = "grant the user that runs TiKV write access, for example through a common group (docs/storages/directory.md), and run \
 the command again, which resumes the snapshot";

/// Creates the folders, and warns if the TiKV of this machine may not write into them. Does nothing for other storages than
/// directories.
pub async fn create(cluster: &Cluster, storage: &StorageBackend) -> Result<(), Failure> {
    let Some(Backend::Local(local)) = &storage.backend else {
        return Ok(());
    };
    let folder = Path::new(&local.path);
    let create = |folder: &Path| {
        pitr_storage::create_directory(folder).map_err(|error| {
            let what = format!("cannot create the directory: {error}");
            Failure::of_path(Code::CannotWriteFile, folder, what)
        })
    };
    create(folder)?;
    for store in cluster.tikv_stores().await? {
        create(&folder.join(store.id.to_string()))?;
    }
    if let Some(user) = StoreUser::of_this_machine().filter(|user| !user.may_write(folder)) {
        tracing::warn!(
            "TiKV runs as the user {} here, who cannot write into {}: {ACTION}",
            user.name,
            folder.display()
        );
    }
    Ok(())
}

/// Who runs TiKV.
#[derive(Debug, PartialEq, Eq)]
struct StoreUser {
    name: String,
    id: u32,
    groups: Vec<u32>,
}

impl StoreUser {
    /// `None` if no TiKV runs here, or if the processes of others are hidden.
    fn of_this_machine() -> Option<Self> {
        let processes = fs::read_dir("/proc").ok()?.flatten();
        let is_tikv = |process: &Path| {
            let name = fs::read_to_string(process.join("comm"));
            name.is_ok_and(|name| name.trim() == "tikv-server")
        };
        let found = processes
            .map(|entry| entry.path())
            .find(|path| is_tikv(path));
        let status = fs::read_to_string(found?.join("status")).ok()?;
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        Self::parse(&status, &users)
    }

    /// Reads `/proc/PID/status` and `/etc/passwd`.
    fn parse(status: &str, users: &str) -> Option<Self> {
        let numbers = |name: &str| -> Vec<u32> {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let words = line.unwrap_or_default().split_whitespace();
            words.filter_map(|word| word.parse().ok()).collect()
        };
        // The last of four is the one that counts for files.
        let id = *numbers("Uid:").last()?;
        let mut groups = numbers("Groups:");
        groups.extend(numbers("Gid:").last());
        let name = users.lines().find_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)?.parse() == Ok(id)).then(|| name.to_owned())
        });
        Some(StoreUser {
            name: name.unwrap_or_else(|| id.to_string()),
            id,
            groups,
        })
    }

    /// Whether the user can create files in a folder, by the modes of all folders on the way to it.
    fn may_write(&self, folder: &Path) -> bool {
        const WRITE_AND_SEARCH: u32 = 0o3;
        const SEARCH: u32 = 0o1;
        let may = |folder: &Path, rights: u32| self.rights(folder) & rights == rights;
        may(folder, WRITE_AND_SEARCH) && folder.ancestors().skip(1).all(|above| may(above, SEARCH))
    }

    fn rights(&self, folder: &Path) -> u32 {
        const ALL: u32 = 0o7;
        // What is not known is no reason to warn: an access control list can allow more than the mode says.
        let Ok(meta) = fs::metadata(folder) else {
            return ALL;
        };
        let list = rustix::fs::getxattr(folder, "system.posix_acl_access", &mut [0_u8; 0]);
        if self.id == 0 || list.is_ok_and(|bytes| bytes > 0) {
            return ALL;
        }
        let mode = meta.mode();
        if meta.uid() == self.id {
            mode >> 6 & ALL
        } else if self.groups.contains(&meta.gid()) {
            mode >> 3 & ALL
        } else {
            mode & ALL
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const STATUS: &str = "Name:\ttikv-server\nUid:\t1000\t1000\t1000\t1000\nGid:\t1001\t1001\t1001\t1001\nGroups:\t27 61100 \n";

    #[test]
    fn the_user_of_a_process_is_named_with_all_of_its_groups() {
        let users = "root:x:0:0:root:/root:/bin/sh\ntidb:x:1000:1001::/home/tidb:/bin/sh\n";
        let user = StoreUser::parse(STATUS, users).unwrap();
        assert_eq!((&*user.name, user.id), ("tidb", 1000));
        assert_eq!(user.groups, [27, 61100, 1001]);
        assert_eq!(StoreUser::parse(STATUS, "").unwrap().name, "1000");
        assert_eq!(StoreUser::parse("", users), None);
    }

    #[test]
    fn a_folder_is_open_to_a_user_only_if_all_above_it_are() {
        let dir = tempfile::tempdir().unwrap();
        let (above, folder) = (dir.path().join("a"), dir.path().join("a/b"));
        fs::create_dir_all(&folder).unwrap();
        let of_folder = fs::metadata(&folder).unwrap();
        let user = |id, group| StoreUser {
            name: String::new(),
            id,
            groups: vec![group],
        };
        let stranger = user(of_folder.uid() + 1, of_folder.gid() + 1);
        let member = user(of_folder.uid() + 1, of_folder.gid());
        for (mode_above, mode, stranger_may, member_may) in [
            (0o755, 0o2770, false, true),
            (0o700, 0o2770, false, false),
            (0o755, 0o755, false, false),
            (0o755, 0o777, true, true),
        ] {
            let set = |path: &Path, mode| {
                fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            };
            set(dir.path(), 0o755);
            set(&above, mode_above);
            set(&folder, mode);
            assert_eq!(stranger.may_write(&folder), stranger_may, "{mode:o}");
            assert_eq!(member.may_write(&folder), member_may, "{mode:o}");
        }
    }
}
