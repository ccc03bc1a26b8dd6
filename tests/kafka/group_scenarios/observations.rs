//! What a consumer sees.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use thalweg::{
    Error, ErrorKind, ListenerResult, Offset, OffsetAndMetadata, Rebalance, RebalanceListener, Result, TopicPartition,
};

use super::runner::{offsets, partition};

/// The consumer's listener, and whoever tells what it has seen.
#[derive(Clone, Default)]
pub(crate) struct Seen(Arc<Mutex<Events>>);

#[derive(Default)]
struct Events {
    /// Of this step.
    events: Vec<String>,
    count: usize,
    has_joined: bool,
    /// What it was assigned by the last event, if that was one of those.
    added: BTreeSet<TopicPartition>,
    /// What it does when it is told the next time.
    reactions: BTreeMap<String, Vec<String>>,
}

impl Seen {
    /// All of this step.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().events)
    }

    /// Whether such an event is among those of this step.
    pub(crate) fn has(&self, event: &str) -> bool {
        self.lock().events.iter().any(|seen| seen.starts_with(event))
    }

    /// How many events there have ever been.
    pub(crate) fn count(&self) -> usize {
        self.lock().count
    }

    /// Whether the consumer has been told of an assignment since it subscribed.
    pub(crate) fn has_joined(&self) -> bool {
        self.lock().has_joined
    }

    /// Has the listener do something the next time that it is told of `event`.
    pub(crate) fn react(&self, event: &str, reaction: &[&str]) {
        let reaction = reaction.iter().map(|&word| word.to_owned()).collect();
        self.lock().reactions.insert(event.to_owned(), reaction);
    }

    fn lock(&self) -> MutexGuard<'_, Events> {
        self.0.lock().unwrap()
    }

    /// For a subscription that begins now.
    pub(crate) fn listener(&self) -> Seen {
        self.lock().has_joined = false;
        self.clone()
    }

    pub(crate) fn note(&self, event: String) {
        let mut seen = self.lock();
        seen.count += 1;
        seen.events.push(event);
    }

    /// Some come back at every poll: they are there once.
    pub(crate) fn note_error(&self, error: &Error) {
        let event = format!("error {}", name_of(error));
        if self.lock().events.last() != Some(&event) {
            self.note(event);
        }
    }

    pub(crate) fn note_position(&self, partition: &TopicPartition, position: Offset) {
        self.note(format!("is at {partition}={position}"));
    }

    pub(crate) fn note_committed(&self, committed: &[(TopicPartition, OffsetAndMetadata)], outcome: Result<()>) {
        let event = match outcome {
            Ok(()) => {
                let committed: BTreeMap<_, _> = committed.iter().cloned().collect();
                format!("committed {}", offsets(committed.into_iter().map(|(name, offset)| (name, Some(offset)))))
            }
            Err(error) => format!("commit failed {}", name_of(&error)),
        };
        self.note(event);
    }

    /// The consumer was told of partitions, and does what the script says.
    fn told(&self, event: &str, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        let mut seen = self.lock();
        let last = format!("assigned{}", list(&seen.added));
        // Assignments in a row are one: in how many rounds they come depends on who is faster.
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
                rebalance.position(&name).map(|position| self.note_position(&name, position))
            }
            ["seek", name, offset] => rebalance.seek(&partition(name), offset.parse::<Offset>().unwrap()),
            ["wait", millis] => {
                thread::sleep(Duration::from_millis(millis.parse().unwrap()));
                Ok(())
            }
            _ => panic!("a listener does not {reaction:?}"),
        };
        if let Err(error) = outcome {
            self.note_error(&error);
        }
        Ok(())
    }
}

impl RebalanceListener for Seen {
    fn on_partitions_revoked(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        self.told("revoked", rebalance, partitions)
    }

    fn on_partitions_assigned(
        &mut self,
        rebalance: &mut Rebalance<'_>,
        partitions: &[TopicPartition],
    ) -> ListenerResult {
        self.told("assigned", rebalance, partitions)
    }

    fn on_partitions_lost(&mut self, rebalance: &mut Rebalance<'_>, partitions: &[TopicPartition]) -> ListenerResult {
        self.told("lost", rebalance, partitions)
    }
}

/// Kafka's name, and the partitions in question.
fn name_of(error: &Error) -> String {
    match error.kind() {
        ErrorKind::InvalidConfig { .. } => "Config".to_owned(),
        ErrorKind::CallbackFailed { .. } => "Kafka".to_owned(),
        ErrorKind::NoOffsetForPartition { partitions } => format!("NoOffsetForPartition{}", list(partitions)),
        ErrorKind::OffsetOutOfRange { .. } => format!("OffsetOutOfRange{}", list(error.partition())),
        kind => format!("{kind:?}").split([' ', '(']).next().unwrap().to_owned(),
    }
}

/// ` t-0 t-1`.
pub(crate) fn list<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> String {
    let names: String = partitions.into_iter().map(|partition| format!(" {partition}")).collect();
    if names.is_empty() { " nothing".to_owned() } else { names }
}
