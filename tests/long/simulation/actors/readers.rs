//! Fetches with limits and a wait, a read-only broker, and audits of whole logs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use thalweg::scheduler::thread;
use thalweg::{
    Error, ErrorKind, FetchOptions, Fetched, Fetcher, IsolationLevel, Offset, OffsetSpec, Partition, ReadOnlyBroker,
};

use super::Actors;
use super::operator::is_missing_topic;
use super::transactions::TRANSACTIONAL_IDS;
use crate::allowances::Allowance;
use crate::executor::block_on;
use crate::history::Moment;
use crate::models::Span;
use crate::models::faults::Need;
use crate::models::fetches::{Answer, Limits};
use crate::models::read::Read;
use crate::models::topics::{CHANGING, Place, STABLE, partition_name};
use crate::plan::Feature;
use crate::process::Phase;
use crate::random::{below, one_in, pick};

const FETCHES_WITHOUT_PAUSE_MAX: usize = 20;

fn isolation_level(is_committed_only: bool) -> IsolationLevel {
    if is_committed_only { IsolationLevel::ReadCommitted } else { IsolationLevel::ReadUncommitted }
}

/// Continues `read` up to the end of the log. If its offset has been deleted, it begins again at the start of the log.
pub(crate) fn read_to_end(log: &Partition, read: Read) -> thalweg::Result<Read> {
    read_in_steps(log, read, || ())
}

fn read_in_steps(log: &Partition, mut read: Read, mut before_fetch: impl FnMut()) -> thalweg::Result<Read> {
    loop {
        before_fetch();
        match log.fetch(read.offsets.end, &FetchOptions::new().isolation_level(isolation_level(read.is_committed_only)))
        {
            Err(_) if read.offsets.end < log.log_start()? => {
                read = Read::new(read.place, read.start, read.is_committed_only, log.log_start()?);
            }
            Ok(fetched) if fetched.next_offset() == read.offsets.end => return Ok(read),
            fetched => read = read.with(&fetched?)?,
        }
    }
}

impl Actors<'_> {
    /// Returns the limits that apply to a reader which asks for `limits`.
    pub(super) fn with_limit_of_broker(&self, limits: Limits) -> Limits {
        Limits { max_bytes: limits.max_bytes.min(self.process.plan.fetch_bytes_max), ..limits }
    }

    /// Tells the model how far each log is visible.
    pub(super) fn see_ends(&self) {
        let process = self.process;
        for place in
            self.places().filter(|_| process.plan.has_any(&[Feature::Fetches, Feature::Polls, Feature::Groups]))
        {
            let start = process.now();
            let Ok(log) = self.broker.partition(&partition_name(place)) else { continue };
            for (is_committed_only, end) in [(false, log.high_watermark()), (true, log.last_stable_offset())] {
                let models = &mut *process.models();
                let end = end.ok().filter(|_| !models.logs.topics.may_lack(place.0, start));
                end.inspect(|end| models.fetches.see_end(place, is_committed_only, *end, process.now()));
            }
        }
    }

    /// Returns whether a deletion explains that a read of `place` which began at `start` has failed.
    fn is_explained_by_deletion(&self, error: &Error, place: Place, start: Moment) -> bool {
        match error.kind() {
            // The models check elsewhere that the log may have this start.
            ErrorKind::OffsetOutOfRange { requested, log_start, .. } => requested < log_start,
            kind => is_missing_topic(kind) && self.process.models().logs.topics.may_lack(place.0, start),
        }
    }

    /// Returns a log, and an offset near its end.
    fn find_position(&self, place: Place) -> Option<(Place, Arc<Partition>, Offset)> {
        let log = self.broker.partition(&partition_name(place)).ok()?;
        let from = (log.high_watermark().ok()? - pick(&[0, 0, below(20) as i64])).max(log.log_start().ok()?);
        Some((place, log, from))
    }

    pub(super) fn fetch(&self, _: usize) {
        self.repeat(|| {
            let (asked, is_committed_only, start) = (self.process.plan.fetch_limits(), one_in(3), self.process.now());
            let mut places: Vec<_> = (0..pick(&[1, 1, 2, 4])).map(|_| self.random_place()).collect();
            places.sort_unstable();
            places.dedup();
            let positions: Vec<_> = places.into_iter().map(|place| self.find_position(place)).collect::<Option<_>>()?;
            self.fetch_from(&positions, asked, is_committed_only, start, |fetch| fetch())
        });
    }

    /// Waits for the next record of a log. `run` must make the engine's call, and its result is returned.
    pub(super) fn fetch_at_end<T>(
        &self,
        place: Place,
        asked: Limits,
        run: impl FnOnce(&mut dyn FnMut()) -> T,
    ) -> Option<T> {
        let (start, log) = (self.process.now(), self.broker.partition(&partition_name(place)).ok()?);
        let end = log.high_watermark().ok()?;
        self.fetch_from(&[(place, log, end)], asked, false, start, run)
    }

    /// Fetches from logs that were looked up after `start`.
    fn fetch_from<T>(
        &self,
        positions: &[(Place, Arc<Partition>, Offset)],
        asked: Limits,
        is_committed_only: bool,
        start: Moment,
        run: impl FnOnce(&mut dyn FnMut()) -> T,
    ) -> Option<T> {
        let process = self.process;
        let options = FetchOptions::new()
            .isolation_level(isolation_level(is_committed_only))
            .min_bytes(asked.min_bytes)
            .max_bytes(asked.max_bytes)
            .max_partition_bytes(asked.max_partition_bytes)
            .max_wait(asked.max_wait);
        let (mut results, mut call) = (Vec::new(), Span { start: process.now(), end: Moment::NEVER });
        let mut outcome = None;
        process.call(Need::Nothing, format!("fetch with {asked:?}"), || {
            outcome = Some(run(&mut || {
                results = fetch_all(positions, &options);
                call.end = process.now();
            }));
            Ok(results.iter().map(|result| result.as_ref().map(Fetched::len).ok()).collect::<Vec<_>>())
        })?;

        let (mut answers, mut is_disturbed) = (Vec::new(), false);
        for ((place, log, from), result) in positions.iter().zip(results) {
            is_disturbed |= process.is_disturbed(Need::Append(*place), start);
            let returned =
                result.and_then(|fetched| Read::new(*place, call.start, is_committed_only, *from).with(&fetched));
            let returned = returned.inspect_err(|error| {
                // A log that has failed returns its error instead of waiting.
                let has_nothing = || log.high_watermark().is_ok_and(|end| is_committed_only || end <= *from);
                let need =
                    if !asked.max_wait.is_zero() && has_nothing() { Need::Append(*place) } else { Need::Read(*place) };
                let is_explained =
                    process.explains(error, need, start) || self.is_explained_by_deletion(error, *place, start);
                assert!(is_explained, "D10: no fault explains an error of a fetch: {error}");
            });
            let returned = returned.ok().filter(|_| process.phase() != Phase::Dead)?;
            process.models().logs.check_read(&returned, process.now());
            let following = self.read_following(log, &returned)?;
            answers.push(Answer {
                returned,
                following,
                may_have_shrunk: place.0 == CHANGING && process.plan.has(Feature::Compaction),
            });
        }
        let models = process.models();
        if positions.iter().all(|(place, ..)| !models.logs.topics.may_lack(place.0, start)) {
            models.fetches.check_fetch(&self.with_limit_of_broker(asked), &answers, call, is_disturbed);
        }
        outcome
    }

    /// Reads what follows `read` in its log, unless that has been deleted.
    pub(super) fn read_following(&self, log: &Partition, read: &Read) -> Option<Read> {
        let following =
            read_to_end(log, Read::new(read.place, read.start, read.is_committed_only, read.offsets.end)).ok()?;
        (following.offsets.start == read.offsets.end && self.process.phase() != Phase::Dead).then_some(following)
    }

    /// Reads through a read-only broker, as another process would.
    pub(super) fn follow(&self, _: usize) {
        let process = self.process;
        let open = || process.disk.open_read_only(&process.data, &process.plan.broker_config(false));
        let (mut reader, mut logs) = (None, BTreeMap::new());
        self.repeat(|| {
            if reader.is_none() {
                reader = process.open(Need::Everything, "open a read-only broker", open);
            }
            let reader = reader.as_ref()?;
            if process.plan.sometimes(Feature::Transactions, 2) {
                return self.follow_offset(reader, pick(&TRANSACTIONAL_IDS));
            }
            let place = self.random_place();
            let (opened, known) = logs.remove(&place).map_or((process.now(), None), |(opened, it)| (opened, Some(it)));
            let (start, mut log) = (process.now(), None);
            let is_expected = |error: &Error| {
                self.is_explained_by_deletion(error, place, opened)
                    || process.explains(error, Need::Topic(place.0), start)
                    || Allowance::TornLogWithoutRecovery
                        .applies(matches!(error.kind(), ErrorKind::CorruptRecord { .. }) && self.is_unrecovered(place))
            };
            let read = process.try_call(Need::Append(place), "follow", is_expected, || {
                let (opened, from) =
                    known.map_or_else(|| reader.partition(&partition_name(place)).map(|it| (it, 0)), Ok)?;
                read_to_end(log.insert(opened), Read::new(place, start, false, from))
            });
            let read = read?.ok()?;
            let models = &mut process.models().logs;
            if !models.topics.may_lack(place.0, opened) {
                // This reader applies the durability that the topic had when it opened the log.
                models.check_read_since(&read, opened, process.now());
                logs.insert(place, (opened, (log?, read.offsets.end)));
            }
            Some(())
        });
    }

    /// Returns whether a fault has kept the broker from opening a log, which then stays as the previous process has left it.
    fn is_unrecovered(&self, place: Place) -> bool {
        self.process.is_disturbed(Need::Read(place), self.process.start)
            && self.broker.partition(&partition_name(place)).is_ok_and(|log| log.log_start().is_err())
    }

    /// Checks the offset that a new process would replay for a group of transactions.
    fn follow_offset(&self, reader: &ReadOnlyBroker, group: &str) -> Option<()> {
        let (process, start) = (self.process, self.process.now());
        // After a failed creation of the offsets topic, the owner replaces it, perhaps during this read.
        let is_replaced = |error: &Error| {
            matches!(error.kind(), ErrorKind::UnknownTopicOrPartition { .. })
                && process.is_disturbed(Need::Offsets, start)
        };
        let read = || match reader.group(group) {
            Err(error) if matches!(error.kind(), ErrorKind::GroupIdNotFound { .. }) => Ok(None),
            found => Ok(found?.offsets.iter().find_map(|it| it.committed.as_ref()?.metadata().parse().ok())),
        };
        let found =
            process.try_call(Need::Everything, format!("follow the offset of {group}"), is_replaced, read)?.ok()?;
        process.models().logs.check_transactional_offset(group, found, start);
        Some(())
    }

    pub(super) fn read_whole_log(&self, place: Place, is_committed_only: bool) -> Option<Read> {
        let (name, empty) = (partition_name(place), Read::new(place, self.process.now(), is_committed_only, 0));
        let is_expected = |error: &Error| self.is_explained_by_deletion(error, place, empty.start);
        // While compaction replaces segments, a fetch can read the log twice and then return only one segment. A read of many such
        // fetches advances, but without pauses it would count as a busy loop.
        let mut fetches = 0;
        let pause = || {
            fetches += 1;
            if self.process.plan.can_fetch_whole_logs() && FETCHES_WITHOUT_PAUSE_MAX < fetches {
                thread::sleep(Duration::from_secs(1));
            }
        };
        let read = || read_in_steps(&*self.broker.partition(&name)?, empty.clone(), pause);
        self.process.try_call(Need::Read(place), format!("read all of {name}"), is_expected, read)?.ok()
    }

    /// Compares all logs and offsets with the models. Nothing may be sent meanwhile.
    pub(super) fn audit_logs(&self) {
        let process = self.process;
        let audit = |is_committed_only| {
            for place in process.plan.possible_places() {
                let read = match self.places().any(|known| known == place) {
                    true => self.read_whole_log(place, is_committed_only),
                    false if self.broker.partition(&partition_name(place)).is_ok() => None, // a failed call has added it
                    false => Some(Read::new(place, process.now(), is_committed_only, 0)),
                };
                let Some(read) = read else { continue };
                process.models().logs.check_whole_log(&read, process.now());
                if place.0 == STABLE && !is_committed_only {
                    self.audit_search_by_time(&read);
                }
            }
        };
        audit(false);
        self.inspect_retention();
        let is_disturbed = process.faults().disturbs(Need::Transactions, process.now());
        if process.plan.has(Feature::Transactions) && (!is_disturbed || process.phase() == Phase::Settling) {
            self.wait_until_none(|| {
                let places = self.places().filter(|_| process.phase() != Phase::Dead);
                // The first pass has judged the partitions that are missing.
                let mut logs = places.filter_map(|place| self.broker.partition(&partition_name(place)).ok());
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

    /// Checks that a search by time finds the first record which is late enough, or a marker before it.
    fn audit_search_by_time(&self, read: &Read) -> Option<()> {
        let time = pick(&[0, read.records.get(below(read.records.len().max(1)))?.timestamp]);
        let search = || self.broker.partition(&partition_name(read.place))?.list_offset(OffsetSpec::Timestamp(time));
        let found = self.process.call(Need::Read(read.place), format!("search for the time {time}"), search)?;
        let first = read.records.iter().find(|record| time <= record.timestamp)?.offset;
        let is_marker = |offset| {
            (read.offsets.start..first).contains(&offset) && read.records.iter().all(|record| record.offset != offset)
        };
        assert!(found.is_some_and(|it| it.offset == first || is_marker(it.offset)), "{found:?} is not at {first}");
        Some(())
    }
}

/// Fetches in one of the ways that the API offers. The results have the order of `positions`.
fn fetch_all(positions: &[(Place, Arc<Partition>, Offset)], options: &FetchOptions) -> Vec<thalweg::Result<Fetched>> {
    match positions {
        [(_, log, from)] if one_in(3) => vec![log.fetch(*from, options)],
        [(_, log, from)] if one_in(2) => vec![block_on(log.fetch_async(*from, options))],
        _ => {
            let mut fetcher = Fetcher::new(options.clone());
            positions.iter().for_each(|(_, log, from)| fetcher.add(Arc::clone(log), *from).unwrap());
            if one_in(2) { fetcher.fetch() } else { block_on(fetcher.fetch_async()) }
        }
    }
}
