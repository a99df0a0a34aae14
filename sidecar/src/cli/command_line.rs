//! Scans a command line that clap would still refuse, because [`super::defaults`] has yet to add its required flags.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Command};

/// The flags that may precede the name of a command. Each has a value.
const LEADING_FLAGS: [&str; 2] = ["--config", "--result-file"];

/// clap checks the required flags of a command before it passes global ones down.
pub(super) fn move_config_to_command(program: &Command, words: &mut [OsString]) {
    let flags_start = CommandLine::read(program, words).flags_start;
    let leading = &mut words[..flags_start];
    let is_config = |word: &OsString| word.as_encoded_bytes().starts_with(b"--config");
    if let Some(position) = leading.iter().position(is_config) {
        let length = if leading[position] == "--config" {
            2
        } else {
            1
        };
        leading[position..].rotate_left(length);
    }
}

/// What can be known of a command line that may still lack required flags.
pub(super) struct CommandLine<'a> {
    /// The name of the command, such as `log start`.
    pub name: String,
    command: &'a Command,
    /// All words before a `--`.
    words: &'a [OsString],
    /// The position after the name of the command.
    pub flags_start: usize,
}

impl<'a> CommandLine<'a> {
    pub fn read(program: &'a Command, words: &'a [OsString]) -> Self {
        let end = words.iter().position(|word| word == "--");
        let words = &words[..end.unwrap_or(words.len())];

        let mut command = program;
        let mut names = Vec::new();
        let mut flags_start = words.len().min(1);
        let mut rest = words.iter().enumerate().skip(1);
        while let Some((position, word)) = rest.next() {
            let word = word.to_string_lossy();
            if let Some(inner) = command.find_subcommand(&*word) {
                command = inner;
                names.push(inner.get_name());
                flags_start = position + 1;
            } else if LEADING_FLAGS.contains(&&*word) {
                rest.next();
            } else if !word
                .split_once('=')
                .is_some_and(|(flag, _)| LEADING_FLAGS.contains(&flag))
            {
                break;
            }
        }

        CommandLine {
            name: names.join(" "),
            command,
            words,
            flags_start,
        }
    }

    pub fn config_file(&self) -> Option<PathBuf> {
        let mut words = self.words.iter();
        while let Some(word) = words.next() {
            if word == "--config" {
                return words.next().map(PathBuf::from);
            }
            if let Some(file) = word
                .to_str()
                .and_then(|word| word.strip_prefix("--config="))
            {
                return Some(file.into());
            }
        }
        None
    }

    pub fn wants_help(&self) -> bool {
        self.words
            .iter()
            .any(|word| word == "-h" || word == "--help")
    }

    pub fn flag(&self, long: &str) -> Option<&Arg> {
        self.command
            .get_arguments()
            .find(|flag| flag.get_long() == Some(long))
    }

    /// Whether the command has this flag, and the user has not given it.
    pub fn omits(&self, long: &str) -> bool {
        self.flag(long).is_some() && !self.has(long)
    }

    pub fn has(&self, long: &str) -> bool {
        let short = self.flag(long).and_then(Arg::get_short);
        self.words[self.flags_start..].iter().any(|word| {
            let word = word.to_string_lossy();
            match word.strip_prefix("--") {
                Some(flag) => flag.split('=').next() == Some(long),
                None => short.is_some_and(|short| self.has_short(&word, short)),
            }
        })
    }

    /// The first value of a flag, unless its short form is joined with others.
    pub fn value(&self, long: &str) -> Option<&str> {
        let short = self
            .flag(long)?
            .get_short()
            .map(|short| format!("-{short}"));
        let names = Vec::from_iter(short.into_iter().chain([format!("--{long}")]));
        let mut words = self.words[self.flags_start..]
            .iter()
            .filter_map(|word| word.to_str());
        let rest = words.find_map(|word| names.iter().find_map(|name| word.strip_prefix(name)))?;
        match rest {
            "" => words.next(),
            _ => Some(rest.trim_start_matches('=')),
        }
    }

    /// Whether `serve --set` gives a setting that begins so.
    pub fn sets(&self, key: &str) -> bool {
        let is_setting = |word: &OsString| {
            word.to_string_lossy()
                .trim_start_matches("--set=")
                .starts_with(key)
        };
        self.has("set") && self.words.iter().any(is_setting)
    }

    /// Short flags may be joined, as in `-ys URL`, up to the first that takes a value.
    fn has_short(&self, word: &str, short: char) -> bool {
        let is_switch = |letter: &char| {
            self.command
                .get_arguments()
                .any(|flag| flag.get_short() == Some(*letter) && !flag.get_action().takes_values())
        };
        let letters = word.strip_prefix('-').unwrap_or_default();
        letters.chars().find(|letter| !is_switch(letter)) == Some(short)
    }
}
