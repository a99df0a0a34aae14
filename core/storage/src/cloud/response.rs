//! Reduces the error responses of clouds and proxies, which are XML, JSON or HTML, to a code and one sentence.

use std::fmt;

use http::StatusCode;
use serde_json::Value;

/// The element in which [`super::http_client`] passes an explanation through `object_store`.
const ADVICE: &str = "TikvPitrAdvice";
const MAX_MESSAGE_LEN: usize = 240;
/// The layers of the HTTP client, which tell a user nothing.
const NOISE: [&str; 6] = [
    "Generic credentials error: ",
    "HTTP error: ",
    "error sending request: ",
    "client error (Connect): ",
    "client error (SendRequest): ",
    "tcp connect error: ",
];

/// An error response.
#[derive(Debug)]
pub(super) struct ErrorResponse {
    /// `None` for an error in the body of a successful response.
    pub(super) status: Option<StatusCode>,
    /// Such as `AccessDenied`.
    pub(super) code: Option<String>,
    message: Option<String>,
    /// Replaces the message.
    pub(super) advice: Option<String>,
}

/// Adds an explanation to the body of an error response.
pub(super) fn with_advice(body: &str, advice: &str) -> String {
    format!("<{ADVICE}>{advice}</{ADVICE}>{body}")
}

impl ErrorResponse {
    pub(super) fn new(status: Option<StatusCode>, body: &str) -> Self {
        let body = body.trim();
        let json: Value = serde_json::from_str(body).unwrap_or_default();
        let field = |pointers: &[&str]| pointers.iter().find_map(|at| json.pointer(at)?.as_str());
        let code =
            field(&["/__type", "/error/status", "/error", "/code"]).or(element(body, "Code"));
        let message = field(&[
            "/message",
            "/Message",
            "/error/message",
            "/error_description",
        ])
        .or(element(body, "Message"))
        .or((!body.contains(['<', '{'])).then_some(body));
        Self {
            status,
            // AWS may put a namespace before it.
            code: code.and_then(|code| first_line(code.rsplit('#').next()?)),
            message: message.and_then(first_line),
            advice: element(body, ADVICE).map(str::to_owned),
        }
    }

    /// Finds the response in an error of `object_store`, whose type for it is private.
    pub(super) fn in_text(text: &str) -> Option<Self> {
        let status = |digits: &str| digits.get(..3)?.parse::<StatusCode>().ok();
        if let Some((_, rest)) = text.split_once("status code: ") {
            let body = rest.split_once(": ").map_or("", |(_, body)| body);
            return Some(Self::new(Some(status(rest)?), body));
        }
        if let Some((_, body)) = text.split_once("Server returned error response: ") {
            return Some(Self::new(None, body));
        }
        // One deletion in a batch of Azure. The name of the object comes first.
        let (_, rest) = text.rsplit_once("(code: ")?;
        Some(Self::new(Some(status(rest)?), ""))
    }

    /// Whether the same request may succeed later.
    pub(super) fn may_pass(&self) -> bool {
        // AWS reports throttling with the status 400.
        self.code
            .as_deref()
            .is_some_and(|code| code.starts_with("Throttling"))
            || self.status.is_none_or(|status| {
                status.is_server_error() || matches!(status.as_u16(), 408 | 429)
            })
    }
}

impl fmt::Display for ErrorResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = self.status.and_then(|status| status.canonical_reason());
        let name = self.code.as_deref().or(reason).unwrap_or("error");
        f.write_str(name)?;
        if let Some(status) = self.status {
            write!(f, " (HTTP {})", status.as_u16())?;
        }
        let is_new = |message: &&String| {
            !message
                .replace(' ', "")
                .eq_ignore_ascii_case(&name.replace(' ', ""))
        };
        match self
            .advice
            .as_ref()
            .or(self.message.as_ref().filter(is_new))
        {
            Some(text) => write!(f, ": {text}"),
            None => Ok(()),
        }
    }
}

/// Ends between two words, so that no part of a secret escapes its redaction.
fn first_line(text: &str) -> Option<String> {
    let line = text.trim().lines().next()?;
    let line = quick_xml::escape::unescape(line).unwrap_or(line.into());
    let mut length = 0;
    let words = line.split_whitespace().take_while(|word| {
        length += word.len() + 1;
        length <= MAX_MESSAGE_LEN
    });
    let line = words.collect::<Vec<_>>().join(" ");
    Some(line.trim_end_matches('.').to_owned()).filter(|line| !line.is_empty())
}

/// The text of an element of a small XML document.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    let (text, _) = rest.split_once(&format!("</{name}>"))?;
    Some(text.trim())
}

/// The error of a library without the request, whose URL repeats the name of the object, and with a quoted document reduced.
pub(super) fn shorten(text: &str) -> String {
    let request = text.find("Error performing ");
    let cause = request.and_then(|at| text[at..].split_once(" - "));
    let text = cause.map_or(text, |(_, cause)| cause);
    let text = NOISE
        .iter()
        .fold(text.to_owned(), |text, noise| text.replace(noise, ""));
    match [": <", ": {"]
        .iter()
        .filter_map(|start| text.find(start))
        .min()
    {
        Some(at) => format!(
            "{}: {}",
            &text[..at],
            ErrorResponse::new(None, &text[at + 2..])
        ),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_body_becomes_a_code_and_at_most_one_line() {
        for (body, expected) in [
            (
                "<?xml version=\"1.0\"?>\\n<Error><Code>AccessDenied</Code><Message>Access Denied.</Message><HostId>x</HostId></Error>",
                "AccessDenied (HTTP 403)",
            ),
            (
                "<Error><Code>AuthenticationFailed</Code><Message>It&apos;s wrong.\nRequestId:1</Message></Error>",
                "AuthenticationFailed (HTTP 403): It's wrong",
            ),
            (
                r#"{"__type": "aws#NotFoundException", "message": "No key"}"#,
                "NotFoundException (HTTP 403): No key",
            ),
            (
                r#"{"error": {"status": "PERMISSION_DENIED", "message": "No"}}"#,
                "PERMISSION_DENIED (HTTP 403): No",
            ),
            ("<html><body>nginx</body></html>", "Forbidden (HTTP 403)"),
            ("blocked", "Forbidden (HTTP 403): blocked"),
            ("", "Forbidden (HTTP 403)"),
        ] {
            let text = format!("Server returned non-2xx status code: 403 Forbidden: {body}");
            assert_eq!(ErrorResponse::in_text(&text).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn the_request_and_the_layers_of_the_client_are_omitted() {
        let text = "Generic S3 error: Error performing PUT http://h:1/b/v1/a.log in 2.1s - HTTP error: no answer within 2s";
        assert_eq!(shorten(text), "no answer within 2s");
        assert_eq!(
            shorten("STS failed: <Error><Code>X</Code></Error>"),
            "STS failed: X"
        );
        assert_eq!(shorten("a - b"), "a - b");
    }
}
