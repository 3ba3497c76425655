//! Tests the frame decoder. The first bytes of the input are the header, the rest is the body.
//!
//! The decoder must neither panic nor allocate. A frame that decodes must encode to the same bytes,
//! and contain as many envelopes as its header promises.

#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};

use libfuzzer_sys::fuzz_target;
use raft_cluster::Bytes;
use raft_cluster::fuzzing::{Frame, HEADER_LEN, announce};

/// The length of an envelope's head in a batch, in bytes: without its id, and with it.
const SHORT_HEAD: usize = 4;
const LONG_HEAD: usize = 12;

/// The bit offsets of the length and of the encoding of the id in a head.
const LENGTH_SHIFT: u32 = 8;
const ID_SHIFT: u32 = 1;

/// The head of an empty slot in a batch.
const PLACEHOLDER: u32 = 0b110;

/// Counts the allocations.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

#[allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]
// SAFETY: each call is forwarded to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.fetch_add(1, Ordering::Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fuzz_target!(|data: &[u8]| {
    let (header, body) = data.split_at(data.len().min(HEADER_LEN));
    check(header, body);
    if header.len() == HEADER_LEN {
        check(&with_true_count(header, body), body);
        assert!(body.is_empty() || Frame::decode(data, Bytes::new()).is_none(), "header too long");
    }
});

fn check(header: &[u8], body: &[u8]) {
    let body = Bytes::copy_from_slice(body);
    let given = body.clone();
    let before = ALLOCATIONS.load(Ordering::Relaxed);
    let decoded = Frame::decode(header, given);
    assert_eq!(ALLOCATIONS.load(Ordering::Relaxed), before, "decoding allocates");
    let Some(frame) = decoded else { return };
    let (encoded_header, encoded_body) = frame.clone().encode();
    // The decoder ignores the unused flags of byte 7.
    let mut known = header.to_vec();
    known[7] &= 0x0f;
    assert_eq!(&encoded_header[..], known, "the round trip differs");
    assert_eq!(encoded_body, body, "the round trip differs");

    let announced = frame.promised() as usize;
    let lengths: Vec<_> = frame.envelopes().map(|envelope| envelope.msg.len()).collect();
    assert_eq!(lengths.len(), announced);
    let heads = body.len() - lengths.iter().sum::<usize>();
    let slots = slots(&body).count();
    let is_whole = heads == 0 || (announced * SHORT_HEAD..=slots * LONG_HEAD).contains(&heads);
    // A fragment announces no envelopes.
    assert!(is_whole || announced == 0, "messages of {lengths:?} in {} bytes", body.len());
}

/// Returns the header with the true length and number of envelopes. Random inputs rarely get them
/// right.
fn with_true_count(header: &[u8], body: &[u8]) -> Vec<u8> {
    let count = slots(body).filter(|head| *head != PLACEHOLDER).count() as u32;
    let mut header = header.to_vec();
    announce(&mut header, count, body.len() as u32);
    header
}

/// Returns the first word of each slot, if the body is read as a batch.
fn slots(mut body: &[u8]) -> impl Iterator<Item = u32> {
    std::iter::from_fn(move || {
        let word = u32::from_le_bytes(*body.first_chunk()?);
        let head = if word >> ID_SHIFT & 3 == 0 { LONG_HEAD } else { SHORT_HEAD };
        body = body.get(head + (word >> LENGTH_SHIFT) as usize..)?;
        Some(word)
    })
}
