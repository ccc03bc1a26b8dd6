//! A direct call of librdkafka's `rd_kafka_flush`, which ignores `linger.ms` while it runs. The rdkafka crate's `flush`
//! does so only for brief moments.

use std::time::Duration;

use rdkafka::bindings::rd_kafka_flush;
use rdkafka::producer::{BaseProducer, Producer, ProducerContext};

use crate::types::int_millis;

/// Sends all queued records without lingering, and waits up to `time` for their delivery. The call does not handle
/// delivery reports, so it waits for the whole `time` unless another thread polls the producer.
pub(super) fn flush<C: ProducerContext + 'static>(producer: &BaseProducer<C>, time: Duration) {
    // SAFETY: the native client lives as long as `producer`, and `rd_kafka_flush` may be called from any thread.
    let _ = unsafe { rd_kafka_flush(producer.client().native_ptr(), int_millis(time)) }; // callers check each delivery report
}
