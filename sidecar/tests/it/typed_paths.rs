//! The `volumes` commands find paths as people type them, and print them so that they can be pasted.

use pitr_volume::keys::{self, ROOT_INODE, TRASH_INODE};
use pitr_volume::ranges::setting_key;

use crate::command::{Ran, tikv_pitr};
use crate::system::{Client, Cluster, Sidecar, Storage};

const VOLUME: &str = "vol";
const FILE: u8 = 1;
const FOLDER: u8 = 2;
const LINK: u8 = 3;
const COMPOSED: &str = "r\u{E9}sum\u{E9}";
const DECOMPOSED: &str = "re\u{301}sume\u{301}";
const MIXED: &str = "r\u{E9}sume\u{301}";

/// Writes the keys of a volume as JuiceFS does. Files have no contents, and the length of each is its inode.
struct Writer {
    client: Client,
    last_inode: u64,
}

/// A name in a folder.
#[derive(Clone, Copy)]
struct Name {
    folder: u64,
    name: &'static str,
    kind: u8,
    inode: u64,
}

impl Name {
    fn key(self) -> Vec<u8> {
        keys::entry_key(VOLUME, self.folder, self.name.as_bytes())
    }
}

impl Writer {
    fn set_attributes(&self, inode: u64, kind: u8, parent: u64) {
        let value = [
            &[0][..],
            &((u16::from(kind) << 12) | 0o755).to_be_bytes(),
            // Owner, group and three times.
            &[0; 44],
            &1u32.to_be_bytes(),
            &inode.to_be_bytes(),
            &[0; 4],
            &parent.to_be_bytes(),
        ];
        self.client
            .put(&keys::attributes_key(VOLUME, inode), &value.concat());
    }

    fn add(&mut self, folder: u64, name: &'static str, kind: u8) -> Name {
        self.last_inode += 1;
        let name = Name {
            folder,
            name,
            kind,
            inode: self.last_inode,
        };
        self.set_attributes(name.inode, kind, folder);
        self.client.put(&name.key(), &entry(name));
        name
    }

    fn link(&mut self, folder: u64, name: &'static str, target: &str) -> Name {
        let key = keys::link_key(VOLUME, self.last_inode + 1);
        self.client.put(&key, target.as_bytes());
        self.add(folder, name, LINK)
    }

    fn remove(&self, name: Name) {
        let attributes = keys::attributes_key(VOLUME, name.inode);
        self.client.delete_together(&[name.key(), attributes]);
    }

    /// Renames within a folder.
    fn rename(&self, old: Name, name: &'static str) {
        let new = Name { name, ..old };
        self.client.write_together(&[
            (&old.key()[..], None),
            (&new.key()[..], Some(&entry(new)[..])),
        ]);
    }
}

fn entry(name: Name) -> Vec<u8> {
    [&[name.kind][..], &name.inode.to_be_bytes()].concat()
}

/// The archive of a volume with an empty bucket.
struct Archive {
    storage: Storage,
    _bucket: tempfile::TempDir,
}

impl Archive {
    /// Also returns what `write` returns.
    fn of<T>(write: impl FnOnce(&mut Writer) -> T) -> (Self, T) {
        let (cluster, storage) = (Cluster::start(), Storage::new());
        cluster.log_start(&storage.url()).json();
        let sidecar = Sidecar::start(&cluster);
        let mut writer = Writer {
            client: Client::of(&cluster),
            last_inode: ROOT_INODE,
        };
        let bucket = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(bucket.path().join("typed-paths/chunks")).unwrap();
        let setting = serde_json::json!({
            "Name": "typed-paths", "UUID": "u", "BlockSize": 4096, "TrashDays": 1,
            "Storage": "file", "Bucket": format!("{}/", bucket.path().display()),
        });
        writer
            .client
            .put(&setting_key(VOLUME), setting.to_string().as_bytes());
        writer.set_attributes(ROOT_INODE, FOLDER, ROOT_INODE);
        let result = write(&mut writer);
        cluster.wait_checkpoint(writer.client.now());
        sidecar.stop();
        let archive = Archive {
            storage,
            _bucket: bucket,
        };
        (archive, result)
    }

    /// Runs a command line that a shell would split.
    fn run(&self, line: &str) -> Ran {
        let words = shlex::split(line).unwrap();
        let url = self.storage.url();
        let mut args: Vec<_> = words.iter().map(String::as_str).collect();
        // The log has ended, so no search reaches the present.
        args.extend(["--volume", VOLUME, "-s", url.as_str(), "--accept-doubts"]);
        tikv_pitr(&args)
    }

    /// Returns each line of stdout from its path on.
    #[track_caller]
    fn lines(&self, line: &str) -> Vec<String> {
        let ran = self.run(line);
        assert_eq!(ran.code, 0, "{line}: {}{}", ran.stdout, ran.stderr);
        let from_path = |line: &str| line[line.find(['/', '\'']).unwrap()..].to_owned();
        ran.stdout.lines().map(from_path).collect()
    }

    #[track_caller]
    fn paths(&self, line: &str) -> Vec<String> {
        let lines = self.lines(line);
        let path = |line: &String| shlex::split(line).unwrap().remove(0);
        lines.iter().map(path).collect()
    }

    /// Returns the inode of the file that a path and further arguments select.
    #[track_caller]
    fn inode(&self, arguments: &str) -> u64 {
        let ran = self.run(&format!("volumes ls -l --json {arguments}"));
        ran.json()["attributes"]["bytes"].as_u64().unwrap()
    }
}

#[test]
fn a_name_is_found_in_either_unicode_form() {
    let (archive, (before, at, file)) = Archive::of(|volume| {
        let folder = volume.add(ROOT_INODE, COMPOSED, FOLDER);
        let before = volume.client.now();
        let file = volume.add(folder.inode, DECOMPOSED, FILE);
        (before, volume.client.now(), file)
    });
    let (stored, typed) = (
        format!("/{COMPOSED}/{DECOMPOSED}"),
        format!("/{DECOMPOSED}/{COMPOSED}"),
    );
    for command in ["ls", "history", "find", "find -i"] {
        let found = archive.paths(&format!("volumes {command} {typed}"));
        assert_eq!(found, [stored.as_str()], "{command}");
    }
    assert_eq!(archive.inode(&format!("/{MIXED}/{MIXED}")), file.inode);
    for command in ["check", "undelete"] {
        archive
            .run(&format!("volumes {command} {typed} --at {at}"))
            .fails_with(0, &["another Unicode form"]);
    }
    let diff = archive.run(&format!("diff --since {before} --path {typed}"));
    assert!(diff.stdout.contains(&stored), "{}", diff.stdout);
}

#[test]
fn names_that_look_alike_are_printed_differently_and_each_selects_its_own() {
    let names = [COMPOSED, DECOMPOSED, "a", "a ", "a\u{200B}", "b[1]", "b1"];
    let (archive, inodes) =
        Archive::of(|volume| names.map(|name| volume.add(ROOT_INODE, name, FILE).inode));
    let printed = [
        "/a",
        r"/a\x20",
        r"/a\xE2\x80\x8B",
        "/b1",
        "/b[1]",
        r"/re\xCC\x81sume\xCC\x81",
        "/r\u{E9}sum\u{E9}",
    ];
    assert_eq!(archive.paths("volumes ls"), printed);
    assert_eq!(archive.paths("volumes find '*'"), printed);
    let lines = archive.lines("volumes find '*'");
    let mut selected: Vec<_> = lines.iter().map(|line| archive.inode(line)).collect();
    selected.sort_unstable();
    assert_eq!(selected, inodes);
    assert_eq!(archive.paths("volumes find 'b[1]'"), ["/b1", "/b[1]"]);
    for command in ["ls", "history"] {
        archive
            .run(&format!("volumes {command} /{MIXED}"))
            .fails_with(2, &printed[5..]);
    }
}

#[test]
fn symbolic_links_are_followed_as_they_were() {
    let (archive, (early, old, new)) = Archive::of(|volume| {
        let app = volume.add(ROOT_INODE, "app", FOLDER).inode;
        let [old, new] = ["v1", "v2"].map(|name| {
            let release = volume.add(ROOT_INODE, name, FOLDER);
            volume.add(release.inode, "config", FILE).inode
        });
        let current = volume.link(app, "current", "../v1");
        let early = volume.client.now();
        volume.remove(current);
        volume.link(app, "current", "./../v2/");
        for (name, target) in [
            ("loop", "loop"),
            ("absolute", "/mnt/nowhere/v1"),
            ("above", "../v1"),
            ("dangling", "v3"),
        ] {
            volume.link(ROOT_INODE, name, target);
        }
        (early, old, new)
    });
    assert_eq!(archive.inode("/app/current/config"), new);
    assert_eq!(
        archive.inode(&format!("/app/current/config --at {early}")),
        old
    );
    let history = archive.paths("volumes history /app/current/config");
    assert_eq!(history, ["/v2/config", "/v1/config"]);
    let found = archive.paths("volumes find '/app/current/*'");
    assert_eq!(found, ["/v1/config", "/v2/config"]);
    archive
        .run(&format!("volumes check /app/current --at {early}"))
        .fails_with(0, &["/app/current is a symbolic link to ../v1"]);

    assert_eq!(archive.paths("volumes ls /app/current"), ["/v2/config"]);
    assert_eq!(archive.paths("volumes ls -l /app/current/"), ["/v2/config"]);
    let long = archive.run("volumes ls -l /app/current").stdout;
    assert!(long.starts_with("link "), "{long}");
    assert!(long.ends_with("/app/current -> ./../v2/\n"), "{long}");

    for (link, text) in [
        ("loop", "a loop of symbolic links"),
        ("absolute", "mounted at /mnt/nowhere, specify /v1/config"),
        ("above", "leads out of the volume"),
        ("dangling", "/dangling is a symbolic link to v3"),
    ] {
        archive
            .run(&format!("volumes ls /{link}/config"))
            .fails_with(10, &[text]);
    }
}

#[test]
fn a_deleted_file_is_found_under_each_path_of_its_folder() {
    let (archive, (early, first)) = Archive::of(|volume| {
        let project = volume.add(ROOT_INODE, "old", FOLDER);
        let sub = volume.add(project.inode, "sub", FOLDER).inode;
        let [first, second, _] = ["a", "b", "c"].map(|name| volume.add(sub, name, FILE));
        let early = volume.client.now();
        volume.remove(first);
        volume.rename(project, "new");
        volume.remove(second);
        let late = volume.add(sub, "d", FILE);
        volume.remove(late);
        (early, first)
    });
    for folder in ["old", "new"] {
        let history = |name| archive.paths(&format!("volumes history /{folder}/sub/{name}"));
        assert_eq!(history("a"), ["/old/sub/a"]);
        assert_eq!(history("b"), ["/new/sub/b", "/old/sub/b"]);
        assert_eq!(history("d"), ["/new/sub/d"]);
        let path = format!("/{folder}/sub/a");
        assert_eq!(
            archive.paths(&format!("volumes find {path}")),
            ["/old/sub/a"]
        );
        assert_eq!(archive.inode(&format!("{path} --at {early}")), first.inode);
    }
    let deleted = archive.paths("volumes find '/new/**' --deleted");
    assert_eq!(deleted, ["/new/sub/b", "/new/sub/d", "/old/sub/a"]);
    archive
        .run("volumes ls /old")
        .fails_with(10, &["had no /old"]);
}

#[test]
fn each_of_two_folders_with_one_path_has_its_own_point_in_time() {
    let (archive, ()) = Archive::of(|volume| {
        for names in [["a", "b"], ["c", "d"]] {
            let folder = volume.add(ROOT_INODE, "results", FOLDER);
            for file in names.map(|name| volume.add(folder.inode, name, FILE)) {
                volume.remove(file);
            }
            volume.remove(folder);
        }
    });
    let lines = archive.lines("volumes find results");
    let listed = |arguments| archive.paths(&format!("volumes ls {arguments}"));
    assert_eq!(
        lines.iter().map(listed).collect::<Vec<_>>(),
        [["/results/a", "/results/b"], ["/results/c", "/results/d"]]
    );
}

#[test]
fn the_trash_has_a_path_but_is_not_searched_unasked() {
    let (archive, ()) = Archive::of(|volume| {
        volume.set_attributes(TRASH_INODE, FOLDER, ROOT_INODE);
        let hour = volume.add(TRASH_INODE, "2026-11-22-09", FOLDER);
        volume.add(hour.inode, "1-3-plan", FILE);
    });
    assert_eq!(
        archive.paths("volumes ls /.trash"),
        ["/.trash/2026-11-22-09/"]
    );
    let file = "/.trash/2026-11-22-09/1-3-plan";
    assert_eq!(archive.paths("volumes find '/.trash/*/*plan'"), [file]);
    assert_eq!(archive.paths(&format!("volumes history {file}")), [file]);
    archive
        .run("volumes find '*plan'")
        .fails_with(10, &["no path matches"]);
}
