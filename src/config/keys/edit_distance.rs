//! Typo detection, for suggesting a known name in place of an unknown one.

use crate::collections::SharedSort;

/// The number of characters of a name that are compared. No key is this long, so a longer name matches none.
const COMPARED_CHARS_MAX: usize = 200;

/// The typo tolerance: one edit is allowed per this many characters of the longer of the two compared names.
const CHARS_PER_ALLOWED_EDIT: usize = 4;

/// The maximum number of edits that still counts as a typo.
const TYPO_EDIT_DISTANCE_MAX: usize = 3;

/// Returns the edit distance from `typed` to `meant`, or `None` if it is too large for a typo. Only letters and digits
/// are compared, ignoring case. Anagrams have distance 0, so `groupId` and `id-group` both match `group.id`.
pub(crate) fn typo_distance(typed: &str, meant: &str) -> Option<usize> {
    let (typed, meant) = (lowercase_alphanumerics(typed), lowercase_alphanumerics(meant));
    if sorted(&typed) == sorted(&meant) {
        return Some(0);
    }
    let allowed = (typed.len().max(meant.len()) / CHARS_PER_ALLOWED_EDIT).clamp(1, TYPO_EDIT_DISTANCE_MAX);
    Some(edit_distance(&typed, &meant)).filter(|count| *count <= allowed)
}

fn lowercase_alphanumerics(name: &str) -> Vec<char> {
    name.chars().filter(|char| char.is_alphanumeric()).take(COMPARED_CHARS_MAX).flat_map(char::to_lowercase).collect()
}

fn sorted(letters: &[char]) -> Vec<char> {
    let mut sorted = letters.to_vec();
    sorted.shared_sort();
    sorted
}

/// Returns the Levenshtein distance: the number of characters to insert, remove or replace to turn `from` into `to`.
fn edit_distance(from: &[char], to: &[char]) -> usize {
    // `row[i]` is the distance between the first i characters of `from` and the prefix of `to` processed so far.
    let mut row: Vec<usize> = (0..=from.len()).collect();
    for (seen, letter) in to.iter().enumerate() {
        let mut left = seen + 1;
        let mut diagonal = seen;
        for (cell, own) in row.iter_mut().skip(1).zip(from) {
            let distance = (diagonal + usize::from(own != letter)).min(*cell + 1).min(left + 1);
            diagonal = std::mem::replace(cell, distance);
            left = distance;
        }
        if let Some(first) = row.first_mut() {
            *first = seen + 1;
        }
    }
    row.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edit_distance_matches_known_values() {
        for (from, to, count) in
            [("", "", 0), ("abc", "", 3), ("", "abc", 3), ("kitten", "sitting", 3), ("flaw", "lawn", 2), ("é", "e", 1)]
        {
            assert_eq!(
                edit_distance(&lowercase_alphanumerics(from), &lowercase_alphanumerics(to)),
                count,
                "{from} {to}"
            );
        }
    }

    #[test]
    fn similar_key_is_suggested_only_for_plausible_typos() {
        for same in ["group_id", "groupId", "group-id", "GROUP.ID", "id.group", "gruop.id"] {
            assert_eq!(typo_distance(same, "group.id"), Some(0), "{same}");
        }
        for (typed, meant, count) in [
            ("lingr.ms", "linger.ms", 1),
            ("linger", "linger.ms", 2),
            ("log.segment.bytes", "segment.bytes", 3),
            ("ack", "acks", 1),
        ] {
            assert_eq!(typo_distance(typed, meant), Some(count), "{typed}");
        }
        for (typed, meant) in [
            ("node.id", "group.id"),
            ("", "acks"),
            ("max.poll.timeout.ms", "max.poll.interval.ms"),
            ("group.share.session.timeout.ms", "group.max.session.timeout.ms"),
            ("schema.registry.url", "metric.reporters"),
        ] {
            assert_eq!(typo_distance(typed, meant), None, "{typed}");
        }
        assert_eq!(typo_distance(&"x".repeat(1 << 20), "acks"), None);
    }
}
