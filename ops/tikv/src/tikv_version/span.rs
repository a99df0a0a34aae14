//! Sets of TiKV versions.

/// Major, minor, patch.
pub(super) type Release = (u64, u64, u64);

/// A set of versions. Except in [`Span::Prerelease`], a prerelease counts as its release.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Span {
    /// All older versions.
    Before(Release),
    /// Both ends are included.
    Between(Release, Release),
    /// This version and all later ones, because no fix is known.
    Since(Release),
    /// The prereleases of a version whose suffix starts with this text.
    Prerelease(Release, &'static str),
}

impl Span {
    /// Returns false for a version that cannot be parsed.
    pub fn contains(&self, version: &str) -> bool {
        parse(version).is_some_and(|(release, suffix)| match *self {
            Span::Before(end) => release < end,
            Span::Between(first, last) => (first..=last).contains(&release),
            Span::Since(first) => release >= first,
            Span::Prerelease(of, prefix) => release == of && suffix.starts_with(prefix),
        })
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let show = |(major, minor, patch): Release| format!("{major}.{minor}.{patch}");
        match *self {
            Span::Before(end) => write!(f, "before {}", show(end)),
            Span::Between(first, last) if first == last => f.write_str(&show(first)),
            Span::Between(first, last) => write!(f, "{} to {}", show(first), show(last)),
            Span::Since(first) => write!(f, "{} and later", show(first)),
            Span::Prerelease(of, prefix) => write!(f, "{}-{prefix}", show(of)),
        }
    }
}

/// Splits `v8.5.1`, `9.0.0-beta.2` or `8.5.3-20260611-6ec8234` into the release and the suffix.
fn parse(version: &str) -> Option<(Release, &str)> {
    let version = version.trim_start_matches('v');
    let end = version.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (release, suffix) = version.split_at(end.unwrap_or(version.len()));
    let mut parts = release.split('.').map(|part| part.parse().ok());
    let mut next = || parts.next().flatten();
    Some(((next()?, next()?, next()?), suffix.trim_start_matches('-')))
}
