//! Sending the lines of files or standard input as records, up to the first that cannot be sent.

mod input;
mod line_format;

use std::collections::VecDeque;
use std::fmt::{self, Display};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use thalweg::admin::TopicDescription;
use thalweg::producer::Ack;
use thalweg::{Producer, ProducerConfig, ProducerRecord};

use self::input::{Lines, check_readable};
use self::line_format::JsonRecord;
pub(crate) use self::line_format::{HeaderSyntax, LineFormat};
use crate::failure::{CommandError, Result, failed};
use crate::queue_part::topic_setting;
use crate::stop::StopSignal;
use crate::units::pluralize;

/// Interval at which a blocked wait checks for a stop signal.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum bytes that are sent but not yet durable. Large writes are the most efficient for the device.
const MAX_IN_FLIGHT_BYTES: usize = 32 << 20;

/// The bytes that a record in flight counts beyond its line, so that short lines take bounded memory too.
const BYTES_PER_ACKNOWLEDGEMENT: usize = 100;

/// Returns the producer configuration for sending lines. Retries are off, because a local disk error is unlikely to
/// clear within moments.
pub(crate) fn producer_config() -> ProducerConfig {
    // Lift the producer's request size limit, so that only the topic's `max.message.bytes` limits the size of a record.
    ProducerConfig::new().linger(Duration::from_millis(5)).retries(0).max_request_size(i32::MAX as usize)
}

/// Fails unless all `files` can be read. A bad path would otherwise stop the command halfway, and running it again would
/// send the earlier files twice.
pub(crate) fn check_input_files(files: &[PathBuf]) -> Result<()> {
    files.iter().try_for_each(|path| {
        check_readable(path)
            .or_else(|error| failed(format!("{}: {error}; 0 records before that were sent", path.display())))
    })
}

/// Where a record came from: a line of a file, or an argument if there is no file.
#[derive(Clone, Copy, Debug)]
struct Origin<'a> {
    file: Option<&'a Path>,
    number: u64,
}

impl Origin<'_> {
    fn error(self, reason: impl Display) -> CommandError {
        let Origin { file, number } = self;
        CommandError::Failed(match file {
            None => format!("argument {number} cannot be sent: {reason}"),
            Some(file) if file.as_os_str() == "-" => format!("line {number} cannot be sent: {reason}"),
            Some(file) => format!("line {number} of {} cannot be sent: {reason}", file.display()),
        })
    }
}

/// The records that were stored although an earlier one was not, because they were in flight when it failed.
#[derive(Debug, Default)]
struct LaterRecords<'a> {
    count: u64,
    /// Runs of consecutive lines or arguments: the first of each, and the number of its last.
    runs: Vec<(Origin<'a>, u64)>,
}

impl<'a> LaterRecords<'a> {
    fn add(&mut self, origin: Origin<'a>) {
        self.count += 1;
        match self.runs.last_mut() {
            Some((first, last)) if first.file == origin.file && *last + 1 == origin.number => *last = origin.number,
            _ => self.runs.push((origin, origin.number)),
        }
    }
}

impl Display for LaterRecords<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, runs) in self.runs.chunk_by(|(left, _), (right, _)| left.file == right.file).enumerate() {
            let numbers = runs.iter().map(|&(Origin { number, .. }, last)| match number == last {
                true => number.to_string(),
                false => format!("{number}-{last}"),
            });
            let numbers = numbers.collect::<Vec<_>>().join(", ");
            f.write_str(if index == 0 { "" } else { "; " })?;
            match runs.first().and_then(|(first, _)| first.file) {
                None => write!(f, "arguments {numbers}"),
                Some(file) if file.as_os_str() == "-" => write!(f, "lines {numbers}"),
                Some(file) => write!(f, "lines {numbers} of {}", file.display()),
            }?;
        }
        Ok(())
    }
}

/// Where the records go.
pub(crate) trait Destination {
    type Ack;

    fn send(&mut self, record: ProducerRecord<'_>) -> Result<Self::Ack, String>;

    fn try_wait(ack: &Self::Ack) -> Option<thalweg::Result<()>>;

    fn wait(ack: Self::Ack) -> thalweg::Result<()>;

    fn close(self) -> thalweg::Result<()>;
}

impl Destination for Producer {
    type Ack = Ack;

    fn send(&mut self, record: ProducerRecord<'_>) -> Result<Ack, String> {
        Producer::send(self, record).map_err(|error| error.to_string())
    }

    fn try_wait(ack: &Ack) -> Option<thalweg::Result<()>> {
        ack.try_wait().map(|sent| sent.map(drop))
    }

    fn wait(ack: Ack) -> thalweg::Result<()> {
        ack.wait().map(drop)
    }

    fn close(self) -> thalweg::Result<()> {
        Producer::close(&self)
    }
}

pub(crate) struct LineSender<'a, D: Destination> {
    destination: D,
    format: &'a LineFormat<'a>,
    partitions: i32,
    max_message_bytes: usize,
    /// The records that are not known to be durable yet, each with its size in bytes.
    in_flight: VecDeque<(D::Ack, Origin<'a>, usize)>,
    bytes_in_flight: usize,
    /// The number of records that were stored, up to the first that was not.
    stored: u64,
    /// The first record that was not stored, and the later ones that were.
    failure: Option<(CommandError, LaterRecords<'a>)>,
    stop: &'a StopSignal,
    rate_limiter: Option<RateLimiter>,
}

impl<'a, D: Destination> LineSender<'a, D> {
    /// Creates a sender that sends at most `rate` records per second.
    pub(crate) fn new(
        destination: D,
        topic: &TopicDescription,
        format: &'a LineFormat<'a>,
        rate: Option<u32>,
        stop: &'a StopSignal,
    ) -> Self {
        let limit = topic_setting(topic, "max.message.bytes");
        LineSender {
            destination,
            format,
            partitions: topic.partitions(),
            max_message_bytes: limit.and_then(|bytes| bytes.parse().ok()).unwrap_or(0),
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            stored: 0,
            failure: None,
            stop,
            rate_limiter: rate.map(RateLimiter::new),
        }
    }

    /// Sends the `arguments` and then the lines of the `files`, or of standard input if there are neither. Returns the number
    /// of records once they are durable. An error message includes that number too.
    pub(crate) fn send_all(mut self, arguments: &[String], files: &'a [PathBuf]) -> Result<u64> {
        let stdin = (arguments.is_empty() && files.is_empty()).then_some(Path::new("-"));
        let mut numbered = arguments.iter().zip(1..).map(|(text, number)| (text, Origin { file: None, number }));
        let sent = numbered.try_for_each(|(text, origin)| self.send(text.as_bytes(), origin));
        let sent = sent
            .and_then(|()| files.iter().map(PathBuf::as_path).chain(stdin).try_for_each(|path| self.send_file(path)));
        self.wait_for_in_flight_below(0);
        let (error, later) = match (self.failure, sent) {
            (Some(failure), _) => failure,
            (None, Err(error)) => (error, LaterRecords::default()),
            (None, Ok(())) => return Ok(self.destination.close().map(|()| self.stored)?),
        };
        let verb = |count| if count == 1 { "was" } else { "were" };
        let mut counts = format!("; {} before that {} sent", pluralize(self.stored, "record"), verb(self.stored));
        if 0 < later.count {
            counts += &format!(", and so {} {}: {later}", verb(later.count), pluralize(later.count, "later record"));
        }
        Err(error.append_to_message(&counts))
    }

    fn send_file(&mut self, path: &'a Path) -> Result<()> {
        let at = |number| Origin { file: Some(path), number };
        let mut lines = Lines::open(path, self.format.is_raw, self.stop).map_err(|error| at(1).error(error))?;
        // Blank lines are held back, because editors leave some at the end.
        let (mut line, mut number, mut last_with_text) = (Vec::new(), 0, 0);
        while lines.read(&mut line).map_err(|error| at(number + 1).error(error))? {
            number += 1;
            self.check_running()?; // a signal may also have cut the line short
            if self.format.is_raw || !self.format.is_blank(&line) {
                let blank_lines = if self.format.is_json { 0..0 } else { last_with_text + 1..number };
                blank_lines.into_iter().try_for_each(|blank| self.send(b"", at(blank)))?;
                self.send(&line, at(number))?;
                last_with_text = number;
            }
        }
        self.check_running()?;
        let has_plain_lines =
            !self.format.is_json && self.format.key_separator.is_none() && self.format.header_syntax.is_none();
        let only_blank_lines = if has_plain_lines && last_with_text == 0 { number } else { 0 }; // as from `echo`
        (1..=only_blank_lines).try_for_each(|blank| self.send(b"", at(blank)))
    }

    fn check_running(&self) -> Result<()> {
        if self.failure.is_some() || self.stop.is_requested() { failed("interrupted") } else { Ok(()) }
    }

    fn send(&mut self, line: &[u8], origin: Origin<'a>) -> Result<()> {
        if let Some(rate_limiter) = &mut self.rate_limiter {
            rate_limiter.wait_for_permit(self.stop);
        }
        self.check_running()?;
        let (format, mut storage) = (self.format, JsonRecord::default());
        let record = format.record(line, self.partitions, &mut storage).map_err(|reason| origin.error(reason))?;
        let ack = self.destination.send(record).map_err(|error| origin.error(error))?;
        // With compression, a large record is rejected only when its batch is written. No later line may overtake it.
        let must_wait = self.max_message_bytes / 2 < line.len()
            || self.rate_limiter.is_some()
            || matches!(D::try_wait(&ack), Some(Err(_)));
        let size = line.len() + BYTES_PER_ACKNOWLEDGEMENT;
        self.in_flight.push_back((ack, origin, size));
        self.bytes_in_flight += size;
        if must_wait {
            self.wait_for_in_flight_below(0);
        } else if MAX_IN_FLIGHT_BYTES < self.bytes_in_flight {
            self.wait_for_in_flight_below(MAX_IN_FLIGHT_BYTES / 2);
        }
        // Collect the finished records, so that a failed write stops the command before many more lines are sent.
        while let Some((_, _, size)) = self.in_flight.front().filter(|(ack, ..)| D::try_wait(ack).is_some()) {
            self.wait_for_in_flight_below(self.bytes_in_flight - size);
        }
        Ok(())
    }

    /// Waits until at most `bytes` bytes are not yet durable.
    fn wait_for_in_flight_below(&mut self, bytes: usize) {
        while bytes < self.bytes_in_flight
            && let Some((ack, origin, size)) = self.in_flight.pop_front()
        {
            self.bytes_in_flight -= size;
            match (D::wait(ack), &mut self.failure) {
                (Ok(()), None) => self.stored += 1,
                (Ok(()), Some((_, later))) => later.add(origin),
                (Err(error), failure @ None) => *failure = Some((origin.error(error), LaterRecords::default())),
                (Err(_), Some(_)) => {}
            }
        }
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

    /// Waits until the next record may be sent. A stop signal ends the wait.
    fn wait_for_permit(&mut self, stop: &StopSignal) {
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
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_records_are_listed_as_ranges_of_lines() {
        let mut later = LaterRecords::default();
        for (file, number) in [("a", 7), ("a", 8), ("a", 9), ("a", 12), ("b", 13), ("-", 1), ("-", 2)] {
            later.add(Origin { file: Some(Path::new(file)), number });
        }
        assert_eq!((later.count, later.to_string().as_str()), (7, "lines 7-9, 12 of a; lines 13 of b; lines 1-2"));
    }
}
