//! The errors that the server reports to a client whose request has failed.

use std::fmt::Display;

use axum::http::StatusCode;
use raft_replica::ProposeError;
use raft_replica::raft_cluster::shortened;
use serde::Serialize;

/// The maximum length of `Failure::detail`, in bytes. A limit is needed because a decoder's
/// error message may quote a large part of the request.
const MAX_DETAIL: usize = 512;

/// Why a request failed.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub code: Code,
    pub detail: String,
    pub applied: Applied,
}

/// The kind of a failure. Client programs depend on the name and the HTTP status of each code, so
/// neither may change.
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

/// Whether the failed request caused its command to be applied. If the request was a retry, an
/// earlier attempt may have applied the command even if the value is `No`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Applied {
    No,
    Yes,
    Unknown,
}

impl Failure {
    /// Creates a failure that tells the client that no command was applied. Use the method
    /// `applied` to override that.
    pub(crate) fn new(code: Code, detail: impl Display) -> Self {
        Self { code, detail: shortened(detail, MAX_DETAIL), applied: Applied::No }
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
        let code = match &error {
            ProposeError::Busy => Code::Busy,
            ProposeError::NoSpace => Code::NoSpace,
            ProposeError::TooLarge { .. } => Code::TooLarge,
            ProposeError::InvalidCommand(_) => Code::Malformed,
            ProposeError::NotUpgraded(_) => Code::NotUpgraded,
            ProposeError::Reused => Code::Reused,
            ProposeError::InvalidResponse(_) => Code::InvalidResponse,
            ProposeError::AlreadyApplied | ProposeError::ResponseLost => Code::ResponseLost,
            ProposeError::Expired => Code::Expired,
            ProposeError::WrongClock => Code::WrongClock,
            _ => Code::Unavailable,
        };
        let applied = match &error {
            ProposeError::InvalidResponse(_) | ProposeError::AlreadyApplied => Applied::Yes,
            _ if error.may_have_been_applied() => Applied::Unknown,
            _ => Applied::No,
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
    use raft_replica::{Bytes, Config, Entry, Pid, Replica, StateMachine};

    use super::*;

    #[derive(Clone, Serialize, serde::Deserialize)]
    struct Sink;

    impl StateMachine for Sink {
        type Command = Bytes;
        type Response = ();

        fn apply(&mut self, _: Bytes, _: &Entry) {}
    }

    /// Gets the error from a replica, because no other crate can construct this variant.
    fn too_large() -> ProposeError<()> {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let replica = Replica::start(&Config::local(1), Pid::new(1), data, Sink).unwrap();
        replica.submit(&Bytes::from(vec![0; 9 << 20])).unwrap_err()
    }

    #[test]
    fn a_long_detail_keeps_the_cause_at_its_end() {
        let error = serde_json::from_value::<u32>("x".repeat(5_000).into()).unwrap_err();
        let detail = Failure::new(Code::Malformed, error).detail;
        assert!(detail.starts_with("invalid type") && detail.ends_with("expected u32"), "{detail}");
        assert_eq!(detail.len(), MAX_DETAIL);
    }

    #[test]
    fn each_error_of_a_proposal_has_its_documented_status() {
        use Applied::{No, Unknown, Yes};
        let errors: [(ProposeError<()>, _, _, _); 13] = [
            (ProposeError::InvalidCommand(String::new()), 400, "malformed", No),
            (ProposeError::NotUpgraded(vec![Pid::new(2)]), 409, "not_upgraded", No),
            (ProposeError::Expired, 410, "expired", Unknown),
            (too_large(), 413, "too_large", No),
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
