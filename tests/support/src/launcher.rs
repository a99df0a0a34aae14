//! A real server that `tests/interop/launchers/serve.py` runs for a test. The commands that start servers exist only there.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use tempfile::TempDir;

/// The server is killed when this is dropped. After a panic, the folder with its logs is kept.
pub struct Launcher {
    child: Child,
    replies: BufReader<ChildStdout>,
    folder: TempDir,
    /// Where the server listens on 127.0.0.1: one port for each member.
    pub ports: Vec<u16>,
}

impl Launcher {
    /// Starts a server and waits until it is ready. `configure` adds arguments of `serve.py` and variables.
    pub fn start(server: &str, configure: impl FnOnce(&mut Command)) -> Self {
        let tests = crate::workspace_root().join("tests");
        let venv = std::env::var_os("PITR_VENV").expect("PITR_VENV is not set: run make setup");
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(Path::new(&venv).join("bin/python"));
        command
            .args(["-m", "interop.launchers.serve", server, "--folder"])
            .arg(folder.path())
            .env("PYTHONPATH", tests)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        configure(&mut command);
        let mut child = command.spawn().unwrap();
        let mut launcher = Launcher {
            replies: BufReader::new(child.stdout.take().unwrap()),
            child,
            folder,
            ports: Vec::new(),
        };
        launcher.ports = launcher.reply();
        launcher
    }

    /// Sends a command and waits until it is carried out.
    pub fn command(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{line}").unwrap();
        self.reply();
    }

    fn reply(&mut self) -> Vec<u16> {
        let mut line = String::new();
        self.replies.read_line(&mut line).unwrap();
        serde_json::from_str(&line).expect("the launcher failed; its error is printed above")
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        // `wait` closes its input, on which it kills the server.
        let _ = self.child.wait();
        if std::thread::panicking() {
            self.folder.disable_cleanup(true);
            eprintln!("the server's logs are in {}", self.folder.path().display());
        }
    }
}
