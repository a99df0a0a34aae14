//! HTML under construction. Markup is always a literal of ours; whatever else is written is escaped.

/// A page, or a part of one.
#[derive(Debug, Default)]
pub(super) struct Html(String);

impl Html {
    /// Adds markup.
    pub fn markup(&mut self, markup: &'static str) -> &mut Self {
        self.0.push_str(markup);
        self
    }

    /// Adds text, of which nothing becomes markup; in the value of an attribute too.
    pub fn text(&mut self, text: &str) -> &mut Self {
        for c in text.chars() {
            match c {
                '&' => self.0.push_str("&amp;"),
                '<' => self.0.push_str("&lt;"),
                '>' => self.0.push_str("&gt;"),
                '"' => self.0.push_str("&quot;"),
                '\'' => self.0.push_str("&#39;"),
                c => self.0.push(c),
            }
        }
        self
    }

    /// Adds text in which backticks enclose code.
    pub fn prose(&mut self, text: &str) -> &mut Self {
        for (number, span) in text.split('`').enumerate() {
            if number % 2 == 1 {
                self.markup("<code>").text(span).markup("</code>");
            } else {
                self.text(span);
            }
        }
        self
    }

    /// Adds a coordinate of a drawing.
    pub fn number(&mut self, number: f64) -> &mut Self {
        self.0.push_str(&format!("{number:.1}"));
        self
    }

    /// The whole text.
    pub fn finish(self) -> String {
        self.0
    }
}
