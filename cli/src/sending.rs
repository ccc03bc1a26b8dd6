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

use crate::failure::{CommandError, Result, failed};
use crate::stop::StopSignal;
use crate::units::pluralize;

/// The size of each read in bytes. The next constant is the maximum length of a line.
const READ_CHUNK_BYTES: usize = 1 << 20;
const MAX_LINE_BYTES: usize = 64 << 20;

/// Interval at which a blocked wait checks for a stop signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum bytes that are sent but not yet durable. Large writes are the most efficient for the device.
const MAX_IN_FLIGHT_BYTES: usize = 32 << 20;

/// The properties that all sent records share.
pub(crate) struct RecordTemplate<'a> {
    pub(crate) topic: &'a str,
    /// The separator between key and value, or `None` if lines have no keys.
    pub(crate) separator: Option<Vec<u8>>,
    pub(crate) headers: Vec<(&'a str, &'a str)>,
    pub(crate) timestamp: Option<Timestamp>,
}

/// Returns the producer configuration for sending lines. Retries are off, because a local disk error is unlikely to
/// clear within moments.
pub(crate) fn producer_config() -> ProducerConfig {
    // Lift the producer's request size limit, so that only the topic's `max.message.bytes` limits the size of a record.
    ProducerConfig::new().linger(Duration::from_millis(5)).retries(0).max_request_size(i32::MAX as usize)
}

/// A reader for standard input that reports end of input on a stop signal, even while no data arrives.
struct InterruptibleStdin {
    chunks: Receiver<io::Result<Vec<u8>>>,
    chunk: io::Cursor<Vec<u8>>,
    stop: StopSignal,
}

impl InterruptibleStdin {
    fn new(stop: &StopSignal) -> Self {
        let (sender, chunks) = mpsc::sync_channel(2);
        // A blocking read cannot be interrupted, so this thread may live until the process exits.
        std::thread::spawn(move || {
            let mut stdin = io::stdin().lock();
            loop {
                let mut chunk = vec![0; READ_CHUNK_BYTES];
                let read_result = stdin.read(&mut chunk).map(|len| {
                    chunk.truncate(len);
                    chunk
                });
                let is_last = !matches!(&read_result, Ok(chunk) if !chunk.is_empty());
                if sender.send(read_result).is_err() || is_last {
                    break;
                }
            }
        });
        InterruptibleStdin { chunks, chunk: io::Cursor::default(), stop: stop.clone() }
    }
}

impl Read for InterruptibleStdin {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.position() == self.chunk.get_ref().len() as u64 {
            match self.chunks.recv_timeout(SIGNAL_CHECK_INTERVAL) {
                Ok(chunk) => self.chunk = io::Cursor::new(chunk?),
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
    ProgressBar::new(len.unwrap_or(0)).with_style(style)
}

pub(crate) struct LineSender<'a> {
    producer: Producer,
    template: &'a RecordTemplate<'a>,
    /// Chunks of lines that are not known to be durable yet, each with its size in bytes and its number of lines.
    in_flight: VecDeque<(SentAll, usize, u64)>,
    /// The number of lines passed to the producer. `lines_durable` counts those that are known to be durable.
    lines_sent: u64,
    lines_durable: u64,
    stop: &'a StopSignal,
    rate_limiter: Option<RateLimiter>,
}

impl<'a> LineSender<'a> {
    /// Creates a sender that sends at most `rate` records per second.
    pub(crate) fn new(
        producer: Producer,
        template: &'a RecordTemplate<'a>,
        rate: Option<u32>,
        stop: &'a StopSignal,
    ) -> Self {
        LineSender {
            producer,
            template,
            in_flight: VecDeque::new(),
            lines_sent: 0,
            lines_durable: 0,
            stop,
            rate_limiter: rate.map(RateLimiter::new),
        }
    }

    /// Sends the lines of all files, or of standard input if there are none. Stops early on a stop signal.
    pub(crate) fn send_files(&mut self, files: &[PathBuf]) -> Result<()> {
        let files = if files.is_empty() { &[PathBuf::from("-")][..] } else { files };
        let to_failure = |path: &Path, error| CommandError::Failed(format!("{}: {error}", path.display()));
        let is_piped = |path: &Path| path.as_os_str() == "-";
        // Check all input files before sending anything. Otherwise a bad path would stop the command halfway, and
        // running it again would send the earlier files twice.
        for path in files.iter().filter(|path| !is_piped(path)) {
            File::open(path).and_then(|mut file| file.read(&mut [])).map_err(|error| to_failure(path, error))?;
        }
        for path in files {
            let (source, len): (Box<dyn Read>, _) = if is_piped(path) {
                (Box::new(InterruptibleStdin::new(self.stop)), None)
            } else {
                let file = File::open(path).map_err(|error| to_failure(path, error))?;
                let len = file.metadata().ok().filter(|found| found.is_file()).map(|found| found.len());
                (Box::new(file), len)
            };
            let progress = new_progress_bar(len);
            let sent = self.send_lines(progress.wrap_read(source));
            progress.finish_and_clear();
            sent?;
        }
        Ok(())
    }

    /// Sends one record.
    pub(crate) fn send_one(&mut self, value: &[u8]) -> Result<()> {
        self.producer.send(self.template.record_from_line(value))?.wait()?;
        (self.lines_sent, self.lines_durable) = (self.lines_sent + 1, self.lines_durable + 1);
        Ok(())
    }

    /// Waits until all records are durable and returns their number. An error message includes that number too.
    pub(crate) fn finish(mut self, sent: Result<()>) -> Result<u64> {
        let waited = self.wait_for_in_flight_below(0);
        let is_certain = waited.is_ok();
        let sent = sent.and_then(|()| if self.stop.is_requested() { failed("interrupted") } else { Ok(()) });
        let outcome = sent.and(waited).and_then(|()| Ok(self.producer.close()?));
        let sent = pluralize(self.lines_durable, "record");
        let rest = if is_certain { "" } else { ", and some later records may also have been sent" };
        outcome.map(|()| self.lines_durable).map_err(|error| {
            error.append_to_message(&format!(
                "; {sent} before that {} sent{rest}",
                if self.lines_durable == 1 { "was" } else { "were" }
            ))
        })
    }

    /// Sends the lines of `source` until it ends or a stop signal arrives.
    fn send_lines(&mut self, source: impl Read) -> Result<()> {
        let mut source = BufReader::with_capacity(READ_CHUNK_BYTES, source);
        let mut rest = Vec::new();
        while !self.stop.is_requested() {
            let read_result = match source.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read_result => read_result?,
            };
            if read_result.is_empty() {
                break;
            }
            let len = read_result.len();
            match read_result.iter().rposition(|byte| *byte == b'\n') {
                None => rest.extend_from_slice(read_result),
                Some(finish) => {
                    let mut whole = &read_result[..=finish];
                    if !rest.is_empty() {
                        let first = whole.iter().position(|byte| *byte == b'\n').map_or(whole.len(), |index| index + 1);
                        rest.extend_from_slice(&whole[..first]);
                        whole = &whole[first..];
                        let line = std::mem::take(&mut rest);
                        self.send_complete_lines(&line)?;
                    }
                    self.send_complete_lines(whole)?;
                    rest.extend_from_slice(&read_result[finish + 1..]);
                }
            }
            source.consume(len);
            if MAX_LINE_BYTES < rest.len() {
                return failed("a line is longer than 64 MiB");
            }
        }
        if self.stop.is_requested() { Ok(()) } else { self.send_complete_lines(&rest) }
    }

    /// Sends complete lines, then waits for earlier ones if too many bytes are in flight.
    fn send_complete_lines(&mut self, lines: &[u8]) -> Result<()> {
        if lines.is_empty() {
            return Ok(());
        }
        let len = lines.len();
        let lines = lines.strip_suffix(b"\n").unwrap_or(lines);
        let lines = lines.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
        if self.template.separator.is_some()
            && let Some(index) = lines.clone().position(|line| self.template.split_key_value(line).is_none())
        {
            let before = lines.take(index).map(|line| self.template.record_from_line(line));
            let sent = self.producer.send_all(before)?;
            self.in_flight.push_back((sent, len, index as u64));
            let number = self.lines_sent + index as u64 + 1;
            return failed(format!("line {number} has no separator between key and value"));
        }
        let Some(rate_limiter) = &mut self.rate_limiter else {
            let mut count = 0;
            let records = lines.inspect(|_| count += 1).map(|line| self.template.record_from_line(line));
            let sent = self.producer.send_all(records)?;
            self.lines_sent += count;
            self.in_flight.push_back((sent, len, count));
            return self.wait_for_in_flight_below(MAX_IN_FLIGHT_BYTES);
        };
        for line in lines {
            if !rate_limiter.wait_for_permit(self.stop) {
                break;
            }
            self.producer.send(self.template.record_from_line(line))?.wait()?;
            (self.lines_sent, self.lines_durable) = (self.lines_sent + 1, self.lines_durable + 1);
        }
        Ok(())
    }

    /// Waits until at most `bytes` bytes are not yet durable.
    fn wait_for_in_flight_below(&mut self, bytes: usize) -> Result<()> {
        while bytes < self.in_flight.iter().map(|(_, len, _)| len).sum()
            && let Some((sent, _, count)) = self.in_flight.pop_front()
        {
            sent.wait()?;
            self.lines_durable += count;
        }
        Ok(())
    }
}

impl RecordTemplate<'_> {
    fn record_from_line<'a>(&'a self, line: &'a [u8]) -> ProducerRecord<'a> {
        let (key, value) = self.split_key_value(line).map_or((None, line), |(key, value)| (Some(key), value));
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
    fn split_key_value<'a>(&self, line: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let separator = self.separator.as_deref()?;
        let index = line.windows(separator.len()).position(|part| part == separator)?;
        Some((&line[..index], &line[index + separator.len()..]))
    }
}

/// Limits the number of records per second.
struct RateLimiter {
    started: Instant,
    permits_granted: u32,
    per_second: u32,
}

impl RateLimiter {
    fn new(per_second: u32) -> Self {
        RateLimiter { started: Instant::now(), permits_granted: 0, per_second: per_second.max(1) }
    }

    /// Waits until the next record may be sent. Returns `false` on a stop signal.
    fn wait_for_permit(&mut self, stop: &StopSignal) -> bool {
        let due = Duration::from_secs_f64(f64::from(self.permits_granted) / f64::from(self.per_second));
        while let Some(left) = due.checked_sub(self.started.elapsed()).filter(|left| !left.is_zero()) {
            if stop.is_requested() {
                break;
            }
            std::thread::sleep(left.min(SIGNAL_CHECK_INTERVAL));
        }
        if due + Duration::from_secs(1) < self.started.elapsed() {
            *self = RateLimiter::new(self.per_second); // restart after a stall, to avoid a burst
        }
        self.permits_granted += 1;
        !stop.is_requested()
    }
}
