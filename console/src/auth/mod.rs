//! Who the user is. A secure cluster checks the credentials; the console only keeps the connection that they opened.
//!
//! - `login.rs`: the login form, the logout and the cookie.
//! - `sessions.rs`: the bounded table of sessions.

mod login;
mod sessions;

pub use login::{find_session, routes};
pub use sessions::{Session, Sessions};
