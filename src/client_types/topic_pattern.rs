//! Regular expressions for pattern subscriptions.

use regex::Regex;

/// A regular expression that must match a whole topic name.
#[derive(Clone, Debug)]
pub(crate) struct TopicPattern(Regex);

impl TopicPattern {
    /// Compiles `pattern`.
    ///
    /// # Errors
    ///
    /// A short description of the syntax error.
    pub(crate) fn new(pattern: &str) -> Result<Self, String> {
        // First compile `pattern` on its own, to reject unbalanced parentheses. A pattern such as `a)|(?:b` would
        // become valid once it is wrapped in `\A(?:...)\z`.
        let whole = Regex::new(pattern).and_then(|_| Regex::new(&format!(r"\A(?:{pattern})\z")));
        whole.map(TopicPattern).map_err(|error| {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            reason.trim_start_matches("error: ").to_owned()
        })
    }

    /// Returns whether the pattern is large enough to be slow to compile.
    #[cfg(feature = "server")]
    pub(crate) fn is_slow_to_compile(pattern: &str) -> bool {
        let compile = || regex::RegexBuilder::new(pattern).size_limit(512 << 10).build();
        4096 < pattern.len() || matches!(compile(), Err(regex::Error::CompiledTooBig(_)))
    }

    /// Returns the source of the anchored expression, which identifies the pattern.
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
    fn pattern_must_match_whole_topic_name() {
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
    fn invalid_pattern_is_rejected_with_reason() {
        assert_eq!(TopicPattern::new("a(").unwrap_err(), "unclosed group");
        assert_eq!(TopicPattern::new("a)|(?:b").unwrap_err(), "unopened group");
    }
}
