//! A tolerant parser for Java-style properties files.

use std::fs;
use std::path::Path;

use crate::failure::{CommandError, Result, failed};
use crate::units::value_in_base_unit;

/// Maximum size of a properties file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Returns the keys and values of a properties file, in order.
///
/// A line is `key=value`, `key: value` or `key value`. `#` and `!` start a comment line, and a trailing `\` continues a
/// line. The encoding, line endings, surrounding whitespace and the case of keys do not matter. A key that appears
/// twice with different values is an error, because it is ambiguous.
pub(crate) fn read(path: &Path) -> Result<Vec<(String, String)>> {
    let to_failure = |error| CommandError::Failed(format!("{}: {error}", path.display()));
    if MAX_FILE_BYTES < fs::metadata(path).map_err(to_failure)?.len() {
        return failed(format!("{}: too large for a properties file (the limit is 1 MiB)", path.display()));
    }
    let text = decode_file_text(&fs::read(path).map_err(to_failure)?);
    parse(&text).map_err(|(line, reason)| CommandError::Failed(format!("{}, line {line}: {reason}", path.display())))
}

/// Converts the values of `settings` that have a unit, such as `7d` or `64MiB`.
pub(crate) fn in_base_units<K: AsRef<str>, V: AsRef<str>>(
    settings: impl IntoIterator<Item = (K, V)>,
) -> Result<Vec<(String, String)>> {
    let convert =
        |(key, value): (K, V)| Ok((key.as_ref().to_owned(), value_in_base_unit(key.as_ref(), value.as_ref())?));
    settings.into_iter().map(convert).collect::<Result<_, String>>().map_err(CommandError::Failed)
}

/// Splits the argument of `-X` into key and value. The error does not echo the argument, which may contain a password.
pub(crate) fn split_key_value(property: &str) -> Result<(&str, &str)> {
    property
        .split_once('=')
        .ok_or_else(|| CommandError::Usage("invalid -X argument: expected KEY=VALUE, but found no `=`".to_owned()))
}

/// Decodes a file as UTF-16 if it starts with a UTF-16 BOM or with a zero byte next to a nonzero one, otherwise as
/// UTF-8, and as Latin-1 if that fails.
fn decode_file_text(bytes: &[u8]) -> String {
    let wide = |to: fn([u8; 2]) -> u16, bytes: &[u8]| {
        let units = bytes.as_chunks().0.iter().copied().map(to);
        char::decode_utf16(units).map(|unit| unit.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => wide(u16::from_le_bytes, rest),
        [0xfe, 0xff, rest @ ..] => wide(u16::from_be_bytes, rest),
        [first, 0, ..] if *first != 0 => wide(u16::from_le_bytes, bytes),
        [0, first, ..] if *first != 0 => wide(u16::from_be_bytes, bytes),
        _ => {
            let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
            String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.iter().map(|byte| char::from(*byte)).collect())
        }
    }
}

fn parse(text: &str) -> Result<Vec<(String, String)>, (usize, String)> {
    let is_blank = |character: char| character.is_whitespace() || character == '\u{feff}';
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut found: Vec<(String, String)> = Vec::new();
    let mut lines = text.split('\n').enumerate();
    while let Some((index, line)) = lines.next() {
        let mut line = line.trim_matches(is_blank).to_owned();
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        while line.ends_with('\\') {
            line.pop();
            let Some((_, next)) = lines.next() else { break };
            line += next.trim_matches(is_blank);
        }
        let end = line.find(|c: char| c == '=' || c == ':' || is_blank(c)).unwrap_or(line.len());
        let (key, rest) = line.split_at(end);
        let rest = rest.trim_start_matches(is_blank);
        let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_matches(is_blank);
        let (key, value) = (key.to_ascii_lowercase(), value.to_owned());
        if key.is_empty() {
            return Err((index + 1, "the line has a value but no key".to_owned()));
        }
        match found.iter().find(|(known, _)| *known == key) {
            None => found.push((key, value)),
            Some((_, known)) if *known == value => {}
            Some(_) => return Err((index + 1, format!("{key} is already set to a different value"))),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLEAN: &str = "retention.ms=1000\nsegment.bytes=2000000\n";

    fn expected() -> Vec<(String, String)> {
        [("retention.ms", "1000"), ("segment.bytes", "2000000")].map(|(key, value)| (key.into(), value.into())).into()
    }

    #[test]
    fn properties_parse_identically_in_any_encoding_and_line_ending() {
        let wide = |to: fn(u16) -> [u8; 2]| CLEAN.encode_utf16().flat_map(to).collect::<Vec<_>>();
        let mut files = vec![CLEAN.as_bytes().to_vec(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
        files.push([b"\xff\xfe".to_vec(), wide(u16::to_le_bytes)].concat());
        files.push([b"\xfe\xff".to_vec(), wide(u16::to_be_bytes)].concat());
        for text in [
            "\u{feff}retention.ms = 1000\r\n\r\nsegment.bytes\t: 2000000  \r\n",
            "# a comment\n! another\nRetention.MS 1000\rsegment.bytes=2000000\nsegment.bytes=2000000",
            "retention.ms=\\\n   1000\n\u{a0}segment.bytes=2000000\u{a0}",
        ] {
            files.push(text.as_bytes().to_vec());
        }
        files.push(b"# f\xfcr alle\nretention.ms=1000\nsegment.bytes=2000000".to_vec());
        for file in files {
            assert_eq!(parse(&decode_file_text(&file)), Ok(expected()), "{}", file.escape_ascii());
        }
    }

    #[test]
    fn parse_error_reports_the_line_number() {
        assert_eq!(parse("a=1\n\nA=2"), Err((3, "a is already set to a different value".to_owned())));
        assert_eq!(parse("=2").unwrap_err().0, 1);
    }
}
