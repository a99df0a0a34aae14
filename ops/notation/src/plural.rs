//! Counts with their nouns, for messages.

use std::fmt::Display;

/// Returns `1 day` or `2 days`. The plural of `noun` must be regular.
pub fn counted(count: impl Display, noun: &str) -> String {
    let text = format!("{count} {noun}");
    if text.starts_with("1 ") {
        text
    } else {
        text + "s"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let days = [0, 1, 2, 11].map(|count| counted(count, "day"));
        assert_eq!(days, ["0 days", "1 day", "2 days", "11 days"]);
    }
}
