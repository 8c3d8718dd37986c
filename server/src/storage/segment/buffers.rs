//! A pool of block buffers. Allocating a fresh one would cost as much as reading into it.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// So many are kept for later at most.
const MAX_POOLED: usize = 32;
/// A block of one long entry needs more; such memory is given back.
const MAX_POOLED_BYTES: usize = 1 << 20;
/// A buffer is larger than its block by this part at most.
const SLACK_DIVISOR: usize = 8;

/// Buffers that nobody uses at the moment.
#[derive(Clone, Debug, Default)]
pub struct BufferPool {
    free: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl BufferPool {
    /// One of this length, to be written over: it still holds what was in it.
    pub(crate) fn take(&self, length: usize) -> Vec<u8> {
        // Blocks count by their length: none may take much more than that.
        let fits = |buffer: &Vec<u8>| (length..=length + length / SLACK_DIVISOR).contains(&buffer.capacity());
        let mut free = self.free.lock().unwrap_or_else(PoisonError::into_inner);
        let used = free.iter().rposition(fits).map(|at| free.remove(at));
        drop(free);
        let mut buffer = used.unwrap_or_else(|| Vec::with_capacity(length + length / SLACK_DIVISOR / 2));
        // Only what it grows by is set to zero.
        buffer.resize(length, 0);
        buffer
    }

    /// Comes back by itself when the last slice of it is gone.
    pub(crate) fn lend(&self, bytes: Vec<u8>) -> Bytes {
        Bytes::from_owner(PooledBuffer { bytes, pool: self.clone() })
    }

    /// Gives all that is kept back to the system.
    pub fn clear(&self) {
        self.free.lock().unwrap_or_else(PoisonError::into_inner).clear();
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
        let mut free = self.pool.free.lock().unwrap_or_else(PoisonError::into_inner);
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
    fn a_buffer_comes_back_with_its_last_slice() {
        let buffers = BufferPool::default();
        let mut memory = buffers.take(100);
        memory[..5].copy_from_slice(b"block");
        let place = memory.as_ptr();
        let lent = buffers.lend(memory);
        let slice = lent.slice(1..3);
        drop(lent);
        assert_eq!((&slice[..], buffers.free.lock().unwrap().len()), (&b"lo"[..], 0));
        drop(slice);
        assert!(buffers.take(50).capacity() < 60, "a short block does not take the memory of a long one");
        let again = buffers.take(98);
        assert_eq!((again.as_ptr(), again.len()), (place, 98));
        drop(buffers.lend(vec![0; MAX_POOLED_BYTES + 1]));
        assert!(buffers.free.lock().unwrap().is_empty(), "not what is seldom needed");
    }
}
