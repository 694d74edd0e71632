//! The allocator of the program. It counts the bytes in use, and returns free memory to the system.
//!
//! It is mimalloc, because the allocator of glibc merges freed memory at unpredictable times, which
//! can block a thread for half a second. But mimalloc maps 32 MiB for each thread, and an rlimit
//! counts mapped memory, used or not. So a process with such a limit uses the system's allocator.
//!
//! The process uses no transparent huge pages. The kernel would join the 4 KiB pages that remain
//! after deletions into pages of 2 MiB, and so take back what the allocator has returned.
//!
//! Invariant: the choice is made at the first allocation and never changes.
#![allow(unsafe_code, reason = "allocators have no safe interface")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::ffi::c_long;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicIsize, AtomicU64, Ordering};

use mimalloc::MiMalloc;
use rustix::process::{Resource, getrlimit};

use crate::os::platform::avoid_huge_pages;

/// The number of mimalloc's option `purge_delay`.
const PURGE_DELAY: libmimalloc_sys::mi_option_t = 15;
/// Freed memory returns to the operating system after this time, in milliseconds, and after ten
/// times as long if the blocks are large. By default it returns after 10 ms, and a node under load
/// then needs it again: this took up to a fifth of the node's CPU time.
const PURGE_DELAY_MS: c_long = 1000;
/// A thread adds its allocations to the common counter in batches of this size. The rest is lost
/// when the thread ends.
const COUNT_BATCH_BYTES: usize = 16 << 10;

static USES_MIMALLOC: LazyLock<bool> = LazyLock::new(choose);
static LIVE_BYTES: AtomicIsize = AtomicIsize::new(0);
static RELEASES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static UNCOUNTED_BYTES: Cell<isize> = const { Cell::new(0) };
    static SEEN_RELEASES: Cell<u64> = const { Cell::new(0) };
}

/// Configures the allocator that suits the process. Returns true if that is mimalloc. This function
/// must not allocate.
fn choose() -> bool {
    avoid_huge_pages();
    let has_rlimit = [Resource::As, Resource::Data].iter().any(|kind| getrlimit(*kind).current.is_some());
    if has_rlimit {
        system::configure();
    } else {
        // SAFETY: the option exists, and nothing was allocated yet.
        unsafe { libmimalloc_sys::mi_option_set(PURGE_DELAY, PURGE_DELAY_MS) };
    }
    !has_rlimit
}

#[cfg(target_env = "gnu")]
mod system {
    use nix::libc::{M_ARENA_MAX, M_MMAP_THRESHOLD, M_MXFAST, c_int};

    // SAFETY: these are the signatures in mallopt(3) and malloc_trim(3). Any argument is allowed.
    unsafe extern "C" {
        safe fn mallopt(option: c_int, value: c_int) -> c_int;
        safe fn malloc_trim(pad: usize) -> c_int;
    }

    pub(super) fn configure() {
        // Each further arena would map 64 MiB.
        mallopt(M_ARENA_MAX, 1);
        // Freed blocks are merged at once, and not all together later.
        mallopt(M_MXFAST, 0);
        // Large buffers are unmapped when they are freed.
        mallopt(M_MMAP_THRESHOLD, 1 << 20);
    }

    pub(super) fn release() {
        malloc_trim(0);
    }
}

#[cfg(not(target_env = "gnu"))]
mod system {
    pub(super) fn configure() {}

    pub(super) fn release() {}
}

#[inline]
fn count(bytes: isize) {
    UNCOUNTED_BYTES.with(|uncounted| {
        uncounted.set(uncounted.get().wrapping_add(bytes));
        if uncounted.get().unsigned_abs() >= COUNT_BATCH_BYTES {
            LIVE_BYTES.fetch_add(uncounted.take(), Ordering::Relaxed);
        }
    });
}

#[inline]
fn counted(block: *mut u8, bytes: isize) -> *mut u8 {
    if !block.is_null() {
        count(bytes);
    }
    block
}

/// The global allocator of `quorate-server`.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: each call goes unchanged to the same one of two correct allocators.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method.
        let block = unsafe { if *USES_MIMALLOC { MiMalloc.alloc(layout) } else { System.alloc(layout) } };
        counted(block, layout.size().cast_signed())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method.
        let block = unsafe {
            if *USES_MIMALLOC { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) }
        };
        counted(block, layout.size().cast_signed())
    }

    #[inline]
    unsafe fn realloc(&self, old: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the contract of this method.
        let block = unsafe {
            if *USES_MIMALLOC {
                MiMalloc.realloc(old, layout, size)
            } else {
                System.realloc(old, layout, size)
            }
        };
        counted(block, size.wrapping_sub(layout.size()).cast_signed())
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size().cast_signed().wrapping_neg());
        // SAFETY: the caller keeps the contract of this method.
        unsafe {
            if *USES_MIMALLOC { MiMalloc.dealloc(block, layout) } else { System.dealloc(block, layout) }
        }
    }
}

/// The approximate size of all allocations that are not freed.
pub(super) fn live_bytes() -> u64 {
    u64::try_from(LIVE_BYTES.load(Ordering::Relaxed)).unwrap_or(0)
}

/// Returns free memory to the system, which may take long. Each thread of mimalloc also has memory
/// of its own, and returns it in its next call of `release_if_requested`.
pub(super) fn release() {
    if *USES_MIMALLOC {
        collect();
        RELEASES.fetch_add(1, Ordering::Relaxed);
    } else {
        system::release();
    }
}

/// Returns the free memory of this thread to the system, if much was freed since the last time.
pub fn release_if_requested() {
    let releases = RELEASES.load(Ordering::Relaxed);
    if SEEN_RELEASES.replace(releases) != releases {
        collect();
    }
}

fn collect() {
    // SAFETY: any thread may call this function at any time.
    unsafe { libmimalloc_sys::mi_collect(true) };
}
