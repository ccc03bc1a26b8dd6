//! Kafka's configuration keys: one table for each configuration struct, and the functions that parse, format and check
//! it.
//!
//! A table row has the key's name, its range, and conversions between its field and text. Topics and brokers reject a
//! key that is neither in their table nor in [`other`], so that a typo cannot go unnoticed. Producers and consumers are
//! more lenient; see [`client`].
//!
//! Parsing tolerates what text editors produce: whitespace around keys and values, a byte order mark, and comment
//! lines.

pub(super) mod client;
pub(super) mod edit_distance;
pub(super) mod other;

use std::cmp::Reverse;
use std::time::Duration;

use self::client::CLIENT_NAME_LEN_MAX;
use self::edit_distance::typo_distance;
use self::other::IgnoredKeys;
use super::broker::config::StoreFullPolicy;
use super::consumer::group_protocol::GroupProtocol;
use super::consumer::isolation_level::IsolationLevel;
use super::producer::acks::Acks;
use super::share::modes::{AcknowledgementMode, AcquireMode, ShareOrder, ShareTopicOrder};
use super::topic::cleanup_policy::CleanupPolicy;
use super::topic::compression::TopicCompression;
use crate::config::topic::config::in_whole_millis;
use crate::error::{Error, ErrorKind, Result};
use crate::types::{Compression, Durability, OnCorruption, ReadMode, TimestampType, whole_millis};

/// One key of the configuration struct `C`.
pub(super) struct SettingKey<C: 'static> {
    /// The key's name, as in Kafka.
    pub(super) name: &'static str,
    /// The documentation of the setter, whose first sentence is the key's meaning in the manual.
    #[cfg(test)]
    pub(super) documentation: &'static str,
    /// A description of the accepted values. An error message prints it after the word "expected".
    pub(super) range: &'static str,
    /// The "did you mean" text that suggests this key. It is added to the error when a user gives an unknown key with a
    /// similar name.
    pub(super) typo_hint: &'static str,
    /// Formats the value as text. Returns `None` if the key is not set.
    pub(super) get: fn(&C) -> Option<String>,
    /// Parses and stores the value. Returns false, and changes nothing, if the text is not of the key's type.
    pub(super) set: fn(&mut C, &str) -> bool,
    /// Returns whether the value is in `range`.
    pub(super) accepts: fn(&C) -> bool,
}

/// Defines a configuration struct, its setters, its getters and its key table. There is one entry for each key, in the
/// order of `to_properties`:
///
/// ```text
/// /// `its.key.ms`: its meaning, which the manual shows. The default, the range and the details follow.
/// "its.key.ms" in "the range, as errors and the manual show it" if |field| condition;
/// field(argument): Type = default, getter;
/// ```
///
/// That setter has the field's name and type, and rounds a duration up to whole milliseconds. Any other setter is
/// written out:
///
/// ```text
/// field: Type = default, getter;
/// fn setter(argument: Type) = what the field becomes;
/// ```
///
/// A [`ValueRange`] can replace both the range and the condition: `"its.key.ms" in INT_MILLIS;`.
///
/// Omit the condition if every value of the type is valid. Omit the getter if the engine does not read the field
/// unchanged. A getter that borrows the field names the method and its result: `getter.as_deref() -> Option<&str>`.
macro_rules! settings {
    (
        $(#[$about:meta])*
        pub struct $config:ident in $table:ident {
            $(
                $(#[doc = $doc:literal])*
                $key:literal in $($shared:ident)? $($range:literal)? $(if $accepts:expr)?;
                $field:ident $(($plain_arg:ident))?: $type:ty = $default:expr
                    $(, $getter:ident $(.$view:ident() -> $viewed:ty)?)?;
                $(fn $setter:ident($arg:ident: $arg_type:ty) = $value:expr;)?
            )*
        }
        $(without keys { $($(#[$other_doc:meta])* $other:ident: $other_type:ty = $other_default:expr;)* })?
        $(and $row:expr;)?
    ) => {
        $(#[$about])*
        pub struct $config {
            $(pub(super) $field: $type,)*
            $($($(#[$other_doc])* pub(super) $other: $other_type,)*)?
        }

        /// The keys, in the order of `to_properties`.
        pub(in crate::config) const $table: &[SettingKey<$config>] = &[
            $(SettingKey {
                name: $key,
                #[cfg(test)]
                documentation: concat!($($doc),*),
                range: $($shared.text)? $($range)?,
                typo_hint: concat!("another key: the nearest is ", $key),
                get: |config| config.$field.to_text(),
                set: |config, text| SettingValue::from_text(text).map(|value| config.$field = value).is_some(),
                accepts: accepts!($field $(, $shared.contains)? $(, $accepts)?),
            },)*
            $($row)?
        ];

        impl $config {
            $(
                $crate::config::keys::setter!(
                    [$($doc)*] $table, $key, $field,
                    $($field($plain_arg: $type) = SettingValue::normalized($plain_arg))?
                    $($setter($arg: $arg_type) = $value)?
                );
            )*
            $($($crate::config::keys::getter!($table, $key, $getter, $field, $type $(, $view, $viewed)?);)?)*
        }

        impl Default for $config {
            fn default() -> Self {
                $config {
                    $($field: $default,)*
                    $($($other: $other_default,)*)?
                }
            }
        }
    };
}
pub(super) use settings;

/// Defines the setter of one key.
macro_rules! setter {
    ([$($doc:literal)*] $table:ident, $key:literal, $field:ident, $name:ident($arg:ident: $type:ty) = $value:expr) => {
        $(#[doc = $doc])*
        pub fn $name(mut self, $arg: $type) -> Self {
            self.$field = $value;
            $crate::config::keys::mark_explicit!($table, self, $key);
            self
        }
    };
}
pub(super) use setter;

/// Defines a getter. Only those of topics are public, because programs get no other settings back from the broker.
macro_rules! getter {
    ($table:ident, $key:literal, $getter:ident, $field:ident, $type:ty, $view:ident, $viewed:ty) => {
        pub(crate) fn $getter(&self) -> $viewed {
            self.$field.$view()
        }
    };
    (TOPIC_KEYS, $key:literal, $getter:ident, $field:ident, $type:ty) => {
        #[doc = concat!("Returns [`", $key, "`](TopicConfig::", stringify!($field), ").")]
        pub fn $getter(&self) -> $type {
            self.$field
        }
    };
    ($table:ident, $key:literal, $getter:ident, $field:ident, $type:ty) => {
        pub(crate) fn $getter(&self) -> $type {
            self.$field
        }
    };
}
pub(super) use getter;

/// Records that a setter was called. Only topics remember that.
macro_rules! mark_explicit {
    (TOPIC_KEYS, $config:ident, $key:literal) => {
        $config.explicit.mark($key)
    };
    ($table:ident, $config:ident, $key:literal) => {};
}
pub(super) use mark_explicit;

/// Expands to a function that checks whether a configuration field is in range. If no condition is given, the function
/// accepts every value.
macro_rules! accepts {
    ($field:ident) => {
        |_| true
    };
    ($field:ident, $accepts:expr) => {
        |config| satisfies(&config.$field, $accepts)
    };
}
pub(super) use accepts;

/// Applies `rule` to `value`. Passing the closure through this function lets the compiler infer its argument type.
pub(super) fn satisfies<T>(value: &T, rule: impl Fn(&T) -> bool) -> bool {
    rule(value)
}

/// The upper bound of Kafka's sizes, which are of type `i32`.
pub(super) const I32_MAX: u64 = i32::MAX as u64;

/// A range of values that several keys share.
pub(super) struct ValueRange<T> {
    /// The range, as errors and the manual show it.
    pub(super) text: &'static str,
    pub(super) contains: fn(&T) -> bool,
}

// `INT` and `LONG` are Kafka's types. Parsing and the setters already limit every duration to a `long`.
pub(super) const BOOLEAN: ValueRange<bool> = ValueRange { text: "true or false", contains: |_| true };
pub(super) const COUNT: ValueRange<usize> = ValueRange { text: "1 to 2147483647", contains: is_count };
pub(super) const INT_BYTES: ValueRange<usize> =
    ValueRange { text: "0 to 2147483647 bytes", contains: |bytes| *bytes <= I32_MAX as usize };
pub(super) const INT_MILLIS: ValueRange<Duration> =
    ValueRange { text: "0 to 2147483647 milliseconds", contains: is_int_millis };
pub(super) const OPTIONAL_INT_MILLIS: ValueRange<Option<Duration>> =
    ValueRange { text: INT_MILLIS.text, contains: |time| time.as_ref().is_none_or(is_int_millis) };
pub(super) const POSITIVE_INT_MILLIS: ValueRange<Duration> =
    ValueRange { text: "1 to 2147483647 milliseconds", contains: |time| !time.is_zero() && is_int_millis(time) };
pub(super) const LONG_MILLIS: ValueRange<Duration> =
    ValueRange { text: "0 to 9223372036854775807 milliseconds", contains: |_| true };
pub(super) const POSITIVE_LONG_MILLIS: ValueRange<Duration> =
    ValueRange { text: "1 to 9223372036854775807 milliseconds", contains: |time| !time.is_zero() };
pub(super) const CLIENT_NAME: ValueRange<String> =
    ValueRange { text: "at most 32700 bytes", contains: |name| name.len() <= CLIENT_NAME_LEN_MAX };

/// Returns whether `count` is from 1 to `i32::MAX`.
pub(super) fn is_count(count: &usize) -> bool {
    (1..=I32_MAX as usize).contains(count)
}

/// Returns whether `time` fits into Kafka's `i32` of milliseconds.
pub(super) fn is_int_millis(time: &Duration) -> bool {
    *time <= Duration::from_millis(I32_MAX)
}

/// Applies the `properties` of a topic or a broker to `config`. Ranges are checked later, by [`check_value_ranges`].
pub(super) fn apply_properties<'a, C>(
    table: &'static [SettingKey<C>],
    others: &'static IgnoredKeys,
    config: &mut C,
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<()> {
    for (name, text) in normalize_properties(properties) {
        if apply_property(table, config, name, text)? {
            continue;
        }
        let Some(key) = others.find(name) else {
            let near = find_by_most_similar_key(table.iter().map(|key| (key.name, key.typo_hint)), name);
            return Err(invalid_config_error(name, text, near.unwrap_or_else(|| (others.unknown_key_hint)(name))));
        };
        if !(key.accepts)(text) {
            return Err(invalid_config_error(name, text, key.expected));
        }
        tracing::info!(key = name, "{name} has no effect: {}", key.reason);
    }
    Ok(())
}

/// Trims whitespace and byte order marks from the properties, and drops comment lines.
pub(super) fn normalize_properties<'a>(
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let is_padding = |letter: char| letter.is_whitespace() || letter == '\u{feff}';
    let trimmed = properties.into_iter().map(move |(name, text)| (name.trim_matches(is_padding), text.trim()));
    trimmed.filter(|(name, _)| !name.starts_with(['#', '!']))
}

/// Applies one property to `config`. Returns false if the table has no such key.
pub(super) fn apply_property<C>(
    table: &'static [SettingKey<C>],
    config: &mut C,
    name: &str,
    text: &str,
) -> Result<bool> {
    let Some(key) = table.iter().find(|key| key.name == name) else { return Ok(false) };
    if (key.set)(config, text) { Ok(true) } else { Err(invalid_config_error(name, text, key.range)) }
}

/// Returns all keys that are set, with their values, in table order.
pub(super) fn to_properties<C>(table: &'static [SettingKey<C>], config: &C) -> Vec<(&'static str, String)> {
    table.iter().filter_map(|key| Some((key.name, (key.get)(config)?))).collect()
}

/// Fails on the first value, in table order, that is out of range.
pub(super) fn check_value_ranges<C>(table: &'static [SettingKey<C>], config: &C) -> Result<()> {
    match table.iter().find(|key| !(key.accepts)(config)) {
        None => Ok(()),
        Some(key) => Err(invalid_config_error(key.name, &(key.get)(config).unwrap_or_default(), key.range)),
    }
}

/// Finds the entry of `keys` whose key is most similar to the mistyped `name`, and returns the entry's value. Among
/// equally similar keys, the one that shares the longest prefix with `name` wins.
pub(super) fn find_by_most_similar_key<T>(keys: impl Iterator<Item = (&'static str, T)>, name: &str) -> Option<T> {
    let near = keys.filter_map(|(key, value)| Some((dissimilarity(key, name)?, value)));
    near.min_by_key(|(distance, _)| *distance).map(|(_, value)| value)
}

fn dissimilarity(key: &str, name: &str) -> Option<(usize, Reverse<usize>)> {
    let common_prefix_len = key.bytes().zip(name.bytes()).take_while(|(own, other)| own == other).count();
    let distance = typo_distance(name, key).or_else(|| differs_in_one_word(name, key).then_some(usize::MAX))?;
    Some((distance, Reverse(common_prefix_len)))
}

/// Returns whether two keys of at least four words differ in one, as `max.poll.timeout.ms` and `max.poll.interval.ms` do.
fn differs_in_one_word(name: &str, key: &str) -> bool {
    let count = key.split('.').count();
    let differing = name.split('.').zip(key.split('.')).filter(|(typed, meant)| typed != meant).count();
    4 <= count && name.split('.').count() == count && differing == 1
}

#[cold]
pub(crate) fn invalid_config_error(key: &str, value: &str, expected: &'static str) -> Error {
    Error::new(ErrorKind::InvalidConfig { key: key.to_owned(), value: value.to_owned(), expected })
}

/// A setting's value that can be converted to and from Kafka's text format.
pub(super) trait SettingValue: Sized {
    /// Formats the value. Returns `None` if it is not set.
    fn to_text(&self) -> Option<String>;
    /// Parses a value. Returns `None` if the text is not valid for the type.
    fn from_text(text: &str) -> Option<Self>;

    /// Returns the value that a setter stores for this argument.
    fn normalized(self) -> Self {
        self
    }
}

/// Implements [`SettingValue`] with the type's `Display` and `FromStr`.
macro_rules! plain {
    ($($type:ty),+) => {$(
        impl SettingValue for $type {
            fn to_text(&self) -> Option<String> {
                Some(self.to_string())
            }

            fn from_text(text: &str) -> Option<Self> {
                text.parse().ok()
            }
        }
    )+};
}

plain!(i32, u32, u64, usize, String);

/// Parsing ignores case, like Kafka's `ConfigDef.parseType`.
impl SettingValue for bool {
    fn to_text(&self) -> Option<String> {
        Some(self.to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        text.to_ascii_lowercase().parse().ok()
    }
}

/// An optional value. `None` means that the key is not set.
impl<T: SettingValue> SettingValue for Option<T> {
    fn to_text(&self) -> Option<String> {
        self.as_ref().and_then(SettingValue::to_text)
    }

    fn from_text(text: &str) -> Option<Self> {
        T::from_text(text).map(Some)
    }
}

impl SettingValue for Duration {
    fn to_text(&self) -> Option<String> {
        Some(whole_millis(*self).to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        let millis: i64 = text.parse().ok()?;
        u64::try_from(millis).ok().map(Duration::from_millis)
    }

    fn normalized(self) -> Self {
        in_whole_millis(self)
    }
}

/// An optional limit. As in Kafka, the text for "no limit" is -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit<T>(pub(super) Option<T>);

impl<T: SettingValue> SettingValue for Limit<T> {
    fn to_text(&self) -> Option<String> {
        self.0.as_ref().map_or(Some("-1".to_owned()), SettingValue::to_text)
    }

    fn from_text(text: &str) -> Option<Self> {
        if text == "-1" { Some(Limit(None)) } else { T::from_text(text).map(|limit| Limit(Some(limit))) }
    }
}

/// A ratio from 0 to 1. Setters accept any `f64`, so ratios are compared bitwise: a configuration that holds NaN must
/// still equal itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ratio(pub(super) f64);

impl PartialEq for Ratio {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Ratio {}

impl SettingValue for Ratio {
    fn to_text(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(Ratio)
    }
}

/// A rate in bytes per second, or no limit, which is written as -1. Kafka's floating-point values are also parsed,
/// including its `Double.MAX_VALUE` for no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRate(pub(super) Option<u64>);

impl SettingValue for ByteRate {
    fn to_text(&self) -> Option<String> {
        Limit(self.0).to_text()
    }

    fn from_text(text: &str) -> Option<Self> {
        if let Some(whole) = Limit::from_text(text) {
            return Some(ByteRate(whole.0));
        }
        let rate: f64 = text.parse().ok().filter(|rate| 0.0 <= *rate)?;
        Some(ByteRate((rate < i64::MAX as f64).then_some(rate.ceil() as u64)))
    }
}

/// Implements [`SettingValue`] for enums that have `name` and `from_name`.
macro_rules! named {
    ($($type:ty),+) => {$(
        impl SettingValue for $type {
            fn to_text(&self) -> Option<String> {
                Some(self.name().to_owned())
            }

            fn from_text(text: &str) -> Option<Self> {
                <$type>::from_name(text)
            }
        }
    )+};
}

named!(
    AcknowledgementMode,
    Acks,
    AcquireMode,
    CleanupPolicy,
    Compression,
    Durability,
    GroupProtocol,
    IsolationLevel,
    OnCorruption,
    ReadMode,
    ShareOrder,
    ShareTopicOrder,
    StoreFullPolicy,
    TimestampType,
    TopicCompression
);
