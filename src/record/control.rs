//! Control records: markers that the broker writes between application records.
//!
//! ```text
//! key    i16 version  i16 type
//! value  i16 version  i32 coordinatorEpoch      for the types ABORT and COMMIT
//! ```
//!
//! Later versions only append fields, so a newer version is parsed like the known one.

use super::malformed::Malformed;

/// The schema version that thalweg writes in the key and value of a control record.
const VERSION: i16 = 0;

/// The id and epoch of the producer that owns a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerIdAndEpoch {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

/// The types of control records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlType {
    /// The transaction was aborted.
    Abort,
    /// The transaction was committed.
    Commit,
    /// A type that readers skip: one from Kafka's metadata log (2 to 6), or an unknown one.
    Other(i16),
}

impl ControlType {
    /// Returns Kafka's numeric id of the type.
    pub(crate) fn id(self) -> i16 {
        match self {
            ControlType::Abort => 0,
            ControlType::Commit => 1,
            ControlType::Other(id) => id,
        }
    }

    /// Reads the key of a control record.
    pub(crate) fn from_key(key: &[u8]) -> Result<Self, Malformed> {
        let id = strip_version_field(key)?.first_chunk().ok_or(Malformed::BadControl)?;
        Ok(match i16::from_be_bytes(*id) {
            0 => ControlType::Abort,
            1 => ControlType::Commit,
            other => ControlType::Other(other),
        })
    }

    /// Encodes the key of a control record of this type.
    pub(crate) fn to_key(self) -> [u8; 4] {
        let ([a, b], [c, d]) = (VERSION.to_be_bytes(), self.id().to_be_bytes());
        [a, b, c, d]
    }
}

/// The value of an ABORT or COMMIT record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndTransaction {
    /// The epoch of the transaction coordinator that wrote it.
    pub(crate) coordinator_epoch: i32,
}

impl EndTransaction {
    /// Reads the value of an ABORT or COMMIT record.
    pub(crate) fn from_value(value: &[u8]) -> Result<Self, Malformed> {
        let epoch = strip_version_field(value)?.first_chunk().ok_or(Malformed::BadControl)?;
        Ok(EndTransaction { coordinator_epoch: i32::from_be_bytes(*epoch) })
    }

    /// Encodes the value of the control record.
    pub(crate) fn to_value(self) -> [u8; 6] {
        let ([a, b], [c, d, e, f]) = (VERSION.to_be_bytes(), self.coordinator_epoch.to_be_bytes());
        [a, b, c, d, e, f]
    }
}

/// Returns the bytes after the version field, which must not be negative.
fn strip_version_field(bytes: &[u8]) -> Result<&[u8], Malformed> {
    match bytes.split_first_chunk() {
        Some((version, fields)) if 0 <= i16::from_be_bytes(*version) => Ok(fields),
        _ => Err(Malformed::BadControl),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_record_key_and_value_round_trip() {
        for kind in [ControlType::Abort, ControlType::Commit, ControlType::Other(4)] {
            assert_eq!(ControlType::from_key(&kind.to_key()), Ok(kind));
        }
        let end = EndTransaction { coordinator_epoch: 3 };
        assert_eq!(end.to_value(), [0, 0, 0, 0, 0, 3]);
        assert_eq!(EndTransaction::from_value(&end.to_value()), Ok(end));
    }

    #[test]
    fn newer_control_record_versions_are_accepted() {
        assert_eq!(ControlType::from_key(&[0, 9, 0, 1, 77]), Ok(ControlType::Commit));
        assert_eq!(
            EndTransaction::from_value(&[0, 1, 0, 0, 1, 0, 5, 5, 5]),
            Ok(EndTransaction { coordinator_epoch: 256 })
        );
    }

    #[test]
    fn malformed_control_record_is_rejected() {
        for len in 0..4 {
            assert_eq!(ControlType::from_key(&[0, 0, 0, 1][..len]), Err(Malformed::BadControl));
        }
        for len in 0..6 {
            assert_eq!(EndTransaction::from_value(&[0; 6][..len]), Err(Malformed::BadControl));
        }
        assert_eq!(ControlType::from_key(&[0xff, 0xff, 0, 1]), Err(Malformed::BadControl));
        assert_eq!(EndTransaction::from_value(&[0x80, 0, 0, 0, 0, 1]), Err(Malformed::BadControl));
    }
}
