//! The topics and groups that a queue consists of. Commands for topics and groups use this to say when they meet a queue.

use std::collections::HashSet;
use std::fmt;

use thalweg::ReadOnlyBroker;
use thalweg::admin::TopicDescription;
use thalweg::queue::Priority;

use crate::hint::hint;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The topic or the group with the queue's own name.
    Main,
    /// The topic of the jobs with a high or a low priority.
    Priority,
    /// The dead-letter topic, or the group that tracks which of its letters were handled.
    DeadLetters,
}

/// A topic or a group that belongs to a queue.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueuePart<'a> {
    name: &'a str,
    pub(crate) queue: &'a str,
    pub(crate) role: Role,
}

const HIGH_PRIORITY_PREFIX: &str = "__priority-high.";
const LOW_PRIORITY_PREFIX: &str = "__priority-low.";

const TOPIC_PREFIXES: [(&str, Role); 4] = [
    ("", Role::Main),
    (HIGH_PRIORITY_PREFIX, Role::Priority),
    (LOW_PRIORITY_PREFIX, Role::Priority),
    ("dlq.", Role::DeadLetters),
];

const GROUP_PREFIXES: [(&str, Role); 2] = [("", Role::Main), ("redrive.dlq.", Role::DeadLetters)];

impl<'a> QueuePart<'a> {
    pub(crate) fn of_topic(name: &'a str, is_queue: impl Fn(&str) -> bool) -> Option<Self> {
        QueuePart::find(name, &TOPIC_PREFIXES, is_queue)
    }

    pub(crate) fn of_group(name: &'a str, is_queue: impl Fn(&str) -> bool) -> Option<Self> {
        QueuePart::find(name, &GROUP_PREFIXES, is_queue)
    }

    pub(crate) fn of_stored_topic(reader: &ReadOnlyBroker, name: &'a str) -> Option<Self> {
        QueuePart::of_topic(name, |queue| is_stored_queue(reader, queue))
    }

    pub(crate) fn of_stored_group(reader: &ReadOnlyBroker, name: &'a str) -> Option<Self> {
        QueuePart::of_group(name, |queue| is_stored_queue(reader, queue))
    }

    fn find(name: &'a str, prefixes: &[(&str, Role)], is_queue: impl Fn(&str) -> bool) -> Option<Self> {
        prefixes.iter().find_map(|&(prefix, role)| {
            name.strip_prefix(prefix).filter(|queue| is_queue(queue)).map(|queue| QueuePart { name, queue, role })
        })
    }

    /// Says what this is, and which command shows its content.
    pub(crate) fn how_to_list(self) -> String {
        let action = if self.role == Role::DeadLetters { "dead-letters" } else { "jobs" };
        format!("{self}: {} lists its {}", hint(format_args!("queue {action} {}", self.queue)), self.content())
    }

    /// Names the commands that remove the content.
    pub(crate) fn how_to_remove(self) -> String {
        let action = if self.role == Role::DeadLetters { "discard" } else { "purge" };
        let [empty, delete] = [action, "delete"].map(|action| hint(format_args!("queue {action} {}", self.queue)));
        format!("{empty} removes the {}, and {delete} the whole queue", self.content())
    }

    fn content(self) -> &'static str {
        if self.role == Role::DeadLetters { "dead letters" } else { "jobs" }
    }
}

impl fmt::Display for QueuePart<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Role::Main => write!(f, "{} is a queue", self.name),
            Role::Priority | Role::DeadLetters => write!(f, "{} belongs to the queue {}", self.name, self.queue),
        }
    }
}

pub(crate) fn priority_of_topic(name: &str) -> Priority {
    match name {
        _ if name.starts_with(HIGH_PRIORITY_PREFIX) => Priority::High,
        _ if name.starts_with(LOW_PRIORITY_PREFIX) => Priority::Low,
        _ => Priority::Normal,
    }
}

/// Returns the value of a topic's setting.
pub(crate) fn topic_setting(topic: &TopicDescription, key: &str) -> Option<String> {
    topic.config().to_properties().into_iter().find(|(name, _)| *name == key).map(|(_, value)| value)
}

pub(crate) fn holds_jobs(topic: &TopicDescription) -> bool {
    topic_setting(topic, "retention.share.hold").is_some_and(|holds| holds == "true")
}

pub(crate) fn is_share_group(reader: &ReadOnlyBroker, name: &str) -> bool {
    reader.group(name).is_ok_and(|group| group.listing.protocol_type == "share")
}

/// Returns false if the topic or the group cannot be read, so that a note about queues never makes a command fail.
fn is_stored_queue(reader: &ReadOnlyBroker, name: &str) -> bool {
    reader.topic(name).is_ok_and(|topic| holds_jobs(&topic)) && is_share_group(reader, name)
}

/// Returns a function that tells whether a name is that of a queue. It reads the groups only once, for listings.
pub(crate) fn stored_queue_filter(reader: &ReadOnlyBroker) -> impl Fn(&str) -> bool {
    let groups = reader.groups().unwrap_or_default().into_iter().filter(|group| group.protocol_type == "share");
    let names = groups.map(|group| group.group).filter(|name| reader.topic(name).is_ok_and(|topic| holds_jobs(&topic)));
    let queues: HashSet<_> = names.collect();
    move |name| queues.contains(name)
}
