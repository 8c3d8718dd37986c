//! Makes an oversized allocation a finding. libFuzzer's `-malloc_limit_mb` has no effect without a sanitizer, and the
//! sanitizers need a nightly compiler.

use std::alloc::{GlobalAlloc, Layout, System};

/// The largest single allocation, in bytes. The largest legitimate one is the body of a segment's frame, 16 MiB.
const ALLOCATION_MAX: usize = 32 << 20;

#[global_allocator]
static ALLOCATOR: Limited = Limited;

/// Fails above the limit. Rust then prints the size and aborts, and libFuzzer saves the input.
struct Limited;

fn within_limit(size: usize, allocate: impl FnOnce() -> *mut u8) -> *mut u8 {
    if size <= ALLOCATION_MAX {
        allocate()
    } else {
        std::ptr::null_mut()
    }
}

// SAFETY: Each method either reports a failure, or passes its arguments to the system allocator unchanged.
unsafe impl GlobalAlloc for Limited {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        within_limit(layout.size(), || System.alloc(layout))
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        within_limit(layout.size(), || System.alloc_zeroed(layout))
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        within_limit(size, || System.realloc(pointer, layout, size))
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        System.dealloc(pointer, layout);
    }
}
