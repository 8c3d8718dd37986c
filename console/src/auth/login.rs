//! The login of a secure cluster. It has no CSRF token yet, so it relies on the check of `Origin`.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::State;
use axum::http::header::{COOKIE, SET_COOKIE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use maud::html;
use quorate_client::admin::{Caller, ResourceKind};
use quorate_client::{ConnectErrorKind, Credentials, Reason, Refusal, SecurityConfig};
use quorate_host::net::accept::ConnectionInfo;
use quorate_host::security::throttle::network_of;

use super::sessions::Session;
use crate::params::Params;
use crate::view::{layout, widgets, Tone};
use crate::visit::Visit;
use crate::Console;

pub fn routes() -> Router<Arc<Console>> {
    Router::new().route("/login", get(show).post(log_in)).route("/logout", post(log_out))
}

/// Cookies do not separate ports, so the name separates the observers of one host.
fn cookie_name(console: &Console) -> String {
    // A browser accepts `__Host-` only for the path `/`.
    let kind = if console.config.proxy.prefix().is_empty() { "Host" } else { "Secure" };
    format!("__{kind}-quorate-{}", console.config.node.get())
}

/// Its path keeps it from the other applications behind the same proxy.
fn cookie(console: &Console, token: &str) -> String {
    let path = Some(console.config.proxy.prefix()).filter(|prefix| !prefix.is_empty()).unwrap_or("/");
    format!("{}={token}; Path={path}; HttpOnly; Secure; SameSite=Strict", cookie_name(console))
}

/// The session of a request. Other applications' cookies may hold any bytes, and may even have the same name.
pub fn find_session(console: &Console, headers: &HeaderMap) -> Option<Arc<Session>> {
    let start = cookie_name(console) + "=";
    let cookies =
        headers.get_all(COOKIE).into_iter().flat_map(|line| line.as_bytes().split(|byte| b";,".contains(byte)));
    let mut tokens = cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().strip_prefix(&start));
    tokens.find_map(|token| console.sessions.find(token))
}

async fn show(State(console): State<Arc<Console>>) -> Response {
    if console.is_secure() {
        form(&console, StatusCode::OK, None)
    } else {
        Redirect::to("/").into_response()
    }
}

async fn log_in(
    State(console): State<Arc<Console>>,
    Extension(connection): Extension<ConnectionInfo>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let Some(connector) = console.connector.clone() else { return Redirect::to("/").into_response() };
    let params = Params::from_form(body).await;
    let address = console.config.proxy.browser_address(connection.address().ip(), &headers);
    if let Err(wait) = charge_attempt(&console, address) {
        let why = format!("Too many failed logins from your address. Try again in {} s.", wait.as_secs() + 1);
        return form(&console, StatusCode::TOO_MANY_REQUESTS, Some(&why));
    }
    let credentials = match params.text("token") {
        "" => Credentials::password(params.text("user").trim(), params.text("password")),
        token => Credentials::token(token),
    };
    match open_session(&console, SecurityConfig::new(connector, credentials)).await {
        Ok((user, token)) => {
            // Earlier failures stay, or a valid account could hide guesses at another.
            console.failed_logins.lock().refund(&network_of(address));
            connection.mark_authenticated();
            // The audit log has only the console's address. These lines connect it to the browser's.
            tracing::info!(%address, principal = ?user.principal, "console login");
            ([(SET_COOKIE, cookie(&console, &token))], Redirect::to(first_page(&user))).into_response()
        }
        Err(refusal) => {
            tracing::warn!(%address, why = ?refusal.message, "console login failed");
            if matches!(refusal.reason, Reason::Unauthenticated | Reason::Forbidden) {
                form(&console, StatusCode::UNAUTHORIZED, Some("The cluster did not accept these credentials."))
            } else {
                let why = "The console cannot reach the cluster. The observer's log has the cause.";
                form(&console, StatusCode::SERVICE_UNAVAILABLE, Some(why))
            }
        }
    }
}

/// Counts an attempt as failed in advance, so that concurrent attempts are limited too. The error is the time to wait.
fn charge_attempt(console: &Console, address: IpAddr) -> Result<(), Duration> {
    let mut failures = console.failed_logins.lock();
    let network = network_of(address);
    let now = Instant::now();
    if let Some(wait) = failures.delay(&network, now) {
        return Err(wait);
    }
    failures.charge(network, now);
    Ok(())
}

/// Returns the user, and the token of its new session.
async fn open_session(console: &Console, security: SecurityConfig) -> Result<(Caller, String), Refusal> {
    let client = console.connect(security).await.map_err(|error| match error.kind {
        ConnectErrorKind::Refused(refusal) => refusal,
        _ => Refusal::new(Reason::Unreachable, error.to_string(), "", ""),
    })?;
    let user = client.admin().who_am_i().await?;
    let token = console.sessions.insert(client, user.principal.clone());
    Ok((user, token))
}

/// The overview needs a right on the cluster.
fn first_page(user: &Caller) -> &'static str {
    if user.rules.iter().any(|rule| rule.resource().kind() == ResourceKind::Cluster) {
        "/"
    } else {
        "/topics"
    }
}

async fn log_out(visit: Visit) -> Response {
    visit.console.sessions.remove(&visit.session);
    let cookie = cookie(&visit.console, "") + "; Max-Age=0";
    ([(SET_COOKIE, cookie)], Redirect::to("/login")).into_response()
}

fn form(console: &Console, status: StatusCode, problem: Option<&str>) -> Response {
    let body = html! {
        main.login {
            (layout::brand())
            section.card.padded {
                h1 { "Log in" }
                p.muted { "Use your account of the cluster. You are connected to " (console.config.name) "." }
                @if let Some(problem) = problem { (widgets::notice(Tone::Bad, problem)) }
                form.stack method="post" action="/login" {
                    label { "User" input name="user" autocomplete="username" required autofocus; }
                    label { "Password" input name="password" type="password" autocomplete="current-password" required; }
                    button.primary { "Log in" }
                }
                details {
                    summary { "Use a token instead" }
                    form.stack method="post" action="/login" {
                        label { "JSON Web Token" input name="token" type="password" autocomplete="off" required; }
                        button { "Log in with the token" }
                    }
                }
            }
        }
    };
    (status, console.config.proxy.html(layout::document("Log in", &body))).into_response()
}
