//! Finds out whether this server and its cluster are healthy, and tells the operator.
//!
//! Each module answers a different question:
//!
//! | module | question | example |
//! |---|---|---|
//! | [`problems`] | Can *this server* do its work? | Its disk refuses writes, so it is not ready, and hands over the leadership. |
//! | [`faults`] | Why can this server not talk to *a peer*? | The peer rejects its key. That is only a warning, because the cluster may work without this link. |
//! | [`inquiries`] | How are *all members* doing right now? | `raftctl status` makes this server ask each member, and wait for the responses. |
//! | [`availability`] | Would the cluster still work *without certain servers*? | Server 2 must not stop, because server 3 is down. |
//! | [`conditions`] | What has *changed* in the status? | A disk works again, so the subscribers get an event. |
//!
//! A [`Condition`](crate::Condition) is one line in a server's status, with a severity. Problems
//! and faults are two sources of conditions, and [`status`](super::status) collects the conditions
//! from all parts of the engine. An inquiry gathers the statuses of all members. To decide whether
//! a server may stop, the inquiry passes those statuses to `availability`.
//!
//! Nothing here affects safety. A wrong verdict can cause a needless leader change or refuse a safe
//! restart, but it cannot change what is committed. `replication/docs/internals/health.md` explains
//! the rules.

mod availability;
mod conditions;
mod faults;
mod inquiries;
mod problems;

pub(super) use self::availability::{Availability, Obstacle};
pub(super) use self::conditions::{Conditions, condition_of_violation};
pub(super) use self::faults::Faults;
pub(crate) use self::faults::{ConnectivityFault, PeerFault, TransportFault};
pub(super) use self::inquiries::Inquiries;
pub(crate) use self::inquiries::Question;
pub(super) use self::problems::Problems;
