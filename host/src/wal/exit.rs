//! Exits the process when the write-ahead log has failed or hangs.

use std::process::{abort, exit};
use std::thread;
use std::time::Duration;

/// Exit status after a failed append or flush. The supervisor must not restart the node, and its log is suspect
/// afterwards even if it looks intact (protocol B2, B3, S2).
pub const EXIT_DISK: i32 = 74;

/// Exit status after a flush has hung for too long (B4). No data is known to be lost, so the supervisor restarts the
/// node.
pub const EXIT_HUNG: i32 = 75;

/// Delay between poisoning and exit. It lets the node stop serving and notify observers and peers without touching the
/// disk. The process must exit within 200 ms in total (B3).
pub const EXIT_GRACE: Duration = Duration::from_millis(150);

/// Exits with [`EXIT_DISK`] after [`EXIT_GRACE`]. It uses a separate thread, because the event loop may be blocked.
/// Call it from [`super::WalListener::poisoned`].
pub fn exit_on_poison() {
    let spawned = thread::Builder::new().name("exit".into()).spawn(|| {
        thread::sleep(EXIT_GRACE);
        exit(EXIT_DISK);
    });
    if spawned.is_err() {
        exit(EXIT_DISK);
    }
}

/// Exits with [`EXIT_HUNG`]. The process stops serving at once, but the kernel cannot reap it until the blocked I/O
/// returns. Call it from [`super::WalListener::hung`].
pub fn exit_on_hang() -> ! {
    exit(EXIT_HUNG)
}

/// Makes a panic on any thread abort the process after printing its message. Call it first in `main` of every process
/// that has a log: if a thread unwound out of a failed write group, others would consider the write successful.
pub fn install_abort_hook() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        abort();
    }));
}
