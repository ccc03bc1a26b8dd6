//! The lines of a file, a pipe or standard input, however an editor has saved them.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Cursor, IsTerminal, Read};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use super::SIGNAL_CHECK_INTERVAL;
use crate::stop::StopSignal;

const READ_CHUNK_BYTES: usize = 1 << 20;
const MAX_LINE_BYTES: usize = 64 << 20;

/// The input counts as having CR line endings if this many bytes have a CR but no LF.
const LINE_ENDING_SAMPLE_BYTES: u64 = 64 << 10;

/// Converts two bytes of UTF-16 in one byte order.
type ToCodeUnit = fn([u8; 2]) -> u16;

/// Fails if `path` is a file that cannot be read. A pipe is not opened, because closing it again would end its writer.
pub(super) fn check_readable(path: &Path) -> io::Result<()> {
    let is_stream = path.as_os_str() == "-" || fs::metadata(path).map(|found| !found.is_file() && !found.is_dir())?;
    if is_stream { Ok(()) } else { File::open(path)?.read(&mut []).map(drop) }
}

/// A source of lines, without their line endings.
pub(super) struct Lines {
    source: Box<dyn BufRead>,
    terminator: u8,
    is_raw: bool,
}

impl Lines {
    /// Opens a file, or standard input for `-`. With `is_raw`, only LF ends a line, and nothing is decoded or removed.
    pub(super) fn open(path: &Path, is_raw: bool, stop: &StopSignal) -> io::Result<Self> {
        let file_len =
            fs::metadata(path).ok().filter(|found| found.is_file() && path.as_os_str() != "-").map(|file| file.len());
        let source: Box<dyn Read> = match file_len {
            Some(_) => Box::new(File::open(path)?),
            None => Box::new(InterruptibleStream::open(path, stop)),
        };
        Lines::new(new_progress_bar(file_len).wrap_read(source), is_raw)
    }

    fn new(source: impl Read + 'static, is_raw: bool) -> io::Result<Self> {
        let source = Box::new(BufReader::with_capacity(READ_CHUNK_BYTES, source));
        if is_raw {
            return Ok(Lines { source, terminator: b'\n', is_raw });
        }
        let (start, source) = read_first_line(source)?;
        let (mark_len, to_unit): (usize, Option<ToCodeUnit>) = match start[..] {
            [0xef, 0xbb, 0xbf, ..] => (3, None),
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => return Err(io::Error::other("UTF-32 is not supported")),
            [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
            [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
            _ if is_ascii_in_utf16(&start, 0) => (0, Some(u16::from_le_bytes)),
            _ if is_ascii_in_utf16(&start, 1) => (0, Some(u16::from_be_bytes)),
            _ => (0, None),
        };
        let source = Cursor::new(start[mark_len..].to_vec()).chain(source);
        let (start, source) = read_first_line(match to_unit {
            Some(to_unit) => Box::new(BufReader::new(Utf16Decoder::new(source, to_unit))),
            None => Box::new(source),
        })?;
        // A long first line can contain a CR, so a full sample needs more than one.
        let required = if start.len() as u64 == LINE_ENDING_SAMPLE_BYTES { 2 } else { 1 };
        let returns = start.iter().filter(|byte| **byte == b'\r').count();
        let terminator = if !start.ends_with(b"\n") && required <= returns { b'\r' } else { b'\n' };
        Ok(Lines { source: Box::new(Cursor::new(start).chain(source)), terminator, is_raw })
    }

    /// Replaces `line` with the next line. Returns false at the end.
    pub(super) fn read(&mut self, line: &mut Vec<u8>) -> io::Result<bool> {
        line.clear();
        if (&mut self.source).take(MAX_LINE_BYTES as u64 + 1).read_until(self.terminator, line)? == 0 {
            return Ok(false);
        }
        line.pop_if(|byte| *byte == self.terminator);
        line.pop_if(|byte| *byte == b'\r' && !self.is_raw);
        if self.terminator == b'\r' && line.contains(&b'\n') {
            return Err(io::Error::other("it has an LF, but earlier lines end in CR; pass --raw to split only at LF"));
        }
        if MAX_LINE_BYTES < line.len() { Err(io::Error::other("it is longer than 64 MiB")) } else { Ok(true) }
    }
}

/// Reads up to the first LF, so that a slow pipe is not held up for more.
fn read_first_line(mut source: Box<dyn BufRead>) -> io::Result<(Vec<u8>, Box<dyn BufRead>)> {
    let mut start = Vec::new();
    (&mut source).take(LINE_ENDING_SAMPLE_BYTES).read_until(b'\n', &mut start)?;
    Ok((start, source))
}

/// Returns whether `bytes` are UTF-16 without a byte order mark: ASCII at every index of this parity, and zeros between.
fn is_ascii_in_utf16(bytes: &[u8], parity: usize) -> bool {
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    5 <= bytes.len()
        && bytes
            .iter()
            .take(16)
            .enumerate()
            .all(|(index, byte)| if index % 2 == parity { is_text(byte) } else { *byte == 0 })
}

/// Converts UTF-16 to UTF-8, a character at a time.
struct Utf16Decoder<R> {
    source: R,
    to_unit: ToCodeUnit,
}

impl<R: BufRead> Utf16Decoder<R> {
    fn new(source: R, to_unit: ToCodeUnit) -> Self {
        Utf16Decoder { source, to_unit }
    }

    fn read_character(&mut self) -> io::Result<char> {
        let invalid = || io::Error::other("it is not valid UTF-16; pass --raw if the input is binary");
        let mut read_unit = || {
            let mut bytes = [0; 2];
            self.source.read_exact(&mut bytes).map(|()| (self.to_unit)(bytes)).map_err(|_| invalid())
        };
        let first = read_unit()?;
        let second = (0xd800..0xdc00).contains(&first).then(read_unit).transpose()?;
        char::decode_utf16([first].into_iter().chain(second)).next().and_then(Result::ok).ok_or_else(invalid)
    }
}

impl<R: BufRead> Read for Utf16Decoder<R> {
    /// Returns at most one line, so that an error belongs to the line that is being read. `buffer` must hold a character.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut len = 0;
        while len + 4 <= buffer.len() && !self.source.fill_buf()?.is_empty() {
            let character = self.read_character()?;
            len += character.encode_utf8(&mut buffer[len..]).len();
            if matches!(character, '\n' | '\r') {
                break;
            }
        }
        Ok(len)
    }
}

/// A pipe or a terminal that reports the end of its input on a stop signal, even while no data arrives.
struct InterruptibleStream {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: Cursor<Vec<u8>>,
    stop: StopSignal,
}

impl InterruptibleStream {
    fn open(path: &Path, stop: &StopSignal) -> Self {
        let ((sender, chunks), path) = (mpsc::sync_channel(2), path.to_owned());
        // Opening a named pipe and reading cannot be interrupted, so this thread may live until the process exits.
        std::thread::spawn(move || {
            let forward = || {
                let mut source: Box<dyn Read> =
                    if path.as_os_str() == "-" { Box::new(io::stdin().lock()) } else { Box::new(File::open(&path)?) };
                let mut buffer = vec![0; READ_CHUNK_BYTES];
                loop {
                    match source.read(&mut buffer) {
                        Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                        Err(error) => return Err(error),
                        Ok(len) if len == 0 || sender.send(Ok(buffer[..len].to_vec())).is_err() => return Ok(()),
                        Ok(_) => {}
                    }
                }
            };
            let _ = forward().map_err(|error| sender.send(Err(error)));
        });
        InterruptibleStream { chunks, chunk: Cursor::default(), stop: stop.clone() }
    }
}

impl Read for InterruptibleStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            match self.chunks.recv_timeout(SIGNAL_CHECK_INTERVAL) {
                Ok(chunk) => self.chunk = Cursor::new(chunk?),
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
                Err(RecvTimeoutError::Timeout) if self.stop.is_requested() => return Ok(0),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        self.chunk.read(buffer)
    }
}

/// Returns a progress bar with bytes, rate and remaining time. It is hidden unless standard error is a terminal.
fn new_progress_bar(len: Option<u64>) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = if len.is_some() {
        "{bytes} of {total_bytes}, {bytes_per_sec}, {eta} left"
    } else {
        "{bytes}, {bytes_per_sec}"
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::new(len.unwrap_or(0)).with_style(style).with_finish(ProgressFinish::AndClear);
    crate::logging::print_warnings_above(bar)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8], is_raw: bool) -> io::Result<Vec<Vec<u8>>> {
        let (mut lines, mut line, mut all) = (Lines::new(Cursor::new(input.to_vec()), is_raw)?, Vec::new(), Vec::new());
        while lines.read(&mut line)? {
            all.push(line.clone());
        }
        Ok(all)
    }

    #[test]
    fn lines_are_the_same_in_any_encoding_and_line_ending() {
        let expected = ["a:1", "", "grüße 😀 \u{a0a}"];
        for (ending, mark) in ["\n", "\r\n", "\r"].into_iter().flat_map(|ending| [(ending, ""), (ending, "\u{feff}")]) {
            let text = format!("{mark}a:1{ending}{ending}{}{ending}", expected[2]);
            let wide = |to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect::<Vec<_>>();
            let has_ascii_start = !mark.is_empty() || ending != "\r";
            let encodings = [text.clone().into_bytes(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
            for input in encodings.into_iter().take(if has_ascii_start { 3 } else { 1 }) {
                assert_eq!(lines(&input, false).unwrap(), expected.map(str::as_bytes), "{}", input.escape_ascii());
            }
        }
    }

    #[test]
    fn binary_lines_and_carriage_returns_within_lines_are_kept() {
        assert_eq!(lines(b"\xff\x00\x1b\n10%\r20%\n", false).unwrap(), [&b"\xff\x00\x1b"[..], b"10%\r20%"]);
        assert_eq!(lines(b"\xff\xfea\r\n", true).unwrap(), [b"\xff\xfea\r"]);
        assert!(lines(b"\xff\xfea\0\n\0\0\xd8", false).unwrap_err().to_string().contains("UTF-16"));
    }
}
