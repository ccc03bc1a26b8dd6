//! The record of what the actors did, for the report of a failure.

use std::collections::VecDeque;
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

/// The length of the short history.
const LINES_SHOWN: usize = 40;

/// How late the engine may act, in free time.
pub(crate) const LATENESS_MAX: Duration = Duration::from_millis(50);

/// The longest time that the engine takes for one step of its work, including all delays that a run injects.
pub(crate) const STEP_TIME_MAX: Duration = Duration::from_millis(1500);

/// A point in a run. The order of moments is exact, even if their times are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Moment {
    number: usize,
    pub(crate) time: Duration,
    /// The part of that time in which no thread was stalled and the disk was not syncing.
    free_time: Duration,
    /// The stalls and syncs within [`STEP_TIME_MAX`] before it.
    recent_delay: Duration,
}

impl Moment {
    pub(crate) const NEVER: Moment = Moment {
        number: usize::MAX,
        time: Duration::from_secs(1 << 40),
        free_time: Duration::from_secs(1 << 40),
        recent_delay: Duration::ZERO,
    };

    /// Returns for how long the engine may have worked on a step that has ended at this moment, unless a fault has disturbed it.
    pub(crate) fn step_time(self) -> Duration {
        STEP_TIME_MAX.min(LATENESS_MAX + self.recent_delay)
    }

    /// Returns the time since `earlier` in which neither the scheduler nor the disk has delayed anything. Bounds on delays use it, so
    /// that they hold in every run and allow no more than what was injected meanwhile.
    pub(crate) fn free_since(self, earlier: Moment) -> Duration {
        // A stall during a sync counts twice, so a later moment can have less free time.
        if self < earlier { Duration::ZERO } else { self.free_time.saturating_sub(earlier.free_time) }
    }
}

#[derive(Clone, Default)]
pub(crate) struct History {
    events: Vec<Event>,
    moments: usize,
    /// The time that the syncs so far take together, and the end of the last one.
    sync_time: Duration,
    syncs_until: Duration,
    /// Recent times with the sum of all delays until then. The first is at least [`STEP_TIME_MAX`] old, or from the start of the run.
    delays: VecDeque<(Duration, Duration)>,
}

#[derive(Clone, Hash)]
struct Event {
    start: Duration,
    actor: String,
    what: String,
    /// The time and the result of a call that has returned.
    end: Option<(Duration, String)>,
}

impl History {
    pub(crate) fn now(&mut self) -> Moment {
        self.moments += 1;
        let time = thalweg::scheduler::elapsed();
        let delayed = thalweg::scheduler::stalled() + self.sync_time - self.syncs_until.saturating_sub(time);
        if self.delays.back().is_none_or(|(last, _)| *last + LATENESS_MAX < time) {
            self.delays.push_back((time, delayed));
        }
        while self.delays.get(1).is_some_and(|(second, _)| *second + STEP_TIME_MAX < time) {
            self.delays.pop_front();
        }
        let recent_delay = delayed.saturating_sub(self.delays[0].1);
        Moment { number: self.moments, time, free_time: time.saturating_sub(delayed), recent_delay }
    }

    /// Records that a sync begins, which takes `time`.
    pub(crate) fn begin_sync(&mut self, time: Duration) {
        let now = thalweg::scheduler::elapsed();
        self.sync_time += (now + time).saturating_sub(self.syncs_until.max(now));
        self.syncs_until = self.syncs_until.max(now + time);
    }

    pub(crate) fn begin(&mut self, what: String) -> usize {
        let actor = std::thread::current().name().filter(|name| !name.contains("::")).unwrap_or_default().to_owned();
        self.events.push(Event { start: thalweg::scheduler::elapsed(), actor, what, end: None });
        self.events.len() - 1
    }

    pub(crate) fn end(&mut self, event: usize, result: String) {
        self.events[event].end = Some((thalweg::scheduler::elapsed(), result));
    }

    pub(crate) fn note(&mut self, what: String) {
        let event = self.begin(what);
        self.end(event, String::new());
    }

    pub(crate) fn len(&self) -> usize {
        self.events.len()
    }

    pub(crate) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.events.hash(&mut hasher);
        hasher.finish()
    }

    /// Returns all events, or only those that probably explain `failure`: the ones with a name like `job#7` that it mentions, crashes
    /// and faults, calls that have not returned, and the last few.
    pub(crate) fn describe(&self, failure: Option<&str>) -> String {
        fn names(text: &str) -> impl Iterator<Item = &str> {
            text.split(|c: char| !c.is_alphanumeric() && c != '#').filter(|word| word.contains('#'))
        }
        let is_relevant = |(index, event): &(usize, &Event)| {
            failure.is_none_or(|failure| names(&event.what).any(|name| names(failure).any(|named| named == name)))
                || event.what.starts_with('*')
                || event.end.is_none()
                || self.events.len() <= index + 5
        };
        let relevant: Vec<_> = self.events.iter().enumerate().filter(is_relevant).collect();
        let mut text = String::new();
        for (_, event) in &relevant[failure.map_or(0, |_| relevant.len().saturating_sub(LINES_SHOWN))..] {
            let result = match &event.end {
                None => " has not returned".to_owned(),
                Some((_, result)) if result.is_empty() => String::new(),
                Some((end, result)) => format!(" -> {result} after {:.1?}", *end - event.start),
            };
            writeln!(text, "{:11.6} {:12} {}{result}", event.start.as_secs_f64(), event.actor, event.what).unwrap();
        }
        text
    }
}
