//! Reduces a reported error to a phrase. TiKV stores Rust's debug output in PD, and a bucket answers with XML.

use std::fmt;

use pitr_failure::{Advice, Code};

const MAX_CHARS: usize = 300;
/// TiKV's code for a failed flush.
const TIKV_IO_ERROR: &str = "KV:LogBackup:Io";
/// How XML, HTML, JSON and debug output begin.
const DUMP_STARTS: [&str; 7] = ["<?xml", "<Error", "<html", "<!DOCTYPE", " {", "{\"", "\n"];

/// Why a storage cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageFault {
    /// It does not accept the credentials.
    Credentials,
    /// It accepts them, but they lack a permission.
    Denied,
    /// It has no space.
    Full,
    /// The bucket does not exist.
    NoBucket,
    /// No connection can be made.
    Unreachable,
}

/// The first of these that a text contains decides, because a bucket also answers wrong keys with 403. The last member tells whether
/// the marker is worth showing.
const MARKERS: [(&str, StorageFault, bool); 27] = {
    use StorageFault::{Credentials, Denied, Full, NoBucket, Unreachable};
    [
        ("InvalidAccessKeyId", Credentials, true),
        ("SignatureDoesNotMatch", Credentials, true),
        ("ExpiredToken", Credentials, true),
        ("InvalidToken", Credentials, true),
        ("AuthenticationFailed", Credentials, true),
        ("InvalidAuthenticationInfo", Credentials, true),
        ("invalid_grant", Credentials, true),
        ("401 Unauthorized", Credentials, true),
        ("No space left", Full, false),
        ("no space left", Full, false),
        ("quota exceeded", Full, false),
        ("QuotaExceeded", Full, true),
        ("StorageFull", Full, false),
        ("NoSuchBucket", NoBucket, false),
        ("ContainerNotFound", NoBucket, false),
        ("AccessDenied", Denied, true),
        ("AuthorizationPermissionMismatch", Denied, true),
        ("Read-only file system", Denied, true),
        ("PermissionDenied", Denied, false),
        ("Permission denied", Denied, false),
        ("permission denied", Denied, false),
        ("403 Forbidden", Denied, false),
        ("Connection refused", Unreachable, true),
        ("dns error", Unreachable, true),
        ("timed out", Unreachable, true),
        ("TimeoutError", Unreachable, false),
        ("DispatchFailure", Unreachable, false),
    ]
};

impl StorageFault {
    /// Returns how to end it while a log is running.
    pub fn remedy(self) -> &'static str {
        match self {
            StorageFault::Credentials => {
                "give `serve` the new credentials (restart it if they are in its environment or URL)"
            }
            StorageFault::Denied => "grant the permission to write to the archive",
            StorageFault::Full => "free up space or raise the quota",
            StorageFault::NoBucket => "make the bucket available again",
            StorageFault::Unreachable => "check the storage and the network to it",
        }
    }

    fn phrase(self) -> &'static str {
        match self {
            StorageFault::Credentials => "the credentials are refused",
            StorageFault::Denied => "permission denied",
            StorageFault::Full => "no space left",
            StorageFault::NoBucket => "the bucket does not exist",
            StorageFault::Unreachable => "the storage is unreachable",
        }
    }
}

/// An error in a few words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reason {
    /// Set if the error is known to be that of the archive's storage.
    pub fault: Option<StorageFault>,
    text: String,
}

impl Reason {
    /// Shortens an error that may begin with one of our codes or one of TiKV's.
    pub fn of(error: &str) -> Self {
        let is_of_storage = error.starts_with(TIKV_IO_ERROR)
            || matches!(
                Code::of_line(error),
                Some(
                    Code::StorageUnreachable
                        | Code::StorageDenied
                        | Code::StorageFull
                        | Code::ObjectNotFound
                )
            );
        if is_of_storage {
            return Reason::of_storage(error);
        }

        let text = match (before_dump(error), recognize(error)) {
            (Some(start), Some((_, phrase))) => format!("{}: {phrase}", clip(start, MAX_CHARS)),
            (start, _) => clip(start.unwrap_or(error), MAX_CHARS),
        };
        Reason { fault: None, text }
    }

    /// Shortens an error of the archive's storage.
    pub fn of_storage(error: &str) -> Self {
        match recognize(error) {
            Some((fault, text)) => Reason {
                fault: Some(fault),
                text,
            },
            None => {
                let start = clip(before_dump(error).unwrap_or(error), MAX_CHARS);
                let text = match service_code(error) {
                    Some(code) => format!("{start} ({code})"),
                    None => start,
                };
                Reason { fault: None, text }
            }
        }
    }

    /// Shortens what [`one_line`](pitr_failure::Failure::one_line) has formatted. Also returns the action of the failure.
    pub fn of_line(line: &str) -> (Self, Option<Advice>) {
        let (what, rest) = split_part(line);
        let action = rest.and_then(|rest| split_part(rest).1);
        (Reason::of(what), action.map(Advice::parse))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn recognize(error: &str) -> Option<(StorageFault, String)> {
    // A key service refuses with the same words as a bucket.
    if error.contains("cannot decrypt") || error.contains("AccessDeniedException") {
        return None;
    }
    let (marker, fault, is_shown) = MARKERS
        .into_iter()
        .find(|(marker, ..)| error.contains(marker))?;
    let phrase = fault.phrase();
    let text = if is_shown {
        format!("{phrase} ({marker})")
    } else {
        phrase.to_owned()
    };
    Some((fault, text))
}

fn service_code(error: &str) -> Option<&str> {
    let code = error.split_once("<Code>")?.1.split_once("</Code>")?.0;
    (code.len() <= 64).then_some(code)
}

fn before_dump(error: &str) -> Option<&str> {
    let starts = DUMP_STARTS.iter().filter_map(|start| error.find(start));
    Some(without_open_bracket(&error[..starts.min()?]))
}

/// Splits at the first semicolon that is not in brackets or in XML.
fn split_part(line: &str) -> (&str, Option<&str>) {
    let xml_end = line.rfind("</").unwrap_or(0);
    let found = line
        .match_indices("; ")
        .find(|(at, _)| *at > xml_end && open_bracket(&line[..*at]).is_none());
    match found {
        Some((at, separator)) => (&line[..at], Some(&line[at + separator.len()..])),
        None => (line, None),
    }
}

/// Returns the position of the outermost bracket or backtick that is not closed.
fn open_bracket(text: &str) -> Option<usize> {
    let mut open = Vec::new();
    for (at, character) in text.char_indices() {
        match character {
            '`' if open.last().is_some_and(|(_, last)| *last == '`') => drop(open.pop()),
            '(' | '[' | '`' => open.push((at, character)),
            ')' | ']' => drop(open.pop()),
            _ => {}
        }
    }
    open.first().map(|(at, _)| *at)
}

fn without_open_bracket(text: &str) -> &str {
    text[..open_bracket(text).unwrap_or(text.len())].trim_end_matches([' ', ':', ',', ';'])
}

/// Shortens a text to at most `limit` characters. It ends after a word, and never inside brackets.
pub fn clip(text: &str, limit: usize) -> String {
    if text.chars().count() <= limit {
        return text.to_owned();
    }
    let start: String = text.chars().take(limit.saturating_sub(2)).collect();
    let words = start.rsplit_once(' ').map_or(&*start, |(words, _)| words);
    format!("{} …", without_open_bracket(words))
}

#[cfg(test)]
mod tests {
    use pitr_failure::Failure;

    use super::*;
    use crate::log::status::fixture::recorded_error;

    #[test]
    fn the_errors_of_a_real_tikv_become_a_few_words() {
        for (name, expected) in [
            ("denied", "permission denied (AccessDenied)"),
            ("full", "no space left"),
            ("keys", "the credentials are refused (InvalidAccessKeyId)"),
            ("away", "the storage is unreachable (Connection refused)"),
        ] {
            let reason = Reason::of(&recorded_error(name).text());
            assert_eq!(reason.to_string(), expected);
            assert!(reason.fault.is_some());
        }
    }

    #[test]
    fn an_unknown_error_loses_its_dump_and_is_not_blamed_on_the_storage() {
        for (error, expected) in [
            (
                "KV:LogBackup:Pd failed to ask: Grpc(RpcFailure(RpcStatus { code: 14 }))",
                "KV:LogBackup:Pd failed to ask: Grpc",
            ),
            (
                "PITR1201: 503: <Error><Code>SlowDown</Code></Error>: cannot write x",
                "PITR1201: 503 (SlowDown)",
            ),
            (
                "PITR1101: PD is unreachable: Connection refused",
                "PITR1101: PD is unreachable: Connection refused",
            ),
        ] {
            let reason = Reason::of(error);
            assert_eq!((reason.fault, &*reason.to_string()), (None, expected));
        }
    }

    #[test]
    fn a_semicolon_in_brackets_does_not_end_the_cause() {
        let failure = Failure::new(Code::Internal, "it broke (one; two)");
        let (reason, action) = Reason::of_line(&failure.effect("none").action("a; b").one_line());
        assert!(reason.to_string().ends_with("it broke (one; two)"));
        assert_eq!(action.as_deref(), Some("a; b"));
    }

    #[test]
    fn a_long_text_ends_after_a_word_and_outside_brackets() {
        assert_eq!(clip("one two", 7), "one two");
        assert_eq!(clip("one two three", 11), "one two …");
        assert_eq!(clip("one (two three) four", 14), "one …");
        assert_eq!(clip("ééééé", 4), "éé …");
    }
}
