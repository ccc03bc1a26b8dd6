//! The record of which settings a topic was given explicitly.
//!
//! Tools such as MirrorMaker 2 and Terraform copy or compare only these settings, so one that equals the default, or has no
//! effect here, must be remembered too.

use std::fmt::{self, Write};

use super::settings::{TOPIC_KEYS, TopicConfig};
use crate::collections::SortedMap;
use crate::config::keys::other::IGNORED_TOPIC_KEYS;
use crate::config::keys::{self, SettingKey, invalid_config_error};
use crate::error::Result;

/// The longest value that every version of `DescribeConfigs` can return.
pub(super) const MAX_VALUE_BYTES: usize = i16::MAX as usize;

/// The key under which [`TopicConfig::to_stored_properties`] lists the explicit settings. Parsers of properties take it for a
/// comment.
const EXPLICIT_KEY: &str = "#explicit";

/// The keys that were given explicitly. A key without effect has no field in [`TopicConfig`], so its value is kept here.
#[derive(Clone, Default)]
pub(super) struct ExplicitSettings(SortedMap<&'static str, Option<String>>);

/// Configurations that behave alike are equal, however their values were given.
impl PartialEq for ExplicitSettings {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ExplicitSettings {}

/// Shows no content, so that equal configurations also print alike.
impl fmt::Debug for ExplicitSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExplicitSettings").finish_non_exhaustive()
    }
}

impl ExplicitSettings {
    pub(super) fn mark(&mut self, key: &'static str) {
        self.0.insert(key, None);
    }

    /// Records a setting. An unknown key is skipped, because it comes from a newer release.
    fn insert(&mut self, name: &str, value: &str) {
        if let Some(key) = TOPIC_KEYS.iter().find(|key| key.name == name) {
            self.mark(key.name);
        } else if let Some(key) = IGNORED_TOPIC_KEYS.find(name) {
            self.0.insert(key.name, Some(value.to_owned()));
        }
    }
}

impl TopicConfig {
    /// Returns the total length of the values of the explicit settings.
    pub(crate) fn explicit_value_bytes(&self) -> usize {
        self.explicit_properties().iter().map(|(_, value)| value.len()).sum()
    }

    /// Returns the settings that were given with a setter or as properties, sorted by key. They include values that equal
    /// the default, and Kafka's keys that have no effect here. A topic stores them, and the server reports them as set for
    /// that topic. They do not affect `==`.
    ///
    /// ```
    /// let config = thalweg::TopicConfig::from_properties([("retention.bytes", "-1")])?;
    /// assert_eq!(config.explicit_properties(), [("retention.bytes", "-1".to_owned())]);
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    pub fn explicit_properties(&self) -> Vec<(&'static str, String)> {
        let field = |name: &str| TOPIC_KEYS.iter().find(|key| key.name == name).and_then(|key| (key.get)(self));
        self.explicit
            .0
            .iter()
            .filter_map(|(name, value)| Some((*name, value.clone().or_else(|| field(name))?)))
            .collect()
    }

    /// Changes the settings in `properties`, and keeps the others.
    ///
    /// ```
    /// use thalweg::TopicConfig;
    ///
    /// let config = TopicConfig::new().preallocate(true).with_properties([("retention.ms", "-1")])?;
    /// assert_eq!(config, TopicConfig::new().preallocate(true).retention(None));
    /// # Ok::<(), thalweg::Error>(())
    /// ```
    ///
    /// # Errors
    ///
    /// As for [`from_properties`](TopicConfig::from_properties).
    pub fn with_properties<'a>(self, properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        self.with_properties_allowing(properties, |_, _| false)
    }

    /// Like [`with_properties`](TopicConfig::with_properties), but only records the settings that `is_allowed` selects,
    /// which would otherwise be rejected.
    pub(crate) fn with_properties_allowing<'a>(
        mut self,
        properties: impl IntoIterator<Item = (&'a str, &'a str)>,
        is_allowed: impl Fn(&str, &str) -> bool,
    ) -> Result<Self> {
        for (name, value) in keys::normalize_properties(properties) {
            if MAX_VALUE_BYTES < value.len() {
                return Err(invalid_config_error(name, "that long", "a value of at most 32767 bytes"));
            }
            if !is_allowed(name, value) {
                keys::apply_properties(TOPIC_KEYS, &IGNORED_TOPIC_KEYS, &mut self, [(name, value)])?;
            }
            self.explicit.insert(name, value);
        }
        self.check()?;
        Ok(self)
    }

    /// Returns the setting `key` to its default, so that it is no longer explicit. An unknown key changes nothing.
    ///
    /// ```
    /// let config = thalweg::TopicConfig::new().preallocate(true).without_property("preallocate");
    /// assert!(config == thalweg::TopicConfig::new() && config.explicit_properties().is_empty());
    /// ```
    pub fn without_property(self, key: &str) -> Self {
        self.inheriting(key, &TopicConfig::new())
    }

    /// Gives the setting `name` the value that it has in `defaults`, as one that is not explicit.
    pub(crate) fn inheriting(mut self, name: &str, defaults: &TopicConfig) -> Self {
        self.explicit.0.remove(name);
        if let Some(key) = TOPIC_KEYS.iter().find(|key| key.name == name) {
            match (key.get)(defaults) {
                Some(value) => _ = (key.set)(&mut self, &value),
                None if name == "internal.segment.bytes" => self.internal_segment_bytes = None,
                None => _ = (key.set)(&mut self, ""), // an empty list
            }
        }
        self
    }

    /// Returns whether the setting `name` is explicit, or differs from its default.
    pub(crate) fn is_given(&self, name: &str) -> bool {
        let differs = |key: &SettingKey<Self>| key.name == name && (key.get)(self) != (key.get)(&TopicConfig::new());
        self.explicit.0.contains_key(name) || TOPIC_KEYS.iter().any(differs)
    }

    /// Returns whether any setting is [given](TopicConfig::is_given).
    pub(crate) fn has_given_settings(&self) -> bool {
        !self.explicit.0.is_empty() || *self != TopicConfig::new()
    }

    /// Takes over the settings that are [given](TopicConfig::is_given) in `other`.
    pub(crate) fn overridden_by(mut self, other: &TopicConfig) -> Self {
        for key in TOPIC_KEYS.iter().filter(|key| other.is_given(key.name)) {
            self = self.inheriting(key.name, other);
            self.explicit.mark(key.name);
        }
        self.explicit.0.extend(other.explicit.0.clone());
        self
    }

    /// Returns each key whose value differs in `other`, with this value and that one.
    pub(crate) fn differences(&self, other: &TopicConfig) -> Vec<(&'static str, String, String)> {
        let text = |key: &SettingKey<Self>, config| (key.get)(config).unwrap_or_default();
        let values = TOPIC_KEYS.iter().map(|key| (key.name, text(key, self), text(key, other)));
        values.filter(|(_, own, other)| own != other).collect()
    }

    /// Returns the same values, of which none is explicit.
    pub(crate) fn into_defaults(self) -> Self {
        TopicConfig { explicit: ExplicitSettings::default(), ..self }
    }

    /// Lists the explicit settings, separated by spaces: `key`, or `key:value` for a key without effect. Values are
    /// percent-encoded, so the text has no `=` and no line break.
    pub(crate) fn explicit_list(&self) -> String {
        let item = |(key, value): (&&str, &Option<String>)| match value {
            Some(value) => format!("{key}:{}", percent_encode(value)),
            None => (*key).to_owned(),
        };
        self.explicit.0.iter().map(item).collect::<Vec<_>>().join(" ")
    }

    /// Replaces the explicit settings with those in `list`, which [`explicit_list`](TopicConfig::explicit_list) wrote.
    pub(crate) fn with_explicit_list(self, list: &str) -> Self {
        let mut config = self.into_defaults();
        for item in list.split_whitespace() {
            let (name, value) = item.split_once(':').unwrap_or((item, ""));
            config.explicit.insert(name, &percent_decode(value));
        }
        config
    }

    /// Returns [`to_properties`](TopicConfig::to_properties) and the list of explicit settings, for another process.
    pub(crate) fn to_stored_properties(&self) -> Vec<(&'static str, String)> {
        self.to_properties().into_iter().chain([(EXPLICIT_KEY, self.explicit_list())]).collect()
    }

    /// Parses the output of [`to_stored_properties`](TopicConfig::to_stored_properties).
    pub(crate) fn from_stored_properties<'a>(properties: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        let (lists, settings): (Vec<_>, Vec<_>) = properties.into_iter().partition(|(key, _)| *key == EXPLICIT_KEY);
        Ok(TopicConfig::from_properties(settings)?.with_explicit_list(lists.last().map_or("", |(_, list)| list)))
    }

    /// Returns whether [`to_stored_properties`](TopicConfig::to_stored_properties) can return `key`.
    pub(crate) fn is_stored_key(key: &str) -> bool {
        key == EXPLICIT_KEY || TOPIC_KEYS.iter().any(|known| known.name == key)
    }
}

fn percent_encode(value: &str) -> String {
    let mut encoded = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_graphic() && !b"%=".contains(&byte) {
            encoded.push(byte.into());
        } else {
            _ = write!(encoded, "%{byte:02x}");
        }
    }
    encoded
}

fn percent_decode(encoded: &str) -> String {
    let mut parts = encoded.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(digits, 16).into_iter().chain(rest.bytes()));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
