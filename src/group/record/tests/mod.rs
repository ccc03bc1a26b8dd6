//! Tests of the record codecs, with sample records and proptest strategies.

mod consumer_group_record;
mod coordinator_record;
pub(super) mod samples;
mod share_group_record;
mod strategies;
