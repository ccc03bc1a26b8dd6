//! The chain of producer interceptors.

use super::ack::Ack;
use crate::client_types::{OwnedRecord, ProducerInterceptor, ProducerRecord, RecordMetadata, call_interceptor};
use crate::config::ProducerConfig;
use crate::error::Result;
use crate::sync::Arc;

/// A producer's interceptors, in the order of registration. A panic in one is caught, and the chain continues.
///
/// Follows Kafka's `ProducerInterceptors`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interceptors(Vec<Arc<dyn ProducerInterceptor>>);

impl Interceptors {
    /// Creates the chain from the interceptors in `config`.
    pub(crate) fn new(config: &ProducerConfig) -> Self {
        Interceptors(config.get_interceptors().to_vec())
    }

    /// Returns whether the chain is empty, in which case records need not be copied.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Passes `record` through every interceptor and returns the result. If an interceptor panics, its changes are
    /// discarded and the chain continues.
    pub(crate) fn on_send(&self, record: &ProducerRecord<'_>) -> OwnedRecord {
        let first = OwnedRecord::from(record);
        self.0.iter().enumerate().fold(first, |record, (number, interceptor)| {
            let given = record.clone();
            call_interceptor(number, "on_send", || interceptor.on_send(given)).unwrap_or(record)
        })
    }

    /// Reports the result of sending `record`: an error at once, and an acknowledgement when it resolves.
    pub(super) fn report_result(&self, record: OwnedRecord, sent: Result<Ack>) -> Result<Ack> {
        let headers = record.headers;
        match &sent {
            Ok(ack) => {
                let interceptors = self.clone();
                ack.duplicate().on_complete(move |outcome| interceptors.on_acknowledgement(&outcome, &headers));
            }
            Err(error) => self.on_acknowledgement(&Err(error.clone()), &headers),
        }
        sent
    }

    /// Reports a record's result and headers to every interceptor. Call it before the application sees the result.
    pub(crate) fn on_acknowledgement(&self, outcome: &Result<RecordMetadata>, headers: &[(String, Option<Vec<u8>>)]) {
        for (number, interceptor) in self.0.iter().enumerate() {
            call_interceptor(number, "on_acknowledgement", || interceptor.on_acknowledgement(outcome, headers));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Error;
    use crate::sync::Mutex;

    type CallLog = Arc<Mutex<Vec<String>>>;

    /// An interceptor that appends its name to the topic, and logs the acknowledgements that it sees.
    #[derive(Debug)]
    struct TaggingInterceptor(&'static str, CallLog);

    impl ProducerInterceptor for TaggingInterceptor {
        fn on_send(&self, mut record: OwnedRecord) -> OwnedRecord {
            record.topic.push_str(self.0);
            record.partition = Some(7);
            record.headers.push((self.0.to_owned(), None));
            record
        }

        fn on_acknowledgement(&self, outcome: &Result<RecordMetadata>, headers: &[(String, Option<Vec<u8>>)]) {
            let outcome = outcome.as_ref().map_or_else(Error::to_string, |metadata| metadata.offset.to_string());
            let names: Vec<_> = headers.iter().map(|(name, _)| name.as_str()).collect();
            self.1.lock().push(format!("{}: {outcome} {}", self.0, names.join(",")));
        }
    }

    #[derive(Debug)]
    struct PanickingInterceptor;

    impl ProducerInterceptor for PanickingInterceptor {
        fn on_send(&self, mut record: OwnedRecord) -> OwnedRecord {
            record.topic.clear();
            panic!("on purpose");
        }

        fn on_acknowledgement(&self, _: &Result<RecordMetadata>, _: &[(String, Option<Vec<u8>>)]) {
            panic!("on purpose");
        }
    }

    /// An interceptor that panics is skipped, and the later ones still run.
    #[test]
    fn producer_interceptors_run_in_registration_order() {
        let seen = CallLog::default();
        let config = ProducerConfig::new()
            .interceptor(TaggingInterceptor("a", Arc::clone(&seen)))
            .interceptor(PanickingInterceptor)
            .interceptor(TaggingInterceptor("b", Arc::clone(&seen)));
        let interceptors = Interceptors::new(&config);
        let record = interceptors.on_send(&ProducerRecord::new("t", "v").key("k").header("h", Some("1")));
        let sent = record.as_record();
        assert_eq!((sent.get_topic(), sent.get_partition()), ("tab", Some(7)));
        assert_eq!((sent.get_key(), sent.get_value()), (Some(&b"k"[..]), Some(&b"v"[..])));
        assert!(sent.get_headers().eq([("h", Some(&b"1"[..])), ("a", None), ("b", None)]));
        interceptors.on_acknowledgement(&Err(Error::closed()), &record.headers);
        assert_eq!(*seen.lock(), ["a: closed h,a,b", "b: closed h,a,b"]);
    }

    #[test]
    fn record_is_unchanged_without_interceptors() {
        let interceptors = Interceptors::new(&ProducerConfig::new());
        assert!(interceptors.is_empty());
        let record = ProducerRecord::tombstone("t", "k").timestamp(5);
        assert_eq!(interceptors.on_send(&record), OwnedRecord::from(&record));
    }

    #[test]
    fn record_changes_are_discarded_if_interceptor_panics() {
        let interceptors = Interceptors::new(
            &ProducerConfig::new().interceptor(PanickingInterceptor).interceptor(PanickingInterceptor),
        );
        let record = ProducerRecord::new("t", "v").key("k").partition(3).header("h", None::<&str>);
        assert_eq!(interceptors.on_send(&record), OwnedRecord::from(&record));
    }

    #[test]
    fn default_interceptor_methods_leave_record_unchanged() {
        #[derive(Debug)]
        struct NoOpInterceptor;
        impl ProducerInterceptor for NoOpInterceptor {}
        let interceptors = Interceptors::new(&ProducerConfig::new().interceptor(NoOpInterceptor));
        let record = ProducerRecord::new("t", "v");
        assert!(!interceptors.is_empty());
        assert_eq!(interceptors.on_send(&record), OwnedRecord::from(&record));
        interceptors.on_acknowledgement(&Err(Error::closed()), &[]);
    }
}
