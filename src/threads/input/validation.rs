//! Accepts only the frames that are meant for this server.

use crate::event::Rejection;
use crate::id::Pid;
use crate::link::frame::{ClusterId, Frame};
use crate::link::wire::DecodeError;
use crate::transport::Received;

/// Returns the frame, unless it is malformed, forged, or for another cluster or server.
#[inline]
pub(super) fn validate(
    received: Received,
    cluster: ClusterId,
    own: Pid,
) -> Result<Frame, Rejection> {
    let frame = received.frame.map_err(|error| match error {
        DecodeError::Version(version) => Rejection::Version(version),
        _ => Rejection::Malformed,
    })?;
    let header = &frame.header;
    if let Some(actual) = received.authenticated.filter(|actual| *actual != header.from) {
        return Err(Rejection::Impostor { claimed: header.from, actual });
    }
    if header.cluster != cluster {
        return Err(Rejection::OtherCluster);
    }
    if header.to != own {
        return Err(Rejection::OtherRecipient(header.to));
    }
    Ok(frame)
}
