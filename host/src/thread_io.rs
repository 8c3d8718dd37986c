//! What the system has done for the calling thread.

/// Bytes that were fetched from a disk for this thread since it began, also those that the system reads ahead of it (`ru_inblock`,
/// getrusage(2)). Stays 0 where the kernel does not count them.
#[must_use]
#[allow(unsafe_code, reason = "neither the standard library nor rustix has getrusage")]
pub fn fetched_bytes() -> u64 {
    // SAFETY: `rusage` consists of integers, so any bytes are a value of it; the kernel writes one, or nothing.
    let usage = unsafe {
        let mut usage: libc::rusage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage
    };
    u64::try_from(usage.ru_inblock).unwrap_or(0) * 512
}
