//! Tests the framing inside a TLS connection. The first two bytes of the input choose the chunk
//! size for the rest. The frames must not depend on that size.

#![no_main]

use libfuzzer_sys::fuzz_target;
use raft_cluster::fuzzing::{HEADER_LEN, deframe};

const MAX_BODY: usize = 500;

fuzz_target!(|data: &[u8]| {
    let Some((size, mut rest)) = data.split_first_chunk() else { return };
    let pieces: Vec<_> = rest.chunks(usize::from(u16::from_le_bytes(*size)) + 1).collect();
    let result = deframe(&pieces, MAX_BODY, |header, body| {
        let (len, expected, after) = split_head(rest).expect("the input has this frame");
        assert!(len <= MAX_BODY);
        assert_eq!(header, expected);
        assert_eq!(&body[..], &after[..len]);
        rest = &after[len..];
    });
    match split_head(rest) {
        Some((len, ..)) if len > MAX_BODY => assert!(result.is_err(), "a long body is accepted"),
        Some((len, _, after)) if len <= after.len() => panic!("a complete frame is missing"),
        _ => assert!(result.is_ok(), "an incomplete frame is rejected"),
    }
});

/// Returns the length of the first body, its header, and the bytes after the header.
fn split_head(bytes: &[u8]) -> Option<(usize, &[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (header, rest) = rest.split_at_checked(HEADER_LEN)?;
    Some((u32::from_le_bytes(*len) as usize, header, rest))
}
