//! Fetches with a minimum size and a maximum wait, and audits of whole logs.

use std::time::Duration;

use thalweg::{ErrorKind, FetchOptions, Fetched, IsolationLevel, TopicPartition};

use super::Actors;
use super::operator::{is_deleted, partition_name};
use crate::executor::block_on;
use crate::models::logs::{Place, Read};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{below, millis, one_in, pick};

/// How late a fetch may return if nothing delays the broker.
const LATENESS_MAX: Duration = Duration::from_millis(50);

fn options(is_committed_only: bool) -> FetchOptions {
    FetchOptions::new().isolation_level(if is_committed_only {
        IsolationLevel::ReadCommitted
    } else {
        IsolationLevel::ReadUncommitted
    })
}

fn append(read: &mut Read, fetched: &Fetched) -> thalweg::Result<()> {
    let records = fetched.decode(true)?;
    read.records.extend(records.iter().map(|record| (record.offset(), record.value().unwrap().to_vec())));
    read.offsets.end = fetched.next_offset();
    Ok(())
}

impl Actors<'_> {
    pub(super) fn fetch(&self, _: usize) {
        let (process, plan) = (self.process, &self.process.plan);
        self.repeat(|| {
            let (place, is_committed_only, start) = (self.random_place(), one_in(3), process.now());
            let (min_bytes, max_wait) = (pick(&[1, 1, 500]), millis(&[0, 300, 2000]));
            let options =
                options(is_committed_only).min_bytes(min_bytes).max_wait(max_wait).max_bytes(pick(&[600, 1 << 20]));
            let is_expected = |kind: &ErrorKind| match kind {
                ErrorKind::OffsetOutOfRange { .. } => {
                    plan.has(if place.0 == 0 { Feature::DeletedRecords } else { Feature::Retention })
                }
                kind => place.0 == 1 && plan.has(Feature::DeletedTopics) && is_deleted(kind),
            };
            let read = process.try_call(format!("fetch {min_bytes} bytes within {max_wait:?}"), is_expected, || {
                let log = self.broker.partition(&partition_name(place))?;
                let from = (log.high_watermark()? - pick(&[0, 0, below(20) as i64])).max(log.log_start()?);
                let fetched =
                    if one_in(2) { log.fetch(from, &options) } else { block_on(log.fetch_async(from, &options)) }?;
                let mut read = Read { place, start, is_committed_only, offsets: from..from, records: Vec::new() };
                append(&mut read, &fetched).map(|()| read)
            });
            let (read, now) = (read?.ok()?, process.now());
            let logs = &mut process.models().logs;
            logs.check_read(&read, now);
            if place.0 == 0 && process.phase() < Phase::Closing && !process.is_faulty() {
                assert!(
                    !read.offsets.is_empty() || start.time + max_wait <= now.time,
                    "a fetch returns early: {read:?}"
                );
                let ready =
                    logs.visible_since(place, read.offsets.start).filter(|_| min_bytes == 1 && !is_committed_only);
                let due = ready.map_or(Duration::MAX, |ready| ready.time).clamp(start.time, start.time + max_wait);
                assert!(
                    !plan.is_punctual() || now.time < due + LATENESS_MAX,
                    "a fetch has missed its wake-up: {read:?}"
                );
            }
            Some(())
        });
    }

    pub(super) fn read_whole_log(&self, name: &TopicPartition, place: Place, is_committed_only: bool) -> Option<Read> {
        let start = self.process.now();
        self.process.call(format!("read all of {name}"), || {
            let log = self.broker.partition(name)?;
            let mut read = Read { place, start, is_committed_only, offsets: 0..0, records: Vec::new() };
            loop {
                match log.fetch(read.offsets.end, &options(is_committed_only)) {
                    Err(_) if read.offsets.end < log.log_start()? => {
                        let log_start = log.log_start()?;
                        (read.offsets, read.records) = (log_start..log_start, Vec::new());
                    }
                    Ok(fetched) if fetched.next_offset() == read.offsets.end => return Ok(read),
                    fetched => append(&mut read, &fetched?)?,
                }
            }
        })
    }

    /// Compares all logs and offsets with the models. Nothing may be sent meanwhile.
    pub(super) fn audit_logs(&self) {
        let process = self.process;
        let audit = |is_committed_only| {
            for place in self.places() {
                if let Some(read) = self.read_whole_log(&partition_name(place), place, is_committed_only) {
                    process.models().logs.check_whole_log(&read, process.now());
                }
            }
        };
        audit(false);
        if process.plan.has(Feature::Transactions) && (!process.is_faulty() || process.phase() == Phase::Settling) {
            self.wait_until_none(|| {
                let mut logs = self.places().map(|place| self.broker.partition(&partition_name(place)).unwrap());
                let open = logs.find(|log| log.last_stable_offset().unwrap() < log.high_watermark().unwrap())?;
                Some(format!("a transaction is open in {}", open.name()))
            });
            // The first pass finds the transactions that were committed, and the second that they are whole.
            audit(true);
            self.audit_transactional_offsets();
            audit(true);
        }
        if process.plan.has(Feature::Groups) {
            self.audit_commits();
        }
    }
}
