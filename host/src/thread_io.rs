//! Disk I/O statistics of the calling thread.

/// Bytes that the calling thread has caused to be read from disk, including kernel read-ahead (`ru_inblock`,
/// getrusage(2)). Always 0 if the kernel does not count them.
#[must_use]
#[allow(unsafe_code, reason = "neither the standard library nor rustix has getrusage")]
pub fn disk_read_bytes() -> u64 {
    // SAFETY: `rusage` consists of integers, so any bit pattern is valid. The kernel writes one `rusage` or nothing.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    u64::try_from(usage.ru_inblock).unwrap_or(0) * 512
}
