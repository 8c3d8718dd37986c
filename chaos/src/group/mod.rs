//! A consumer group whose members are real processes, so that they can be killed and paused.
//!
//! ```text
//!   GroupLoad ── starts ──► member processes ── Events on stdout ──► GroupLoad ──► audit, timing
//! ```
//! - `load`: starts and ends the members, and collects their events.
//! - `member`: the member process, `quorate chaos member`.
//! - `event`: what a member reports.
//! - `audit`: checks the events against the group's guarantees and the publisher's ledger.
//! - [`timing`]: takeover time, pauses and the effect gap.

mod audit;
mod event;
mod load;
mod member;
pub mod timing;

pub use audit::GroupAudit;
pub use event::{now, Event, EventKind, Handout, MemberNo};
pub(crate) use load::delete;
pub use load::GroupLoad;
pub use member::{run_member, Behaviour};
