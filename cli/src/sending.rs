//! Sending the lines of files or standard input as records.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use thalweg::producer::SentAll;
use thalweg::{Producer, ProducerConfig, ProducerRecord, Timestamp};

use crate::failure::{Failure, Result, failed};
use crate::stop::Stop;
use crate::units::counted;

/// The size of each read in bytes. The next constant is the maximum length of a line.
const CHUNK: usize = 1 << 20;
const LINE_MAX: usize = 64 << 20;

/// Interval at which a blocked wait checks for a stop signal.
const STEP: Duration = Duration::from_millis(100);

/// Maximum bytes that are sent but not yet durable. Large writes are the most efficient for the device.
const UNDER_WAY_MAX: usize = 32 << 20;

/// The properties that all sent records share.
pub(crate) struct Shape<'a> {
    pub(crate) topic: &'a str,
    /// The separator between key and value, or `None` if lines have no keys.
    pub(crate) separator: Option<Vec<u8>>,
    pub(crate) headers: Vec<(&'a str, &'a str)>,
    pub(crate) timestamp: Option<Timestamp>,
}

/// Returns the producer configuration for sending lines. Retries are off, because a local disk error is unlikely to
/// clear within moments.
pub(crate) fn sending_config() -> ProducerConfig {
    // Only the topic's `max.message.bytes` limits the size of a record.
    ProducerConfig::new().linger(Duration::from_millis(5)).retries(0).max_request_size(i32::MAX as usize)
}

/// A reader for standard input that reports end of input on a stop signal, even while no data arrives.
struct Piped {
    pieces: Receiver<io::Result<Vec<u8>>>,
    piece: io::Cursor<Vec<u8>>,
    stop: Stop,
}

impl Piped {
    fn new(stop: &Stop) -> Self {
        let (sender, pieces) = mpsc::sync_channel(2);
        // A blocking read cannot be interrupted, so this thread may live until the process exits.
        std::thread::spawn(move || {
            let mut stdin = io::stdin().lock();
            loop {
                let mut piece = vec![0; CHUNK];
                let read = stdin.read(&mut piece).map(|len| {
                    piece.truncate(len);
                    piece
                });
                let is_last = !matches!(&read, Ok(piece) if !piece.is_empty());
                if sender.send(read).is_err() || is_last {
                    break;
                }
            }
        });
        Piped { pieces, piece: io::Cursor::default(), stop: stop.clone() }
    }
}

impl Read for Piped {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.position() == self.piece.get_ref().len() as u64 {
            match self.pieces.recv_timeout(STEP) {
                Ok(piece) => self.piece = io::Cursor::new(piece?),
                Err(RecvTimeoutError::Disconnected) => return Ok(0),
                Err(RecvTimeoutError::Timeout) if self.stop.is_asked() => return Ok(0),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
        self.piece.read(buffer)
    }
}

/// Returns a progress bar with bytes, rate and remaining time. It is hidden unless standard error is a terminal.
fn progress(len: Option<u64>) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = if len.is_some() {
        "{bytes} of {total_bytes}, {bytes_per_sec}, {eta} left"
    } else {
        "{bytes}, {bytes_per_sec}"
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(len.unwrap_or(0)).with_style(style)
}

pub(crate) struct Sending<'a> {
    producer: Producer,
    shape: &'a Shape<'a>,
    /// Chunks of lines that are not known to be durable yet, each with its size in bytes and its number of lines.
    under_way: VecDeque<(SentAll, usize, u64)>,
    /// The number of lines passed to the producer. `durable` counts those that are known to be durable.
    count: u64,
    durable: u64,
    stop: &'a Stop,
    pace: Option<Pace>,
}

impl<'a> Sending<'a> {
    /// Creates a sender that sends at most `rate` records per second.
    pub(crate) fn new(producer: Producer, shape: &'a Shape<'a>, rate: Option<u32>, stop: &'a Stop) -> Self {
        Sending { producer, shape, under_way: VecDeque::new(), count: 0, durable: 0, stop, pace: rate.map(Pace::new) }
    }

    /// Sends the lines of all files, or of standard input if there are none. Stops early on a stop signal.
    pub(crate) fn send_files(&mut self, files: &[PathBuf]) -> Result<()> {
        let files = if files.is_empty() { &[PathBuf::from("-")][..] } else { files };
        let refused = |path: &Path, error| Failure::Failed(format!("{}: {error}", path.display()));
        let is_piped = |path: &Path| path.as_os_str() == "-";
        // Check all files first, so that rerunning the command after a bad path does not send records twice.
        for path in files.iter().filter(|path| !is_piped(path)) {
            File::open(path).and_then(|mut file| file.read(&mut [])).map_err(|error| refused(path, error))?;
        }
        for path in files {
            let (source, len): (Box<dyn Read>, _) = if is_piped(path) {
                (Box::new(Piped::new(self.stop)), None)
            } else {
                let file = File::open(path).map_err(|error| refused(path, error))?;
                let len = file.metadata().ok().filter(|found| found.is_file()).map(|found| found.len());
                (Box::new(file), len)
            };
            let progress = progress(len);
            let sent = self.send_lines(progress.wrap_read(source));
            progress.finish_and_clear();
            sent?;
        }
        Ok(())
    }

    /// Sends one record.
    pub(crate) fn send_one(&mut self, value: &[u8]) -> Result<()> {
        self.producer.send(self.shape.record(value))?.wait()?;
        (self.count, self.durable) = (self.count + 1, self.durable + 1);
        Ok(())
    }

    /// Waits until all records are durable and returns their number. An error message includes that number too.
    pub(crate) fn end(mut self, sent: Result<()>) -> Result<u64> {
        let waited = self.wait_for_all_but(0);
        let is_certain = waited.is_ok();
        let sent = sent.and_then(|()| if self.stop.is_asked() { failed("interrupted") } else { Ok(()) });
        let outcome = sent.and(waited).and_then(|()| Ok(self.producer.close()?));
        let sent = counted(self.durable, "record");
        let rest = if is_certain { "" } else { ", and possibly some later ones" };
        outcome.map(|()| self.durable).map_err(|error| {
            error.and(&format!("; {sent} before that {} sent{rest}", if self.durable == 1 { "was" } else { "were" }))
        })
    }

    /// Sends the lines of `source` until it ends or a stop signal arrives.
    fn send_lines(&mut self, source: impl Read) -> Result<()> {
        let mut source = BufReader::with_capacity(CHUNK, source);
        let mut rest = Vec::new();
        while !self.stop.is_asked() {
            let read = match source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read?,
            };
            if read.is_empty() {
                break;
            }
            let len = read.len();
            match read.iter().rposition(|byte| *byte == b'\n') {
                None => rest.extend_from_slice(read),
                Some(end) => {
                    let mut whole = &read[..=end];
                    if !rest.is_empty() {
                        let first = whole.iter().position(|byte| *byte == b'\n').map_or(whole.len(), |at| at + 1);
                        rest.extend_from_slice(&whole[..first]);
                        whole = &whole[first..];
                        let line = std::mem::take(&mut rest);
                        self.send(&line)?;
                    }
                    self.send(whole)?;
                    rest.extend_from_slice(&read[end + 1..]);
                }
            }
            source.consume(len);
            if LINE_MAX < rest.len() {
                return failed("a line is longer than 64 MiB");
            }
        }
        if self.stop.is_asked() { Ok(()) } else { self.send(&rest) }
    }

    /// Sends complete lines, then waits for earlier ones if too many bytes are in flight.
    fn send(&mut self, lines: &[u8]) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let len = lines.len();
        let lines = lines.strip_suffix(b"\n").unwrap_or(lines);
        let lines = lines.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        if self.shape.separator.is_some()
            && let Some(at) = lines.clone().position(|line| self.shape.split(line).is_none())
        {
            let before = lines.take(at).map(|line| self.shape.record(line));
            let sent = self.producer.send_all(before)?;
            self.under_way.push_back((sent, len, at as u64));
            let number = self.count + at as u64 + 1;
            return failed(format!("line {number} has no separator between key and value"));
        }
        let Some(pace) = &mut self.pace else {
            let mut count = 0;
            let records = lines.inspect(|_| count += 1).map(|line| self.shape.record(line));
            let sent = self.producer.send_all(records)?;
            self.count += count;
            self.under_way.push_back((sent, len, count));
            return self.wait_for_all_but(UNDER_WAY_MAX);
        };
        for line in lines {
            if !pace.wait(self.stop) {
                break;
            }
            self.producer.send(self.shape.record(line))?.wait()?;
            (self.count, self.durable) = (self.count + 1, self.durable + 1);
        }
        Ok(())
    }

    /// Waits until at most `bytes` bytes are not yet durable.
    fn wait_for_all_but(&mut self, bytes: usize) -> Result<()> {
        while bytes < self.under_way.iter().map(|(_, len, _)| len).sum()
            && let Some((sent, _, count)) = self.under_way.pop_front()
        {
            sent.wait()?;
            self.durable += count;
        }
        Ok(())
    }
}

impl Shape<'_> {
    fn record<'a>(&'a self, line: &'a [u8]) -> ProducerRecord<'a> {
        let (key, value) = self.split(line).map_or((None, line), |(key, value)| (Some(key), value));
        let mut record = ProducerRecord::new(self.topic, value);
        if let Some(key) = key {
            record = record.key(key);
        }
        if let Some(timestamp) = self.timestamp {
            record = record.timestamp(timestamp);
        }
        self.headers.iter().fold(record, |record, (name, value)| record.header(name, Some(*value)))
    }

    /// Splits a line into key and value, or returns `None` if it has no separator.
    fn split<'a>(&self, line: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let separator = self.separator.as_deref()?;
        let at = line.windows(separator.len()).position(|part| part == separator)?;
        Some((&line[..at], &line[at + separator.len()..]))
    }
}

/// Limits the number of records per second.
struct Pace {
    began: Instant,
    let_through: u32,
    a_second: u32,
}

impl Pace {
    fn new(a_second: u32) -> Self {
        Pace { began: Instant::now(), let_through: 0, a_second: a_second.max(1) }
    }

    /// Waits until the next record may be sent. Returns `false` on a stop signal.
    fn wait(&mut self, stop: &Stop) -> bool {
        let due = Duration::from_secs_f64(f64::from(self.let_through) / f64::from(self.a_second));
        while let Some(left) = due.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero()) {
            if stop.is_asked() {
                break;
            }
            std::thread::sleep(left.min(STEP));
        }
        if due + Duration::from_secs(1) < self.began.elapsed() {
            *self = Pace::new(self.a_second); // restart after a stall, to avoid a burst
        }
        self.let_through += 1;
        !stop.is_asked()
    }
}
