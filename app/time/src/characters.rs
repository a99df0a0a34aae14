//! Normalizes the characters that input methods and word processors substitute for ASCII.

const QUOTES: [char; 9] = ['\'', '"', '`', '‘', '’', '“', '”', '「', '」'];

/// Converts full-width characters, dashes and spaces to ASCII, and removes invisible marks and enclosing quotes.
pub(super) fn normalized(text: &str) -> String {
    let plain: String = text
        .chars()
        .filter_map(|c| match c {
            // Full-width forms are in the order of ASCII.
            '\u{FF01}'..='\u{FF5E}' => char::from_u32(u32::from(c) - 0xFEE0),
            '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
            '\u{2236}' | '\u{FE30}' | '\u{FE55}' => Some(':'),
            '【' | '〔' => Some('['),
            '】' | '〕' => Some(']'),
            '\u{AD}' | '\u{200B}'..='\u{200F}' | '\u{202A}'..='\u{202E}' => None,
            '\u{2060}'..='\u{2069}' | '\u{FEFF}' => None,
            other => Some(other),
        })
        .collect();
    let words = plain.trim().trim_matches(QUOTES).split_whitespace();
    words.collect::<Vec<_>>().join(" ")
}
