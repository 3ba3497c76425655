//! Accepts only the frames that are meant for this server.

use crate::id::Pid;
use crate::link::frame::{ClusterId, Frame};
use crate::link::wire::DecodeError;
use crate::rejection::Rejection;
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

/// Returns the peer whose link is probably misconfigured if [`validate`] rejects this frame.
#[inline]
pub(super) fn suspect(received: &Received, own: Pid) -> Option<Pid> {
    match &received.frame {
        // The url of that peer leads back to this server.
        Ok(frame) if frame.header.from == own => Some(frame.header.to),
        Ok(frame) => received.authenticated.or(Some(frame.header.from)),
        Err(_) => received.authenticated,
    }
}
