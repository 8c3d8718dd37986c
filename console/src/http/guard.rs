//! Refuses requests that another site has caused, finds the session, and adds the security headers.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONNECTION, CONTENT_SECURITY_POLICY, HOST, LOCATION, ORIGIN, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::Authority;
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use quorate_host::net::accept::ConnectionInfo;

use crate::{auth, Console};

/// No inline script or style, nothing from another origin, and no framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

pub async fn guard(State(console): State<Arc<Console>>, mut request: Request, next: Next) -> Response {
    let session = auth::find_session(&console, request.headers());
    let is_stranger = console.is_secure() && session.is_none();
    if let Some(session) = session {
        request.extensions().get().inspect(|connection: &&ConnectionInfo| connection.mark_authenticated());
        request.extensions_mut().insert(session);
    }
    let mut response = match check_source(&console, &request) {
        Ok(()) => next.run(request).await,
        Err(why) => (StatusCode::FORBIDDEN, why).into_response(),
    };
    let headers = response.headers_mut();
    if let Some(location) = headers.get_mut(LOCATION) {
        let prefixed = [console.config.proxy.prefix().as_bytes(), location.as_bytes()].concat();
        *location = HeaderValue::from_bytes(&prefixed).unwrap_or(HeaderValue::from_static("/"));
    }
    headers.entry(CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if is_stranger {
        // The listener closes this connection after 10 s, which could interrupt a login that reuses it.
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
    response
}

fn check_source(console: &Console, request: &Request) -> Result<(), &'static str> {
    let header = |name| request.headers().get(name).and_then(|value| value.to_str().ok());
    let host = header(HOST).unwrap_or_default();
    let public = console.config.proxy.origin();
    let public_host = public.and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    let known_hosts = console.config.observers.iter().map(String::as_str).chain(public_host);
    // With TLS, the browser has already checked the name against the certificate.
    if !console.is_secure() && !is_own_host(host, known_hosts) {
        return Err("This host name is not the console's. Use an IP address, `localhost`, or an observer's name. \
                    Behind a proxy, set `console_url`.\n");
    }
    let direct = format!("{}://{host}", if console.is_secure() { "https" } else { "http" });
    if !request.method().is_safe() && !header(ORIGIN).is_some_and(|origin| origin == direct || Some(origin) == public) {
        return Err("The request did not come from a page of this console. Nothing was changed. \
                    Behind a proxy, set `console_url`.\n");
    }
    Ok(())
}

/// Whether the name is one that another site cannot point at this listener (DNS rebinding).
fn is_own_host<'a>(host: &str, mut known: impl Iterator<Item = &'a str>) -> bool {
    let name_of = |address: &str| Some(address.parse::<Authority>().ok()?.host().to_ascii_lowercase());
    name_of(host).is_some_and(|name| {
        name == "localhost"
            || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || known.any(|address| name_of(address).as_ref() == Some(&name))
    })
}
