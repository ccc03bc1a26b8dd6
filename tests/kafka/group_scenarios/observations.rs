//! The events that a consumer observes in a scenario.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use thalweg::{
    Error, ErrorKind, ListenerResult, Offset, OffsetAndMetadata, Rebalance, RebalanceListener, Result, TopicPartition,
};

use super::runner::{offsets, partition};

/// A consumer's event log, which is also its rebalance listener.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Arc<Mutex<EventLogState>>);

#[derive(Default)]
struct EventLogState {
    /// The events of the current step.
    events: Vec<String>,
    count: usize,
    has_joined: bool,
    /// The partitions of the last listener call, or of the last run of consecutive assignments.
    added: BTreeSet<TopicPartition>,
    /// The listener's action on the next call of each kind.
    reactions: BTreeMap<String, Vec<String>>,
}

impl EventLog {
    /// Removes and returns the events of the current step.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().events)
    }

    /// Returns whether an event of the current step starts with `event`.
    pub(crate) fn has(&self, event: &str) -> bool {
        self.lock().events.iter().any(|seen| seen.starts_with(event))
    }

    /// Returns the total number of events in all steps.
    pub(crate) fn count(&self) -> usize {
        self.lock().count
    }

    /// Returns whether the consumer has received an assignment since it subscribed.
    pub(crate) fn has_joined(&self) -> bool {
        self.lock().has_joined
    }

    /// Makes the listener perform `reaction` on its next `event`.
    pub(crate) fn react(&self, event: &str, reaction: &[&str]) {
        let reaction = reaction.iter().map(|&word| word.to_owned()).collect();
        self.lock().reactions.insert(event.to_owned(), reaction);
    }

    fn lock(&self) -> MutexGuard<'_, EventLogState> {
        self.0.lock().unwrap()
    }

    /// Returns the listener for a new subscription.
    pub(crate) fn listener(&self) -> EventLog {
        self.lock().has_joined = false;
        self.clone()
    }

    pub(crate) fn record(&self, event: String) {
        let mut seen = self.lock();
        seen.count += 1;
        seen.events.push(event);
    }

    /// Records an error, unless it repeats the previous event. Some errors recur on every poll.
    pub(crate) fn record_error(&self, error: &Error) {
        let event = format!("error {}", name_of(error));
        if self.lock().events.last() != Some(&event) {
            self.record(event);
        }
    }

    pub(crate) fn record_position(&self, partition: &TopicPartition, position: Offset) {
        self.record(format!("is at {partition}={position}"));
    }

    pub(crate) fn record_committed(&self, committed: &[(TopicPartition, OffsetAndMetadata)], outcome: Result<()>) {
        let event = match outcome {
            Ok(()) => {
                let committed: BTreeMap<_, _> = committed.iter().cloned().collect();
                format!("committed {}", offsets(committed.into_iter().map(|(name, offset)| (name, Some(offset)))))
            }
            Err(error) => format!("commit failed {}", name_of(&error)),
        };
        self.record(event);
    }

    /// Records a listener call, and performs the reaction that the script set for it.
    fn on_event(&self, event: &str, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        let mut seen = self.lock();
        let last = format!("assigned{}", list(&seen.added));
        // Merge consecutive assignments, because the number of rebalance rounds depends on timing.
        if event == "assigned" && seen.events.last() == Some(&last) {
            seen.events.pop();
        } else {
            seen.added.clear();
        }
        seen.added.extend(partitions.iter().cloned());
        let shown = format!("{event}{}", list(&seen.added));
        seen.events.push(shown);
        seen.count += 1;
        if event != "revoked" {
            seen.has_joined = event == "assigned";
        }
        let reaction = seen.reactions.remove(event).unwrap_or_default();
        drop(seen);
        let outcome = match reaction.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => Ok(()),
            ["fail"] => return Err("as the script says".into()),
            ["commit"] => rebalance.commit_sync(),
            ["position", name] => {
                let name = partition(name);
                rebalance.position(&name).map(|position| self.record_position(&name, position))
            }
            ["seek", name, offset] => rebalance.seek(&partition(name), offset.parse::<Offset>().unwrap()),
            ["wait", millis] => {
                thread::sleep(Duration::from_millis(millis.parse().unwrap()));
                Ok(())
            }
            _ => panic!("unknown listener reaction {reaction:?}"),
        };
        if let Err(error) = outcome {
            self.record_error(&error);
        }
        Ok(())
    }
}

impl RebalanceListener for EventLog {
    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        self.on_event("revoked", rebalance, partitions)
    }

    fn on_partitions_assigned(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        self.on_event("assigned", rebalance, partitions)
    }

    fn on_partitions_lost(&mut self, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.on_event("lost", rebalance, partitions)
    }
}

/// Returns Kafka's name for `error`, followed by the partitions involved.
fn name_of(error: &Error) -> String {
    match error.kind() {
        ErrorKind::InvalidConfig { .. } => "Config".to_owned(),
        ErrorKind::CallbackFailed { .. } => "Kafka".to_owned(),
        ErrorKind::NoOffsetForPartition { partitions } => format!("NoOffsetForPartition{}", list(partitions)),
        ErrorKind::OffsetOutOfRange { .. } => format!("OffsetOutOfRange{}", list(error.partition())),
        kind => format!("{kind:?}").split([' ', '(']).next().unwrap().to_owned(),
    }
}

/// Formats partitions as ` t-0 t-1`.
pub(crate) fn list<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> String {
    let names: String = partitions.into_iter().map(|partition| format!(" {partition}")).collect();
    if names.is_empty() { " nothing".to_owned() } else { names }
}
