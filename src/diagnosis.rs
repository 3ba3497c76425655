//! Explains why a server cannot talk to a peer.

use std::fmt;
use std::time::Duration;

use crate::id::Pid;
use crate::rejection::Rejection;
use crate::stats::ConnectionFailure;

/// Why this server cannot talk to a peer, as far as it knows.
///
/// Events and errors carry a diagnosis, and [`Server::diagnose`](crate::Server::diagnose) returns
/// the current one. It is a sentence for people, whose wording may change:
///
/// ```text
/// peer 2 at db-2:4001 never answered: the host name cannot be resolved
/// peer 3 at 10.0.0.3:4001 is down: connections are refused, so nothing listens there
/// ```
///
/// The url comes from this server's configuration. A diagnosis contains no text from the network,
/// so it is safe to print. Programs can read the same causes from [`Stats`](crate::Stats).
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Diagnosis {
    peer: Pid,
    condition: Condition,
    clues: Box<Clues>,
    /// A recent rejection that cannot be traced to a particular peer.
    untraced: Option<Rejection>,
}

/// In which way a peer is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Condition {
    NeverAnswered,
    Down,
    OneWay,
    Stopped,
    /// The peer has finished, and has closed its inbox.
    Finished,
}

/// What the two threads have found out about a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Clues {
    pub(crate) url: String,
    /// Why the peer's frames were rejected, unless one was accepted since.
    pub(crate) rejection: Option<Rejection>,
    /// How the last attempt to connect has ended.
    attempt: Option<Result<(), ConnectionFailure>>,
    /// If that attempt was refused, the time since the first refusal of an unbroken series.
    refused_for: Option<Duration>,
}

impl Clues {
    pub(crate) fn note_attempt(
        &mut self,
        result: Result<(), ConnectionFailure>,
        refused_for: Option<Duration>,
    ) {
        self.refused_for = refused_for;
        // A peer with the wrong keys soon gives up too. That its port is then closed is no news.
        let is_about_keys = |result| matches!(result, Err(ConnectionFailure::Keys(_)));
        let hides_cause = self.attempt.is_some_and(is_about_keys) && !is_about_keys(result);
        if result.is_ok() || !hides_cause {
            self.attempt = Some(result);
        }
    }
}

impl Diagnosis {
    pub(crate) fn new(
        peer: Pid,
        condition: Condition,
        clues: Clues,
        untraced: Option<Rejection>,
    ) -> Self {
        // A peer that goes down has worked before, so a stranger's mistake cannot explain that.
        let untraced = untraced.filter(|_| condition != Condition::Down);
        Self { peer, condition, clues: Box::new(clues), untraced }
    }

    /// Returns the peer.
    pub fn peer(&self) -> Pid {
        self.peer
    }

    /// Returns for how long the peer has been refusing connections, or `None` if the last attempt
    /// to connect was not refused. A peer that was up and keeps refusing has most likely crashed.
    ///
    /// This is the time from the first to the last refusal of an unbroken series, so it grows with
    /// each attempt, about once a second. Any other result ends the series, as does a suspension of
    /// this process. A proxy that accepts a connection and closes it counts as
    /// [refusing](crate::Builder::reconnect_grace).
    pub fn refused_for(&self) -> Option<Duration> {
        self.clues.refused_for
    }

    fn write_cause(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(rejection) = self.clues.rejection {
            return self.write_rejection(rejection, f);
        }
        match self.clues.attempt {
            None => f.write_str("the first attempt to connect has not ended yet")?,
            Some(Ok(()) | Err(ConnectionFailure::Silent)) => f.write_str(self.explain_silence())?,
            Some(Err(ConnectionFailure::Refused)) if self.condition == Condition::OneWay => {
                f.write_str(
                    "it runs, but connections are refused, so it listens on another port or \
                     address, such as 127.0.0.1, or a firewall rejects them",
                )?;
            }
            Some(Err(failure)) => write!(f, "{failure}")?,
        }
        match self.untraced {
            Some(rejection) => write!(f, ". This server has rejected {rejection}"),
            None => Ok(()),
        }
    }

    fn write_rejection(&self, rejection: Rejection, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match rejection {
            Rejection::OtherCluster => f.write_str("its configuration has another cluster name"),
            Rejection::OtherRecipient(pid) if pid == self.peer => {
                f.write_str("that address leads back to this server")
            }
            Rejection::OtherRecipient(pid) => write!(
                f,
                "it takes this server for server {pid}, so this server has the wrong pid, or the \
                 peer has the wrong url for server {pid}"
            ),
            _ => write!(f, "it sends {rejection}"),
        }
    }

    /// Explains a peer whose address accepts connections. This guesses only without a better clue.
    fn explain_silence(&self) -> &'static str {
        match self.condition {
            Condition::Down => "it has fallen silent",
            _ if self.untraced.is_some() => "its address accepts connections",
            Condition::OneWay => {
                "its address accepts connections, so another server may listen there, or the \
                 network may lose large packets (MTU)"
            }
            _ => {
                "its address accepts connections, but nothing comes back, so its configuration \
                 may not list this server, or may have the wrong url for it"
            }
        }
    }
}

impl fmt::Display for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = &self.clues.url;
        write!(f, "peer {} at {} ", self.peer, url.strip_prefix("tcp://").unwrap_or(url))?;
        match self.condition {
            Condition::NeverAnswered => f.write_str("never answered: ")?,
            Condition::Down => f.write_str("is down: ")?,
            Condition::OneWay => f.write_str("does not hear this server: ")?,
            Condition::Stopped => return f.write_str("has stopped"),
            Condition::Finished => return f.write_str("has finished, and has closed its inbox"),
        }
        self.write_cause(f)
    }
}

impl fmt::Debug for Diagnosis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Diagnosis").field(&self.to_string()).finish()
    }
}
