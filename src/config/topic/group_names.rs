//! The value of `retention.groups`.

use super::explicit::MAX_VALUE_BYTES;
use crate::collections::SortedSet;
use crate::config::keys::SettingValue;

/// The names of consumer groups, sorted and without duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupNames(Vec<String>);

impl GroupNames {
    pub(super) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        GroupNames(names.collect::<SortedSet<_>>().into_iter().map(str::to_owned).collect())
    }

    pub(super) fn as_slice(&self) -> &[String] {
        &self.0
    }

    /// Returns whether the names can be stored as one line, and parsed again.
    pub(super) fn is_valid(&self) -> bool {
        let is_name = |name: &String| {
            !name.is_empty()
                && name.trim() == name
                && !name.starts_with('[') // Kafka's tools put lists in brackets
                && !name.contains(|letter: char| letter == ',' || letter.is_control())
        };
        self.0.iter().all(is_name) && self.to_text().is_none_or(|text| text.len() <= MAX_VALUE_BYTES)
    }
}

/// An empty list is not written, so that older releases can open the topics that do not use the setting.
impl SettingValue for GroupNames {
    fn to_text(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.0.join(","))
    }

    fn from_text(text: &str) -> Option<Self> {
        Some(if text.is_empty() { GroupNames::default() } else { GroupNames::new(text.split(',').map(str::trim)) })
    }
}
