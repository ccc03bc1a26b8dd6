//! Topics by a pattern for their names.

use regex::Regex;

/// A regular expression that stands for the topics whose whole name it matches.
#[derive(Clone, Debug)]
pub(crate) struct TopicPattern(Regex);

impl TopicPattern {
    /// # Errors
    ///
    /// What is wrong with the pattern, in one phrase.
    pub(crate) fn new(pattern: &str) -> Result<Self, String> {
        // By itself first: only what is complete keeps its meaning in the brackets.
        let whole = Regex::new(pattern).and_then(|_| Regex::new(&format!(r"\A(?:{pattern})\z")));
        whole.map(TopicPattern).map_err(|error| {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            reason.trim_start_matches("error: ").to_owned()
        })
    }

    /// Whether compiling a pattern takes more than a moment.
    #[cfg(feature = "server")]
    pub(crate) fn is_large(pattern: &str) -> bool {
        let compile = || regex::RegexBuilder::new(pattern).size_limit(512 << 10).build();
        4096 < pattern.len() || matches!(compile(), Err(regex::Error::CompiledTooBig(_)))
    }

    /// What tells it from others.
    pub(crate) fn as_str(&self) -> &str {
        self.0.as_str()
    }

    pub(crate) fn matches(&self, topic: &str) -> bool {
        self.0.is_match(topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_name_has_to_match() {
        for (pattern, matching, others) in [
            ("orders", &["orders"][..], &["orders2", "my-orders", "Orders"][..]),
            ("a|b", &["a", "b"], &["ab", "ax", "xb"]),
            ("orders-.*", &["orders-", "orders-eu"], &["orders"]),
            ("(?i)orders", &["Orders"], &["order"]),
            ("", &[""], &["a"]),
        ] {
            let pattern = TopicPattern::new(pattern).unwrap();
            assert!(matching.iter().all(|topic| pattern.matches(topic)), "{pattern:?}");
            assert!(!others.iter().any(|topic| pattern.matches(topic)), "{pattern:?}");
        }
    }

    #[test]
    fn what_is_no_pattern_is_refused_with_the_reason() {
        assert_eq!(TopicPattern::new("a(").unwrap_err(), "unclosed group");
        assert_eq!(TopicPattern::new("a)|(?:b").unwrap_err(), "unopened group");
    }
}
