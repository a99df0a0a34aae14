//! One archive in a directory that several machines have mounted: each sidecar writes as a user of its own, and only a
//! group is common to them. Needs root, to be several users.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use pitr_storage::open_url;

const ROOT: &str = "PITR_STORAGE_SHARED_FOLDER_ROOT";
/// Nobody has these numbers.
const USERS: [&str; 2] = ["61001", "61002"];
const GROUP: u32 = 61100;

/// Not a test of its own: what each user does.
#[tokio::test]
#[ignore = "a child process of another test"]
async fn child_that_writes_as_another_user() {
    let root = std::env::var(ROOT).expect("only the parent test starts this");
    let storage = open_url(&root).unwrap();
    let user = std::process::id().to_string();
    // What the other one wrote is read, replaced and deleted.
    for object in storage.list("").await.unwrap() {
        storage.get(&object.path).await.unwrap();
    }
    let _ = storage.delete("v1/probe/a.txt").await;
    for name in [
        "v1/probe/a.txt",
        "v1/global_checkpoint/1.ts",
        &format!("v1/backupmeta/{user}.meta"),
    ] {
        storage
            .put(name, user.clone().into_bytes().into())
            .await
            .unwrap();
    }
    println!("\nall was written");
}

/// Runs the child as a user whose only way into the archive is the group.
fn write_as(user: &str, umask: &str, program: &Path, root: &Path) {
    let script = format!("umask {umask}; exec \"$0\" \"$@\"");
    let output = Command::new("setpriv")
        .args(["--reuid", user, "--regid", user])
        .args(["--groups", &GROUP.to_string()])
        .args(["sh", "-c", &script])
        .arg(program)
        .args(["--ignored", "--exact", "--nocapture"])
        .arg("shared_folders::child_that_writes_as_another_user")
        .env(ROOT, root)
        .current_dir("/")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    let complained = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("all was written"), "{said}\n{complained}");
}

#[test]
#[ignore = "needs root"]
fn users_with_a_common_group_write_one_archive_whatever_their_umask_is() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    // The folder of the build may be closed to others.
    let program = dir.path().join("child");
    fs::copy(std::env::current_exe().unwrap(), &program).unwrap();
    for umasks in [["022", "027"], ["077", "002"]] {
        let root = dir.path().join(umasks.concat());
        fs::create_dir(&root).unwrap();
        chown(&root, None, Some(GROUP)).unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o2770)).unwrap();
        for (user, umask) in USERS.iter().zip(umasks) {
            write_as(user, umask, &program, &root);
        }
        write_as(USERS[0], umasks[0], &program, &root);
    }
}
