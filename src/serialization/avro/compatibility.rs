//! Compatibility checks for schema changes.

use super::resolution::Resolution;
use super::schema::AvroSchema;
use crate::serialization::SerializerError;
use crate::sync::Arc;

/// The schema changes that an [`AvroSerializer`](super::AvroSerializer) allows, named as in Kafka's schema registries.
///
/// A new schema is compared with the schemas in the same data directory whose name is its own name or one of its
/// aliases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum SchemaCompatibility {
    /// `NONE`: any change is allowed. If the new schema cannot read data written with the previous one, a warning is
    /// logged, and readers get an error for each such record.
    None,
    /// `BACKWARD`, the default: the new schema can read data written with the previous one. Upgrade consumers first.
    #[default]
    Backward,
    /// `BACKWARD_TRANSITIVE`: the new schema can read data written with any earlier one.
    BackwardTransitive,
    /// `FORWARD`: the previous schema can read data written with the new one. Upgrade producers first.
    Forward,
    /// `FORWARD_TRANSITIVE`: all earlier schemas can read data written with the new one.
    ForwardTransitive,
    /// `FULL`: both `BACKWARD` and `FORWARD`.
    Full,
    /// `FULL_TRANSITIVE`: both `BACKWARD_TRANSITIVE` and `FORWARD_TRANSITIVE`.
    FullTransitive,
}

impl SchemaCompatibility {
    const ALL: [SchemaCompatibility; 7] = [
        SchemaCompatibility::None,
        SchemaCompatibility::Backward,
        SchemaCompatibility::BackwardTransitive,
        SchemaCompatibility::Forward,
        SchemaCompatibility::ForwardTransitive,
        SchemaCompatibility::Full,
        SchemaCompatibility::FullTransitive,
    ];

    /// Returns the name that configuration files use, such as `BACKWARD_TRANSITIVE`.
    pub fn name(self) -> &'static str {
        match self {
            SchemaCompatibility::None => "NONE",
            SchemaCompatibility::Backward => "BACKWARD",
            SchemaCompatibility::BackwardTransitive => "BACKWARD_TRANSITIVE",
            SchemaCompatibility::Forward => "FORWARD",
            SchemaCompatibility::ForwardTransitive => "FORWARD_TRANSITIVE",
            SchemaCompatibility::Full => "FULL",
            SchemaCompatibility::FullTransitive => "FULL_TRANSITIVE",
        }
    }

    /// Parses a [`name`](SchemaCompatibility::name), ignoring case.
    ///
    /// ```
    /// use thalweg::serialization::SchemaCompatibility;
    ///
    /// assert_eq!(SchemaCompatibility::from_name("full_transitive"), Some(SchemaCompatibility::FullTransitive));
    /// ```
    #[doc(hidden)]
    pub fn from_name(name: &str) -> Option<Self> {
        SchemaCompatibility::ALL.into_iter().find(|kind| kind.name().eq_ignore_ascii_case(name.trim()))
    }

    /// Checks a new schema against the stored schemas in `earlier`, which are ordered oldest first.
    pub(super) fn check(self, new: &AvroSchema, earlier: &[Arc<str>]) -> Result<(), SerializerError> {
        use SchemaCompatibility::{
            Backward, BackwardTransitive, Forward, ForwardTransitive, Full, FullTransitive, None as Any,
        };
        // A stored schema that this version cannot parse is ignored, so that it does not block all writes.
        let earlier = earlier.iter().rev().filter_map(|text| AvroSchema::parse(text).ok());
        let count =
            if matches!(self, BackwardTransitive | ForwardTransitive | FullTransitive) { usize::MAX } else { 1 };
        for old in earlier.filter(|old| new.is_later_version_of(old)).take(count) {
            if matches!(self, Any | Backward | BackwardTransitive | Full | FullTransitive)
                && let Err(reason) = check_reader_accepts_all_writer_values(&old, new)
            {
                let reason = format!("the new schema cannot read data written with the earlier one: {reason}");
                if self == Any {
                    tracing::warn!("the schema {} has changed, and {reason}", new.name().unwrap_or_default());
                } else {
                    return Err(self.incompatibility_error(&old, new, &reason));
                }
            }
            if matches!(self, Forward | ForwardTransitive | Full | FullTransitive)
                && let Err(reason) = check_reader_accepts_all_writer_values(new, &old)
            {
                let reason = format!("the earlier schema cannot read data written with the new one: {reason}");
                return Err(self.incompatibility_error(&old, new, &reason));
            }
        }
        Ok(())
    }

    fn incompatibility_error(self, old: &AvroSchema, new: &AvroSchema, reason: &str) -> SerializerError {
        let (name, old) = (new.name().unwrap_or_default(), old.truncated_text());
        format!(
            "compatibility {} does not allow this change of the schema {name}: {reason}; if no record was \
             written with the earlier schema, allow the change once with SchemaCompatibility::None; the earlier \
             schema is {old}",
            self.name()
        )
        .into()
    }
}

/// Checks that `reader` can read every value that `writer` allows, and returns the reason if it cannot.
fn check_reader_accepts_all_writer_values(writer: &AvroSchema, reader: &AvroSchema) -> Result<(), String> {
    Resolution::new(writer, reader)?.incompatibility_of_some_values.map_or(Ok(()), Err)
}
