//! Explains syntax errors that an editor or a web page causes with characters that look like others.

use super::ConfigError;

/// The error of the parser, and the cause if its line has such a character.
pub(super) fn error(text: &str, error: &toml::de::Error) -> ConfigError {
    let line = error.span().and_then(|span| {
        let number = text.get(..span.start)?.matches('\n').count();
        text.lines().nth(number)
    });
    let cause = line.and_then(|line| line.chars().find_map(describe));
    let message = without_secrets(error, line);
    ConfigError::Syntax(match cause {
        Some(cause) => format!("{}\n{cause}", message.trim_end()),
        None => message,
    })
}

/// The parser quotes the line, and the options of a URL may be credentials.
fn without_secrets(error: &toml::de::Error, line: Option<&str>) -> String {
    let message = error.to_string();
    match line.and_then(|line| line.split_once('?')) {
        Some((_, options)) if !options.is_empty() => message.replace(options, "…"),
        _ => message,
    }
}

fn describe(character: char) -> Option<String> {
    let (name, action) = match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => ("a no-break space", "replace it with a space"),
        '\u{200b}'..='\u{200d}' | '\u{2060}' | '\u{feff}' => {
            ("an invisible character", "delete it")
        }
        '\u{2018}'..='\u{201f}' => ("a typographic quote", "replace it with `\"`"),
        '\u{2010}'..='\u{2015}' => ("a typographic dash", "replace it with `-`"),
        other if other.is_whitespace() && !other.is_ascii() => {
            ("a special space", "replace it with a space")
        }
        _ => return None,
    };
    let code = u32::from(character);
    Some(format!("the line contains {name} (U+{code:04X}): {action}"))
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn the_quoted_line_has_no_credentials() {
        let unclosed = "url = \"s3://b/p?access-key=a&secret-access-key=hunter2";
        for end in ["", "\n", "\r\n", "\" x\n"] {
            let text = format!("[storage]\n{unclosed}{end}");
            let message = Config::parse(&text).unwrap_err().to_string();
            assert!(
                message.contains("line 2") && !message.contains("hunter2"),
                "{message}"
            );
        }
    }
}
