//! Turns pages and actions into routes.

use std::future::Future;
use std::time::Duration;

use axum::body::Bytes;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use quorate_client::{Reason, Refusal};
use tokio::sync::Semaphore;

use super::Route;
use crate::view::{layout, widgets, Page, Tone};
use crate::visit::{to_login, Visit};

/// The timeout of a whole page, including its time in the queue.
pub(super) const PAGE_TIMEOUT: Duration = Duration::from_secs(15);

/// The timeout of an action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(40);

/// Bounds the memory that the console takes from its observer: further pages wait.
pub(super) static PAGES_IN_PROGRESS: Semaphore = Semaphore::const_new(16);

impl Visit {
    /// Answers with a page, or with the reason why there is none.
    pub fn respond(&self, page: Result<Page, Refusal>) -> Response {
        let (status, page) = match page {
            Ok(page) => (StatusCode::OK, page),
            Err(refusal) if self.ends_session(&refusal) => return to_login(self.is_refresh),
            Err(refusal) => {
                let (status, title) = status_of(refusal.reason);
                (status, Page::new(title, widgets::refusal(&refusal)))
            }
        };
        let markup = if self.is_refresh { page.into_content() } else { layout::frame(self, page) };
        (status, self.console.config.proxy.html(markup)).into_response()
    }

    /// Ends the session if the cluster no longer accepts its credentials.
    fn ends_session(&self, refusal: &Refusal) -> bool {
        let ends = refusal.reason == Reason::Unauthenticated && self.console.is_secure();
        if ends {
            self.console.sessions.remove(&self.session);
        }
        ends
    }

    async fn render(self, page: impl Future<Output = Result<Page, Refusal>>) -> Response {
        self.respond(queued(page).await)
    }
}

/// Runs a read in its queue position, within the timeout of a page.
async fn queued<T>(read: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
    let queued = async {
        let _permit = PAGES_IN_PROGRESS.acquire().await;
        read.await
    };
    tokio::time::timeout(PAGE_TIMEOUT, queued).await.unwrap_or_else(|_| Err(timed_out(PAGE_TIMEOUT)))
}

/// A file that the browser saves and never displays. `read` returns a name without quotes, and the content.
pub fn download<F>(read: fn(Visit) -> F) -> Route
where
    F: Future<Output = Result<(String, Bytes), Refusal>> + Send + 'static,
{
    get(move |visit: Visit| async move {
        match queued(read(visit.clone())).await {
            Ok((name, content)) => {
                let disposition = [(CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\""))];
                ([(CONTENT_TYPE, "application/octet-stream")], disposition, content).into_response()
            }
            Err(refusal) => visit.respond(Err(refusal)),
        }
    })
}

/// A page that changes nothing.
pub fn page<F: Future<Output = Result<Page, Refusal>> + Send + 'static>(show: fn(Visit) -> F) -> Route {
    get(move |visit: Visit| visit.clone().render(show(visit)))
}

/// A page that answers a form with the effect that an action would have.
pub fn preview<F: Future<Output = Result<Page, Refusal>> + Send + 'static>(show: fn(Visit) -> F) -> Route {
    post(move |visit: Visit| visit.clone().render(show(visit)))
}

/// An action. The browser then goes to the form's `back` path, which shows the action's sentence or its refusal.
pub fn action<F: Future<Output = Result<String, Refusal>> + Send + 'static>(run: fn(Visit) -> F) -> Route {
    post(move |visit: Visit| async move {
        // An action can have several steps, so it must not be cancelled when the browser disconnects.
        let running = tokio::spawn(tokio::time::timeout(ACTION_TIMEOUT, run(visit.clone())));
        let outcome = running.await.ok().and_then(Result::ok);
        let notice = match outcome.unwrap_or_else(|| Err(timed_out(ACTION_TIMEOUT).with_unknown_outcome())) {
            Ok(sentence) => widgets::notice(Tone::Good, &sentence),
            Err(refusal) if visit.ends_session(&refusal) => return to_login(false),
            Err(refusal) => widgets::refusal(&refusal),
        };
        let back = Some(visit.params.text("back")).filter(|path| is_local_path(path)).unwrap_or("/");
        Redirect::to(&format!("{back}?notice={}", visit.session.add_notice(notice))).into_response()
    })
}

fn is_local_path(path: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    path.starts_with('/') && !path.starts_with("//") && path.bytes().all(is_plain)
}

pub(super) fn timed_out(timeout: Duration) -> Refusal {
    Refusal::new(Reason::Deadline, format!("the cluster did not answer within {timeout:?}"), "", "see the overview")
}

pub(super) fn status_of(reason: Reason) -> (StatusCode, &'static str) {
    match reason {
        Reason::Forbidden => (StatusCode::FORBIDDEN, "Not allowed"),
        Reason::UnknownTopic | Reason::UnknownGroup | Reason::OffsetOutOfRange => (StatusCode::NOT_FOUND, "Not found"),
        Reason::InvalidArgument => (StatusCode::BAD_REQUEST, "Invalid request"),
        Reason::GroupActive => (StatusCode::CONFLICT, "Not possible now"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "Not available"),
    }
}
