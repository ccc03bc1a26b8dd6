//! Kafka's configuration keys: one table per configuration struct, and the walks over it.
//!
//! A row knows the key's spelling, its range and how its field is read and written as text; the walks are the same for
//! every struct. Topics and brokers refuse a key that neither it nor `other_keys.rs` has: a misspelled one must not be
//! without effect. What clients do is in `client_keys.rs`.
//!
//! Files are read as people and their editors save them: blanks around keys and values do not count, nor does a mark of
//! the byte order, and a line that was a comment sets nothing.

pub(super) mod client;
pub(super) mod edit_distance;
pub(super) mod other;

use std::cmp::Reverse;
use std::time::Duration;

use self::edit_distance::mistakes;
use self::other::OtherKeys;
use super::broker::config::StoreFullPolicy;
use super::consumer::group_protocol::GroupProtocol;
use super::consumer::isolation_level::IsolationLevel;
use super::producer::acks::Acks;
use super::share::modes::{AcknowledgementMode, AcquireMode, ShareOrder, ShareTopicOrder};
use super::topic::cleanup_policy::CleanupPolicy;
use super::topic::compression::TopicCompression;
use crate::error::{Error, ErrorKind, Result};
use crate::types::{Compression, Durability, OnCorruption, ReadMode, TimestampType};

/// One key of the configuration struct `C`.
pub(super) struct Key<C: 'static> {
    /// Kafka's spelling.
    pub(super) name: &'static str,
    /// The accepted values, as an error shows them after "expected".
    pub(super) range: &'static str,
    /// What an error expects instead of an unknown key that can be this one, mistyped.
    pub(super) instead: &'static str,
    /// The value as text; `None` for a key that is not set.
    pub(super) get: fn(&C) -> Option<String>,
    /// Takes the value from text; false, without effect, if the text is not of the key's type.
    pub(super) set: fn(&mut C, &str) -> bool,
    /// Whether the value is in `range`.
    pub(super) accepts: fn(&C) -> bool,
}

/// Makes a configuration struct out of one entry for each key, in the order in which they are written:
///
/// ```text
/// /// What the setter does.
/// "its.key.ms" in "the range, as errors and the manual show it" if |field| condition;
/// field: Type = default;
/// fn setter(argument: Type) = what the field becomes, getter;
/// ```
///
/// The condition is left out where every value of the type is in range, and the getter where the engine does not read the field as
/// it is.
macro_rules! settings {
    (
        $(#[$about:meta])*
        pub struct $config:ident in $table:ident {
            $(
                $(#[$doc:meta])*
                $key:literal in $range:literal $(if $accepts:expr)?;
                $field:ident: $type:ty = $default:expr;
                fn $setter:ident($arg:ident: $arg_type:ty) = $value:expr $(, $getter:ident)?;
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

        /// The keys, in the order in which they are written.
        pub(in crate::config) const $table: &[Key<$config>] = &[
            $(Key {
                name: $key,
                range: $range,
                instead: concat!("another key: the nearest is ", $key),
                get: |config| config.$field.to_text(),
                set: |config, text| Value::from_text(text).map(|value| config.$field = value).is_some(),
                accepts: accepts!($field $(, $accepts)?),
            },)*
            $($row)?
        ];

        /// Setters.
        impl $config {
            $(
                $(#[$doc])*
                pub fn $setter(mut self, $arg: $arg_type) -> Self {
                    self.$field = $value;
                    self
                }
            )*
        }

        impl $config {
            pub(super) fn defaults() -> Self {
                $config {
                    $($field: $default,)*
                    $($($other: $other_default,)*)?
                }
            }

            $($(
                pub(crate) fn $getter(&self) -> $type {
                    self.$field
                }
            )?)*
        }
    };
}
pub(super) use settings;

/// The condition on a field; none where every value of its type is in range.
macro_rules! accepts {
    ($field:ident) => {
        |_| true
    };
    ($field:ident, $accepts:expr) => {
        |config| holds(&config.$field, $accepts)
    };
}
pub(super) use accepts;

/// Whether `value` is in the range that `rule` knows.
pub(super) fn holds<T>(value: &T, rule: impl Fn(&T) -> bool) -> bool {
    rule(value)
}

/// Kafka's sizes are of type `i32`.
pub(super) const I32_MAX: u64 = i32::MAX as u64;

/// The range of a number of things.
pub(super) fn is_count(count: &usize) -> bool {
    (1..=I32_MAX as usize).contains(count)
}

/// The range of times that Kafka keeps in an `i32`.
pub(super) fn is_int_millis(time: &Duration) -> bool {
    *time <= Duration::from_millis(I32_MAX)
}

/// As [`is_int_millis`], without zero.
pub(super) fn is_some_millis(time: &Duration) -> bool {
    !time.is_zero() && is_int_millis(time)
}

/// Sets what `properties` name, for a topic or a broker. Ranges are left to [`check`].
pub(super) fn read<'a, C>(
    (table, others): (&'static [Key<C>], &'static OtherKeys),
    config: &mut C,
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<()> {
    for (name, text) in as_typed(properties) {
        if read_one(table, config, name, text)? {
            continue;
        }
        let Some(key) = others.find(name) else {
            let near = nearest(table.iter().map(|key| (key.name, key.instead)), name);
            return Err(invalid(name, text, near.unwrap_or_else(|| (others.unknown)(name))));
        };
        if !(key.accepts)(text) {
            return Err(invalid(name, text, key.expected));
        }
        tracing::info!(key = name, "{name} has no effect: {}", key.reason);
    }
    Ok(())
}

/// The properties without what editors and people leave around them.
pub(super) fn as_typed<'a>(
    properties: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let is_around = |letter: char| letter.is_whitespace() || letter == '\u{feff}';
    let trimmed = properties.into_iter().map(move |(name, text)| (name.trim_matches(is_around), text.trim()));
    trimmed.filter(|(name, _)| !name.starts_with(['#', '!']))
}

/// Sets what one property names; false if the table has no such key.
pub(super) fn read_one<C>(table: &'static [Key<C>], config: &mut C, name: &str, text: &str) -> Result<bool> {
    let Some(key) = table.iter().find(|key| key.name == name) else { return Ok(false) };
    if (key.set)(config, text) { Ok(true) } else { Err(invalid(name, text, key.range)) }
}

/// All keys that are set, with their values, in table order.
pub(super) fn write<C>(table: &'static [Key<C>], config: &C) -> Vec<(&'static str, String)> {
    table.iter().filter_map(|key| Some((key.name, (key.get)(config)?))).collect()
}

/// Refuses the first value, in table order, that is out of its range.
pub(super) fn check<C>(table: &'static [Key<C>], config: &C) -> Result<()> {
    match table.iter().find(|key| !(key.accepts)(config)) {
        None => Ok(()),
        Some(key) => Err(invalid(key.name, &(key.get)(config).unwrap_or_default(), key.range)),
    }
}

/// What belongs to the key that the unknown one can be, mistyped: of several, the one that begins more like it.
pub(super) fn nearest<T>(keys: impl Iterator<Item = (&'static str, T)>, name: &str) -> Option<T> {
    let same_bytes = |key: &str| key.bytes().zip(name.bytes()).take_while(|(own, other)| own == other).count();
    let near = keys.filter_map(|(key, value)| Some(((mistakes(name, key)?, Reverse(same_bytes(key))), value)));
    near.min_by_key(|(distance, _)| *distance).map(|(_, value)| value)
}

#[cold]
pub(super) fn invalid(key: &str, value: &str, expected: &'static str) -> Error {
    Error::new(ErrorKind::InvalidConfig { key: key.to_owned(), value: value.to_owned(), expected })
}

/// Milliseconds of `time`, as Kafka counts it: at most `i64::MAX`.
pub(super) fn whole_millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

/// A value in Kafka's spelling.
pub(super) trait Value: Sized {
    /// `None` for a value that is not set.
    fn to_text(&self) -> Option<String>;
    /// `None` for text that is no value of the type.
    fn from_text(text: &str) -> Option<Self>;
}

/// Types whose text is that of the standard library.
macro_rules! plain {
    ($($type:ty),+) => {$(
        impl Value for $type {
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

/// In any case, as Kafka reads it (`ConfigDef.parseType`).
impl Value for bool {
    fn to_text(&self) -> Option<String> {
        Some(self.to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        text.to_ascii_lowercase().parse().ok()
    }
}

/// A value that may not be set.
impl<T: Value> Value for Option<T> {
    fn to_text(&self) -> Option<String> {
        self.as_ref().and_then(Value::to_text)
    }

    fn from_text(text: &str) -> Option<Self> {
        T::from_text(text).map(Some)
    }
}

impl Value for Duration {
    fn to_text(&self) -> Option<String> {
        Some(whole_millis(*self).to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        let millis: i64 = text.parse().ok()?;
        u64::try_from(millis).ok().map(Duration::from_millis)
    }
}

/// A limit that may not be there, which Kafka writes as -1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit<T>(pub(super) Option<T>);

impl<T: Value> Value for Limit<T> {
    fn to_text(&self) -> Option<String> {
        self.0.as_ref().map_or(Some("-1".to_owned()), Value::to_text)
    }

    fn from_text(text: &str) -> Option<Self> {
        if text == "-1" { Some(Limit(None)) } else { T::from_text(text).map(|limit| Limit(Some(limit))) }
    }
}

/// A number from 0 to 1. Setters take any, so two are compared by their bits: also what is no number equals itself, and
/// with it the configuration that holds it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ratio(pub(super) f64);

impl PartialEq for Ratio {
    fn eq(&self, other: &Self) -> bool {
        self.0.to_bits() == other.0.to_bits()
    }
}

impl Eq for Ratio {}

impl Value for Ratio {
    fn to_text(&self) -> Option<String> {
        Some(self.0.to_string())
    }

    fn from_text(text: &str) -> Option<Self> {
        text.parse().ok().map(Ratio)
    }
}

/// Bytes a second, or no limit, which is written as -1. Kafka has a floating-point number there, and the largest one for no
/// limit; these are read, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ByteRate(pub(super) Option<u64>);

impl Value for ByteRate {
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

/// Types whose values have names.
macro_rules! named {
    ($($type:ty),+) => {$(
        impl Value for $type {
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
