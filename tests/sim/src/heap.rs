//! The allocator. It counts the memory that the nodes hold, apart from that of the clients and the checks.
//!
//! Memory belongs to the side that allocated it, although the other side may free it. So each allocation ends with a
//! byte that names its owner.
#![allow(unsafe_code)]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
static IS_IN_NODE: AtomicBool = AtomicBool::new(false);
static NODE_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Runs code of a node.
pub fn in_node(work: impl FnOnce()) {
    IS_IN_NODE.store(true, Relaxed);
    work();
    IS_IN_NODE.store(false, Relaxed);
}

/// The bytes that nodes have allocated, and that are not freed yet. Their simulated files and objects count too.
pub fn node_bytes() -> usize {
    NODE_BYTES.load(Relaxed)
}

struct CountingAllocator;

fn with_owner(layout: Layout) -> Option<Layout> {
    Layout::from_size_align(layout.size() + 1, layout.align()).ok()
}

// SAFETY: mimalloc gets the same extended layout in both calls. The owner's byte lies behind those of the caller.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let memory = with_owner(layout).map_or(std::ptr::null_mut(), |extended| unsafe { MiMalloc.alloc(extended) });
        if !memory.is_null() {
            let is_of_node = IS_IN_NODE.load(Relaxed);
            unsafe { memory.add(layout.size()).write(is_of_node.into()) };
            if is_of_node {
                NODE_BYTES.fetch_add(layout.size(), Relaxed);
            }
        }
        memory
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        if unsafe { memory.add(layout.size()).read() } != 0 {
            NODE_BYTES.fetch_sub(layout.size(), Relaxed);
        }
        if let Some(extended) = with_owner(layout) {
            unsafe { MiMalloc.dealloc(memory, extended) };
        }
    }
}
