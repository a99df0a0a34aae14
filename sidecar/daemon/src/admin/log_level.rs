//! Which events the log shows, changeable while the sidecar runs. The subscriber of `tracing` is
//! one per process, and so is this.

use std::sync::OnceLock;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::{EnvFilter, Registry, reload};

const MAX_FILTER_BYTES: usize = 1024;

static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Remembers the filter of the process's log.
pub fn install(handle: reload::Handle<EnvFilter, Registry>) {
    // A second log in one process (tests) is not the one that is heard.
    let _ = FILTER.set(handle);
}

/// The filter in effect.
pub fn current() -> Option<String> {
    FILTER.get()?.with_current(EnvFilter::to_string).ok()
}

/// Sets a filter such as `debug` or `info,pitr_cluster=trace`.
pub fn set(text: &str) -> Result<(), String> {
    let filter = parse(text.trim())?;
    match FILTER.get() {
        Some(handle) => handle.reload(filter).map_err(|error| error.to_string()),
        None => Err("the log level of this process cannot be changed".to_owned()),
    }
}

/// Accepts only levels and `module=level`. [`EnvFilter`] also compiles regular expressions, which can take minutes, and takes a
/// mistyped level for a module, which hides even errors.
fn parse(text: &str) -> Result<EnvFilter, String> {
    if text.len() > MAX_FILTER_BYTES {
        return Err(format!("a filter has at most {MAX_FILTER_BYTES} bytes"));
    }
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    let is_module = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-:".contains(c))
    };
    let directives: Vec<_> = text.split(',').map(str::trim).collect();
    for directive in &directives {
        let is_valid = match directive.split_once('=') {
            Some((module, level)) => is_module(module) && is_level(level),
            None => is_level(directive),
        };
        if !is_valid {
            return Err(format!(
                "{directive:?} is neither a level nor `module=level`; the levels are off, error, warn, info, debug and trace"
            ));
        }
    }
    EnvFilter::try_new(directives.join(",")).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_levels_and_modules_are_accepted() {
        for (text, expected) in [
            ("DEBUG", "debug"),
            (
                "warn, pitr_cluster::pd=trace",
                "pitr_cluster::pd=trace,warn",
            ),
        ] {
            assert_eq!(parse(text).unwrap().to_string(), expected);
        }
        let long = ["info"; MAX_FILTER_BYTES].join(",");
        for text in [
            "",
            "warning",
            "info,",
            "a=",
            "a=loud",
            "[{a=.*x.*}]=info",
            "[span]",
            &long,
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
