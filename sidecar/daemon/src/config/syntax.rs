//! Reports syntax errors without the credentials in their lines.

use super::ConfigError;

/// The error of the parser. It quotes the line, in which the options of a URL may be credentials.
pub(super) fn error(text: &str, error: &toml::de::Error) -> ConfigError {
    let line = error.span().and_then(|span| {
        let number = text.get(..span.start)?.matches('\n').count();
        text.lines().nth(number)
    });
    let message = error.to_string();
    ConfigError::Syntax(match line.and_then(|line| line.split_once('?')) {
        Some((_, options)) if !options.is_empty() => message.replace(options, "…"),
        _ => message,
    })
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
