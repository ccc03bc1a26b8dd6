//! Classification of librdkafka's errors as transient, permanent, or caused by individual records.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::corruption::is_unreadable_batch_error;
use crate::error::{Error, ErrorKind};
pub(super) use crate::queue::cluster_error;

/// A failed cluster operation, classified by how the mirror should react.
pub(super) enum ClusterFailure {
    /// A failure that a retry may fix, or an interruption because the mirror is stopping.
    Transient(Error),
    /// A failure that a retry would repeat.
    Permanent(Error),
    /// The cluster rejected these records, or the batches that contain them. An empty list means that the transaction
    /// must simply be sent again.
    Rejected(Vec<RejectedRecord>),
}

impl ClusterFailure {
    /// Returns a failure that a later attempt may not have.
    pub(super) fn transient(reason: impl Into<String>) -> Self {
        ClusterFailure::Transient(cluster_error(reason.into(), true))
    }

    pub(super) fn permanent(reason: impl Into<String>) -> Self {
        ClusterFailure::Permanent(cluster_error(reason.into(), false))
    }
}

/// Only a retriable error is transient.
impl From<Error> for ClusterFailure {
    fn from(error: Error) -> Self {
        if error.is_retriable() { ClusterFailure::Transient(error) } else { ClusterFailure::Permanent(error) }
    }
}

/// A record that the cluster or librdkafka rejected.
pub(super) struct RejectedRecord {
    /// The record's index in the transaction.
    pub(super) index: usize,
    pub(super) reason: String,
    pub(super) cause: RejectionCause,
}

/// The causes of a rejection that the mirror handles differently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RejectionCause {
    /// The cluster reported the record as invalid, and the record has no key.
    MissingKey,
    InvalidTimestamp,
    Other,
}

pub(super) type ClusterResult<T> = Result<T, ClusterFailure>;

/// The error text for a transaction that was abandoned before the cluster reported any error.
pub(super) const NO_RESPONSE: &str = "no response from the cluster";

pub(super) const FENCED_MESSAGE: &str =
    "this mirror is fenced by another mirror with the same id, which has taken over";

pub(super) fn is_no_response(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Cluster { reason, .. } if reason == NO_RESPONSE)
}

/// Returns whether a connection error means that the cluster rejected the credentials or the SASL mechanism. This
/// inspects the text, because librdkafka uses the same error code, and the word "authentication", for a connection that
/// breaks before or during a login.
fn is_login_rejected(detail: &str) -> bool {
    let is_broker_response =
        detail.contains("SASL authentication error: ") && !detail.contains("SaslAuthenticateRequest failed");
    is_broker_response
        || detail.contains("SASL SCRAM authentication failed")
        || detail.contains("Unsupported SASL mechanism")
}

/// Returns whether an error with this code can pass by itself. These are librdkafka's connection errors and timeouts,
/// and the codes that Kafka's Java client retries. Every other code, also one that is unknown here, needs the caller.
pub(super) fn is_transient(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(
        code,
        // The connection. `is_connection_rejected` identifies the login and TLS errors that do not pass.
        Code::AllBrokersDown
            | Code::Authentication
            | Code::BrokerDestroy
            | Code::BrokerNotAvailable
            | Code::BrokerTransportFailure
            | Code::DestroyBroker
            | Code::NetworkException
            | Code::RebootstrapRequired
            | Code::Resolve
            | Code::SSL
            // Timeouts and load.
            | Code::InProgress
            | Code::Interrupted
            | Code::MessageTimedOut
            | Code::OperationTimedOut
            | Code::PreviousInProgress
            | Code::QueueFull
            | Code::RequestTimedOut
            | Code::Retry
            | Code::ThrottlingQuotaExceeded
            | Code::TimedOutQueue
            // Outdated metadata, and leaders or replicas that are changing.
            | Code::EligibleLeadersNotAvailable
            | Code::FencedLeaderEpoch
            | Code::FetchSessionIdNotFound
            | Code::ISRInsufficient
            | Code::InconsistentTopicId
            | Code::InvalidFetchSessionEpoch
            | Code::KafkaStorageError
            | Code::LeaderNotAvailable
            | Code::ListenerNotFound
            | Code::NodeUpdate
            | Code::NotController
            | Code::NotEnoughReplicas
            | Code::NotEnoughReplicasAfterAppend
            | Code::NotLeaderForPartition
            | Code::OffsetNotAvailable
            | Code::Outdated
            | Code::PreferredLeaderNotAvailable
            | Code::ReplicaNotAvailable
            | Code::UnknownBroker
            | Code::UnknownLeaderEpoch
            | Code::UnknownPartition
            | Code::UnknownTopic
            | Code::UnknownTopicId
            | Code::UnknownTopicOrPartition
            | Code::WaitCache
            // Coordinators.
            | Code::ConcurrentTransactions
            | Code::CoordinatorLoadInProgress
            | Code::CoordinatorNotAvailable
            | Code::NotCoordinator
            | Code::RebalanceInProgress
            | Code::UnstableOffsetCommit
            | Code::WaitingForCoordinator
    )
}

/// Returns whether the text of a connection error means that reconnecting cannot help: the login or a certificate was
/// rejected.
pub(super) fn is_connection_rejected(detail: &str) -> bool {
    const TLS_REJECTIONS: [&str; 4] =
        ["certificate verify failed", "alert bad certificate", "alert certificate", "alert unknown ca"];
    is_login_rejected(detail) || TLS_REJECTIONS.iter().any(|text| detail.contains(text))
}

fn error_code(error: &KafkaError) -> Option<RDKafkaErrorCode> {
    if let KafkaError::AdminOp(code) = error { Some(*code) } else { error.rdkafka_error_code() }
}

/// Returns whether the same call on the same client can succeed later.
pub(super) fn is_retriable(error: &KafkaError) -> bool {
    match error {
        KafkaError::MessageConsumptionFatal(_) => false,
        KafkaError::Transaction(error) => error.is_retriable() && !error.is_fatal(),
        error => error_code(error).is_some_and(is_transient),
    }
}

/// Returns whether a mirror can recover from `error` with a new session, which has a new producer epoch and looks up its
/// positions again.
fn is_limited_to_session(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    let is_session_state = |code| {
        matches!(
            code,
            Code::AutoOffsetReset
                | Code::BadMessage
                | Code::Conflict
                | Code::CriticalSystemResource
                | Code::DuplicateSequenceNumber
                | Code::Fail
                | Code::Fatal
                | Code::Fenced
                | Code::GaplessGuarantee
                | Code::Inconsistent
                | Code::InvalidProducerEpoch
                | Code::InvalidProducerIdMapping
                | Code::InvalidTransactionalState
                | Code::LogTruncation
                | Code::OffsetOutOfRange
                | Code::OperationNotAttempted
                | Code::OutOfOrderSequenceNumber
                | Code::Partial
                | Code::ProducerFenced
                | Code::PurgeInflight
                | Code::PurgeQueue
                | Code::State
                | Code::TransactionAbortable
                | Code::TransactionCoordinatorFenced
                | Code::Underflow
                | Code::Unknown
                | Code::UnknownProducerId
        )
    };
    error_code(error).is_none_or(|code| is_transient(code) || is_session_state(code))
}

/// Classifies a failed call of a mirror or of the admin client as transient or permanent. `detail` is the latest
/// connection error, if any. `operation` is a verb phrase for the message "could not {operation}".
pub(super) fn classify(operation: &str, error: &KafkaError, detail: Option<String>) -> Error {
    if is_unreadable_batch_error(error) {
        return cluster_error(format!("could not {operation}: a batch is corrupt or unreadable: {error}"), false);
    }
    let is_fatal = matches!(error, KafkaError::Transaction(error) if error.is_fatal());
    let is_rejected = detail.as_deref().is_some_and(is_connection_rejected);
    let is_permanent = is_fatal || is_rejected || !(is_retriable(error) || is_limited_to_session(error));
    let text = match (error_code(error), detail) {
        (Some(RDKafkaErrorCode::Fenced), _) => FENCED_MESSAGE.to_owned(),
        // librdkafka reports nothing more specific when the cluster closes the connection.
        (_, Some(detail))
            if detail.ends_with("brokers are down") || operation == "connect" && is_closed_by_peer(&detail) =>
        {
            format!(
                "could not {operation}: {detail}; if the brokers are running, they may require TLS or a SASL login: \
             check security.protocol"
            )
        }
        (_, Some(detail)) => format!("could not {operation}: {detail}"),
        (_, None) => format!("could not {operation}: {error}"),
    };
    cluster_error(text, !is_permanent)
}

/// Returns whether a connection error without any advice means that the broker closed the connection. Its text depends on
/// whether the client was sending or receiving at that moment.
fn is_closed_by_peer(detail: &str) -> bool {
    let is_closed = ["Broken pipe", "reset by peer", "Disconnected"].iter().any(|text| detail.contains(text));
    is_closed && !["SASL", "SSL", "security.protocol"].iter().any(|text| detail.contains(text))
}

/// Converts the error from creating a librdkafka client, which means that the configuration is invalid.
pub(super) fn config_failure(error: KafkaError) -> Error {
    const NEEDS_SSL: &str = "the cargo feature `kafka-ssl` (or `ssl` for the thalweg command)";
    let text = match &error {
        KafkaError::ClientConfig(_, detail, key, _) if detail.contains("OpenSSL not available") => {
            format!("{key} requires OpenSSL, which needs {NEEDS_SSL}")
        }
        KafkaError::ClientConfig(_, detail, key, _) => redacted_config_error(key, detail),
        KafkaError::ClientCreation(detail) if detail.starts_with("No provider for SASL mechanism") => {
            format!(
                "this build does not support the configured sasl.mechanism (default GSSAPI): use PLAIN or \
                 SCRAM; SCRAM needs {NEEDS_SSL}"
            )
        }
        error => error.to_string(),
    };
    Error::illegal_argument(format!("invalid cluster client settings: {text}"))
}

/// Explains why librdkafka rejected a setting. The value may be a password, so only the parts of librdkafka's message
/// that never contain it are used.
fn redacted_config_error(key: &str, detail: &str) -> String {
    if detail.starts_with("No such configuration property") {
        return format!("librdkafka has no setting {key}");
    }
    let is_unsupported = detail.starts_with("Unsupported value") || detail.contains("not supported in this build");
    match detail.rsplit_once(" is outside allowed range ") {
        _ if is_unsupported => format!("this build of librdkafka does not support {key} or its value"),
        Some((_, range)) if detail.starts_with("Configuration property") => {
            format!("{key} must be in the range {}", range.trim())
        }
        _ => format!("librdkafka rejected the value of {key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_that_the_broker_closes_suggests_the_security_protocol() {
        let error = KafkaError::MessageConsumption(RDKafkaErrorCode::BrokerTransportFailure);
        let has_hint = |operation, detail: &str| match classify(operation, &error, Some(detail.to_owned())).into() {
            ClusterFailure::Transient(error) => error.to_string().contains("check security.protocol"),
            _ => panic!("{detail} should be transient"),
        };
        assert!(has_hint("connect", "1/1 brokers are down") && has_hint("connect", "h:1: Send failed: Broken pipe"));
        assert!(!has_hint("connect", "h:1: Connection refused") && !has_hint("send", "h:1: Send failed: Broken pipe"));
    }

    #[test]
    fn authentication_error_is_permanent_only_if_cluster_rejected_login() {
        let error = KafkaError::MessageConsumption(RDKafkaErrorCode::Authentication);
        let is_permanent = |detail: &str| {
            matches!(classify("connect", &error, Some(detail.to_owned())).into(), ClusterFailure::Permanent(_))
        };
        assert!(is_permanent("h:1: SASL authentication error: Authentication failed: Invalid username or password"));
        assert!(is_permanent("h:1: SASL PLAIN mechanism handshake failed: Broker: Unsupported SASL mechanism"));
        assert!(!is_permanent("h:1: Disconnected: verify security.protocol, broker might require SASL authentication"));
        assert!(!is_permanent("h:1: SASL authentication error: SaslAuthenticateRequest failed: Local: Timed out"));
        assert!(!is_permanent("h:1: SASL PLAIN mechanism handshake failed: Local: Broker transport failure"));
    }
}
