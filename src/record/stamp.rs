//! The identity that a client of the local socket gives to the batch of one request.

use crate::error::{Error, Result};
use crate::random::random_uuid;

/// The lowest producer id of a stamp. Brokers allocate ids upward from 0, and never reach it.
const FIRST_STAMP_PRODUCER_ID: i64 = 1 << 62;

/// A producer id and a base sequence number, which are stored in a batch's header with epoch 0.
///
/// Unlike those of Kafka's idempotent producer, the sequence numbers of one id may have gaps within a partition, because
/// the owner of the directory chooses the partition of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BatchStamp {
    pub(crate) producer_id: i64,
    pub(crate) sequence: i32,
}

impl BatchStamp {
    /// Returns the first stamp of a new producer id, which has 62 random bits.
    pub(crate) fn with_random_id() -> Self {
        let random = random_uuid().as_u64_pair().1.cast_signed(); // its two highest bits are fixed
        BatchStamp { producer_id: random & i64::MAX | FIRST_STAMP_PRODUCER_ID, sequence: 0 }
    }

    /// Returns whether batches with this producer id have stamps.
    pub(crate) fn is_stamp_id(producer_id: i64) -> bool {
        FIRST_STAMP_PRODUCER_ID <= producer_id
    }

    pub(crate) fn is_valid(self) -> bool {
        BatchStamp::is_stamp_id(self.producer_id) && 0 <= self.sequence
    }

    /// Returns the stamp, unless a request has made it up.
    pub(crate) fn check(self) -> Result<Self> {
        if self.is_valid() { Ok(self) } else { Err(Error::illegal_argument("the request has an invalid stamp")) }
    }
}
