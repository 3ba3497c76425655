//! The error of a call.

use thiserror::Error;

use crate::diagnosis::{Diagnosis, because};
use crate::event::ReturnReason;
use crate::id::Pid;
use crate::text::escaped;

/// Why a question got no answer. [`may_have_run`](Self::may_have_run) says whether a retry is safe.
#[derive(Clone, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NoAnswer {
    /// The configuration lists no server with this pid.
    #[error("server {pid} is not in the configuration of this server")]
    #[non_exhaustive]
    NoSuchPeer {
        /// The pid that was asked.
        pid: Pid,
    },
    /// This server tried to ask itself.
    #[error("server {pid} cannot ask itself")]
    #[non_exhaustive]
    AskedSelf {
        /// The pid that was asked.
        pid: Pid,
    },
    /// The list that was passed to [`ask_any`](crate::Asker::ask_any) names none of this server's
    /// peers.
    #[error("there is nobody to ask, because the list has no peer of this server")]
    NobodyToAsk,
    /// The peer has [refused](crate::Asker::refuse) the question. It may have acted on it first.
    #[error("peer {pid} has refused the question: {}", escaped(reason))]
    #[non_exhaustive]
    Refused {
        /// The pid that was asked.
        pid: Pid,
        /// The text that the peer has given, cut to 1 KiB.
        reason: String,
    },
    /// No answer arrived in time. A later answer is dropped.
    ///
    /// If there is no diagnosis and the question may have run, the cause is often in the peer's
    /// application:
    ///
    /// - It is slow.
    /// - It does not read its inbox.
    /// - It forgets to answer.
    /// - It replies with [`Envelope::to`](crate::Envelope::to), which creates an ordinary message.
    ///   Use [`Asker::answer`](crate::Asker::answer) or [`Envelope::reply`](crate::Envelope::reply)
    ///   instead.
    /// - It forwards the question. A forwarded question becomes an ordinary message, so the next
    ///   server cannot answer it.
    #[error("{}", describe_timeout(*.pid, .diagnosis.as_ref(), *.may_have_run))]
    #[non_exhaustive]
    TimedOut {
        /// The pid that was asked.
        pid: Pid,
        /// Why the peer cannot receive questions, or `None` if it can.
        diagnosis: Option<Diagnosis>,
        /// See [`NoAnswer::may_have_run`].
        may_have_run: bool,
    },
    /// The peer is down, does not hear this server, has left, was restarted, or was removed from
    /// the configuration.
    ///
    /// A call normally waits for a peer that is away, drains or has declined the question. But if
    /// the asker [fails fast](crate::Asker::fail_fast), or if this server
    /// [drains](crate::Server::drain), the call can fail with this error instead.
    #[error("peer {pid} is unavailable{}", because(.diagnosis.as_ref()))]
    #[non_exhaustive]
    PeerGone {
        /// The pid that was asked.
        pid: Pid,
        /// Why the peer cannot receive questions. This is `None` if it was removed from the
        /// configuration, or has restarted and is up again.
        diagnosis: Option<Diagnosis>,
        /// See [`NoAnswer::may_have_run`].
        may_have_run: bool,
    },
    /// The question could not be delivered.
    #[error("the question to peer {pid} was returned: {reason}")]
    #[non_exhaustive]
    Returned {
        /// The pid that was asked.
        pid: Pid,
        /// Why it could not be delivered.
        reason: ReturnReason,
        /// See [`NoAnswer::may_have_run`].
        may_have_run: bool,
    },
    /// This server makes no more calls, because it has shut down, its [drain](crate::Server::drain)
    /// has timed out, or you have dropped its inbox or all its outboxes.
    ///
    /// A drain alone does not cause this. A draining server still receives answers, even after its
    /// inbox has ended.
    #[error("this server can make no more calls, because {reason}")]
    #[non_exhaustive]
    Ended {
        /// The cause, in words that may change in any version.
        reason: &'static str,
        /// See [`NoAnswer::may_have_run`].
        may_have_run: bool,
    },
}

impl NoAnswer {
    /// Returns the error for a call that has nobody to ask, because `peers` contains no peer of
    /// this server. `own` is this server's pid.
    pub(crate) fn none_listed(own: Pid, peers: &[Pid]) -> Self {
        match *peers {
            [pid] if pid == own => Self::AskedSelf { pid },
            [pid] => Self::NoSuchPeer { pid },
            _ => Self::NobodyToAsk,
        }
    }

    /// Returns whether the peer may have received the question, or may still receive it.
    ///
    /// `false` proves that *this attempt* has not run, and never will, so you can ask
    /// again. It says nothing about your earlier attempts: if one of them gave `true`, the question
    /// may have run, whatever the last error says.
    ///
    /// `true` only means that this server cannot tell. A retry is then safe in only two cases: the
    /// question changes nothing, or it has a [unique id](crate::Envelope) and goes to the same peer
    /// again. Being idempotent is not enough, because the first attempt may still run after a later
    /// call.
    ///
    /// Limit your retries, because some errors, such as [`Ended`](Self::Ended), are permanent.
    ///
    /// ```
    /// use std::time::Duration;
    /// use raft_cluster::{Config, Pid, Server};
    ///
    /// // Server 2 never starts.
    /// let (_mailbox, server) = Server::start(&Config::local(2), Pid::new(1))?;
    /// let result = server.asker().ask(Pid::new(2), "pay 5", Duration::from_millis(10));
    /// assert!(result.is_err_and(|no_answer| !no_answer.may_have_run()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn may_have_run(&self) -> bool {
        match *self {
            Self::NoSuchPeer { .. } | Self::AskedSelf { .. } | Self::NobodyToAsk => false,
            Self::Refused { .. } => true,
            Self::TimedOut { may_have_run, .. }
            | Self::Returned { may_have_run, .. }
            | Self::PeerGone { may_have_run, .. }
            | Self::Ended { may_have_run, .. } => may_have_run,
        }
    }

    /// Updates the diagnosis in a `TimedOut` or `PeerGone` error. `find` is called with the pid
    /// that the error names. If it returns `None`, the old diagnosis stays.
    pub(crate) fn diagnose(&mut self, find: impl FnOnce(Pid) -> Option<Diagnosis>) {
        if let Self::TimedOut { pid, diagnosis, .. } | Self::PeerGone { pid, diagnosis, .. } = self
            && let Some(found) = find(*pid)
        {
            *diagnosis = Some(found);
        }
    }
}

/// Returns the message of `NoAnswer::TimedOut`. The message blames the peer for the missing answer
/// only if the peer may have received the question.
fn describe_timeout(pid: Pid, diagnosis: Option<&Diagnosis>, may_have_run: bool) -> String {
    match diagnosis {
        _ if may_have_run => {
            format!("there was no answer from peer {pid} in time{}", because(diagnosis))
        }
        Some(diagnosis) => format!("the call timed out before peer {pid} took it; {diagnosis}"),
        None => format!(
            "the call timed out before it was sent to peer {pid}; a call waits while the peer is \
             slow to read earlier questions, or while `Caller`s have 256 of them open"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixtures::PEER;

    #[test]
    fn a_timeout_without_a_diagnosis_names_the_peer_and_says_if_the_question_was_not_sent() {
        let error = |may_have_run| NoAnswer::TimedOut { pid: PEER, diagnosis: None, may_have_run };
        assert_eq!(error(true).to_string(), "there was no answer from peer 2 in time");
        assert!(error(false).to_string().starts_with("the call timed out before it was sent"));
    }
}
