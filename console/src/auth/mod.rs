//! Who the user is. A secure cluster checks the credentials; the console only keeps the connection that they opened.
//!
//! - `login.rs`: the login form, the logout and the cookie.
//! - `sessions.rs`: the bounded table of sessions.
//! - `throttle.rs`: the limit on failed logins from one address.

mod login;
mod sessions;
mod throttle;

pub use login::{cookie_token, routes};
pub use sessions::{Session, Sessions};
pub use throttle::LoginThrottle;
