//! Checks that the commands in messages, in the help and in the manual can be pasted.
//!
//! A command that begins a line is complete, and has to parse. One in backticks may omit required flags, but all of its words must exist.

use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::{Command, CommandFactory};
use pitr_daemon::advice::takes_keys;

use super::{Cli, NAME};

/// Files and directories with text that users read.
const SEARCHED: &[&str] = &[
    "README.md",
    "CHANGELOG.md",
    "docs",
    "deploy",
    "sidecar/src",
    "sidecar/daemon",
    "sidecar/jobs",
    "ops",
    "observer/coordinator",
    "core/archive/src",
    "core/authority",
    "core/cluster",
    "core/encryption",
    "core/storage/src",
    "restore-worker/src",
];
/// Stands for a value that a message fills in.
const VALUE: &str = "1";

fn files(path: PathBuf, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(&path) else {
        let is_text = path.extension().is_some_and(|ending| {
            ["rs", "md", "yml", "toml"]
                .iter()
                .any(|known| ending == *known)
        });
        found.extend(is_text.then_some(path));
        return;
    };
    for entry in entries {
        files(entry.unwrap().path(), found);
    }
}

/// The text without comments, tests and line continuations, and with [`VALUE`] for the arguments of `format!`.
fn readable_text(file: &Path) -> String {
    let whole = fs::read_to_string(file).unwrap();
    let is_rust = file.extension().is_some_and(|ending| ending == "rs");
    let source = whole.split("#[cfg(test)]\nmod tests").next().unwrap();
    let mut text = String::new();
    for line in source
        .lines()
        .filter(|line| !(is_rust && line.trim_start().starts_with("//")))
    {
        match line.trim_start().strip_suffix('\\') {
            Some(continued) => text += continued,
            None => text += &format!("{}\n", line.trim_start()),
        }
    }
    let mut parts = text.split('{');
    let start = parts.next().unwrap().to_owned();
    parts.fold(start, |done, part| match part.split_once('}') {
        Some((name, rest)) if !name.contains('\n') => format!("{done}{VALUE}{rest}"),
        _ => format!("{done}{{{part}"),
    })
}

/// The commands that the source builds with `command![…]`.
fn built_commands(text: &str) -> Vec<String> {
    let calls = text.split("command![").skip(1);
    let words = |call: &str| {
        let arguments = call.split(']').next().unwrap();
        arguments
            .replace("Cluster", "-u PD")
            .replace("Archive", "-s URL")
            .replace(['"', ',', '\n'], " ")
    };
    calls
        .map(|call| format!("{NAME} {}", words(call)))
        .collect()
}

/// Why the words are no command.
fn problem(program: &Command, line: &str, is_complete: bool) -> Option<String> {
    let Some(mut words) = shlex::split(line) else {
        return Some("unbalanced quotes".to_owned());
    };
    let end = words
        .iter()
        .position(|word| word.starts_with(['|', '>', '&']) || word.starts_with("2>"));
    words.truncate(end.unwrap_or(words.len()));
    let error = program.clone().try_get_matches_from(&words).err()?;
    let is_filled_in = || {
        let invalid = error
            .context()
            .map(|(_, value)| value.to_string())
            .collect::<Vec<_>>();
        invalid.iter().any(|word| {
            word.ends_with(VALUE)
                || word
                    .chars()
                    .all(|c| c.is_ascii_uppercase() || "_:".contains(c))
                    && !word.is_empty()
        })
    };
    let is_fine = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => true,
        ErrorKind::MissingRequiredArgument
        | ErrorKind::MissingSubcommand
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => !is_complete,
        _ => !is_complete && is_filled_in(),
    };
    (!is_fine).then(|| error.to_string().lines().next().unwrap().to_owned())
}

#[test]
fn every_command_in_a_message_or_in_the_manual_parses() {
    let mut found = Vec::new();
    for path in SEARCHED {
        files(
            Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path),
            &mut found,
        );
    }
    found.retain(|file| {
        !file.ends_with("quoted_command_tests.rs") && !file.ends_with("next_command.rs")
    });
    let (program, prefix) = (Cli::command(), format!("{NAME} "));
    let (mut checked, mut problems) = (0, Vec::new());
    for file in found {
        let text = readable_text(&file);
        let in_console = text.lines().filter_map(|line| line.strip_prefix("$ "));
        let complete = in_console.filter(|line| line.starts_with(&prefix));
        let quoted = text
            .split('`')
            .skip(1)
            .filter(|part| part.starts_with(&prefix));
        let built = built_commands(&text);
        let quoted = quoted.chain(built.iter().map(String::as_str));
        for (line, is_complete) in complete
            .map(|line| (line, true))
            .chain(quoted.map(|line| (line, false)))
        {
            checked += 1;
            problems.extend(
                problem(&program, line, is_complete)
                    .map(|why| format!("{}: `{line}`: {why}", file.display())),
            );
        }
    }
    assert!(checked > 200, "only {checked} commands were found");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn advice_adds_keys_to_exactly_the_commands_that_take_them() {
    let program = Cli::command();
    let mut pending = vec![(String::new(), &program)];
    while let Some((name, command)) = pending.pop() {
        let has_flag = command
            .get_arguments()
            .any(|flag| flag.get_long() == Some("master-key"));
        if has_flag || !command.has_subcommands() {
            assert_eq!(takes_keys(name.trim()), has_flag, "{name}");
        }
        let inner = command.get_subcommands();
        pending.extend(inner.map(|inner| (format!("{name} {}", inner.get_name()), inner)));
    }
}

#[test]
fn a_flag_of_another_command_or_a_missing_one_is_noticed() {
    let program = Cli::command();
    assert!(problem(&program, "tikv-pitr diff --restored-ts 1", false).is_some());
    assert!(problem(&program, "tikv-pitr snapshot take", false).is_some());
    assert!(problem(&program, "tikv-pitr snapshot list", true).is_some());
    assert!(problem(&program, "tikv-pitr snapshot list", false).is_none());
}
