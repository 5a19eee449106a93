//! The allocator of the binary: mimalloc behind a small stack of free blocks for each thread.
//!
//! A statement allocates and frees hundreds of small blocks. mimalloc reuses a freed block only
//! after the rest of its page, when the block has left the CPU cache. The stacks return the block
//! that was freed last, which saves about 8 % of the CPU time of short statements.
//!
//! Blocks are charged to the running statement when they come from mimalloc or return to it.
//!
//! This is a crate of its own so that debug builds can optimize it, as long as it is not inlined.

#![expect(unsafe_code, reason = "an allocator hands out raw memory")]

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    ptr,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

use cortex_limits::count_bytes;
use mimalloc::MiMalloc;

/// All blocks on the stacks have this alignment.
const ALIGN: usize = 16;

/// Sizes are rounded up to `ALIGN` up to the first limit, and to `LARGE_STEP` up to the second.
const SMALL_BYTES_MAX: usize = 1 << 10;
const LARGE_BYTES_MAX: usize = 16 << 10;
const LARGE_STEP: usize = 512;

const CLASSES: usize = SMALL_BYTES_MAX / ALIGN + (LARGE_BYTES_MAX - SMALL_BYTES_MAX) / LARGE_STEP;

/// Bytes on one stack at most. A thread keeps up to 3 MB.
const STACK_BYTES_MAX: u32 = 32 << 10;

/// Free blocks of one size. Each block begins with the address of the next.
struct Stack {
    top: Cell<*mut u8>,
    /// Bytes that may still be added. It stays 0 on a thread that would not give them back.
    room: Cell<u32>,
}

static N_PURGES: AtomicU32 = AtomicU32::new(0);

thread_local! {
    static N_PURGES_SEEN: Cell<u32> = const { Cell::new(0) };

    // It has no destructor, because registering one may allocate.
    static STACKS: [Stack; CLASSES] =
        const { [const { Stack { top: Cell::new(ptr::null_mut()), room: Cell::new(0) } }; CLASSES] };
}

/// Returns the position of the stack for a layout, and the size of its blocks.
#[inline]
fn class_of(size: usize, align: usize) -> Option<(usize, u32)> {
    let (first, step) = match size {
        _ if align > ALIGN || size > LARGE_BYTES_MAX => return None,
        ..=SMALL_BYTES_MAX => (0, ALIGN),
        _ => (SMALL_BYTES_MAX / ALIGN - SMALL_BYTES_MAX / LARGE_STEP, LARGE_STEP),
    };
    let n_steps = size.div_ceil(step);
    Some((first + n_steps - 1, (n_steps * step) as u32))
}

/// Returns the layout of a class's blocks. mimalloc needs the same one to free a block.
#[inline]
fn layout_of(size: u32) -> Layout {
    // SAFETY: the alignment is a power of two, and the size is that of a class.
    unsafe { Layout::from_size_align_unchecked(size as usize, ALIGN) }
}

impl Stack {
    #[inline]
    fn pop(&self, size: u32) -> Option<*mut u8> {
        let block = Some(self.top.get()).filter(|top| !top.is_null())?;
        // SAFETY: `dealloc` has written the next address into the block, and the stack owns it.
        self.top.set(unsafe { block.cast::<*mut u8>().read() });
        self.room.set(self.room.get() + size);
        Some(block)
    }
}

/// Lets the calling thread keep free blocks. It must call `end_thread` before it ends.
pub fn begin_thread() {
    STACKS.with(|stacks| stacks.iter().for_each(|stack| stack.room.set(STACK_BYTES_MAX)));
}

/// Returns the calling thread's free blocks to mimalloc.
pub fn end_thread() {
    empty_stacks();
    STACKS.with(|stacks| stacks.iter().for_each(|stack| stack.room.set(0)));
}

fn empty_stacks() {
    let mut least = 1;
    while let Some((at, size)) = class_of(least, ALIGN) {
        while let Some(block) = STACKS.with(|stacks| stacks[at].pop(size)) {
            count_bytes(-(size as isize));
            // SAFETY: the block is free and came from mimalloc with this layout.
            unsafe { MiMalloc.dealloc(block, layout_of(size)) };
        }
        least = size as usize + 1;
    }
}

/// Returns the free memory of mimalloc to the system. Other threads release theirs when they next
/// need a new block, so the following purge returns that.
pub fn purge() {
    N_PURGES.fetch_add(1, Relaxed);
    release_own_memory(true);
}

/// Each block on a stack can keep a whole page, and only its thread can free a page.
#[cold]
fn release_own_memory(returns_pages: bool) {
    N_PURGES_SEEN.set(N_PURGES.load(Relaxed));
    empty_stacks();
    mi_collect(returns_pages);
}

unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

pub struct Allocator;

// SAFETY: every block comes from mimalloc. A layout with a class always gets a block of the full
// size of that class, so any block of a class serves any layout of it, on any thread.
unsafe impl GlobalAlloc for Allocator {
    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the size is not 0, and the alignment is a power of two.
        unsafe {
            let Some((at, size)) = class_of(layout.size(), layout.align()) else {
                count_bytes(layout.size().cast_signed());
                return MiMalloc.alloc(layout);
            };
            let fresh = || {
                if N_PURGES_SEEN.get() != N_PURGES.load(Relaxed) {
                    release_own_memory(false);
                }
                count_bytes(size as isize);
                MiMalloc.alloc(layout_of(size))
            };
            STACKS.with(|stacks| stacks[at].pop(size)).unwrap_or_else(fresh)
        }
    }

    #[cfg_attr(not(debug_assertions), inline)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = class_of(layout.size(), layout.align());
        let is_kept = class.is_some_and(|(at, size)| {
            STACKS.with(|stacks| {
                let Stack { top, room } = &stacks[at];
                let Some(left) = room.get().checked_sub(size) else { return false };
                room.set(left);
                // SAFETY: the caller gives up the block, which has at least `ALIGN` aligned bytes.
                unsafe { block.cast::<*mut u8>().write(top.replace(block)) };
                true
            })
        });
        if !is_kept {
            let layout = class.map_or(layout, |(_, size)| layout_of(size));
            count_bytes(-layout.size().cast_signed());
            // SAFETY: the caller gives up the block, which came from mimalloc with this layout.
            unsafe { MiMalloc.dealloc(block, layout) };
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: only the bytes of a block that was allocated for this layout are written.
        unsafe {
            if class_of(layout.size(), layout.align()).is_none() {
                count_bytes(layout.size().cast_signed());
                return MiMalloc.alloc_zeroed(layout);
            }
            let block = self.alloc(layout);
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let classes = (class_of(layout.size(), layout.align()), class_of(size, layout.align()));
        // SAFETY: the caller guarantees a valid new size, and the copy fits both blocks.
        unsafe {
            match classes {
                (None, None) => {
                    count_bytes(size.cast_signed() - layout.size().cast_signed());
                    MiMalloc.realloc(block, layout, size)
                }
                (old, new) if old == new => block,
                _ => {
                    let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                    if !new.is_null() {
                        new.copy_from_nonoverlapping(block, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    new
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    #[test]
    fn each_class_has_one_size_that_fits_all_of_its_layouts() {
        let mut sizes = [None; CLASSES];
        for size in 1..=LARGE_BYTES_MAX {
            let (at, block) = class_of(size, ALIGN).expect("a class");
            assert!(block as usize >= size.max(ALIGN));
            assert_eq!(*sizes[at].get_or_insert(block), block);
        }
        assert_eq!((class_of(LARGE_BYTES_MAX + 1, 1), class_of(1, 2 * ALIGN)), (None, None));
    }

    #[test]
    fn purge_on_another_thread_empties_the_stacks() {
        let keeps_block = || STACKS.with(|stacks| !stacks[CLASSES - 1].top.get().is_null());
        begin_thread();
        drop(std::hint::black_box(vec![1_u8; LARGE_BYTES_MAX]));
        assert!(keeps_block());
        std::thread::spawn(purge).join().expect("no panic");
        drop(std::hint::black_box(vec![1_u8; LARGE_BYTES_MAX / 2]));
        assert!(!keeps_block());
        end_thread();
    }

    #[test]
    fn full_stacks_of_every_class_return_to_mimalloc() {
        begin_thread();
        for size in (ALIGN..=LARGE_BYTES_MAX).step_by(ALIGN) {
            // Enough blocks to reach far into a page, where a free with a wrong size goes astray.
            let blocks = vec![vec![0xff_u8; size]; (256 << 10) / size];
            std::hint::black_box(blocks).into_iter().rev().for_each(drop);
            empty_stacks();
            STACKS.with(|stacks| assert!(stacks.iter().all(|stack| stack.top.get().is_null())));
        }
        end_thread();
    }

    #[test]
    fn reused_blocks_are_zeroed_and_growing_ones_keep_their_bytes() {
        begin_thread();
        for size in (1..2 * LARGE_BYTES_MAX).step_by(37) {
            drop(std::hint::black_box(vec![0xff_u8; size]));
            let mut bytes = vec![0_u8; size];
            assert!(bytes.iter().all(|byte| *byte == 0));
            bytes.fill(1);
            bytes.reserve_exact(size);
            bytes.truncate(size / 2);
            bytes.shrink_to_fit();
            assert!(bytes.iter().all(|byte| *byte == 1));
        }
        end_thread();
        drop(std::hint::black_box(vec![1_u8; 8]));
        STACKS.with(|stacks| assert!(stacks.iter().all(|stack| stack.top.get().is_null())));
    }
}
