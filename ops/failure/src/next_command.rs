//! A command that the user should run next. Only the program knows the cluster and the archive, so they stay open until it is printed.

use std::fmt;

use crate::codes::{ARCHIVE_PLACEHOLDER, CLUSTER_PLACEHOLDER};

const PROGRAM: &str = "tikv-pitr";

/// Builds a [`NextCommand`]: `command!["log stop", Cluster, "--task-name {task}"]`. Literals are format strings.
#[macro_export]
macro_rules! command {
    (@argument $words:literal) => { $crate::Argument::Words(format!($words)) };
    (@argument $role:ident) => { $crate::Argument::$role };
    ($name:literal $(, $argument:tt)* $(,)?) => {
        $crate::NextCommand::new($name, vec![$($crate::command!(@argument $argument)),*])
    };
}

/// A part of a command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Argument {
    /// The flags that connect to a cluster.
    Cluster,
    /// The flag that names a storage.
    Archive,
    /// Anything else, quoted for a shell.
    Words(String),
}

impl Argument {
    fn as_str(&self) -> &str {
        match self {
            Argument::Cluster => CLUSTER_PLACEHOLDER,
            Argument::Archive => ARCHIVE_PLACEHOLDER,
            Argument::Words(words) => words,
        }
    }
}

/// A command of the program. It is displayed in backticks, with placeholders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NextCommand {
    /// Its name, such as `log stop`.
    pub name: String,
    /// What follows the name.
    pub arguments: Vec<Argument>,
}

impl NextCommand {
    /// See [`command!`].
    pub fn new(name: &str, arguments: Vec<Argument>) -> Self {
        NextCommand {
            name: name.to_owned(),
            arguments,
        }
    }

    /// Takes a snapshot of the cluster.
    pub fn snapshot_create() -> Self {
        command!["snapshot create", Cluster]
    }

    /// Replaces damaged objects with those of a second copy.
    pub fn archive_repair() -> Self {
        command!["archive repair", Archive, "--from COPY"]
    }

    /// Stops a log.
    pub fn log_stop(task: impl fmt::Display) -> Self {
        command!["log stop", Cluster, "--task-name {task} --wait 0s"]
    }

    /// Replaces an open argument with a value.
    #[must_use]
    pub fn with(mut self, open: &Argument, words: &str) -> Self {
        for argument in &mut self.arguments {
            if argument == open {
                *argument = Argument::Words(words.to_owned());
            }
        }
        self
    }

    /// Reads the displayed form, without its backticks.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let line = line.strip_prefix(PROGRAM)?.strip_prefix(' ')?;
        let (name, mut rest) = line.split_at(line.find(" -").unwrap_or(line.len()));

        let mut arguments = Vec::new();
        while let Some(text) = rest.strip_prefix(' ') {
            let open = [Argument::Cluster, Argument::Archive]
                .into_iter()
                .find(|open| starts_with_words(text, open.as_str()));
            let argument = open.unwrap_or_else(|| {
                let end = text.find(" -").unwrap_or(text.len());
                Argument::Words(text[..end].to_owned())
            });
            rest = &text[argument.as_str().len()..];
            arguments.push(argument);
        }
        Some(NextCommand::new(name, arguments))
    }
}

fn starts_with_words(text: &str, words: &str) -> bool {
    text.strip_prefix(words)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

impl fmt::Display for NextCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{PROGRAM} {}", self.name)?;
        for argument in &self.arguments {
            write!(f, " {}", argument.as_str())?;
        }
        f.write_str("`")
    }
}
