//! The last minutes of backlogs and counters, for charts and rates.

use std::cmp::Reverse;
use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use super::snapshot::Snapshot;

/// How far the history goes back, and the least time between two points.
const WINDOW: Duration = Duration::from_secs(300);
const RESOLUTION: Duration = Duration::from_millis(1900);

/// How many queues, groups and topics have a history: those with the highest levels.
const SERIES_PER_SUBJECT: usize = 500;

/// The time over which a rate is averaged.
const RATE_PERIOD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(in crate::ui) enum Subject {
    Queue,
    Group,
    Topic,
}

#[derive(Clone, Copy)]
struct Point {
    at: Instant,
    /// The backlog, or the size of a topic.
    level: u64,
    /// The jobs that were done or the records that were appended, and when that was read.
    counter: Option<(u64, Instant)>,
}

#[derive(Clone, Default)]
pub(in crate::ui) struct Series(VecDeque<Point>);

#[derive(Default)]
pub(super) struct History {
    series: HashMap<(Subject, String), Series>,
    recorded_at: Option<Instant>,
}

impl History {
    pub(super) fn record(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        if self.recorded_at.is_some_and(|at| now - at < RESOLUTION) {
            return;
        }
        self.recorded_at = Some(now);
        let point = |level, counter: Option<u64>| Point {
            at: now,
            level,
            counter: counter.map(|count| (count, snapshot.finished_at)),
        };
        let queues = snapshot.queues.iter();
        let queues = queues.map(|queue| (&queue.name, point(snapshot.backlog(queue), queue.done)));
        let groups = snapshot.groups.iter().filter(|(_, group)| !group.is_unavailable);
        let groups = groups.map(|(name, group)| (name, point(group.lag, None)));
        let topics = snapshot.topics.iter().filter(|(_, topic)| !topic.is_unavailable);
        let topics = topics.map(|(name, topic)| (name, point(topic.bytes, Some(topic.appended))));
        let subjects: [(_, Vec<_>); 3] = [
            (Subject::Queue, queues.collect()),
            (Subject::Group, groups.collect()),
            (Subject::Topic, topics.collect()),
        ];
        let mut previous = std::mem::take(&mut self.series);
        for (subject, mut points) in subjects {
            points.sort_by_key(|(_, point)| Reverse(point.level));
            for (name, point) in points.into_iter().take(SERIES_PER_SUBJECT) {
                let key = (subject, name.clone());
                let mut series = previous.remove(&key).unwrap_or_default();
                series.0.retain(|old| now - old.at <= WINDOW);
                series.0.push_back(point);
                self.series.insert(key, series);
            }
        }
    }

    pub(super) fn series(&self, subject: Subject, name: &str) -> Series {
        self.series.get(&(subject, name.to_owned())).cloned().unwrap_or_default()
    }
}

impl Series {
    /// Returns the age in seconds and the level of each point, oldest first.
    pub(in crate::ui) fn levels(&self) -> Vec<(f64, f64)> {
        self.0.iter().map(|point| (self.age_of(point), point.level as f64)).collect()
    }

    /// Returns the [`levels`](Self::levels) followed by the `current` one, which can be newer than the last point.
    pub(in crate::ui) fn levels_up_to(&self, current: Option<u64>) -> Vec<(f64, f64)> {
        self.levels().into_iter().chain(current.map(|level| (0.0, level as f64))).collect()
    }

    /// Returns the age in seconds and the rate per second at each point that has one, oldest first.
    pub(in crate::ui) fn rates(&self) -> Vec<(f64, f64)> {
        self.0
            .iter()
            .enumerate()
            .filter_map(|(index, point)| Some((self.age_of(point), self.rate_at(index)?)))
            .collect()
    }

    pub(in crate::ui) fn rate(&self) -> Option<f64> {
        self.rate_at(self.0.len().checked_sub(1)?)
    }

    fn age_of(&self, point: &Point) -> f64 {
        self.0.back().map_or(0.0, |last| (last.at - point.at).as_secs_f64())
    }

    fn rate_at(&self, index: usize) -> Option<f64> {
        let (count, at) = self.0.get(index)?.counter?;
        // A counter restarts with the application.
        let earlier =
            self.0.range(..index).rev().map_while(|point| point.counter.filter(|(earlier, _)| *earlier <= count));
        let mut earlier = earlier.filter(|(_, earlier_at)| *earlier_at < at);
        let latest = earlier.next()?;
        let (first_count, first_at) =
            earlier.take_while(|(_, earlier_at)| at - *earlier_at <= RATE_PERIOD).last().unwrap_or(latest);
        Some((count - first_count) as f64 / (at - first_at).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_averages_ten_seconds_and_ignores_counts_from_before_a_restart() {
        let start = Instant::now();
        let series = |counts: &[u64]| {
            let times = (0..).map(|index| start + Duration::from_secs(2 * index));
            Series(
                counts
                    .iter()
                    .zip(times)
                    .map(|(count, at)| Point { at, level: 0, counter: Some((*count, at)) })
                    .collect(),
            )
        };
        assert_eq!(series(&[7]).rate(), None);
        assert_eq!(series(&[0, 900, 910, 920, 930, 940, 950]).rate(), Some(5.0));
        assert_eq!(series(&[500, 600, 0, 8]).rate(), Some(4.0));
    }
}
