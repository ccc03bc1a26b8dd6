//! Shortening of long strings in errors, so that a huge name passed by mistake does not end up in logs or responses.

use std::borrow::Cow;

use super::ErrorKind;
use crate::types::TopicPartition;

/// Length in bytes of the longest string that an error stores unchanged. Every valid topic name is shorter.
const UNSHORTENED_STRING_LEN_MAX: usize = 600;

/// Number of characters kept at each end of a shortened string. Together they exceed the maximum length of a topic
/// name, so a name that was too long is still too long after shortening.
const CHARS_KEPT_PER_END: usize = 150;

/// Returns `text` unchanged if it is short. Otherwise replaces its middle with a note of its total length.
pub(crate) fn shorten(text: &str) -> Cow<'_, str> {
    if text.len() <= UNSHORTENED_STRING_LEN_MAX {
        return Cow::Borrowed(text);
    }
    let end = |from: Option<(usize, char)>| from.map_or(0, |(at, _)| at);
    let (first, last) = text.split_at(end(text.char_indices().nth(CHARS_KEPT_PER_END)));
    let last = last.split_at(end(last.char_indices().nth_back(CHARS_KEPT_PER_END - 1))).1;
    Cow::Owned(format!("{first}... ({} bytes) ...{last}", text.len()))
}

/// Applies [`shorten`] to the topic name of `partition`, in place.
pub(super) fn shorten_topic_name(partition: &mut TopicPartition) {
    if let Cow::Owned(topic) = shorten(partition.topic()) {
        *partition = TopicPartition::new(topic, partition.partition());
    }
}

/// Applies [`shorten`] to the caller-supplied strings in `kind`.
pub(super) fn shorten_strings(kind: &mut ErrorKind) {
    for text in user_supplied_strings_mut(kind).into_iter().flatten() {
        if let Cow::Owned(shorter) = shorten(text) {
            *text = shorter;
        }
    }
    if let ErrorKind::NoOffsetForPartition { partitions } = kind {
        partitions.iter_mut().for_each(shorten_topic_name);
    }
}

fn user_supplied_strings_mut(kind: &mut ErrorKind) -> [Option<&mut String>; 2] {
    match kind {
        ErrorKind::InvalidConfig { key, value, .. } => [Some(key), Some(value)],
        ErrorKind::GroupSubscribedToTopic { group, topic } => [Some(group), Some(topic)],
        ErrorKind::InvalidTopic { topic, .. }
        | ErrorKind::TopicAlreadyExists { topic }
        | ErrorKind::UnknownTopicOrPartition { topic, .. } => [Some(topic), None],
        ErrorKind::UnknownMemberId { group }
        | ErrorKind::GroupIdNotFound { group }
        | ErrorKind::NonEmptyGroup { group }
        | ErrorKind::GroupMaxSizeReached { group, .. }
        | ErrorKind::CommitFailed { group }
        | ErrorKind::RebalanceInProgress { group }
        | ErrorKind::FencedInstanceId { group }
        | ErrorKind::UnreleasedInstanceId { group }
        | ErrorKind::UnsupportedAssignor { group }
        | ErrorKind::InconsistentGroupProtocol { group }
        | ErrorKind::InvalidSessionTimeout { group } => [Some(group), None],
        ErrorKind::IllegalArgument { reason }
        | ErrorKind::IllegalState { reason }
        | ErrorKind::CorruptMessage { reason }
        | ErrorKind::CorruptRecord { reason, .. }
        | ErrorKind::Serialization { reason }
        | ErrorKind::Storage { reason }
        | ErrorKind::Replica { reason, .. }
        | ErrorKind::Timeout { what: reason } => [Some(reason), None],
        _ => [None, None],
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;

    #[test]
    fn long_text_is_shortened_in_the_middle() {
        let whole = "é".repeat(300);
        assert_eq!(shorten(&whole), whole);
        let long = format!("first{}last", "é".repeat(1 << 19));
        let shown = shorten(&long);
        assert!(shown.starts_with("firsté") && shown.contains("é... (1048585 bytes) ...é") && shown.ends_with("élast"));
        assert_eq!(shown.chars().filter(|letter| *letter == 'é').count(), 2 * CHARS_KEPT_PER_END - 9);
    }

    #[test]
    fn errors_shorten_megabyte_long_names() {
        let long = || "n".repeat(1 << 20);
        let of_partition = TopicPartition::new(long(), 3);
        for error in [
            Error::new(ErrorKind::InvalidTopic { topic: long(), reason: "" }),
            Error::new(ErrorKind::InvalidConfig { key: long(), value: long(), expected: "" }),
            Error::new(ErrorKind::UnknownMemberId { group: long() }),
            Error::new(ErrorKind::NoOffsetForPartition { partitions: vec![of_partition.clone()] }),
            Error::illegal_state(long()),
            Error::new(ErrorKind::Closed).in_partition(&of_partition),
            Error::new(ErrorKind::Closed).at_file(std::path::Path::new(&long())),
        ] {
            assert!(format!("{error}{error:?}{:?}", error.kind()).len() < 3000, "{error}");
        }
    }
}
