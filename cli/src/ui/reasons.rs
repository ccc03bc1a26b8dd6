//! Grouping and selecting dead letters by the reason for their failure.
//!
//! The reasons of one outage differ in ids. So a group has a *pattern*, in which `*` stands for a word with a digit.

use std::collections::{BTreeMap, BTreeSet};

use super::http::Request;
use super::urls::Url;

const ANY_ID: &str = "*";

/// A word that has no more values than this, such as a status code, divides a group instead of counting as an id.
const CODE_VALUES_MAX: usize = 5;

/// A pattern has only the first and the last words of a long reason, so that it fits into a URL. Longer words count as ids.
const FIRST_WORDS: usize = 20;
const LAST_WORDS: usize = 50;
const WORD_BYTES_MAX: usize = 32;

/// A word, which can be empty, and the character after it.
type Word<'a> = (&'a str, &'a str);

fn words(reason: &str) -> Vec<Word<'_>> {
    // Only ASCII forms words, so that a text without spaces is never taken for an id.
    let is_separator = |char: char| !char.is_ascii_alphanumeric() && !"*-_".contains(char);
    let mut words: Vec<_> = reason
        .split_inclusive(is_separator)
        .map(|part| part.split_at(part.strip_suffix(is_separator).unwrap_or(part).len()))
        .map(|(word, end)| (word, if end.contains(char::is_control) { " " } else { end })) // a form changes line breaks
        .collect();
    if FIRST_WORDS + LAST_WORDS + 1 < words.len() {
        words.splice(FIRST_WORDS..words.len() - LAST_WORDS, [("", "…")]);
    }
    words
}

fn may_be_id(word: &str) -> bool {
    word == ANY_ID || WORD_BYTES_MAX < word.len() || word.contains(|char: char| char.is_ascii_digit())
}

/// Returns the pattern of `words`, in which those that `is_code` selects by their index stay as they are.
fn pattern(words: &[Word<'_>], is_code: impl Fn(usize) -> bool) -> String {
    let masked = |index, word| if may_be_id(word) && !is_code(index) { ANY_ID } else { word };
    words.iter().enumerate().flat_map(|(index, (word, end))| [masked(index, word), end]).collect()
}

/// Returns the patterns of `reasons`, each with the number of its reasons, the largest group first.
pub(super) fn group<'a>(reasons: impl Iterator<Item = &'a str>) -> Vec<(String, u64)> {
    let mut by_shape = BTreeMap::<_, Vec<_>>::new();
    reasons.map(words).for_each(|words| by_shape.entry(pattern(&words, |_| false)).or_default().push(words));
    let mut counts = BTreeMap::new();
    for similar in by_shape.values() {
        let is_code = |index: usize| {
            let values: BTreeSet<_> = similar.iter().filter_map(|words| Some(words.get(index)?.0)).collect();
            let is_repeated = values.len() == 1 || 2 * values.len() <= similar.len();
            is_repeated
                && values.len() <= CODE_VALUES_MAX
                && values.iter().all(|word| *word != ANY_ID && word.len() <= WORD_BYTES_MAX)
        };
        let codes: BTreeSet<_> = (0..=FIRST_WORDS + LAST_WORDS).filter(|index| is_code(*index)).collect();
        for words in similar {
            *counts.entry(pattern(words, |index| codes.contains(&index))).or_default() += 1;
        }
    }
    let mut groups = Vec::from_iter(counts);
    groups.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    groups
}

/// The reasons that a page shows, or that an action applies to.
#[derive(Clone, Copy)]
pub(super) struct ReasonFilter<'a> {
    /// A text that the reason contains.
    pub(super) text: Option<&'a str>,
    /// The pattern of a group, after a `=` that keeps an empty one from counting as missing.
    group: Option<&'a str>,
}

impl<'a> ReasonFilter<'a> {
    pub(super) fn of(request: &'a Request) -> Self {
        ReasonFilter { text: request.field("reason"), group: request.field("group") }
    }

    pub(super) fn url_of_group(url: Url, pattern: &str) -> Url {
        url.with("group", format_args!("={pattern}"))
    }

    /// Returns the fields that a form or a URL needs to keep this filter.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&'static str, &'a str)> {
        [("reason", self.text), ("group", self.group)].into_iter().filter_map(|(name, value)| Some((name, value?)))
    }

    pub(super) fn pattern(&self) -> Option<&'a str> {
        self.group.map(|group| group.strip_prefix('=').unwrap_or(group))
    }

    pub(super) fn is_set(&self) -> bool {
        self.fields().next().is_some()
    }

    pub(super) fn matches(&self, reason: &str) -> bool {
        let has_pattern = |pattern: &str| {
            let (wanted, found) = (words(pattern), words(reason));
            let fits = |(wanted, found): (&Word<'_>, &Word<'_>)| {
                wanted.1 == found.1 && (wanted.0 == found.0 || wanted.0 == ANY_ID && may_be_id(found.0))
            };
            wanted.len() == found.len() && wanted.iter().zip(&found).all(fits)
        };
        self.text.is_none_or(|text| reason.contains(text)) && self.pattern().is_none_or(has_pattern)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_ignored_and_codes_divide_a_group() {
        let reasons: Vec<_> = (0..30)
            .map(|id| format!("POST /events/7c9e-{id}: status {}", if id % 3 == 0 { 410 } else { 503 }))
            .collect();
        let expected = [("POST /events/*: status 503".to_owned(), 20), ("POST /events/*: status 410".to_owned(), 10)];
        assert_eq!(group(reasons.iter().map(String::as_str)), expected);
    }

    #[test]
    fn pattern_selects_exactly_the_reasons_of_its_group() {
        let long = |id| format!("{} job {id}\n{}: refused", "a b ".repeat(300), "é".repeat(id));
        let mut reasons =
            Vec::from(["", "*", "timeout", "timeout after 5 s", "a * b", "a 1 b", "…"].map(str::to_owned));
        reasons.extend((1..40).map(long));
        for (pattern, count) in group(reasons.iter().map(String::as_str)) {
            let filter = ReasonFilter { text: None, group: Some(&format!("={pattern}")) };
            assert_eq!(reasons.iter().filter(|reason| filter.matches(reason)).count() as u64, count, "{pattern}");
            assert!(pattern.len() < 300);
        }
    }
}
