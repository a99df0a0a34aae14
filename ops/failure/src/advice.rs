//! What the user should do: sentences, and the commands in them as values.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, Range};

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::NextCommand;

/// Joins text, commands and other advice: `advice!["stop {task} with ", NextCommand::log_stop(task)]`. Literals are format strings.
#[macro_export]
macro_rules! advice {
    (@part $text:literal) => { format!($text) };
    (@part $part:expr) => { $part };
    ($($part:expr),+ $(,)?) => {
        $crate::Advice::default()$(.then($crate::advice!(@part $part)))+
    };
}

/// What the user should do. As a string, and in JSON, its commands have placeholders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Advice {
    /// A `String` and a `Vec` would enlarge every `Result` that may hold a failure.
    text: Box<str>,
    /// Each with its position in `text`, in ascending order.
    commands: Box<[(Range<usize>, NextCommand)]>,
}

impl Advice {
    /// Reads advice that exists only as text: in the table of error codes, or as another process has stored it.
    pub fn parse(text: &str) -> Self {
        let mut commands = Vec::new();
        let mut backticks = text.match_indices('`').map(|(position, _)| position);
        while let (Some(open), Some(close)) = (backticks.next(), backticks.next()) {
            if let Some(command) = NextCommand::parse(&text[open + 1..close]) {
                commands.push((open..close + 1, command));
            }
        }
        Advice {
            text: text.into(),
            commands: commands.into(),
        }
    }

    /// Appends text, a command or other advice.
    #[must_use]
    pub fn then(mut self, next: impl Into<Advice>) -> Self {
        let next = next.into();
        let offset = self.text.len();
        self.text = (self.text.into_string() + &next.text).into();

        let mut commands = self.commands.into_vec();
        for (position, command) in next.commands {
            commands.push((position.start + offset..position.end + offset, command));
        }
        self.commands = commands.into();
        self
    }

    /// Returns whether it has commands as values.
    pub fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Returns the same advice with each command replaced by the result of `complete`.
    #[must_use]
    pub fn map_commands(&self, complete: impl Fn(NextCommand) -> NextCommand) -> Self {
        let mut result = Advice::default();
        let mut copied = 0;
        for (position, command) in &self.commands {
            result = result
                .then(&self.text[copied..position.start])
                .then(complete(command.clone()));
            copied = position.end;
        }
        result.then(&self.text[copied..])
    }
}

impl From<String> for Advice {
    fn from(text: String) -> Self {
        Advice {
            text: text.into(),
            commands: Box::default(),
        }
    }
}

impl From<&str> for Advice {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<&String> for Advice {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<&Advice> for Advice {
    fn from(advice: &Advice) -> Self {
        advice.clone()
    }
}

impl From<NextCommand> for Advice {
    fn from(command: NextCommand) -> Self {
        let text = command.to_string();
        Advice {
            commands: Box::new([(0..text.len(), command)]),
            text: text.into(),
        }
    }
}

impl From<Advice> for String {
    fn from(advice: Advice) -> Self {
        advice.text.into()
    }
}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Serialize for Advice {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.text)
    }
}

impl<'de> Deserialize<'de> for Advice {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Advice::parse(&String::deserialize(deserializer)?))
    }
}

impl JsonSchema for Advice {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        String::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::ALL;
    use crate::{Argument, command};

    fn with_archive(advice: &Advice) -> Advice {
        advice.map_commands(|command| command.with(&Argument::Archive, "-s /log"))
    }

    #[test]
    fn only_arguments_are_completed_and_text_that_looks_like_one_is_not() {
        let pin = "a -s URL";
        let advice = advice![
            "the pin `tikv-pitr {pin}` blocks retention: ",
            command!["release", "'{pin}'", Archive],
            "."
        ];
        assert_eq!(
            &*with_archive(&advice),
            "the pin `tikv-pitr a -s URL` blocks retention: `tikv-pitr release 'a -s URL' -s /log`."
        );
    }

    #[test]
    fn stored_advice_has_its_commands_again() {
        let stored = advice!["é `", "` ", NextCommand::archive_repair(), " or `"].to_string();
        assert_eq!(
            &*with_archive(&Advice::parse(&stored)),
            "é `` `tikv-pitr archive repair -s /log --from COPY` or `"
        );
    }

    #[test]
    fn the_commands_in_the_table_of_codes_are_displayed_as_they_are_written() {
        for code in ALL {
            let written = code.page().action;
            assert_eq!(&*Advice::parse(written).map_commands(|same| same), written);
        }
    }
}
