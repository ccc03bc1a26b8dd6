//! Classification of librdkafka's errors as transient, permanent, or caused by individual records.

use rdkafka::error::{KafkaError, RDKafkaErrorCode};

use super::corruption::is_unreadable;
use crate::error::{Error, ErrorKind};

/// Why something did not work.
pub(super) enum Failure {
    /// Something that may be over in a moment, or the mirror's own end.
    Passing(Error),
    /// Another try would end the same.
    Lasting(Error),
    /// These records were refused as such, or are among those that were. Without any, the transaction has to be sent once more.
    Refused(Vec<Refused>),
}

/// A record that was refused.
pub(super) struct Refused {
    /// Its number in the transaction.
    pub(super) number: usize,
    pub(super) why: String,
    pub(super) fault: Fault,
}

/// What was wrong with a record, as far as that changes what is done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// It was called invalid, and has no key.
    NoKey,
    Time,
    Other,
}

pub(super) type Outcome<T> = Result<T, Failure>;

pub(super) fn cluster_error(reason: impl Into<String>, is_retriable: bool) -> Error {
    Error::new(ErrorKind::Cluster { reason: reason.into(), is_retriable })
}

/// Why a transaction was given up of which the cluster has said nothing.
pub(super) const SILENCE: &str = "no answer";

pub(super) const TAKEN_OVER: &str = "another mirror with the same id has taken over";

pub(super) fn is_silence(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Cluster { reason, .. } if reason == SILENCE)
}

/// Whether a connection has failed because the cluster refuses the login. librdkafka has the same error code, and the word
/// "authentication", for a connection that breaks before or during a login.
fn is_login_refused(said: &str) -> bool {
    let is_answer = said.contains("SASL authentication error: ") && !said.contains("SaslAuthenticateRequest failed");
    is_answer || said.contains("SASL SCRAM authentication failed") || said.contains("Unsupported SASL mechanism")
}

/// What a failed call means, with what the connections have said. What the cluster refuses for good it refuses again.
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
        // That is all that librdkafka tells of a cluster which closes the connection.
        (_, Some(said)) if said.ends_with("brokers are down") => {
            format!("could not {what}: {said}, or they want TLS or a SASL login: check security.protocol")
        }
        (_, Some(said)) => format!("could not {what}: {said}"),
        (_, None) => format!("could not {what}: {error}"),
    };
    let error = cluster_error(text, !is_lasting);
    if is_lasting { Failure::Lasting(error) } else { Failure::Passing(error) }
}

/// The error of settings with which no client can be made.
pub(super) fn wrong(error: KafkaError) -> Failure {
    const NEEDS_SSL: &str = "the feature kafka-ssl, or the feature ssl of the thalweg command";
    let text = match &error {
        KafkaError::ClientConfig(_, said, key, _) if said.contains("OpenSSL not available") => {
            format!("{key} asks for OpenSSL, which needs {NEEDS_SSL}")
        }
        KafkaError::ClientConfig(_, said, key, _) => without_value(key, said),
        KafkaError::ClientCreation(said) if said.starts_with("No provider for SASL mechanism") => {
            format!(
                "this build lacks the sasl.mechanism, which is GSSAPI unless set. It has PLAIN; SCRAM needs {NEEDS_SSL}"
            )
        }
        error => error.to_string(),
    };
    Failure::Lasting(Error::illegal_argument(format!("the settings of the cluster's client: {text}")))
}

/// Why librdkafka refuses a setting. The value can be a password, so only those parts are kept that never have it.
fn without_value(key: &str, said: &str) -> String {
    if said.starts_with("No such configuration property") {
        return format!("librdkafka has no setting {key}");
    }
    let is_unsupported = said.starts_with("Unsupported value") || said.contains("not supported in this build");
    match said.rsplit_once(" is outside allowed range ") {
        _ if is_unsupported => format!("this build of librdkafka does not support {key}, or its value"),
        Some((_, range)) if said.starts_with("Configuration property") => {
            format!("{key} has the range {}", range.trim())
        }
        _ => format!("librdkafka does not take the value of {key}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_login_lasts() {
        let error = KafkaError::MessageConsumption(RDKafkaErrorCode::Authentication);
        let lasts = |said: &str| matches!(judge("connect", &error, Some(said.to_owned())), Failure::Lasting(_));
        assert!(lasts("h:1: SASL authentication error: Authentication failed: Invalid username or password"));
        assert!(lasts("h:1: SASL PLAIN mechanism handshake failed: Broker: Unsupported SASL mechanism"));
        assert!(!lasts("h:1: Disconnected: verify security.protocol, broker might require SASL authentication"));
        assert!(!lasts("h:1: SASL authentication error: SaslAuthenticateRequest failed: Local: Timed out"));
        assert!(!lasts("h:1: SASL PLAIN mechanism handshake failed: Local: Broker transport failure"));
    }
}
