//! Keys, values and headers as text, formatted JSON or hex.

use maud::{Html, html};

use super::text::{name, shortened, visible};
use crate::text::escape_for_terminal;
use crate::ui::urls::Url;
use crate::units::bytes_text;

/// How much of a value a page shows, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 10;
const BINARY_BYTES_MAX: usize = 4 << 10;

const PREVIEW_CHARS: usize = 160;
const HEADERS_MAX: usize = 100;

/// Deeper levels of JSON are not indented further, which bounds the size of the page.
const INDENT_LEVELS_MAX: usize = 12;

/// Returns up to `max` bytes as text, unless they are binary. A character that was cut off at the end is left out.
fn as_text(bytes: &[u8], whole_len: usize, max: usize) -> Option<&str> {
    let head = bytes.get(..max).unwrap_or(bytes);
    let text = match str::from_utf8(head) {
        Err(error) if error.error_len().is_none() && head.len() < whole_len => {
            str::from_utf8(&head[..error.valid_up_to()])
        }
        text => text,
    };
    text.ok().filter(|text| !text.contains(|character: char| character < ' ' && !"\t\n\r\u{1b}".contains(character)))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ")
}

/// Shows the start of a key or a value on one line. `bytes` may be only the start of `whole_len` bytes.
pub(in crate::ui) fn preview(bytes: Option<&[u8]>, whole_len: usize) -> Html {
    inline(bytes, whole_len, PREVIEW_CHARS)
}

fn inline(bytes: Option<&[u8]>, whole_len: usize, chars: usize) -> Html {
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
        return html! { span.muted { @if bytes.is_none() { "null" } @else { "empty" } } };
    };
    html! {
        @match as_text(bytes, whole_len, 4 * chars + 4) {
            Some(text) if text.len() == whole_len && text.trim().is_empty() => span.muted { "white space" },
            Some(text) => (shortened(text, chars)),
            None => {
                span.tag { "hex" } " " (hex(bytes.get(..chars / 3).unwrap_or(bytes))) @if chars / 3 < whole_len { " …" }
            }
        }
    }
}

/// Shows a key, a header's value or a result.
pub(in crate::ui) fn field(bytes: Option<&[u8]>) -> Html {
    html! { code.wrap { (inline(bytes, bytes.map_or(0, <[u8]>::len), 1024)) } }
}

/// Shows a value in a card, with a link to all of its bytes.
pub(in crate::ui) fn card(title: &str, value: Option<&[u8]>, download: &Url) -> Html {
    let bytes = value.unwrap_or_default();
    let text = as_text(bytes, bytes.len(), TEXT_BYTES_MAX);
    let shown = text.map_or(bytes.len().min(BINARY_BYTES_MAX), str::len);
    let unmarked = text.map(|text| text.strip_prefix('\u{feff}').unwrap_or(text));
    let json = unmarked.filter(|text| shown == bytes.len() && serde_json::from_str::<serde_json::Value>(text).is_ok());
    let kind = if json.is_some() {
        "JSON"
    } else if text.is_some() {
        "text"
    } else {
        "binary"
    };
    html! {
        section.card {
            .card-head {
                h2 { (title) }
                @if !bytes.is_empty() {
                    span.muted { (kind) ", " (bytes_text(bytes.len() as u64)) }
                    a.push href=(download) download { "Download" }
                }
            }
            @if bytes.is_empty() {
                p.pad.muted { @if value.is_none() { "The value is null." } @else { "The value is empty." } }
            } @else if let Some(json) = json {
                pre #payload tabindex="0" { (format_json(json)) }
            } @else if let Some(text) = text {
                // A browser drops the first line break of a `pre`.
                pre #payload tabindex="0" { "\n" (visible(text)) }
            } @else {
                pre #payload.hex tabindex="0" { (hex_dump(&bytes[..shown])) }
            }
            @if shown < bytes.len() {
                p.card-foot.muted { "This is the first " (bytes_text(shown as u64)) ". " a href=(download) download { "Download all of it" } }
            }
        }
    }
}

pub(in crate::ui) fn headers_card(headers: &[(String, Option<Vec<u8>>)]) -> Html {
    html! {
        @if !headers.is_empty() {
            section.card {
                .card-head { h2 { "Headers" } }
                dl.facts {
                    @for (key, value) in headers.iter().take(HEADERS_MAX) {
                        dt { code.wrap { (name(key)) } }
                        dd { (field(value.as_deref())) }
                    }
                }
                @if HEADERS_MAX < headers.len() { p.card-foot.muted { (headers.len() - HEADERS_MAX) " more are not shown." } }
            }
        }
    }
}

fn hex_dump(bytes: &[u8]) -> String {
    let line = |(index, row): (usize, &[u8])| {
        let text: String =
            row.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        format!("{:06x}  {:47}  {text}\n", index * 16, hex(row))
    };
    bytes.chunks(16).enumerate().map(line).collect()
}

/// Indents valid JSON. It changes only white space, because parsing would round numbers and merge repeated keys.
fn format_json(json: &str) -> Html {
    let (tokens, mut depth) = (json_tokens(json), 0_usize);
    let mut parts = Vec::new();
    for (index, token) in tokens.iter().enumerate() {
        let next = tokens.get(index + 1).copied().unwrap_or_default();
        let class = match token.as_bytes().first() {
            Some(b'"') if next == ":" => Some("json-key"),
            Some(b'"') => Some("json-string"),
            Some(b'{' | b'}' | b'[' | b']' | b',' | b':') => None,
            _ => Some("json-literal"),
        };
        let (opens, closes) = (matches!(*token, "{" | "["), matches!(next, "}" | "]"));
        depth = (depth + usize::from(opens)).saturating_sub(usize::from(closes));
        let gap = match *token {
            ":" => " ".to_owned(),
            _ if *token == "," || opens != closes => format!("\n{}", "  ".repeat(depth.min(INDENT_LEVELS_MAX))),
            _ => String::new(),
        };
        parts.push((class, escape_for_terminal(token), gap));
    }
    html! {
        @for (class, token, gap) in parts {
            @if let Some(class) = class { span class=(class) { (token) } } @else { (token) }
            (gap)
        }
    }
}

fn json_tokens(mut rest: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    loop {
        rest = rest.trim_ascii_start();
        let len = match rest.as_bytes() {
            [] => return tokens,
            [b'{' | b'}' | b'[' | b']' | b',' | b':', ..] => 1,
            [b'"', string @ ..] => {
                let mut is_escaped = false;
                let is_end = |byte: &u8| {
                    let is_end = *byte == b'"' && !is_escaped;
                    is_escaped = *byte == b'\\' && !is_escaped;
                    is_end
                };
                string.iter().position(is_end).map_or(rest.len(), |end| end + 2)
            }
            bytes => bytes.iter().position(|byte| b",]} \t\r\n".contains(byte)).unwrap_or(rest.len()),
        };
        let (token, remainder) = rest.split_at(len);
        tokens.push(token);
        rest = remainder;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_json_changes_only_white_space() {
        let html = format_json(r#" {"a":[1.10,123456789012345678901234567890],"a" : {},"b\\":"x\",<y>","c":[[]]}"#)
            .into_string();
        let text: String = html.split('<').map(|part| part.split_once('>').map_or(part, |(_, text)| text)).collect();
        let expected = r#"{
  "a": [
    1.10,
    123456789012345678901234567890
  ],
  "a": {},
  "b\\": "x\",&lt;y&gt;",
  "c": [
    []
  ]
}"#;
        assert_eq!(text.replace("&quot;", "\""), expected);
    }

    #[test]
    fn text_that_is_cut_inside_a_character_is_not_binary() {
        assert_eq!(as_text("aé".as_bytes(), 3, 2), Some("a"));
        assert_eq!(as_text(b"a\xc3", 2, 10), None);
        assert_eq!(as_text(b"a\0", 2, 10), None);
    }
}
