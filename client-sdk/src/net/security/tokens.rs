//! Caches the token of a file or a provider, and renews it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use futures::future::{BoxFuture, Shared};
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use quorate_proto::refusal::{Reason, Refusal};
use tokio::time::Instant;
use tonic::codegen::http::HeaderValue;

/// The shortest time between scheduled renewals, and the interval for a file.
const RENEW_MIN: Duration = Duration::from_secs(1);
/// The longest time between renewals.
const RENEW_MAX: Duration = Duration::from_secs(3_600);
/// A source must return a token within this time.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) enum Source {
    File(PathBuf),
    Provider(Box<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>),
}

impl Source {
    async fn read(&self) -> Result<String, String> {
        match self {
            Self::Provider(provider) => provider().await,
            Self::File(path) => {
                let owned = path.clone();
                let read = tokio::task::spawn_blocking(move || std::fs::read_to_string(owned)).await;
                read.unwrap_or_else(|error| Err(error.into())).map_err(|error| format!("{}: {error}", path.display()))
            }
        }
    }
}

struct Token {
    header: HeaderValue,
    expires: Option<SystemTime>,
    first_seen: Instant,
}

type Renewal = Shared<BoxFuture<'static, ()>>;

struct State {
    /// The latest token, or why there has been none.
    token: Result<Token, Refusal>,
    renew_at: Instant,
    renewal: Option<Renewal>,
}

pub(super) struct Tokens {
    source: Source,
    state: Mutex<State>,
}

impl Tokens {
    pub(super) fn new(source: Source) -> Arc<Self> {
        let state =
            State { token: Err(no_token("its source did not finish")), renew_at: Instant::now(), renewal: None };
        Arc::new(Self { source, state: Mutex::new(state) })
    }

    /// The current token. It waits for a renewal only if there is no unexpired token.
    pub(super) async fn header(self: &Arc<Self>) -> Result<HeaderValue, Refusal> {
        let renewal = {
            let mut state = self.state();
            let is_valid = |token: &Token| token.expires.is_none_or(|expires| SystemTime::now() < expires);
            let is_usable = state.token.as_ref().is_ok_and(is_valid);
            (state.renew_at <= Instant::now()).then(|| self.renew(&mut state)).filter(|_| !is_usable)
        };
        self.after(renewal).await
    }

    /// Whether there is another token than the one that a server has refused.
    pub(super) async fn replace(self: &Arc<Self>, refused: &HeaderValue) -> bool {
        let renewal = {
            let mut state = self.state();
            // A provider may mint a different invalid token for every call, so the refusal of a new one is final.
            let may_ask =
                |token: &Token| matches!(self.source, Source::File(_)) || token.first_seen.elapsed() >= RENEW_MIN;
            let asks = state.token.as_ref().is_ok_and(|token| token.header == *refused && may_ask(token));
            asks.then(|| self.renew(&mut state))
        };
        self.after(renewal).await.is_ok_and(|current| current != *refused)
    }

    async fn after(&self, renewal: Option<Renewal>) -> Result<HeaderValue, Refusal> {
        if let Some(renewal) = renewal {
            renewal.await;
        }
        self.state().token.as_ref().map(|token| token.header.clone()).map_err(Refusal::clone)
    }

    /// Starts a renewal unless one is running. It has its own task, so that a caller's timeout does not cancel it.
    fn renew(self: &Arc<Self>, state: &mut State) -> Renewal {
        if let Some(running) = state.renewal.clone().filter(|renewal| renewal.clone().now_or_never().is_none()) {
            return running;
        }
        let tokens = Arc::clone(self);
        let task = tokio::spawn(async move {
            let read = tokio::time::timeout(SOURCE_TIMEOUT, tokens.source.read()).await;
            tokens.store(read.unwrap_or_else(|_| Err(format!("its source did not answer within {SOURCE_TIMEOUT:?}"))));
        });
        state.renewal.insert(task.map(drop).boxed().shared()).clone()
    }

    fn store(&self, read: Result<String, String>) {
        let (mut state, now) = (self.state(), Instant::now());
        state.renewal = None;
        state.renew_at = now + RENEW_MIN;
        let parse = |text: String| Ok(Token { header: bearer(&text)?, expires: expiry(&text), first_seen: now });
        let new = read.map_err(|why| no_token(&why)).and_then(parse);
        if let (Ok(Token { expires: Some(expires), .. }), Source::Provider(_)) = (&new, &self.source) {
            let left = expires.duration_since(SystemTime::now()).unwrap_or_default();
            state.renew_at = now + (left / 2).clamp(RENEW_MIN, RENEW_MAX);
        }
        match (&state.token, new) {
            (Ok(_), Err(refusal)) => tracing::warn!("{}; the previous token stays in use", refusal.message),
            (Ok(old), Ok(new)) if old.header == new.header => {}
            (_, new) => state.token = new,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// The header for a token. The error does not quote the token.
pub(super) fn bearer(token: &str) -> Result<HeaderValue, Refusal> {
    let token = Some(token.trim()).filter(|token| !token.is_empty() && token.bytes().all(|b| b.is_ascii_graphic()));
    let header = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
    let mut header = header.ok_or_else(|| no_token("it is empty, or not one word of ASCII characters"))?;
    header.set_sensitive(true);
    Ok(header)
}

/// The unverified `exp` claim. It only schedules the renewal.
fn expiry(token: &str) -> Option<SystemTime> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let seconds = serde_json::from_slice::<serde_json::Value>(&claims).ok()?.get("exp")?.as_f64()?;
    UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(seconds).ok()?)
}

fn no_token(why: &str) -> Refusal {
    let what = format!("the client has no token: {why}");
    Refusal::new(Reason::Unauthenticated, what, "this client", "check the source of the token")
}
