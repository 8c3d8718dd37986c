//! A request of a user. A page or an action can only receive a [`Visit`], which exists only with a session and, for a
//! `POST`, with that session's CSRF token.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{FromRequest, FromRequestParts, RawPathParams, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use quorate_client::{Admin, Client, PartitionNo, Refusal};
use quorate_proto::names::TopicName;

use crate::auth::Session;
use crate::params::{invalid, Params};
use crate::Console;

/// The header with which the script asks for a page's content without its frame.
const REFRESH_HEADER: &str = "x-quorate-refresh";
/// The timeout of one reading call to the cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
#[derive(Clone)]
pub struct Visit {
    pub console: Arc<Console>,
    pub session: Arc<Session>,
    /// The parameters of the path, and those of the query or the form.
    pub params: Arc<Params>,
    pub path: String,
    /// The script asks for the content without its frame.
    pub is_refresh: bool,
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
}

pub fn to_login(is_refresh: bool) -> Response {
    if is_refresh {
        StatusCode::UNAUTHORIZED.into_response()
    } else {
        Redirect::to("/login").into_response()
    }
}
