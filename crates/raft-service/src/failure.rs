//! The error of a request, for its client.

use std::fmt::Display;

use axum::http::StatusCode;
use raft_replica::ProposeError;
use serde::Serialize;

/// The most characters of a detail. The errors of decoders quote their input.
const MAX_DETAIL: usize = 512;

/// Why a request failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub code: Code,
    pub detail: String,
    pub applied: Applied,
}

/// The kind of a failure. Programs depend on the names and the statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Code {
    Malformed,
    InvalidId,
    Refused,
    Unauthorized,
    Forbidden,
    NotFound,
    MethodNotAllowed,
    NotUpgraded,
    Expired,
    TooLarge,
    UnsupportedMediaType,
    Reused,
    WrongClock,
    Panicked,
    ResponseLost,
    InvalidResponse,
    Busy,
    Unavailable,
    NoSpace,
}

/// Whether this attempt applied its command. It says nothing about earlier attempts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Applied {
    No,
    Yes,
    Unknown,
}

impl Failure {
    /// Returns a failure of a request that proposed nothing.
    pub(crate) fn new(code: Code, detail: impl Display) -> Self {
        let detail = detail.to_string().chars().take(MAX_DETAIL).collect();
        Self { code, detail, applied: Applied::No }
    }

    pub(crate) fn applied(self, applied: Applied) -> Self {
        Self { applied, ..self }
    }

    pub(crate) fn timed_out() -> Self {
        Self::new(Code::Unavailable, "the cluster has not answered in time; try another server")
    }

    pub(crate) fn overloaded() -> Self {
        Self::new(Code::Busy, "this server is overloaded; try again after a pause")
    }

    pub(crate) fn cut_off() -> Self {
        Self::new(Code::Unavailable, "this server cannot reach a leader; try another server")
    }

    pub(crate) fn stopping() -> Self {
        Self::new(Code::Unavailable, "this server is stopping; try another server")
    }
}

impl<R> From<ProposeError<R>> for Failure {
    fn from(error: ProposeError<R>) -> Self {
        let (code, applied) = match &error {
            ProposeError::Busy => (Code::Busy, Applied::No),
            ProposeError::NoSpace => (Code::NoSpace, Applied::No),
            ProposeError::Diverged => (Code::Unavailable, Applied::No),
            ProposeError::TooLarge { .. } => (Code::TooLarge, Applied::No),
            ProposeError::InvalidCommand(_) => (Code::Malformed, Applied::No),
            ProposeError::NotUpgraded(_) => (Code::NotUpgraded, Applied::No),
            ProposeError::Reused => (Code::Reused, Applied::No),
            ProposeError::InvalidResponse(_) => (Code::InvalidResponse, Applied::Yes),
            ProposeError::AlreadyApplied => (Code::ResponseLost, Applied::Yes),
            // The lost outcome may have been a refusal.
            ProposeError::ResponseLost => (Code::ResponseLost, Applied::Unknown),
            // Another copy of the request may be applied. A client must not repeat the command under a new id.
            ProposeError::Expired => (Code::Expired, Applied::Unknown),
            ProposeError::WrongClock => (Code::WrongClock, Applied::Unknown),
            _ => (Code::Unavailable, Applied::Unknown),
        };
        Self::new(code, error).applied(applied)
    }
}

impl Code {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Malformed => "malformed",
            Self::InvalidId => "invalid_id",
            Self::Refused => "refused",
            Self::Unauthorized => "unauthorized",
            Self::Forbidden => "forbidden",
            Self::NotFound => "not_found",
            Self::MethodNotAllowed => "method_not_allowed",
            Self::NotUpgraded => "not_upgraded",
            Self::Expired => "expired",
            Self::TooLarge => "too_large",
            Self::UnsupportedMediaType => "unsupported_media_type",
            Self::Reused => "reused",
            Self::WrongClock => "wrong_clock",
            Self::Panicked => "panicked",
            Self::ResponseLost => "response_lost",
            Self::InvalidResponse => "invalid_response",
            Self::Busy => "busy",
            Self::Unavailable => "unavailable",
            Self::NoSpace => "no_space",
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Malformed | Self::InvalidId | Self::Refused => StatusCode::BAD_REQUEST,
            Self::Unauthorized => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::NotUpgraded => StatusCode::CONFLICT,
            Self::Expired => StatusCode::GONE,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::Reused | Self::WrongClock => StatusCode::UNPROCESSABLE_ENTITY,
            Self::Panicked | Self::ResponseLost | Self::InvalidResponse => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
            Self::Busy | Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_replica::Pid;

    use super::*;

    #[test]
    fn each_error_of_a_proposal_has_its_documented_status() {
        use Applied::{No, Unknown, Yes};
        let errors: [(ProposeError<()>, _, _, _); 13] = [
            (ProposeError::InvalidCommand(String::new()), 400, "malformed", No),
            (ProposeError::NotUpgraded(vec![Pid::new(2)]), 409, "not_upgraded", No),
            (ProposeError::Expired, 410, "expired", Unknown),
            (ProposeError::TooLarge { size: 2, limit: 1 }, 413, "too_large", No),
            (ProposeError::Reused, 422, "reused", No),
            (ProposeError::WrongClock, 422, "wrong_clock", Unknown),
            (ProposeError::InvalidResponse(String::new()), 500, "invalid_response", Yes),
            (ProposeError::ResponseLost, 500, "response_lost", Unknown),
            (ProposeError::AlreadyApplied, 500, "response_lost", Yes),
            (ProposeError::Busy, 503, "busy", No),
            (ProposeError::Diverged, 503, "unavailable", No),
            (ProposeError::Stopped, 503, "unavailable", Unknown),
            (ProposeError::NoSpace, 507, "no_space", No),
        ];
        for (error, status, name, applied) in errors {
            let failure = Failure::from(error);
            assert_eq!(failure.code.status().as_u16(), status, "{failure:?}");
            assert_eq!(failure.code.name(), name, "{failure:?}");
            assert_eq!(failure.applied, applied, "{failure:?}");
        }
    }
}
