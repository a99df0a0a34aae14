//! Finds paths and their versions in the whole time that an archive covers.

use glob::{MatchOptions, Pattern};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_foundation::time::{self, Point};
use pitr_operations::past::Options;
use pitr_timeline::recovery_window::ArchiveFacts;
use pitr_timeline::{LogSource, When};
use pitr_volume::path::VolumePath;

use crate::diff::Differences;
use crate::model::lifetimes::{Lifetime, Scope};
use crate::model::saves::Version;
use crate::model::tree::Tree;

/// The time that can be searched.
pub struct Archived {
    source: LogSource,
    /// The starts of the restorable periods of all keys. Most gaps between them do not concern one volume.
    starts: Vec<Ts>,
    /// The point in time of the source.
    pub end: Ts,
}

impl Archived {
    /// Reads no log.
    pub async fn read(source: &LogSource) -> Result<Self, Failure> {
        let end = source
            .timeline
            .choice_for(&source.when, &source.keys, &source.policy)
            .await?
            .restored;
        let periods = ArchiveFacts::read(&source.timeline)
            .await?
            .window()
            .stretches();
        let starts = periods
            .into_iter()
            .map(|(start, _)| start)
            .filter(|start| *start < end)
            .collect();
        Ok(Archived {
            source: LogSource {
                when: When::at(end),
                ..source.clone()
            },
            starts,
            end,
        })
    }

    /// Returns the earliest point in time.
    pub fn first(&self) -> Ts {
        self.starts.first().copied().unwrap_or(self.end)
    }

    /// Opens the log from `from` to the end. If that has a gap, it begins after the last one.
    pub async fn open_since(&self, from: Ts, options: &Options) -> Result<Differences, Failure> {
        let open = async |from| {
            Differences::open(self.source.clone(), &Point::Tso(from), options.clone()).await
        };
        let mut opened = open(from).await;
        for start in self.starts.iter().filter(|start| **start > from) {
            match &opened {
                Err(failure) if failure.exit() != Exit::TryAgain => opened = open(*start).await,
                _ => break,
            }
        }
        opened
    }
}

/// A shell pattern for the printed form of a path. Unless it begins with a slash, it may match the end of one.
pub struct PathPattern {
    pattern: Pattern,
    options: MatchOptions,
}

impl PathPattern {
    /// Fails if a bracket is not closed.
    pub fn new(text: &str, ignores_case: bool) -> Result<Self, Failure> {
        let anchored = format!(
            "{}{}",
            if text.starts_with('/') { "" } else { "/**/" },
            text.trim_end_matches('/')
        );
        let pattern = Pattern::new(&if ignores_case {
            anchored.to_lowercase()
        } else {
            anchored
        })
        .map_err(|error| {
            Failure::new(
                Code::BadArguments,
                format!("`{text}` is not a valid pattern: {}", error.msg),
            )
            .action("write `[[]` for a bracket, and `[*]` for an asterisk")
        })?;
        Ok(PathPattern {
            pattern,
            options: MatchOptions {
                case_sensitive: !ignores_case,
                require_literal_separator: true,
                require_literal_leading_dot: false,
            },
        })
    }

    fn matches(&self, path: &VolumePath) -> bool {
        let text = path.to_string();
        // The library folds only ASCII letters.
        self.pattern.matches_with(
            &if self.options.case_sensitive {
                text
            } else {
                text.to_lowercase()
            },
            self.options,
        )
    }
}

impl Differences {
    /// Passes the matches in each page of names, and the number of those names, to `visit`, until that returns false. A file that
    /// replaces another one continues its lifetime.
    pub async fn find_paths(
        &self,
        volume: &str,
        pattern: &PathPattern,
        only_deleted: bool,
        mut visit: impl FnMut(Vec<Lifetime>, usize) -> bool,
    ) -> Result<(), Failure> {
        let [from, to] = self.moments();
        let last = Tree::new(self.data(), volume, to);
        last.setting_for(to).await?;
        let mut lifetimes = last.at(from).lifetimes(Scope::All, to);
        while let Some(page) = lifetimes.next().await? {
            let (names, mut matches) = (page.len(), Vec::<Lifetime>::new());
            for found in page
                .into_iter()
                .filter(|found| pattern.matches(&found.path))
            {
                match matches.last_mut() {
                    Some(earlier)
                        if (&earlier.path, earlier.kind, earlier.until.next())
                            == (&found.path, found.kind, found.from) =>
                    {
                        earlier.until = found.until
                    }
                    _ if only_deleted
                        && (found.until == to || last.find(&found.path).await?.is_some()) => {}
                    _ => matches.push(found),
                }
            }
            if !visit(matches, names) {
                break;
            }
        }
        Ok(())
    }

    /// Returns up to `limit` versions of a path, newest first. Fails if it has none.
    pub async fn versions(
        &self,
        volume: &str,
        path: &VolumePath,
        limit: usize,
    ) -> Result<Vec<Version>, Failure> {
        let [from, to] = self.moments();
        let tree = Tree::new(self.data(), volume, from);
        let (mut lifetimes, mut files) = (tree.lifetimes(Scope::Exact(path), to), Vec::new());
        while let Some(page) = lifetimes.next().await? {
            files.extend(page);
            files.drain(..files.len().saturating_sub(limit));
        }
        if files.is_empty() {
            return Err(self.never_existed(&tree, path).await?);
        }
        let mut versions = Vec::new();
        while versions.len() < limit
            && let Some(file) = files.pop()
        {
            versions.extend(tree.saves(&file).await?.into_iter().rev());
        }
        versions.truncate(limit);
        Ok(versions)
    }

    pub(crate) async fn never_existed(
        &self,
        tree: &Tree<'_>,
        path: &VolumePath,
    ) -> Result<Failure, Failure> {
        let [from, to] = self.moments();
        let what = format!(
            "{path} was not found in the volume {:?} between {} and {}",
            tree.volume(),
            time::line(from),
            time::line(to)
        );
        Ok(Failure::new(Code::KeyNotInLog, what)
            .effect("nothing was changed")
            .action(tree.advice_for(path, to).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_whole_names_at_the_end_of_a_path() {
        let matches = |text, ignores_case| {
            PathPattern::new(text, ignores_case)
                .unwrap()
                .matches(&VolumePath::parse("/a/Büro/plan.txt".as_bytes()))
        };
        for text in [
            "plan.txt",
            "*.txt",
            "B?ro/*",
            "/a/*/p*",
            "/**/plan.[st]xt",
            "a/**/plan.txt",
        ] {
            assert!(matches(text, false), "{text}");
        }
        for text in ["plan", "lan.txt", "/plan.txt", "/a/*.txt", "BÜRO/*"] {
            assert!(!matches(text, false), "{text}");
        }
        assert!(matches("BÜRO/*", true));
        assert!(PathPattern::new("[a", false).is_err());
    }
}
