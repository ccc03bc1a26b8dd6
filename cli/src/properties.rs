//! Settings from a file of properties, as people and editors really save it.

use std::fs;
use std::path::Path;

use crate::failure::{Failure, Result, failed};

/// Longest file that is read.
const BYTES_MAX: u64 = 1 << 20;

/// The keys and values of a file, in its order: `key=value`, `key: value` or `key value`, with `#` and `!` before comments and `\` at
/// the end of a line that goes on. The encoding, the ends of lines, blanks and the case of keys do not matter. A key that is there
/// twice with two values is an error, since nobody knows which one was meant.
pub(crate) fn read(path: &Path) -> Result<Vec<(String, String)>> {
    let refused = |error| Failure::Failed(format!("{}: {error}", path.display()));
    if BYTES_MAX < fs::metadata(path).map_err(refused)?.len() {
        return failed(format!("{}: more than 1 MiB, which no file of settings has", path.display()));
    }
    let text = decode(&fs::read(path).map_err(refused)?);
    parse(&text).map_err(|(line, reason)| Failure::Failed(format!("{}, line {line}: {reason}", path.display())))
}

/// The key and the value of a `-X`. The error does not repeat it, as it can have a password in it.
pub(crate) fn split(property: &str) -> Result<(&str, &str)> {
    property.split_once('=').ok_or_else(|| Failure::Usage("-X takes KEY=VALUE, and one has no =".to_owned()))
}

/// UTF-8, or UTF-16 if the first bytes or the zeros of every other one say so, or else Latin-1, in which every byte is a character.
fn decode(bytes: &[u8]) -> String {
    let wide = |to: fn([u8; 2]) -> u16, bytes: &[u8]| {
        let units = bytes.chunks_exact(2).map(|pair| to([pair[0], pair[1]]));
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
    while let Some((at, line)) = lines.next() {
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
            return Err((at + 1, "there is no key before the value".to_owned()));
        }
        match found.iter().find(|(known, _)| *known == key) {
            None => found.push((key, value)),
            Some((_, known)) if *known == value => {}
            Some(_) => return Err((at + 1, format!("{key} had another value before"))),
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
    fn however_it_is_saved_it_says_the_same() {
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
            assert_eq!(parse(&decode(&file)), Ok(expected()), "{}", file.escape_ascii());
        }
    }

    #[test]
    fn what_cannot_be_meant_is_named_with_its_line() {
        assert_eq!(parse("a=1\n\nA=2"), Err((3, "a had another value before".to_owned())));
        assert_eq!(parse("=2").unwrap_err().0, 1);
    }
}
