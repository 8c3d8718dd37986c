//! A request of a user. A page or an action can only receive a [`Visit`], which exists only with a session and, for a
//! `POST`, with that session's CSRF token.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, RawPathParams, Request};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use quorate_client::{Admin, Client, PartitionNo, Reason, Refusal};
use quorate_proto::names::TopicName;
use tokio::sync::Semaphore;

use super::{invalid, Params, Route};
use crate::auth::Session;
use crate::view::{layout, widgets, Page, Tone};
use crate::Console;

/// The header with which the script asks for a page's content without its frame.
const REFRESH_HEADER: &str = "x-quorate-refresh";
/// The timeout of one reading call to the cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of a whole page, including its time in the queue.
const PAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of an action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(40);
/// Bounds the memory that the console takes from its observer: further pages wait.
static PAGES_IN_PROGRESS: Semaphore = Semaphore::const_new(16);

#[derive(Clone)]
pub struct Visit {
    pub console: Arc<Console>,
    pub session: Arc<Session>,
    /// The parameters of the path, and those of the query or the form.
    pub params: Arc<Params>,
    pub path: String,
    is_refresh: bool,
}

impl FromRequest<Arc<Console>> for Visit {
    type Rejection = Response;

    async fn from_request(request: Request, console: &Arc<Console>) -> Result<Self, Response> {
        let (mut parts, body) = request.into_parts();
        let is_refresh = parts.headers.contains_key(REFRESH_HEADER);
        let session = match parts.extensions.remove::<Arc<Session>>() {
            Some(session) => session,
            None if console.is_secure() => return Err(to_login(is_refresh)),
            None => console.sessions.anonymous(console).await.map_err(|error| {
                (StatusCode::SERVICE_UNAVAILABLE, format!("The console cannot reach the cluster: {error}\n"))
                    .into_response()
            })?,
        };
        let mut params = Params::from_query(parts.uri.query().unwrap_or_default().as_bytes());
        if !parts.method.is_safe() {
            params = Params::from_form(body).await;
            if !session.has_csrf_token(params.text("csrf")) {
                let why = "The form is out of date. Nothing was changed. Go back and reload the page.\n";
                return Err((StatusCode::FORBIDDEN, why).into_response());
            }
        }
        if let Ok(in_path) = RawPathParams::from_request_parts(&mut parts, console).await {
            in_path.iter().for_each(|(name, value)| params.set(name, value));
        }
        let (console, path) = (Arc::clone(console), parts.uri.path().to_owned());
        Ok(Self { console, session, params: Arc::new(params), path, is_refresh })
    }
}

impl Visit {
    /// The user's connection to the cluster.
    pub fn client(&self) -> &Client {
        &self.session.client
    }

    /// A handle for reading, with a short timeout.
    pub fn reader(&self) -> Admin {
        self.client().admin().timeout(READ_TIMEOUT)
    }

    /// The full name of the topic in the path.
    pub fn topic(&self) -> Result<String, Refusal> {
        let name = format!("{}/{}", self.params.text("namespace"), self.params.text("topic"));
        name.parse::<TopicName>().map(|_| name).map_err(|error| invalid(error.to_string(), "check the address"))
    }

    pub fn partition(&self) -> Result<PartitionNo, Refusal> {
        self.params.number("partition").map(PartitionNo)
    }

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
        (status, Html(markup.into_string())).into_response()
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
        let queued = async {
            let _permit = PAGES_IN_PROGRESS.acquire().await;
            page.await
        };
        self.respond(tokio::time::timeout(PAGE_TIMEOUT, queued).await.unwrap_or_else(|_| Err(timed_out(PAGE_TIMEOUT))))
    }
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

fn to_login(is_refresh: bool) -> Response {
    if is_refresh {
        StatusCode::UNAUTHORIZED.into_response()
    } else {
        Redirect::to("/login").into_response()
    }
}

fn timed_out(timeout: Duration) -> Refusal {
    Refusal::new(Reason::Deadline, format!("the cluster did not answer within {timeout:?}"), "", "see the overview")
}

fn status_of(reason: Reason) -> (StatusCode, &'static str) {
    match reason {
        Reason::Forbidden => (StatusCode::FORBIDDEN, "Not allowed"),
        Reason::UnknownTopic | Reason::UnknownGroup | Reason::OffsetOutOfRange => (StatusCode::NOT_FOUND, "Not found"),
        Reason::InvalidArgument => (StatusCode::BAD_REQUEST, "Invalid request"),
        Reason::GroupActive => (StatusCode::CONFLICT, "Not possible now"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "Not available"),
    }
}
