//! The two Linux `ioctl` calls that fault injection needs and that `rustix` has no safe wrapper for.

#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Creates a TAP device in the calling thread's network namespace (`Documentation/networking/tuntap.rst`).
///
/// The file is non-blocking, and each read or write is one Ethernet frame. Closing the file removes the device.
pub(crate) fn create_tap(name: &str) -> io::Result<File> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut ifr_name = [0; libc::IFNAMSIZ];
    for (to, from) in ifr_name[..libc::IFNAMSIZ - 1].iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    let ifru_flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
    let mut request = libc::ifreq { ifr_name, ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags } };
    // SAFETY: TUNSETIFF reads and writes one `ifreq`, which outlives the call.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    Ok(file)
}

/// Shuts down the ext4 file system mounted at `path` without writing its journal or its dirty pages. This is how
/// xfstests imitates a power cut (`EXT4_IOC_SHUTDOWN` in `linux/ext4.h`).
pub(crate) fn shut_down_ext4(path: &Path) -> io::Result<()> {
    const EXT4_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
    const EXT4_GOING_FLAGS_NOLOGFLUSH: u32 = 2;
    let (root, flags) = (File::open(path)?, EXT4_GOING_FLAGS_NOLOGFLUSH);
    // SAFETY: the call reads one `u32`, which outlives it.
    check(unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_SHUTDOWN, &raw const flags) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
