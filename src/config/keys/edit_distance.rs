//! Which name somebody may have meant who typed another one.

/// Letters of a name that are compared. No key has as many, and a longer name is like none.
const LETTERS_MAX: usize = 200;

/// Letters of which one may be wrong.
const LETTERS_PER_MISTAKE: usize = 4;

/// Most wrong letters. More are another word, not a mistake.
const MISTAKES_MAX: usize = 3;

/// How many letters of `typed` are wrong, if it is near enough to `meant` to be that, mistyped. Only letters and digits count, in
/// any case; the same ones in another order are none wrong: `groupId` and `id-group` are `group.id`.
pub(crate) fn mistakes(typed: &str, meant: &str) -> Option<usize> {
    let (typed, meant) = (letters(typed), letters(meant));
    if sorted(&typed) == sorted(&meant) {
        return Some(0);
    }
    let allowed = (typed.len().max(meant.len()) / LETTERS_PER_MISTAKE).clamp(1, MISTAKES_MAX);
    Some(edits(&typed, &meant)).filter(|count| *count <= allowed)
}

fn letters(name: &str) -> Vec<char> {
    name.chars().filter(|char| char.is_alphanumeric()).take(LETTERS_MAX).flat_map(char::to_lowercase).collect()
}

fn sorted(letters: &[char]) -> Vec<char> {
    let mut sorted = letters.to_vec();
    sorted.sort_unstable();
    sorted
}

/// Number of letters to insert, remove or replace to get from one word to the other (Levenshtein).
fn edits(from: &[char], to: &[char]) -> usize {
    // `row[i]` is the distance between the first i letters of `from` and the part of `to` that was seen.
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
    fn edits_are_counted() {
        for (from, to, count) in
            [("", "", 0), ("abc", "", 3), ("", "abc", 3), ("kitten", "sitting", 3), ("flaw", "lawn", 2), ("é", "e", 1)]
        {
            assert_eq!(edits(&letters(from), &letters(to)), count, "{from} {to}");
        }
    }

    #[test]
    fn only_what_can_be_a_mistake_of_typing_is_near() {
        for same in ["group_id", "groupId", "group-id", "GROUP.ID", "id.group", "gruop.id"] {
            assert_eq!(mistakes(same, "group.id"), Some(0), "{same}");
        }
        for (typed, meant, count) in [
            ("lingr.ms", "linger.ms", 1),
            ("linger", "linger.ms", 2),
            ("log.segment.bytes", "segment.bytes", 3),
            ("ack", "acks", 1),
        ] {
            assert_eq!(mistakes(typed, meant), Some(count), "{typed}");
        }
        for (typed, meant) in [
            ("node.id", "group.id"),
            ("", "acks"),
            ("max.poll.timeout.ms", "max.poll.interval.ms"),
            ("group.share.session.timeout.ms", "group.max.session.timeout.ms"),
            ("schema.registry.url", "metric.reporters"),
        ] {
            assert_eq!(mistakes(typed, meant), None, "{typed}");
        }
        assert_eq!(mistakes(&"x".repeat(1 << 20), "acks"), None);
    }
}
