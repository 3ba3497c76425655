//! The field `voter` in the `info` of a server, which makes it a permanent learner if it is `false`.

use raft_cluster::Pid;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The error returned when the `info` of a server has a field `voter` that is not a boolean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error(
    "the field `voter` in the `info` of server {pid} must be `true` or `false`, without quotes"
)]
#[non_exhaustive]
pub struct VoterFieldError {
    /// The server whose entry is invalid.
    pub pid: Pid,
}

/// Returns the field `voter` in the `info` of server `pid`, or `None` if there is no such field.
///
/// The name is case-insensitive, like the names in the rest of the configuration. Otherwise
/// `"Voter": false` would silently give the server a vote.
///
/// # Errors
///
/// If the field is not a boolean.
pub fn voter_field(pid: Pid, info: Option<&Value>) -> Result<Option<bool>, VoterFieldError> {
    let Some(Value::Object(fields)) = info else { return Ok(None) };
    match fields.iter().find(|(name, _)| name.eq_ignore_ascii_case("voter")) {
        None => Ok(None),
        Some((_, Value::Bool(is_voter))) => Ok(Some(*is_voter)),
        Some(_) => Err(VoterFieldError { pid }),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PID: Pid = Pid::new(7);

    #[test]
    fn the_field_is_optional_and_has_any_case() {
        assert_eq!(voter_field(PID, None), Ok(None));
        assert_eq!(voter_field(PID, Some(&json!(["voter"]))), Ok(None));
        assert_eq!(voter_field(PID, Some(&json!({"rack": 1}))), Ok(None));
        assert_eq!(voter_field(PID, Some(&json!({"voter": true}))), Ok(Some(true)));
        assert_eq!(voter_field(PID, Some(&json!({"Voter": false}))), Ok(Some(false)));
    }

    #[test]
    fn only_a_boolean_is_accepted() {
        for value in [json!("false"), json!(0), json!(null)] {
            let info = json!({"voter": value});
            assert_eq!(voter_field(PID, Some(&info)), Err(VoterFieldError { pid: PID }));
        }
    }
}
