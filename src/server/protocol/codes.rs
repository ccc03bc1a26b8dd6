//! The two ways in which a request fails: a Kafka error code in the response, or closing the connection.

use std::{fmt, io};

use super::messages::{ErrorCode, KafkaString, text};
use crate::error::{Error, ErrorKind};
use crate::group::GroupError;
use crate::primitive::{Malformed, TooLong};
use crate::server::log_rate_limiter::LogRateLimiter;

/// Maximum number of characters in an error message, which may echo client input.
const MAX_MESSAGE_CHARS: usize = 1000;

/// The reason for closing a connection. Kafka's protocol has no error response for a request that cannot be parsed.
#[derive(Debug)]
pub(in crate::server) enum Disconnect {
    /// The client disconnected, which is not logged.
    ClientClosed,
    Because(String),
    /// The request names too many items, and has had no effect. The dispatcher turns this into an error response, so the
    /// connection stays open.
    TooManyItems(String),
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
            io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => Disconnect::ClientClosed,
            _ => Disconnect::because(error),
        }
    }
}

/// The error code and message of a response. The default value means success.
#[derive(Clone, Debug, Default)]
pub(in crate::server) struct ApiError {
    pub(in crate::server) error_code: i16,
    pub(in crate::server) error_message: Option<KafkaString>,
}

impl ApiError {
    pub(in crate::server) fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        ApiError::with_code(code.code(), message)
    }

    pub(in crate::server) fn invalid_request(message: impl fmt::Display) -> Self {
        ApiError::new(ErrorCode::InvalidRequest, message)
    }

    pub(in crate::server) fn invalid_config(message: impl fmt::Display) -> Self {
        ApiError::new(ErrorCode::InvalidConfig, message)
    }

    fn with_code(error_code: i16, message: impl fmt::Display) -> Self {
        let message: String = message.to_string().chars().take(MAX_MESSAGE_CHARS).collect();
        ApiError { error_code, error_message: Some(text(message)) }
    }

    /// Returns the error of `outcome`, or the success value if it is `Ok`.
    pub(in crate::server) fn from_result<T>(outcome: Result<T, impl Into<ApiError>>) -> Self {
        outcome.err().map(Into::into).unwrap_or_default()
    }

    /// Returns the error code of `outcome`, or 0 for a success.
    pub(in crate::server) fn code_of<T>(outcome: Result<T, impl Into<ApiError>>) -> i16 {
        outcome.err().map_or(0, |error| error.into().error_code)
    }

    /// Splits `outcome` into the items and the error of a response. A failure has no items.
    pub(in crate::server) fn split<T>(outcome: Result<Vec<T>, ApiError>) -> (Vec<T>, ApiError) {
        outcome.map_or_else(|api_error| (Vec::new(), api_error), |items| (items, ApiError::default()))
    }

    /// Converts an error of a coordinator. Group members do not handle storage errors, so those become
    /// `COORDINATOR_NOT_AVAILABLE`, which clients retry.
    pub(in crate::server) fn from_coordinator(error: Error) -> Self {
        let api_error = ApiError::from(error);
        match ErrorCode::from(api_error.error_code) {
            ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower => {
                ApiError { error_code: ErrorCode::CoordinatorNotAvailable.code(), ..api_error }
            }
            _ => api_error,
        }
    }
}

impl From<ErrorCode> for ApiError {
    fn from(code: ErrorCode) -> Self {
        ApiError { error_code: code.code(), error_message: None }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        match error.kind() {
            // This code makes the client refresh its metadata and retry.
            ErrorKind::Closed => ApiError::new(ErrorCode::NotLeaderOrFollower, error),
            // Log the file path for the operator, but do not send it to the client.
            kind if error.file().is_some() => {
                static FAILURE_LOG: LogRateLimiter = LogRateLimiter::new();
                if FAILURE_LOG.should_log() {
                    tracing::warn!("a client's request failed: {error}");
                }
                ApiError::with_code(error.kafka_code(), kind)
            }
            _ => ApiError::with_code(error.kafka_code(), error),
        }
    }
}

impl From<GroupError> for ApiError {
    fn from(rejection: GroupError) -> Self {
        let code = match rejection {
            GroupError::UnknownMemberId => ErrorCode::UnknownMemberId,
            GroupError::IllegalGeneration => ErrorCode::IllegalGeneration,
            GroupError::RebalanceInProgress => ErrorCode::RebalanceInProgress,
            GroupError::MemberIdRequired { .. } => ErrorCode::MemberIdRequired,
            GroupError::FencedInstanceId => ErrorCode::FencedInstanceId,
            GroupError::UnreleasedInstanceId => ErrorCode::UnreleasedInstanceId,
            GroupError::InconsistentGroupProtocol => ErrorCode::InconsistentGroupProtocol,
            GroupError::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
            GroupError::GroupMaxSizeReached { .. } | GroupError::SubscriptionsTooLarge { .. } => {
                ErrorCode::GroupMaxSizeReached
            }
            GroupError::CoordinatorNotAvailable => ErrorCode::CoordinatorNotAvailable,
            GroupError::GroupIdNotFound => ErrorCode::GroupIdNotFound,
            GroupError::StaleMemberEpoch => ErrorCode::StaleMemberEpoch,
            GroupError::FencedMemberEpoch => ErrorCode::FencedMemberEpoch,
            GroupError::UnsupportedAssignor => ErrorCode::UnsupportedAssignor,
            GroupError::InvalidRequest { .. } => ErrorCode::InvalidRequest,
            GroupError::InvalidRegularExpression { .. } => ErrorCode::InvalidRegularExpression,
            GroupError::Unwritten(error) => return ApiError::from_coordinator(error),
        };
        ApiError::new(code, rejection)
    }
}
