//! A direct call of librdkafka's `rd_kafka_flush`, which ignores `linger.ms` while it runs. The rdkafka crate's `flush`
//! does so only for brief moments.

use std::ffi::c_int;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_flush;
use rdkafka::producer::{BaseProducer, Producer, ProducerContext};

/// Sends all queued records without lingering, and waits up to `time` for their delivery. The call does not handle
/// delivery reports, so it waits for the whole `time` unless another thread polls the producer.
pub(super) fn flush<C: ProducerContext + 'static>(producer: &BaseProducer<C>, time: Duration) {
    let time = c_int::try_from(time.as_millis()).unwrap_or(c_int::MAX);
    // SAFETY: the native client lives as long as `producer`, and `rd_kafka_flush` may be called from any thread.
    let _ = unsafe { rd_kafka_flush(producer.client().native_ptr(), time) }; // callers check each delivery report
}
