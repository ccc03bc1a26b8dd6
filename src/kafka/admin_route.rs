//! The choice of a broker for admin requests.
//!
//! librdkafka sends them to the broker that it knows as the controller, and waits for that one even if it has died. Every broker can
//! answer a read, and with KRaft it forwards a change. So a request that gets no answer moves to a broker that does answer.

use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, ResourceSpecifier};
use rdkafka::client::DefaultClientContext;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};

use super::admin::REQUEST_TIMEOUT;
use super::failure::is_transient;
use super::native::NativeError;
use crate::clock::{Clock, SystemClock};
use crate::sync::Mutex;
use crate::wait::block_on;

/// The timeouts of the attempts before the last one, which gets the rest of [`REQUEST_TIMEOUT`].
const EARLY_TIMEOUTS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];

/// How long the search for a broker that answers may take.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1500);

/// The destination and the timeout of one admin request.
#[derive(Clone, Copy, Debug)]
pub(super) struct AdminAttempt {
    /// The id of a broker, or `None` for the controller.
    pub(super) broker: Option<i32>,
    pub(super) timeout: Duration,
}

impl AdminAttempt {
    pub(super) fn options(self) -> AdminOptions {
        AdminOptions::new()
            .request_timeout(Some(self.timeout))
            .operation_timeout(Some(self.timeout))
            .broker_id(self.broker)
    }
}

/// The error of a request, in any of the forms that the bindings return.
pub(super) trait RequestError {
    fn code(&self) -> Option<RDKafkaErrorCode>;

    /// Returns whether no broker has answered. The codes of librdkafka itself are negative.
    fn is_unanswered(&self) -> bool {
        self.code().is_some_and(|code| is_transient(code) && (code as i32) < 0)
    }
}

impl RequestError for NativeError {
    fn code(&self) -> Option<RDKafkaErrorCode> {
        Some(self.code)
    }
}

impl RequestError for KafkaError {
    fn code(&self) -> Option<RDKafkaErrorCode> {
        match self {
            KafkaError::AdminOp(code) => Some(*code),
            error => error.rdkafka_error_code(),
        }
    }
}

/// An admin client, and the broker that gets its requests.
pub(super) struct AdminRoute {
    pub(super) client: AdminClient<DefaultClientContext>,
    broker: Mutex<Option<i32>>,
}

impl AdminRoute {
    pub(super) fn new(client: AdminClient<DefaultClientContext>) -> Self {
        AdminRoute { client, broker: Mutex::new(None) }
    }

    /// Sends a request that changes nothing, if need be to several brokers. It takes at most [`REQUEST_TIMEOUT`].
    pub(super) fn read<T, E: RequestError>(&self, request: impl Fn(AdminAttempt) -> Result<T, E>) -> Result<T, E> {
        let deadline = SystemClock.instant() + REQUEST_TIMEOUT;
        for timeout in EARLY_TIMEOUTS {
            let broker = *self.broker.lock();
            match request(AdminAttempt { broker, timeout }) {
                Err(error) if error.is_unanswered() => self.choose_broker_that_answers(broker),
                result => return result,
            }
        }
        let broker = *self.broker.lock();
        request(AdminAttempt { broker, timeout: deadline.saturating_duration_since(SystemClock.instant()) })
    }

    /// Sends a request that changes `topic`. A repetition could fail because of the first attempt, so a read finds the broker.
    pub(super) fn change<T>(
        &self,
        topic: &str,
        request: impl Fn(AdminAttempt) -> Result<T, NativeError>,
    ) -> Result<T, NativeError> {
        let probe = |attempt: AdminAttempt| {
            block_on(self.client.describe_configs([&ResourceSpecifier::Topic(topic)], &attempt.options()))
        };
        if let Err(error) = self.read(probe)
            && let Some(code) = error.code().filter(|_| error.is_unanswered())
        {
            return Err(code.into());
        }
        let broker = *self.broker.lock();
        match request(AdminAttempt { broker, timeout: REQUEST_TIMEOUT }) {
            // With ZooKeeper, only the controller accepts changes. The search has told librdkafka of the new one.
            Err(error) if error.code == RDKafkaErrorCode::NotController && broker.is_some() => {
                *self.broker.lock() = None;
                request(AdminAttempt { broker: None, timeout: REQUEST_TIMEOUT })
            }
            result => result,
        }
    }

    fn choose_broker_that_answers(&self, silent: Option<i32>) {
        // A request for one topic could create it, because this client is a producer.
        let Ok(metadata) = self.client.inner().fetch_metadata(None, SEARCH_TIMEOUT) else { return };
        let listed = || metadata.brokers().iter().map(|broker| broker.id());
        // The answer can come over a bootstrap connection, which has no id. The listed brokers then take turns.
        let next = || listed().filter(|id| silent < Some(*id)).min().or_else(|| listed().min());
        *self.broker.lock() = listed().find(|id| *id == metadata.orig_broker_id()).or_else(next);
    }
}

/// Returns the result of a request that has changed one topic through the rdkafka crate.
pub(super) fn sole_result(response: KafkaResult<Vec<rdkafka::admin::TopicResult>>) -> Result<(), NativeError> {
    match response.map_err(|error| error.code().unwrap_or(RDKafkaErrorCode::Unknown))?.pop() {
        None | Some(Ok(_)) => Ok(()),
        Some(Err((_, code))) => Err(code.into()),
    }
}
