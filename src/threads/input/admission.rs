//! Decides which frames are accepted.

use std::time::Duration;

use super::Input;
use crate::event::Rejection;
use crate::id::Pid;
use crate::link::wire::DecodeError;
use crate::transport::{Received, Speaker};

impl Input {
    /// Passes a frame to the peer that sent it. Rejects a frame for another server, or from a
    /// server that is not a peer.
    pub(super) fn accept(&mut self, received: Received, now: Duration) -> Result<(), Rejection> {
        let frame = received.frame.map_err(rejection)?;
        let header = &frame.header;
        refuse_impostor(received.speaker, header.from)?;
        if header.cluster != self.setup.cluster {
            return Err(Rejection::OtherCluster);
        }
        if header.to != self.setup.own {
            return Err(Rejection::OtherRecipient(header.to));
        }
        let peer = self.setup.peers.get_mut(header.from);
        peer.ok_or(Rejection::UnknownSender(header.from))?.handle_frame(frame, now)
    }
}

/// Rejects a frame if its connection belongs to another server than the frame claims.
pub(super) fn refuse_impostor(speaker: Speaker, claimed: Pid) -> Result<(), Rejection> {
    match speaker {
        Speaker::Unproven => Ok(()),
        Speaker::Proven(actual) if actual == claimed => Ok(()),
        Speaker::Proven(actual) => Err(Rejection::Impostor { claimed, actual }),
    }
}

pub(super) fn rejection(error: DecodeError) -> Rejection {
    match error {
        DecodeError::Version(version) => Rejection::Version(version),
        _ => Rejection::Malformed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Pid = Pid::new(1);
    const PEER: Pid = Pid::new(2);

    #[test]
    fn a_frame_with_a_false_sender_is_rejected() {
        assert_eq!(refuse_impostor(Speaker::Unproven, PEER), Ok(()));
        assert_eq!(refuse_impostor(Speaker::Proven(PEER), PEER), Ok(()));
        let impostor = Rejection::Impostor { claimed: PEER, actual: OWN };
        assert_eq!(refuse_impostor(Speaker::Proven(OWN), PEER), Err(impostor));
    }

    #[test]
    fn an_unknown_version_is_not_reported_as_malformed() {
        assert_eq!(rejection(DecodeError::Version(2)), Rejection::Version(2));
        assert_eq!(rejection(DecodeError::Magic), Rejection::Malformed);
    }
}
