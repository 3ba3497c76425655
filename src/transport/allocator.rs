//! Keeps freed memory in the process.

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::Once;

/// The size in bytes above which freed memory returns to the system at once.
const LARGE: usize = 4 * 1024 * 1024;

/// Raises glibc's limits for returning memory to the system.
///
/// A link frees memory for frames all the time, and needs it again a moment later. By default,
/// glibc returns blocks of more than 128 KiB to the system, and also larger free areas at the end
/// of a heap. The kernel then clears every page again.
///
/// glibc adapts its limits: once a process frees a block, it keeps smaller blocks. It also keeps up to twice the size
/// of that block at the end of each heap (`M_MMAP_THRESHOLD` in mallopt(3)). This function frees one large block to
/// raise these limits. If the process set these limits itself, they stay.
pub(crate) fn keep_freed_memory() {
    static ONCE: Once = Once::new();
    if cfg!(target_env = "gnu") {
        ONCE.call_once(free_large_block);
    }
}

/// Calls `malloc` and `free`. libzmq uses these even if the program replaces the global allocator.
#[allow(unsafe_code, reason = "safe code can call only the global allocator")]
fn free_large_block() {
    let layout = Layout::new::<[u8; LARGE]>();
    // SAFETY: the size of the layout is not zero.
    let block = unsafe { System.alloc(layout) };
    // The optimizer would otherwise remove an allocation that nothing uses.
    let block = black_box(block);
    if !block.is_null() {
        // SAFETY: the same allocator returned this block for this layout.
        unsafe { System.dealloc(block, layout) };
    }
}
