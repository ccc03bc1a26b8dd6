//! The two ways in which a request fails: a Kafka error code in the response, or closing the connection.

use std::{fmt, io};

use super::messages::{ErrorCode, KafkaString, text};
use crate::error::{Error, ErrorKind};
use crate::group::Refusal;
use crate::primitive::{Malformed, TooLong};
use crate::server::log_rate_limiter::Seldom;

/// Maximum number of characters in an error message, which may echo client input.
const MESSAGE_MAX: usize = 1000;

/// The reason for closing a connection. Kafka's protocol has no error response for a request that cannot be parsed.
#[derive(Debug)]
pub(in crate::server) enum Disconnect {
    /// The client disconnected, which is not logged.
    Gone,
    Because(String),
}

impl Disconnect {
    pub(in crate::server) fn because(reason: impl fmt::Display) -> Self {
        Disconnect::Because(reason.to_string())
    }
}

impl From<Malformed> for Disconnect {
    fn from(error: Malformed) -> Self {
        Disconnect::because(format_args!("malformed request: {error}"))
    }
}

impl From<TooLong> for Disconnect {
    fn from(error: TooLong) -> Self {
        Disconnect::because(error)
    }
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Disconnect::Gone,
            _ => Disconnect::because(error),
        }
    }
}

/// The error code and message of a response. The default value means success.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct Refused {
    pub(in crate::server) error_code: i16,
    pub(in crate::server) error_message: Option<KafkaString>,
}

impl Refused {
    pub(in crate::server) fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        Refused::with_number(code.code(), message)
    }

    fn with_number(error_code: i16, message: impl fmt::Display) -> Self {
        let message: String = message.to_string().chars().take(MESSAGE_MAX).collect();
        Refused { error_code, error_message: Some(text(message)) }
    }

    /// Returns the error of `outcome`, or the success value if it is `Ok`.
    pub(in crate::server) fn of<T>(outcome: Result<T, impl Into<Refused>>) -> Self {
        outcome.err().map(Into::into).unwrap_or_default()
    }

    /// Converts an error of a coordinator. Group members do not handle storage errors, so those become
    /// `COORDINATOR_NOT_AVAILABLE`, which clients retry.
    pub(in crate::server) fn by_coordinator(error: Error) -> Self {
        let refused = Refused::from(error);
        match ErrorCode::from(refused.error_code) {
            ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower => {
                Refused { error_code: ErrorCode::CoordinatorNotAvailable.code(), ..refused }
            }
            _ => refused,
        }
    }
}

impl From<ErrorCode> for Refused {
    fn from(code: ErrorCode) -> Self {
        Refused { error_code: code.code(), error_message: None }
    }
}

impl From<Error> for Refused {
    fn from(error: Error) -> Self {
        match error.kind() {
            // This code makes the client refresh its metadata and retry.
            ErrorKind::Closed => Refused::new(ErrorCode::NotLeaderOrFollower, error),
            // Log the file path for the operator, but do not send it to the client.
            kind if error.file().is_some() => {
                static FAILURES: Seldom = Seldom::new();
                if FAILURES.is_due() {
                    tracing::warn!("a client's request failed: {error}");
                }
                Refused::with_number(error.kafka_code(), kind)
            }
            _ => Refused::with_number(error.kafka_code(), error),
        }
    }
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal {
            Refusal::UnknownMemberId => ErrorCode::UnknownMemberId,
            Refusal::IllegalGeneration => ErrorCode::IllegalGeneration,
            Refusal::RebalanceInProgress => ErrorCode::RebalanceInProgress,
            Refusal::MemberIdRequired { .. } => ErrorCode::MemberIdRequired,
            Refusal::FencedInstanceId => ErrorCode::FencedInstanceId,
            Refusal::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
            Refusal::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
            Refusal::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
            Refusal::GroupMaxSizeReached { .. } | Refusal::SubscriptionsTooLarge { .. } => {
                ErrorCode::GroupMaxSizeReached
            }
            Refusal::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
            Refusal::GroupIdNotFound => ErrorCode::GroupIdNotFound,
            Refusal::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
            Refusal::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
            Refusal::UnsupportedAssignor => ErrorCode::UnsupportedAssignor,
            Refusal::InvalidRequest { .. } => ErrorCode::InvalidRequest,
            Refusal::InvalidRegularExpression { .. } => ErrorCode::InvalidRegularExpression,
            Refusal::Unwritten(error) => return Refused::by_coordinator(error),
        };
        Refused::new(code, refusal)
    }
}
