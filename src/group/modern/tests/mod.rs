//! Tests of the `consumer` group protocol, and the test doubles that they share.

mod admission;
mod group;
mod kafka_traces;
mod simulation;
mod test_assignor;
mod test_group;
mod test_topics;

pub(crate) use test_topics::TestTopics;
