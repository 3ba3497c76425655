//! Each kind of packet.

use std::fmt::Write;
use std::time::Duration;

use super::*;
use crate::consensus::{Attempt, Body, Message, Nonce, ReadId, ReadNumber, Round, VoteKind};
use crate::encoding::Slice;
use crate::engine::packet::*;
use crate::id::{Index, LogId, SnapshotId, Term};
use crate::machine::{Checksum, Deadline};
use crate::position::LogPosition;
use crate::status::{Condition, ConditionKind, Role, ServerReport, Severity};
use crate::timestamp::Timestamp;

const ID: LogId = LogId { term: Term(7), index: Index(300) };

#[test]
fn packets_keep_their_encoding() {
    let mut lines = String::new();
    let levels = {
        use Fitness::*;
        all_variants([
            Stopping,
            LogFull,
            Diverged,
            Unhealthy { has_space: true },
            LowOnSpace,
            Fit { priority: 9 },
        ])
    };
    for (content, fitness) in contents().into_iter().zip(levels.into_iter().cycle()) {
        let packet = Packet {
            cluster: Some(CLUSTER),
            from: PeerIdentity { pid: PID, member: MEMBER },
            to: Pid::new(2),
            to_member: Some(MemberId(0xa2)),
            clock: ClockReading { wall: Timestamp(400), log: Timestamp(450) },
            applied: Index(500),
            progress: Index(550),
            fitness,
            unlinked: vec![MemberId(0xa4)],
            relays: vec![Pid::new(3)],
            relayed_keys: vec![Key("k".into())],
            content,
        };
        let bytes = packet.encode();
        assert_eq!(Packet::decode(&bytes), Ok(packet));
        writeln!(lines, "{bytes:x}").unwrap();
    }
    assert_frozen("packets.hex", lines);
}

/// Returns each variant of the content of a packet.
pub(in crate::tests) fn contents() -> Vec<Content> {
    use JoinResponse::*;
    let chunk = Chunk { snapshot: SnapshotId { last: ID, size: 1 }, attempt: 2, offset: 3 };
    let join = JoinRequest { challenge: Some(2), bootstrap: Some(vec![PID]), version: 3 };
    let mut all = vec![
        Content::Retransmit(Retransmit { session: SESSION, attempt: 1, last: 2 }),
        Content::InstallSnapshot(chunk, Slice("data".into())),
        Content::Checksums(SESSION, vec![Checksum { first: Index(1), last: Index(2), value: 3 }]),
        Content::Deadline(Deadline { time: Timestamp(1), after: Index(2) }),
        Content::SetTarget(SetTarget { replaces: 1, servers: membership().target }),
        Content::JoinRequest(join),
        Content::LinkTest(Slice("padding".into())),
    ];
    all.extend(bodies().into_iter().map(|body| Content::Raft(Message { term: Term(8), body })));
    all.extend(proposals().into_iter().map(Content::Proposal));
    for result in all_variants([ChunkResult::Received(4), ChunkResult::Done, ChunkResult::Corrupt])
    {
        all.push(Content::InstallSnapshotResponse(chunk, result));
    }
    for response in
        all_variants([Challenge(1), Pending, NotListed, TooOld(2), NoLeader, ForeignCluster])
    {
        all.push(Content::JoinResponse(response));
    }
    for eviction in all_variants([Eviction::Removed, Eviction::LostEntries]) {
        all.push(Content::Evict(eviction));
    }
    all.extend(
        all_variants([FreeSpace::Exhausted, FreeSpace::Overloaded, FreeSpace::Enough])
            .into_iter()
            .map(Content::FreeSpace),
    );
    all_variants(all.into_iter().chain(inquiries()))
}

fn bodies() -> Vec<Body> {
    let nonce = Nonce(1);
    let id = ReadId { nonce, number: ReadNumber(2) };
    let kinds = all_variants([VoteKind::PreVote, VoteKind::Vote, VoteKind::Transfer]);
    all_variants(kinds.into_iter().map(|kind| Body::RequestVote { kind, last: ID, nonce }).chain([
        Body::RequestVoteResponse {
            kind: VoteKind::PreVote,
            term: Term(2),
            nonce,
            is_granted: true,
        },
        Body::AppendEntries {
            attempt: Attempt(1),
            previous: ID,
            entries: files::entries(),
            commit: Index(2),
        },
        Body::AppendEntriesResponse { received: Index(1), durable: ID },
        Body::AppendEntriesRejected { attempt: Attempt(1), hint: ID },
        Body::Heartbeat { round: Round(1), matched: ID, commit: Index(2) },
        Body::HeartbeatResponse { round: Round(1), durable: ID },
        Body::HeartbeatRejected { missing: Index(1), start: ID },
        Body::StaleTerm,
        Body::ReadIndex { id },
        Body::ReadIndexResponse { id, index: Index(3) },
        Body::TransferLeader { to: MEMBER },
        Body::TimeoutNow,
    ]))
}

fn proposals() -> Vec<Proposal> {
    let session = SESSION;
    let commands = vec!["command".into()];
    let commands = ProposedCommands { session, attempt: 1, previous: 2, acknowledged: 3, commands };
    let replaces = Some(SessionId { nonce: 1, ..session });
    all_variants([
        Proposal::OpenSession(OpenSession { replaces, ..open_session() }),
        Proposal::Commands(commands),
        Proposal::Acknowledge { session, sequence: 1 },
    ])
}

fn conditions() -> Vec<Condition> {
    let severities = all_variants([Severity::Notice, Severity::Warning, Severity::Problem]);
    let condition = |severity| Condition {
        kind: ConditionKind::DiskLow,
        severity,
        servers: vec![PID],
        message: "message".into(),
    };
    severities.into_iter().map(condition).collect()
}

fn inquiries() -> impl Iterator<Item = Content> {
    use Role::*;
    let request = |goal| StatusRequest {
        inquiry: InquiryId(1),
        sent: Duration::new(2, 3),
        goal: Some(goal),
        tests_links: true,
    };
    let response = move |role| StatusResponse {
        request: request(Goal::Canary),
        baseline: Some(Baseline {
            term: Term(4),
            index: Index(5),
            voters: [(PID, MEMBER)].into(),
            is_changing: false,
        }),
        version: 6,
        is_serving: true,
        contacts: [(PID, Duration::new(7, 8))].into(),
        link_tests_from: vec![MemberId(0xa5)],
        report: ServerReport {
            role,
            term: 9,
            committed: LogPosition(10),
            durable: LogPosition(11),
            applied: LogPosition(12),
            conditions: conditions(),
        },
    };
    let goals = all_variants([Goal::Committed, Goal::Canary]).into_iter();
    let roles = all_variants([Joining, Learner, Follower, Candidate, Leader, Stopped]).into_iter();
    let responses = roles.map(response).map(Box::new).map(Content::StatusResponse);
    goals.map(request).map(Content::StatusRequest).chain(responses)
}
