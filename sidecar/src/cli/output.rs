//! Where output goes: data to stdout, everything else to stderr.
//!
//! Whatever cannot be written to stdout is noted here, and [`end`] makes a failure of it, through which every verb goes:
//! so a verb finishes its work and need not think of it.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, BufWriter, ErrorKind, IsTerminal, Stdout, Write};
use std::sync::{LazyLock, OnceLock};

use parking_lot::RwLock;
use pitr_cluster::tasks::Task;
use pitr_daemon::advice::KnownArguments;
use pitr_daemon::{json, stderr};
use pitr_failure::{Advice, Code, Failure};
pub use pitr_notation::size::bytes;
use serde::Serialize;
use tabwriter::TabWriter;

use super::argument_secrets::ArgumentSecrets;
use super::{Outcome, result_file};

/// Why stdout took no more: one for the process, as stdout is.
static REFUSED: OnceLock<io::Error> = OnceLock::new();

static ARGUMENTS: LazyLock<RwLock<KnownArguments>> = LazyLock::new(RwLock::default);

static SECRETS: OnceLock<ArgumentSecrets> = OnceLock::new();

/// Keeps the credentials in these arguments out of errors.
pub(super) fn hide_secrets_of(arguments: &[OsString]) {
    SECRETS.get_or_init(|| ArgumentSecrets::of(arguments));
}

fn without_secrets(text: &str) -> String {
    SECRETS.get_or_init(ArgumentSecrets::default).redact(text)
}

/// Prints why the command line cannot be parsed.
pub(super) fn usage_error(error: &clap::Error) {
    let text = error.to_string();
    let redacted = without_secrets(&text);
    // Nothing is left to do when even that cannot be printed.
    let _ = if redacted == text {
        error.print()
    } else {
        write!(io::stderr(), "{redacted}")
    };
}

/// Records the command line, whose values complete suggested commands.
pub(super) fn set_arguments(mut command: &clap::Command, mut matches: &clap::ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
        command = command.find_subcommand(name).unwrap_or(command);
    }
    let value = |flag: &str| {
        let argument = command
            .get_arguments()
            .find(|it| it.get_long() == Some(flag))?;
        let values = matches.try_get_raw(argument.get_id().as_str()).ok()??;
        Some(
            values
                .map(|value| value.to_string_lossy())
                .collect::<Vec<_>>()
                .join(","),
        )
    };
    let storage = matches.try_get_one("storage").ok().flatten();
    *ARGUMENTS.write() = KnownArguments::of(&names.join(" "), storage, value);
}

/// Records the tasks of the cluster, which supply what the command line lacks.
pub(super) fn set_tasks(tasks: &[Task]) {
    ARGUMENTS.write().add_tasks(tasks);
}

/// Completes the commands in some advice with the arguments of this one.
pub(super) fn advice(advice: impl Into<Advice>) -> String {
    ARGUMENTS.read().render(&advice.into())
}

/// The same for a message that another process has stored.
pub(super) fn stored(message: &str) -> String {
    advice(Advice::parse(message))
}

/// Suggests a log for a cluster that was `restored` or `promoted`.
pub(super) fn advise_protection(state: &str) {
    let cluster = ARGUMENTS.read().cluster("serve");
    let cluster = cluster.as_deref().unwrap_or("-u 127.0.0.1:2379");
    say(&format!(
        "\nto protect the {state} cluster, run `tikv-pitr serve {cluster} -s URL --retention 7d` with the URL of an empty storage"
    ));
}

/// Notes how a write to stdout went.
pub fn written(result: io::Result<()>) {
    if let Err(error) = result {
        // The first one is the cause of all others.
        let _ = REFUSED.set(error);
    }
}

/// Whether stdout takes no more, so that a verb which only prints may end.
pub fn is_refused() -> bool {
    REFUSED.get().is_some()
}

/// How a verb ends whose output is on its way: not well if a part of it was lost. A closed pipe is the reader's choice,
/// not an error.
pub fn end(outcome: Outcome) -> Outcome {
    written(io::stdout().flush());
    let exit = outcome?;
    match REFUSED.get() {
        Some(error) if error.kind() != ErrorKind::BrokenPipe => {
            let what = format!("the output cannot be written: {error}");
            Err(Failure::new(Code::OutputLost, what).at("stdout"))
        }
        _ => Ok(exit),
    }
}

/// Prints one line (or block) of data to stdout.
pub fn data(text: &str) {
    written(writeln!(io::stdout().lock(), "{text}"));
}

/// Prints something that is not data to stderr, with its commands completed. A reader that has stopped does not hold the verb up for long.
pub fn say(text: &str) {
    stderr::print(&advice(text));
}

/// Prints one JSON document to stdout.
pub fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = json::pretty(value).map_err(|error| Failure::from_error(Code::Internal, &error))?;
    data(&text);
    result_file::keep(value);
    Ok(())
}

/// Prints one JSON document to stdout as one line, for streams of them.
pub fn json_line(value: &impl Serialize) -> Result<(), Failure> {
    let text = json::line(value).map_err(|error| Failure::from_error(Code::Internal, &error))?;
    data(&text);
    Ok(())
}

/// Data line by line, for verbs that print more than fits into memory.
pub struct Lines {
    out: BufWriter<Stdout>,
    json: bool,
}

impl Lines {
    /// Prints documents as JSON, or as the text they have.
    pub fn new(json: bool) -> Self {
        Lines {
            out: BufWriter::new(io::stdout()),
            json,
        }
    }

    /// Prints one document as one line.
    pub fn print(&mut self, document: &(impl Serialize + Display)) -> Result<(), Failure> {
        written(match self.json {
            true => {
                let text = json::line(document)
                    .map_err(|error| Failure::from_error(Code::Internal, &error))?;
                writeln!(self.out, "{text}")
            }
            false => writeln!(self.out, "{document}"),
        });
        Ok(())
    }

    /// Gives everything to the reader, for example before something is said on stderr.
    pub fn flush(&mut self) {
        written(self.out.flush());
    }
}

impl Drop for Lines {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Begins a new screen if stdout is a terminal, else a new paragraph.
pub fn new_screen() {
    match io::stdout().is_terminal() {
        true => data("\x1b[2J\x1b[H"),
        false => data(""),
    }
}

/// Prints a failure to stderr: four lines for people, or one line of JSON, always the last.
pub fn failure(failure: &Failure, as_json: bool) {
    let failure = Failure {
        what: without_secrets(&advice(&failure.what)),
        place: without_secrets(&failure.place),
        action: without_secrets(&advice(&failure.action)).into(),
        ..failure.clone()
    };
    result_file::keep_failure(&failure);
    match as_json {
        // A struct of texts and numbers always has a JSON form.
        true => stderr::print(&serde_json::to_string(&failure.document()).unwrap_or_default()),
        false => stderr::print(&failure.to_string()),
    }
}

/// Whether stderr is a terminal that may be drawn and coloured on (`NO_COLOR` says no).
pub fn lively_stderr() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none()
}

/// Prints warnings about what is read, whatever the form of the result.
pub fn warn_of(warnings: impl IntoIterator<Item = impl Into<Advice>>) {
    for warning in warnings {
        say(&format!("WARNING: {}", advice(warning)));
    }
}

/// Aligns the columns of rows whose cells are separated by tabs.
pub(super) fn table(rows: &[String]) -> String {
    let mut writer = TabWriter::new(Vec::new());
    // Writing to memory cannot fail.
    let _ = writer.write_all(rows.join("\n").as_bytes());
    String::from_utf8_lossy(&writer.into_inner().unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_columns_of_a_table_are_as_wide_as_their_cells() {
        let rows = ["NAME\tSIZE", "a long name\t1 B"].map(str::to_owned);
        assert_eq!(table(&rows), "NAME         SIZE\na long name  1 B");
    }
}
