//! Classification of librdkafka's errors as transient, permanent, or caused by individual records.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::corruption::is_unreadable;
use crate::error::{Error, ErrorKind};

/// A failed cluster operation, classified by how the mirror should react.
pub(super) enum Failure {
    /// A failure that a retry may fix, or an interruption because the mirror is stopping.
    Passing(Error),
    /// A failure that a retry would repeat.
    Lasting(Error),
    /// The cluster rejected these records, or the batches that contain them. An empty list means that the transaction
    /// must simply be sent again.
    Refused(Vec<Refused>),
}

/// A record that the cluster or librdkafka rejected.
pub(super) struct Refused {
    /// The record's index in the transaction.
    pub(super) number: usize,
    pub(super) why: String,
    pub(super) fault: Fault,
}

/// The causes of a rejection that the mirror handles differently.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The cluster reported the record as invalid, and the record has no key.
    NoKey,
    Time,
    Other,
}

pub(super) type Outcome<T> = Result<T, Failure>;

pub(super) fn cluster_error(reason: impl Into<String>, is_retriable: bool) -> Error {
    Error::new(ErrorKind::Cluster { reason: reason.into(), is_retriable })
}

/// The error text for a transaction that was abandoned before the cluster reported any error.
pub(super) const SILENCE: &str = "no response from the cluster";

pub(super) const TAKEN_OVER: &str = "fenced by another mirror with the same id, which has taken over";

pub(super) fn is_silence(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Cluster { reason, .. } if reason == SILENCE)
}

/// Returns whether a connection error means that the cluster rejected the credentials or the SASL mechanism. This
/// inspects the text, because librdkafka uses the same error code, and the word "authentication", for a connection that
/// breaks before or during a login.
fn is_login_refused(said: &str) -> bool {
    let is_answer = said.contains("SASL authentication error: ") && !said.contains("SaslAuthenticateRequest failed");
    is_answer || said.contains("SASL SCRAM authentication failed") || said.contains("Unsupported SASL mechanism")
}

/// Classifies a failed call as transient or permanent, taking the latest connection error into account. `operation`
/// completes "could not ..." in the message.
pub(super) fn judge(what: &str, error: &KafkaError, said: Option<String>) -> Failure {
    use RDKafkaErrorCode::{
        ClusterAuthorizationFailed, GroupAuthorizationFailed, InvalidConfig, InvalidPartitions,
        InvalidReplicationFactor, InvalidTopic, PolicyViolation, SaslAuthenticationFailed, TopicAuthorizationFailed,
        TransactionalIdAuthorizationFailed, UnsupportedFeature,
    };
    let lasting = [
        ClusterAuthorizationFailed,
        GroupAuthorizationFailed,
        InvalidConfig,
        InvalidPartitions,
        InvalidReplicationFactor,
        InvalidTopic,
        PolicyViolation,
        SaslAuthenticationFailed,
        TopicAuthorizationFailed,
        TransactionalIdAuthorizationFailed,
        UnsupportedFeature,
    ];
    if is_unreadable(error) {
        return Failure::Lasting(cluster_error(
            format!("could not {what}: a batch is corrupt or unreadable: {error}"),
            false,
        ));
    }
    let code = if let KafkaError::AdminOp(code) = error { Some(*code) } else { error.rdkafka_error_code() };
    let is_fatal = matches!(error, KafkaError::Transaction(error) if error.is_fatal());
    let is_refused = said.as_deref().is_some_and(is_login_refused);
    let is_lasting = is_fatal || is_refused || code.is_some_and(|code| lasting.contains(&code));
    let text = match (code, said) {
        (Some(RDKafkaErrorCode::Fenced), _) => TAKEN_OVER.to_owned(),
        // librdkafka reports nothing more specific when the cluster closes the connection.
        (_, Some(said)) if said.ends_with("brokers are down") => {
            format!("could not {what}: {said}, or they require TLS or a SASL login: check security.protocol")
        }
        (_, Some(said)) => format!("could not {what}: {said}"),
        (_, None) => format!("could not {what}: {error}"),
    };
    let error = cluster_error(text, !is_lasting);
    if is_lasting { Failure::Lasting(error) } else { Failure::Passing(error) }
}

/// Converts the error from creating a librdkafka client, which means that the configuration is invalid.
pub(super) fn wrong(error: KafkaError) -> Failure {
    const NEEDS_SSL: &str = "the feature kafka-ssl, or the feature ssl of the thalweg command";
    let text = match &error {
        KafkaError::ClientConfig(_, said, key, _) if said.contains("OpenSSL not available") => {
            format!("{key} requires OpenSSL, which needs {NEEDS_SSL}")
        }
        KafkaError::ClientConfig(_, said, key, _) => without_value(key, said),
        KafkaError::ClientCreation(said) if said.starts_with("No provider for SASL mechanism") => {
            format!(
                "this build does not support the sasl.mechanism (default GSSAPI): use PLAIN, or SCRAM, which \
                 needs {NEEDS_SSL}"
            )
        }
        error => error.to_string(),
    };
    Failure::Lasting(Error::illegal_argument(format!("invalid cluster client settings: {text}")))
}

/// Explains why librdkafka rejected a setting. The value may be a password, so only the parts of librdkafka's message
/// that never contain it are used.
fn without_value(key: &str, said: &str) -> String {
    if said.starts_with("No such configuration property") {
        return format!("librdkafka has no setting {key}");
    }
    let is_unsupported = said.starts_with("Unsupported value") || said.contains("not supported in this build");
    match said.rsplit_once(" is outside allowed range ") {
        _ if is_unsupported => format!("this build of librdkafka does not support {key} or its value"),
        Some((_, range)) if said.starts_with("Configuration property") => {
            format!("{key} must be in the range {}", range.trim())
        }
        _ => format!("librdkafka rejected the value of {key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rejected_login_is_a_permanent_authentication_failure() {
        let error = KafkaError::MessageConsumption(RDKafkaErrorCode::Authentication);
        let lasts = |said: &str| matches!(judge("connect", &error, Some(said.to_owned())), Failure::Lasting(_));
        assert!(lasts("h:1: SASL authentication error: Authentication failed: Invalid username or password"));
        assert!(lasts("h:1: SASL PLAIN mechanism handshake failed: Broker: Unsupported SASL mechanism"));
        assert!(!lasts("h:1: Disconnected: verify security.protocol, broker might require SASL authentication"));
        assert!(!lasts("h:1: SASL authentication error: SaslAuthenticateRequest failed: Local: Timed out"));
        assert!(!lasts("h:1: SASL PLAIN mechanism handshake failed: Local: Broker transport failure"));
    }
}
