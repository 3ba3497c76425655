//! Makes glibc keep freed memory for reuse, instead of returning it to the operating system.

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::sync::Once;

/// The size in bytes of the block that `keep_freed_memory` allocates and frees. Afterwards, glibc
/// keeps freed blocks up to this size for reuse.
const LARGE_BLOCK_BYTES: usize = 4 * 1024 * 1024;

/// Makes glibc keep more freed memory for reuse, instead of returning it to the system.
///
/// A busy server constantly frees frame buffers, and allocates new ones a moment later. By default,
/// glibc returns a freed block of more than 128 KiB to the system, and does the same with a large
/// free area at the end of a heap. The next allocation is then slow, because the kernel has to zero
/// every page again.
///
/// The size limits for these two cases are dynamic (see `M_MMAP_THRESHOLD` in mallopt(3)). Once the
/// process has freed a large block, glibc keeps all smaller blocks, and keeps up to twice that
/// block's size at the end of each heap. So this function allocates and frees one large block. The
/// function has no effect if the application has set the limits explicitly.
pub(crate) fn keep_freed_memory() {
    static ONCE: Once = Once::new();
    if cfg!(target_env = "gnu") {
        ONCE.call_once(free_large_block);
    }
}

/// Allocates and frees one block with `malloc` and `free`. This bypasses Rust's global allocator,
/// because libzmq uses `malloc` even if the program has replaced the global allocator.
#[allow(unsafe_code, reason = "safe code can call only the global allocator")]
fn free_large_block() {
    let layout = Layout::new::<[u8; LARGE_BLOCK_BYTES]>();
    // SAFETY: the size of the layout is not zero.
    let block = unsafe { System.alloc(layout) };
    // The optimizer would otherwise remove an allocation that nothing uses.
    let block = black_box(block);
    if !block.is_null() {
        // SAFETY: the same allocator returned this block for this layout.
        unsafe { System.dealloc(block, layout) };
    }
}
