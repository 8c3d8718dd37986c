//! A pool of block buffers. Allocating a fresh one would cost as much as reading into it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

/// The most buffers that the pool keeps.
const MAX_POOLED: usize = 32;
/// Larger buffers, which hold one large entry, are freed instead of pooled.
const MAX_POOLED_BYTES: usize = 1 << 20;
/// A buffer's capacity exceeds its block's length by at most the length divided by this.
const SLACK_DIVISOR: usize = 8;

/// Buffers that are free for reuse.
#[derive(Clone, Debug, Default)]
pub struct BufferPool {
    free: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl BufferPool {
    /// Returns a buffer of this length. It may hold old data, so the caller must overwrite it.
    pub(crate) fn take(&self, length: usize) -> Vec<u8> {
        // The cache accounts for blocks by their length, so the capacity must not be much larger.
        let fits = |buffer: &Vec<u8>| (length..=length + length / SLACK_DIVISOR).contains(&buffer.capacity());
        let mut free = self.free.lock();
        let used = free.iter().rposition(fits).map(|at| free.remove(at));
        drop(free);
        let mut buffer = used.unwrap_or_else(|| Vec::with_capacity(length + length / SLACK_DIVISOR / 2));
        // This zeroes only the added part.
        buffer.resize(length, 0);
        buffer
    }

    /// Wraps a buffer so that it returns to the pool when its last slice is dropped.
    pub(crate) fn lend(&self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer { bytes, pool: self.clone() })
    }

    /// Frees all pooled buffers.
    pub fn clear(&self) {
        self.free.lock().clear();
    }
}

struct PooledBuffer {
    bytes: Vec<u8>,
    pool: BufferPool,
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        let mut free = self.pool.free.lock();
        if bytes.capacity() <= MAX_POOLED_BYTES {
            free.push(bytes);
        }
        if free.len() > MAX_POOLED {
            free.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_returns_to_the_pool_with_its_last_slice() {
        let buffers = BufferPool::default();
        let mut memory = buffers.take(100);
        memory[..5].copy_from_slice(b"block");
        let place = memory.as_ptr();
        let lent = buffers.lend(memory);
        let slice = lent.slice(1..3);
        drop(lent);
        assert_eq!((&slice[..], buffers.free.lock().len()), (&b"lo"[..], 0));
        drop(slice);
        assert!(buffers.take(50).capacity() < 60, "a small block does not get a large buffer");
        let again = buffers.take(98);
        assert_eq!((again.as_ptr(), again.len()), (place, 98));
        drop(buffers.lend(vec![0; MAX_POOLED_BYTES + 1]));
        assert!(buffers.free.lock().is_empty(), "large buffers are not pooled");
    }
}
