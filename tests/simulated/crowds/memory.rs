//! Counts the bytes that this thread has allocated.
#![allow(unsafe_code, reason = "allocators have no safe interface")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

thread_local! {
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
    static PEAK_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// The allocator of the server, which makes the tests quicker. A block that grows counts with both
/// sizes for a moment, because it may be copied.
pub(crate) struct CountingAllocator;

// SAFETY: each call goes unchanged to a correct allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LIVE_BYTES.set(LIVE_BYTES.get() + layout.size().cast_signed());
        PEAK_BYTES.set(PEAK_BYTES.get().max(LIVE_BYTES.get()));
        // SAFETY: the caller keeps the contract of this method.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        LIVE_BYTES.set(LIVE_BYTES.get() - layout.size().cast_signed());
        // SAFETY: the caller keeps the contract of this method.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

/// Returns the most memory that a call has had at a time.
pub(crate) fn peak_bytes(call: impl FnOnce()) -> u64 {
    let before = LIVE_BYTES.get();
    PEAK_BYTES.set(before);
    call();
    PEAK_BYTES.get().abs_diff(before) as u64
}

/// Drops a value, and returns the memory that it had for itself.
pub(crate) fn freed_bytes<T>(value: T) -> u64 {
    let before = LIVE_BYTES.get();
    drop(value);
    LIVE_BYTES.get().abs_diff(before) as u64
}
