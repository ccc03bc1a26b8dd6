//! The records of a queue's state topic, and the state that they add up to. Keys and values are ASCII text.
//!
//! | key | value | meaning |
//! |---|---|---|
//! | `start <tag> <random>` | an offset for each partition | Earlier jobs belong to the [share group](super::upgrade). The first record wins. |
//! | `first <tag> <random>` | an offset for each partition | The topic had no earlier records when it became a queue. The first record wins. |
//! | `moved <tag>`, `upgraded <tag>` | empty | The upgrade has reached this [`UpgradePhase`]. |
//! | `progress <partition>` | a [`Progress`] | This replaces a commit that has expired. |
//! | `job <partition> <offset>` | `finished`, or `running` or `alone` and the number of crashes | A member reports on a job whose partition it no longer has. With `alone`, a crash uses an attempt. |
//! | `probe` | empty | A member that waits for reports checks that the topic works. |
//! | `dead-letters` | a topic | The workers write dead letters there. |
//! | `handled <partition> <offset> <end>` | `redriven`, `removed`, or empty | These dead letters were [handled](Handling). |
//! | `settings <tag>` | `key=value` for each setting | A migration has stored these for the handles that are opened without settings. |
//! | `letters <tag>` | a [`LetterLog`] | The workers have found their dead-letter topic like this. |
//! | `lost <tag>` | a time | A worker has found that the retry topic has deleted unfinished jobs. |
//! | `loss <partition> <offset>` | `found` or `reported`, and ranges of offsets | The cluster has deleted these unfinished records. A `reported` [`Loss`] has its dead letter. |
//! | `finished <partition>` | an offset and a time | This is the [`Milestone`] for the deletion of finished jobs. |
//! | `lanes` | empty | Workers may add [lanes](super::retry_topic) to the retry topic. Release `e2b94075` knows only the first. |

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::time::Instant;

use uuid::Uuid;

use super::letter_log::LetterLog;
use super::loss::Loss;
use super::progress::Progress;
use super::topics::{PartitionId, Position, QueueTopics};
use crate::client_types::{OwnedRecord, ProducerRecord};
use crate::types::{ConsumedRecord, Offset, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    /// The delivery that follows this number of crashes is still running.
    Running {
        crashes: i16,
        uses_attempt: bool,
    },
    Finished,
}

/// What has become of a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Handling {
    /// Release `e2b94075` did not store that.
    Unknown,
    /// It was discarded, or sent to another topic.
    Removed,
    /// Its job has returned to the queue.
    Redriven,
}

/// The fact that all records of a partition below `offset` were finished at `time`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Milestone {
    pub(super) offset: Offset,
    pub(super) time: Timestamp,
}

/// The most dead letters that one record marks as handled.
pub(super) const HANDLED_LETTERS_MAX: usize = 1000;

/// Returns the record which says that this release has created the retry topic.
pub(crate) fn record_of_new_retry_topic(topics: &QueueTopics) -> OwnedRecord {
    StateChange::Lanes.encode(topics)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum UpgradePhase {
    Pending,
    /// The available jobs of the share group were copied, so handlers may start.
    Moved,
    /// Each partition has proved that it has no earlier job, so the backlog is known.
    Complete,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StateChange {
    Start(u64, Vec<Offset>),
    First(u64, Vec<Offset>),
    Phase(u64, UpgradePhase),
    Progress(PartitionId, Progress),
    /// `None` deletes a report.
    Job(Position, Option<Report>),
    Probe,
    DeadLetterTopic(String),
    Handled(PartitionId, Range<Offset>, Handling),
    Settings(u64, String),
    Letters(u64, LetterLog),
    Lost(u64, Timestamp),
    Loss {
        id: PartitionId,
        loss: Loss,
        is_reported: bool,
    },
    Milestone(PartitionId, Milestone),
    Lanes,
}

impl StateChange {
    pub(super) fn encode(&self, topics: &QueueTopics) -> OwnedRecord {
        let (key, value) = match self {
            StateChange::Start(tag, offsets) | StateChange::First(tag, offsets) => {
                let word = if matches!(self, StateChange::Start(..)) { "start" } else { "first" };
                let offsets: Vec<_> = offsets.iter().map(Offset::to_string).collect();
                (format!("{word} {tag:x} {}", Uuid::new_v4().simple()), Some(offsets.join(" ")))
            }
            StateChange::Phase(tag, phase) => {
                let word = match phase {
                    UpgradePhase::Pending => "pending",
                    UpgradePhase::Moved => "moved",
                    UpgradePhase::Complete => "upgraded",
                };
                (format!("{word} {tag:x}"), Some(String::new()))
            }
            StateChange::Progress(id, progress) => (format!("progress {id}"), Some(progress.encode(*id).1)),
            StateChange::Job((id, offset), report) => {
                let value = report.map(|report| match report {
                    Report::Running { crashes, uses_attempt: true } => format!("alone {crashes}"),
                    Report::Running { crashes, uses_attempt: false } => format!("running {crashes}"),
                    Report::Finished => "finished".to_owned(),
                });
                (format!("job {id} {offset}"), value)
            }
            StateChange::Probe => ("probe".to_owned(), Some(String::new())),
            StateChange::DeadLetterTopic(topic) => ("dead-letters".to_owned(), Some(topic.clone())),
            StateChange::Handled(id, Range { start, end }, handling) => {
                let word = match handling {
                    Handling::Unknown => "",
                    Handling::Removed => "removed",
                    Handling::Redriven => "redriven",
                };
                (format!("handled {id} {start} {end}"), Some(word.to_owned()))
            }
            StateChange::Settings(tag, text) => (format!("settings {tag:x}"), Some(text.clone())),
            StateChange::Letters(tag, log) => (format!("letters {tag:x}"), Some(log.encode())),
            StateChange::Lost(tag, time) => (format!("lost {tag:x}"), Some(time.to_string())),
            StateChange::Loss { id, loss, is_reported } => {
                let word = if *is_reported { "reported" } else { "found" };
                (format!("loss {id} {}", loss.first_offset()), Some(format!("{word} {}", loss.encode())))
            }
            StateChange::Milestone(id, Milestone { offset, time }) => {
                (format!("finished {id}"), Some(format!("{offset} {time}")))
            }
            StateChange::Lanes => ("lanes".to_owned(), Some(String::new())),
        };
        let record = OwnedRecord::from(&ProducerRecord::new(&topics.state, "").key(&key).partition(0));
        OwnedRecord { value: value.map(String::into_bytes), ..record }
    }

    /// Returns `Ok(None)` for a kind of record that a later release may add, and `Err` if a known kind is malformed.
    pub(super) fn decode(record: &ConsumedRecord) -> Result<Option<Self>, ()> {
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        let value = record.value.as_deref().map(String::from_utf8_lossy);
        let tag = |text: &str| u64::from_str_radix(text, 16).map_err(drop);
        let id = |text: &str| PartitionId::parse(text).ok_or(());
        let offset = |text: &str| text.parse::<Offset>().ok().filter(|offset| 0 <= *offset).ok_or(());
        let report = |text: &str| match text.split_once(' ') {
            Some((word @ ("running" | "alone"), crashes)) => {
                Ok(Report::Running { crashes: crashes.parse().map_err(drop)?, uses_attempt: word == "alone" })
            }
            _ => (text == "finished").then_some(Report::Finished).ok_or(()),
        };
        Ok(Some(match (&key.split(' ').collect::<Vec<_>>()[..], value.as_deref()) {
            (["start", topic, _], Some(offsets)) => {
                StateChange::Start(tag(topic)?, offsets.split_whitespace().map(offset).collect::<Result<_, _>>()?)
            }
            (["first", topic, _], Some(offsets)) => {
                StateChange::First(tag(topic)?, offsets.split_whitespace().map(offset).collect::<Result<_, _>>()?)
            }
            (["moved", topic], Some(_)) => StateChange::Phase(tag(topic)?, UpgradePhase::Moved),
            (["upgraded", topic], Some(_)) => StateChange::Phase(tag(topic)?, UpgradePhase::Complete),
            (["progress", _], Some(text)) => {
                Progress::decode(text).map(|(id, progress)| StateChange::Progress(id, progress)).ok_or(())?
            }
            (["job", partition, at], text) => {
                StateChange::Job((id(partition)?, offset(at)?), text.map(report).transpose()?)
            }
            (["dead-letters"], Some(topic)) => StateChange::DeadLetterTopic(topic.to_owned()),
            (["handled", partition, start, end], Some(word)) => {
                let handling = match word {
                    "removed" => Handling::Removed,
                    "redriven" => Handling::Redriven,
                    _ => Handling::Unknown,
                };
                StateChange::Handled(id(partition)?, offset(start)?..offset(end)?, handling)
            }
            (["settings", topic], Some(text)) => StateChange::Settings(tag(topic)?, text.to_owned()),
            (["letters", topic], Some(text)) => StateChange::Letters(tag(topic)?, LetterLog::decode(text).ok_or(())?),
            (["lost", topic], Some(time)) => StateChange::Lost(tag(topic)?, time.parse().map_err(drop)?),
            (["loss", partition, _], Some(text)) => {
                let Some((word @ ("found" | "reported"), ranges)) = text.split_once(' ') else { return Err(()) };
                let loss = Loss::decode(ranges).ok_or(())?;
                StateChange::Loss { id: id(partition)?, loss, is_reported: word == "reported" }
            }
            (["finished", partition], Some(text)) => {
                let (below, time) = text.split_once(' ').ok_or(())?;
                let milestone = Milestone { offset: offset(below)?, time: time.parse().map_err(drop)? };
                StateChange::Milestone(id(partition)?, milestone)
            }
            (["lanes"], Some(_)) => StateChange::Lanes,
            _ => return Ok(None),
        }))
    }
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    starts: HashMap<u64, Vec<Offset>>,
    firsts: HashMap<u64, Vec<Offset>>,
    phases: HashMap<u64, UpgradePhase>,
    progress: HashMap<PartitionId, Progress>,
    /// Each report has the time at which it was read, because the clocks of two members may differ. One that was
    /// obviously outdated by then has none.
    reports: BTreeMap<Position, (Report, Option<Instant>)>,
    pub(super) dead_letter_topic: Option<String>,
    handled: BTreeSet<(PartitionId, Offset, Offset, Handling)>,
    pub(super) settings: HashMap<u64, String>,
    pub(super) letter_logs: HashMap<u64, LetterLog>,
    lost_at: HashMap<u64, Timestamp>,
    /// The losses by their first offsets.
    losses: BTreeMap<Position, Loss>,
    /// The keys of the losses that have no dead letter yet.
    unreported_losses: BTreeSet<Position>,
    milestones: BTreeMap<PartitionId, Milestone>,
    may_add_lanes: bool,
}

impl QueueState {
    pub(super) fn apply(&mut self, change: StateChange, read_at: Option<Instant>) {
        match change {
            StateChange::Start(tag, offsets) => _ = self.starts.entry(tag).or_insert(offsets),
            StateChange::First(tag, offsets) => _ = self.firsts.entry(tag).or_insert(offsets),
            StateChange::Phase(tag, phase) => _ = self.phases.insert(tag, phase.max(self.upgrade_phase(tag))),
            StateChange::Progress(id, progress) => _ = self.progress.insert(id, progress),
            StateChange::Job(position, None) => _ = self.reports.remove(&position),
            StateChange::Job(position, Some(report)) if self.is_superseded(position, report) => {}
            StateChange::Probe => {}
            StateChange::Job(position, Some(report)) => _ = self.reports.insert(position, (report, read_at)),
            StateChange::DeadLetterTopic(topic) => self.dead_letter_topic = Some(topic),
            StateChange::Handled(id, offsets, handling) => {
                _ = self.handled.insert((id, offsets.start, offsets.end, handling))
            }
            StateChange::Settings(tag, text) => _ = self.settings.insert(tag, text),
            StateChange::Letters(tag, log) => _ = self.letter_logs.insert(tag, log),
            StateChange::Lost(tag, time) => _ = self.lost_at.insert(tag, time.max(self.lost_at(tag))),
            StateChange::Loss { id, loss, is_reported } => {
                let key = (id, loss.first_offset());
                // A member applies its own changes before it reads them, so it can see `found` after `reported`.
                let is_new = self.losses.insert(key, loss).is_none();
                if is_reported {
                    self.unreported_losses.remove(&key);
                } else if is_new {
                    self.unreported_losses.insert(key);
                }
            }
            StateChange::Milestone(id, milestone) => _ = self.milestones.insert(id, milestone),
            StateChange::Lanes => self.may_add_lanes = true,
        }
    }

    /// Returns the first offsets of the consumer group in a topic, once they are decided. Further partitions start at 0.
    pub(super) fn start_offsets(&self, tag: u64) -> Option<&[Offset]> {
        self.starts.get(&tag).map(Vec::as_slice)
    }

    pub(super) fn upgrade_phase(&self, tag: u64) -> UpgradePhase {
        let has_share_group = self.start_offsets(tag).is_none_or(|offsets| offsets.iter().any(|offset| 0 < *offset));
        self.phases.get(&tag).copied().unwrap_or(if has_share_group {
            UpgradePhase::Pending
        } else {
            UpgradePhase::Complete
        })
    }

    /// Returns the offset below which the share group may still have jobs.
    pub(super) fn upgrade_end(&self, id: PartitionId) -> Offset {
        let offsets = self.start_offsets(id.tag).filter(|_| self.upgrade_phase(id.tag) < UpgradePhase::Complete);
        start_of(offsets.unwrap_or_default(), id.number)
    }

    /// Returns the progress of a partition that has no commit.
    pub(super) fn progress(&self, id: PartitionId) -> Progress {
        let offset_in =
            |offsets: &HashMap<u64, Vec<Offset>>| offsets.get(&id.tag).map_or(0, |it| start_of(it, id.number));
        let start = || offset_in(&self.starts).max(offset_in(&self.firsts));
        self.progress.get(&id).cloned().unwrap_or_else(|| Progress::starting_at(start()))
    }

    pub(super) fn report(&self, position: Position) -> Option<(Report, Option<Instant>)> {
        self.reports.get(&position).copied()
    }

    /// A member that has missed its session keeps reporting on a job that has been delivered again.
    fn is_superseded(&self, position: Position, report: Report) -> bool {
        match (self.report(position), report) {
            (Some((Report::Running { crashes: known, .. }, _)), Report::Running { crashes, .. }) => crashes < known,
            (known, _) => matches!(known, Some((Report::Finished, _))),
        }
    }

    pub(super) fn reports_of(&self, id: PartitionId, offsets: Range<Offset>) -> impl Iterator<Item = (Offset, Report)> {
        let reports = self.reports.range((id, offsets.start)..(id, offsets.end.max(offsets.start)));
        reports.map(|((_, offset), (report, _))| (*offset, *report))
    }

    /// Returns when the retry topic was last found to have deleted unfinished jobs, or 0.
    pub(super) fn lost_at(&self, tag: u64) -> Timestamp {
        self.lost_at.get(&tag).copied().unwrap_or(0)
    }

    pub(super) fn losses_of(&self, id: PartitionId) -> impl Iterator<Item = &Loss> {
        self.losses.range((id, 0)..=(id, Offset::MAX)).map(|(_, loss)| loss)
    }

    pub(super) fn unreported_losses(&self) -> impl Iterator<Item = (PartitionId, &Loss)> {
        self.unreported_losses.iter().filter_map(|key| Some((key.0, self.losses.get(key)?)))
    }

    pub(super) fn milestone(&self, id: PartitionId) -> Option<Milestone> {
        self.milestones.get(&id).copied()
    }

    pub(super) fn may_add_lanes(&self) -> bool {
        self.may_add_lanes
    }

    /// Returns what has become of the dead letter at a position, or `None` if it was not handled.
    pub(super) fn handling_of(&self, (id, offset): Position) -> Option<Handling> {
        let starting_at = |start| (id, start, Offset::MIN, Handling::Unknown);
        let near = self.handled.range(starting_at(offset - HANDLED_LETTERS_MAX as Offset)..starting_at(offset + 1));
        near.filter(|(_, _, end, _)| offset < *end).map(|(.., handling)| *handling).max()
    }

    /// Returns the offsets of the handled dead letters, as sorted ranges with gaps between them.
    pub(super) fn handled(&self, id: PartitionId) -> Vec<Range<Offset>> {
        let mut ranges = Vec::new();
        for (_, start, end, _) in self.handled.iter().filter(|range| range.0 == id) {
            push_range(&mut ranges, *start..*end);
        }
        ranges
    }
}

pub(super) fn start_of(start_offsets: &[Offset], partition: i32) -> Offset {
    usize::try_from(partition).ok().and_then(|index| start_offsets.get(index)).copied().unwrap_or(0)
}

/// Appends a range that starts no earlier than the others, and merges it with the last one if they touch.
pub(super) fn push_range(ranges: &mut Vec<Range<Offset>>, range: Range<Offset>) {
    match ranges.last_mut().filter(|last| range.start <= last.end) {
        Some(last) => last.end = last.end.max(range.end),
        None => ranges.push(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::types::TopicPartition;

    const ID: PartitionId = PartitionId { tag: 0xab, number: 1 };

    fn record(key: &str, value: Option<&str>) -> ConsumedRecord {
        ConsumedRecord {
            key: Some(key.into()),
            value: value.map(Into::into),
            ..ConsumedRecord::new(TopicPartition::new("s", 0), 0)
        }
    }

    #[test]
    fn stored_format_is_stable() {
        let running = |uses_attempt| Some(Report::Running { crashes: 2, uses_attempt });
        let loss = |is_reported| StateChange::Loss { id: ID, loss: Loss::decode("2..3 5..9").unwrap(), is_reported };
        for (key, value, change) in [
            ("start ab ", Some("3 0"), StateChange::Start(0xab, vec![3, 0])),
            ("moved ab", Some(""), StateChange::Phase(0xab, UpgradePhase::Moved)),
            ("upgraded ab", Some(""), StateChange::Phase(0xab, UpgradePhase::Complete)),
            ("progress ab-1", Some("thalweg1 ab-1 7 7"), StateChange::Progress(ID, Progress::starting_at(7))),
            ("job ab-1 7", Some("running 2"), StateChange::Job((ID, 7), running(false))),
            ("job ab-1 7", Some("alone 2"), StateChange::Job((ID, 7), running(true))),
            ("job ab-1 7", Some("finished"), StateChange::Job((ID, 7), Some(Report::Finished))),
            ("job ab-1 7", None, StateChange::Job((ID, 7), None)),
            ("dead-letters", Some("dlq"), StateChange::DeadLetterTopic("dlq".into())),
            ("handled ab-1 2 5", Some(""), StateChange::Handled(ID, 2..5, Handling::Unknown)),
            ("handled ab-1 2 5", Some("removed"), StateChange::Handled(ID, 2..5, Handling::Removed)),
            ("handled ab-1 2 5", Some("redriven"), StateChange::Handled(ID, 2..5, Handling::Redriven)),
            ("settings ab", Some("a=1 b="), StateChange::Settings(0xab, "a=1 b=".into())),
            (
                "letters ab",
                Some("c d 1 2 3"),
                StateChange::Letters(
                    0xab,
                    LetterLog { tag: 0xc, retry_tag: 0xd, tag_since: 1, deleted: 2, deleted_since: 3 },
                ),
            ),
            ("lost ab", Some("9"), StateChange::Lost(0xab, 9)),
            ("loss ab-1 2", Some("found 2..3 5..9"), loss(false)),
            ("loss ab-1 2", Some("reported 2..3 5..9"), loss(true)),
            ("finished ab-1", Some("7 9"), StateChange::Milestone(ID, Milestone { offset: 7, time: 9 })),
            ("lanes", Some(""), StateChange::Lanes),
        ] {
            let encoded = change.encode(&QueueTopics::of("q"));
            assert!(
                encoded.key.unwrap().starts_with(key.as_bytes()) && encoded.value == value.map(Into::into),
                "{key}"
            );
            assert_eq!(StateChange::decode(&record(key, value)), Ok(Some(change)));
        }
        assert_eq!(StateChange::decode(&record("later kind", Some("x"))), Ok(None));
        assert_eq!(StateChange::decode(&record("progress ab-1", Some("x"))), Err(()));
    }

    #[test]
    fn report_of_an_earlier_delivery_replaces_no_later_one() {
        let (mut state, running) = (QueueState::default(), |crashes| Report::Running { crashes, uses_attempt: false });
        for later in [running(1), Report::Finished] {
            state.apply(StateChange::Job((ID, 0), Some(later)), None);
            state.apply(StateChange::Job((ID, 0), Some(running(0))), None);
            assert_eq!(state.report((ID, 0)), Some((later, None)));
        }
    }

    #[test]
    fn first_start_wins_and_overlapping_redrives_merge() {
        let mut state = QueueState::default();
        let starts = [StateChange::Start(0xab, vec![0, 4]), StateChange::Start(0xab, vec![9, 9])];
        for change in starts
            .into_iter()
            .chain([2..3, 0..5, 5..6, 8..9].map(|range| StateChange::Handled(ID, range, Handling::Removed)))
        {
            state.apply(change, None);
        }
        assert_eq!((state.progress(ID), state.handled(ID)), (Progress::starting_at(4), vec![0..6, 8..9]));
        assert_eq!([4, 6].map(|offset| state.handling_of((ID, offset))), [Some(Handling::Removed), None]);
    }
}
