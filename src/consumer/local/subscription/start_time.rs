//! Since when something is subscribed to.
//!
//! `auto.offset.reset` says where a group begins to read what was there before it. A partition that came later has no such
//! records: whatever the policy says, the group reads it from its beginning, or the first ones would be lost with `latest`,
//! which looks for the end when the partition is assigned. Kafka's consumers lose them. With `none` the application decides.
//!
//! Time is the version of the broker's topics, and begins anew with each open. The group remembers who was first, so that
//! members which come later know it, too.

use crate::client::TopicPattern;
use crate::consumer::mode::Mode;
use crate::sync::Arc;
use crate::topic::Partition;

/// What a consumer has subscribed to, and since when its group has.
#[derive(Debug, Default)]
pub(super) struct Since {
    /// Names of topics, sorted, or the text of one pattern, each with the version of the broker's topics.
    wishes: Vec<(Arc<str>, u64)>,
    is_pattern: bool,
}

impl Since {
    /// That of a subscription which is made at `version`.
    pub(super) fn new(mode: &Mode, topics: &[Arc<str>], version: u64) -> Self {
        let pattern: Option<Arc<str>> = match mode {
            Mode::Pattern(pattern) => Some(pattern.as_str().into()),
            Mode::GroupPattern(pattern) => TopicPattern::new(pattern).ok().map(|pattern| pattern.as_str().into()),
            Mode::None | Mode::Topics | Mode::Assigned => None,
        };
        let is_pattern = pattern.is_some();
        let wishes = pattern.into_iter().chain(topics.iter().cloned()).map(|wish| (wish, version)).collect();
        Since { wishes, is_pattern }
    }

    /// To compare them with what the group knows.
    pub(super) fn wishes_mut(&mut self) -> &mut [(Arc<str>, u64)] {
        &mut self.wishes
    }

    /// Whether a partition came later.
    pub(super) fn is_before(&self, partition: &Partition) -> bool {
        let topic = partition.name().topic();
        let found = if self.is_pattern {
            self.wishes.first()
        } else {
            let found = self.wishes.binary_search_by(|(name, _)| (**name).cmp(topic));
            found.ok().and_then(|index| self.wishes.get(index))
        };
        found.is_some_and(|(_, version)| *version < partition.came_with())
    }
}
