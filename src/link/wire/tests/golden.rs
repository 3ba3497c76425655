//! Recorded bytes of protocol version 7. Servers of other releases that speak this version must
//! understand them. A change that breaks these tests needs a new version number.

use super::*;

/// Each field has a different value, so that swapped fields are noticed.
pub(super) fn header_of_all_fields() -> Header {
    Header {
        cluster: ClusterId::new(Some("orders")),
        from: Pid::new(0x0102_0304),
        to: Pid::new(0x0506_0708),
        incarnation: IncarnationNumber::from_wire(0x1112_1314_1516_1718).unwrap(),
        stream: StreamId::from_wire(5).unwrap(),
        position: Position { sequence: Sequence::from_wire(0x2122_2324_2526).unwrap(), offset: 0 },
        base: Sequence::from_wire(0x0122_2324_2526).unwrap(),
        epoch: Epoch::from_wire(0x3132_3334).unwrap(),
        missed: Missed { all: 0x42, ordinary: 0x41 },
        max_message: 0x5152_5354,
        heartbeat: Duration::from_millis(0xd1d2),
        wants_ack: true,
        urgent: true,
        stamp: Stamp::from_wire(0x6162_6364_6566_6768),
        phase: Phase::Finished,
        settled: true,
        resumed: true,
        acknowledgement: Acknowledgement {
            of: IncarnationNumber::from_wire(0x7172_7374_7576_7778),
            streams: std::array::from_fn(|stream| {
                let sequence = Sequence::from_wire(0x0807_0605 + stream as u64).unwrap();
                let next = Position { sequence, offset: 0x81 + stream as u32 };
                let nack = Epoch::from_wire(0x91 + stream as u32);
                Progress { next, nack, entered: Some(0xc0 + stream as u32) }
            }),
            inbox: InboxState::Closed,
            knows_closed: true,
            silence: Silence::from_wire(0xa1),
            delay: Stamp::from_wire(0xb1),
        },
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn envelopes() -> Payload {
    pack(&[
        Envelope::broadcast("to all").with_id(7),
        Envelope::to(Pid::new(2), "to two").with_id(8),
        Envelope { role: Role::QUESTION, ..Envelope::to(Pid::new(2), "who leads?").with_id(-1) },
        Envelope { role: Role::ANSWER, ..Envelope::to(Pid::new(2), "I do") },
    ])
}

#[test]
fn a_header_of_version_7_does_not_change() {
    let bytes = encode_header(&header_of_all_fields(), &Payload::HEARTBEAT);
    assert_eq!(hex(&bytes), HEARTBEAT);
    let frame = decode(&bytes, Bytes::new()).unwrap();
    assert_eq!(frame.header, header_of_all_fields());
    assert_eq!(frame.payload, Payload::HEARTBEAT);
}

#[test]
fn a_batch_of_version_7_does_not_change() {
    assert_eq!(hex(&envelopes().body), BATCH);
}

#[test]
fn a_single_of_version_7_does_not_change() {
    let kind = Kind::Single {
        to: Recipient::Broadcast,
        msg_id: 0x0102_0304_0506_0708,
        role: Role::MESSAGE,
    };
    let payload = Payload::single(kind, Delivery::NONE, Bytes::from_static(b"all of you"));
    let header = Header {
        position: header(5).position,
        base: header(5).position.sequence,
        ..header_of_all_fields()
    };
    assert_eq!(hex(&encode_header(&header, &payload)), SINGLE);
}

const HEARTBEAT: &str = "\
    72636c07008b050d4c8bbe50925d1200040302010807060518171615141312112625242322210000\
    26252423220100003433323100000000420000000000000041000000000000000000000000000000\
    7877767574737271a10000005453525100000000000000006867666564636261b100000000000000\
    d2d1000005060708000000009100000081000000c100000006060708000000009200000082000000\
    c200000007060708000000009300000083000000c300000008060708000000009400000084000000\
    c400000009060708000000009500000085000000c50000000a060708000000009600000086000000\
    c60000000b060708000000009700000087000000c70000000c060708000000009800000088000000\
    c8000000";
const BATCH: &str = "\
    010600000700000000000000746f20616c6c04060000746f2074776f400a0000ffffffffffffffff\
    77686f206c656164733f840400004920646f";
const SINGLE: &str = "\
    72636c07028f050d4c8bbe50925d1200040302010807060518171615141312110500000000000000\
    05000000000000003433323100000000420000000000000041000000000000000807060504030201\
    7877767574737271a100000054535251000000000a0000006867666564636261b100000000000000\
    d2d1000005060708000000009100000081000000c100000006060708000000009200000082000000\
    c200000007060708000000009300000083000000c300000008060708000000009400000084000000\
    c400000009060708000000009500000085000000c50000000a060708000000009600000086000000\
    c60000000b060708000000009700000087000000c70000000c060708000000009800000088000000\
    c8000000";
