//! How a request fails: with one of Kafka's errors, or with the end of its connection.

use std::{fmt, io};

use super::messages::{ErrorCode, KafkaString, text};
use crate::error::{Error, ErrorKind};
use crate::group::Refusal;
use crate::primitive::{Malformed, TooLong};
use crate::server::log_rate_limiter::Seldom;

/// Most characters of a message: it can repeat what the client has sent.
const MESSAGE_MAX: usize = 1000;

/// Why a connection is closed. Kafka's protocol has no answer to what cannot be understood.
#[derive(Debug)]
pub(in crate::server) enum Closing {
    /// The client has gone, which is no news.
    Gone,
    Because(String),
}

impl Closing {
    pub(in crate::server) fn because(reason: impl fmt::Display) -> Self {
        Closing::Because(reason.to_string())
    }
}

impl From<Malformed> for Closing {
    fn from(error: Malformed) -> Self {
        Closing::because(format_args!("a request is malformed: {error}"))
    }
}

impl From<TooLong> for Closing {
    fn from(error: TooLong) -> Self {
        Closing::because(error)
    }
}

impl From<io::Error> for Closing {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Closing::Gone,
            _ => Closing::because(error),
        }
    }
}

/// An error in an answer. The default is what an answer says when all went well.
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

    /// What an answer says of an outcome.
    pub(in crate::server) fn of<T>(outcome: Result<T, impl Into<Refused>>) -> Self {
        outcome.err().map(Into::into).unwrap_or_default()
    }

    /// For an error of a coordinator. Members know no errors of the disk: they look for the coordinator, and ask again.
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
            // The client looks for who has the partition now, and tries again.
            ErrorKind::Closed => Refused::new(ErrorCode::NotLeaderOrFollower, error),
            // Paths are for the operator.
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
