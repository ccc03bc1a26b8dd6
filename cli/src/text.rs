//! Escaping of user data for safe display in terminals and spreadsheets.

use std::borrow::Cow;
use std::fmt::{self, Write};

/// Displays bytes as text. With `escape`, it escapes control characters, bidirectional overrides and invalid UTF-8.
pub(crate) struct DisplayBytes<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) escape_control_chars: bool,
}

impl fmt::Display for DisplayBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.bytes.utf8_chunks() {
            if !self.escape_control_chars {
                f.write_str(chunk.valid())?;
                if !chunk.invalid().is_empty() {
                    f.write_char(char::REPLACEMENT_CHARACTER)?;
                }
                continue;
            }
            for character in chunk.valid().chars() {
                match character {
                    '\\' => f.write_str("\\\\")?,
                    _ if is_terminal_control_char(character) => write!(f, "{}", character.escape_default())?,
                    _ => f.write_char(character)?,
                }
            }
            chunk.invalid().iter().try_for_each(|byte| write!(f, "\\x{byte:02x}"))?;
        }
        Ok(())
    }
}

/// Escapes the characters that a terminal would interpret, except line breaks and tabs. JSON keeps its meaning.
pub(crate) fn escape_for_terminal(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_terminal_control_char(character) && !matches!(character, '\n' | '\t') {
            escaped += &format!("\\u{:04x}", u32::from(character));
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Shortens `text` to `max` characters. It keeps more of the end, which in a chain of errors has the cause.
pub(crate) fn without_middle(text: &str, max: usize) -> Cow<'_, str> {
    let count = text.chars().count();
    if count <= max {
        return text.into();
    }
    let (start, end) = (text.chars().take(max / 3), text.chars().skip(count + max / 3 + 1 - max));
    start.chain(['…']).chain(end).collect::<String>().into()
}

/// Returns whether a terminal interprets the character instead of printing it.
fn is_terminal_control_char(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Quotes a CSV cell, and prefixes it with `'` if a spreadsheet would evaluate it as a formula.
pub(crate) fn csv_cell(text: &str) -> String {
    let is_formula = text.starts_with(['=', '+', '-', '@', '\t', '\r']) && text.parse::<f64>().is_err();
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn displayed(bytes: &[u8], escape: bool) -> String {
        DisplayBytes { bytes, escape_control_chars: escape }.to_string()
    }

    #[test]
    fn terminal_control_characters_are_escaped() {
        let text = "a\u{1b}[31m\u{202e}ü\n\\ \u{9b}1m".as_bytes();
        assert_eq!(displayed(text, true), "a\\u{1b}[31m\\u{202e}ü\\n\\\\ \\u{9b}1m");
        assert_eq!(displayed(b"\xff\xfea", true), "\\xff\\xfea");
        assert_eq!(displayed(text, false).as_bytes(), text);
    }

    #[test]
    fn csv_cells_are_escaped_against_spreadsheet_formula_injection() {
        for text in ["=1+1", "+cmd", "@x", "-a", "\t=1"] {
            assert!(csv_cell(text).starts_with("\"'"), "{text}");
        }
        assert_eq!([csv_cell("-1.5"), csv_cell("a \"b\"")], ["\"-1.5\"", "\"a \"\"b\"\"\""]);
    }
}
