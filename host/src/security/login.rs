//! Turns a certificate or an `authorization` header into a principal.

use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::digest::{digest, SHA256};
use base64::prelude::{Engine, BASE64_STANDARD};
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::access::{AccessPolicy, PasswordVerifiers, Principal, UserName};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_tls::{PeerCertificate, Subject};
use tokio::sync::Semaphore;
use tonic::codegen::http::HeaderValue;

use super::jwt::JwtVerifier;
use super::password;
use super::throttle::{network_of, Throttle};
use crate::net::accept::ConnectionInfo;

/// This many passwords or tokens are verified at once, which bounds the CPU that strangers can use.
const CONCURRENT_VERIFICATIONS: usize = 2;
/// An address may fail to log in as one user 5 times in a row, and then once per 2 s.
const USER_FAILURES: (u32, Duration) = (5, Duration::from_secs(2));
/// An address may fail to log in 100 times in a row, and then 5 times per second.
const ADDRESS_FAILURES: (u32, Duration) = (100, Duration::from_millis(200));
/// The retry delay while the process has no policy.
const NOT_READY_DELAY: Duration = Duration::from_millis(100);
/// The principal in the report of a failed login that names none.
pub(super) const UNKNOWN: &str = "unknown";

/// An established identity, and the condition under which it stays valid.
#[derive(Clone, Debug)]
pub(super) struct Login {
    principal: Principal,
    method: Method,
    expires: Option<SystemTime>,
    /// For a password: the salt of its verifier, which changes with the password.
    salt: Option<Bytes>,
    /// For a token: it lives as long as the issuer's key that has signed the token.
    signing_key: Option<Weak<()>>,
    /// For a forwarded call: the data node that vouches for the caller.
    via: Option<String>,
}

impl Login {
    pub(super) fn new(principal: Principal, method: Method) -> Self {
        Self { principal, method, expires: None, salt: None, signing_key: None, via: None }
    }

    pub(super) fn forwarded(principal: Principal, via: String) -> Self {
        Self { via: Some(via), ..Self::new(principal, Method::Forwarded) }
    }

    pub(super) fn via(&self) -> Option<&str> {
        self.via.as_deref()
    }

    /// A user who has proved to know the password of `verifiers`.
    pub(super) fn with_password(user: &UserName, verifiers: PasswordVerifiers) -> Self {
        Self { salt: Some(verifiers.sha256.salt), ..Self::new(user.principal(), Method::Password) }
    }

    pub(super) fn anonymous(address: IpAddr) -> Self {
        Self::new(Principal::anonymous(Some(address)), Method::Anonymous)
    }

    pub(super) fn principal(&self) -> &Principal {
        &self.principal
    }

    pub(super) fn method(&self) -> Method {
        self.method
    }

    pub(super) fn expires(&self) -> Option<SystemTime> {
        self.expires
    }

    /// Checks that the credentials have neither expired nor been changed.
    pub(super) fn check_valid(&self, policy: Option<&AccessPolicy>) -> Result<(), Refusal> {
        let name = self.principal.as_str();
        if self.expires.is_some_and(|expires| expires <= SystemTime::now()) {
            return Err(unauthenticated(name, "the credentials have expired", "get new ones, and retry"));
        }
        if self.signing_key.as_ref().is_some_and(|key| key.strong_count() == 0) {
            return Err(unauthenticated(name, "the key that signed the token has been withdrawn", "get a new token"));
        }
        let current_salt = || policy?.verifiers(name).map(|verifiers| &verifiers.sha256.salt);
        if self.salt.is_some() && self.salt.as_ref() != current_salt() {
            return Err(unauthenticated(name, "the password has been changed or removed", "log in again"));
        }
        Ok(())
    }
}

/// The last successful login on a connection, so that a password or a token is verified once and not for every call.
/// It is not shared between connections: a shared cache would confirm a guessed password without the rate limit.
#[derive(Default)]
struct LoginCache(tokio::sync::Mutex<Option<(CacheKey, Login)>>);

/// The SHA-256 hash of the header, and the version of the issuer's keys.
type CacheKey = (Vec<u8>, u64);

#[derive(Debug)]
struct Failures {
    by_user: Throttle<(IpAddr, String)>,
    by_address: Throttle<IpAddr>,
}

/// Verifies the credentials of all clients of a process.
#[derive(Debug)]
pub(super) struct Logins {
    jwt: Option<Arc<JwtVerifier>>,
    verifications: Arc<Semaphore>,
    failures: Arc<Mutex<Failures>>,
}

impl Logins {
    pub(super) fn new(jwt: Option<Arc<JwtVerifier>>) -> Self {
        let failures = Failures { by_user: Throttle::new(USER_FAILURES), by_address: Throttle::new(ADDRESS_FAILURES) };
        let verifications = Arc::new(Semaphore::new(CONCURRENT_VERIFICATIONS));
        Self { jwt, verifications, failures: Arc::new(Mutex::new(failures)) }
    }

    /// The subject of a refusal is the principal that the caller claimed to be.
    pub(super) async fn log_in(
        &self,
        connection: &ConnectionInfo,
        authorization: Option<&HeaderValue>,
        policy: Option<Arc<AccessPolicy>>,
    ) -> Result<Login, Refusal> {
        let login = match (authorization, connection.certificate()) {
            (Some(header), _) => self.with_header(connection, header, policy.as_deref().ok_or_else(not_ready)?).await?,
            (None, Ok(certificate)) => with_certificate(certificate)?,
            (None, Err(reason)) => {
                let action = "use a client certificate, a password or a token";
                return Err(unauthenticated(UNKNOWN, format!("the call has no credentials: {reason}"), action));
            }
        };
        if policy.is_none() && !login.principal.is_recovery() {
            return Err(not_ready());
        }
        login.check_valid(policy.as_deref())?;
        Ok(login)
    }

    async fn with_header(
        &self,
        connection: &ConnectionInfo,
        header: &HeaderValue,
        policy: &AccessPolicy,
    ) -> Result<Login, Refusal> {
        let keys_version = self.jwt.as_ref().map_or(0, |jwt| jwt.keys_version());
        let key = (digest(&SHA256, header.as_bytes()).as_ref().to_vec(), keys_version);
        // Concurrent first calls of a connection wait for one verification.
        let mut cache = connection.cache::<LoginCache>().0.lock().await;
        let is_current = |(known, login): &&(CacheKey, Login)| *known == key && login.check_valid(Some(policy)).is_ok();
        if let Some((_, login)) = cache.as_ref().filter(is_current) {
            return Ok(login.clone());
        }
        let address = connection.address().ip();
        let login = match header.to_str().ok().and_then(|text| text.split_once(' ')) {
            Some((scheme, value)) if scheme.eq_ignore_ascii_case("basic") => {
                let (user, password) = decode_basic(value.trim()).ok_or_else(malformed)?;
                let verifiers = self.check_password(address, user.as_str(), &password, policy).await?;
                Login::with_password(&user, verifiers)
            }
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => {
                self.check_token(address, token.trim()).await?
            }
            _ => return Err(malformed()),
        };
        connection.mark_authenticated();
        *cache = Some((key, login.clone()));
        Ok(login)
    }

    /// The refusal, and the time that it takes, are the same for a wrong password and for an unknown user.
    pub(super) async fn check_password(
        &self,
        address: IpAddr,
        user: &str,
        password: &str,
        policy: &AccessPolicy,
    ) -> Result<PasswordVerifiers, Refusal> {
        let (verifiers, password) = (policy.verifiers(user).cloned(), password.to_owned());
        let wrong = wrong_password(user);
        self.verify(address, Some(user), move || {
            let is_correct = password::verify(&password, verifiers.as_ref().map(|verifiers| &verifiers.sha256));
            verifiers.filter(|_| is_correct).ok_or(wrong)
        })
        .await
    }

    async fn check_token(&self, address: IpAddr, token: &str) -> Result<Login, Refusal> {
        let no_issuer = || unauthenticated(UNKNOWN, "this cluster accepts no tokens", "configure [jwt] on its servers");
        let (jwt, token) = (self.jwt.clone().ok_or_else(no_issuer)?, token.to_owned());
        self.verify(address, None, move || match jwt.verify(&token) {
            Ok((principal, expires, key)) => {
                Ok(Login { expires: Some(expires), signing_key: Some(key), ..Login::new(principal, Method::Jwt) })
            }
            Err(why) => Err(unauthenticated(UNKNOWN, format!("the token is invalid: {why}"), "get a new token")),
        })
        .await
    }

    /// Runs `check` on a blocking thread, unless the address has failed too often. The permit and the counting stay with
    /// that thread, so a caller cannot evade either by cancelling its call.
    pub(super) async fn verify<T: Send + 'static>(
        &self,
        address: IpAddr,
        user: Option<&str>,
        check: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let permit = Arc::clone(&self.verifications).acquire_owned().await.expect("the semaphore is never closed");
        let (network, failures) = (network_of(address), Arc::clone(&self.failures));
        let by_user = user.map(|user| (network, user.to_owned()));
        let delay = {
            let (failures, now) = (failures.lock(), Instant::now());
            failures
                .by_address
                .delay(&network, now)
                .max(by_user.as_ref().and_then(|key| failures.by_user.delay(key, now)))
        };
        if let Some(delay) = delay {
            let what = format!("too many failed logins from {address}; the credentials were not checked");
            return Err(unauthenticated(user.unwrap_or(UNKNOWN), what, "wait, and retry").retry_after(delay));
        }
        let checking = tokio::task::spawn_blocking(move || {
            let result = check();
            if result.is_err() {
                let (mut failures, now) = (failures.lock(), Instant::now());
                failures.by_address.charge(network, now);
                by_user.into_iter().for_each(|key| failures.by_user.charge(key, now));
            }
            drop(permit);
            result
        });
        checking.await.unwrap_or_else(|_| Err(not_ready()))
    }
}

fn with_certificate(certificate: &PeerCertificate) -> Result<Login, Refusal> {
    let name = |name: &str| {
        name.parse::<UserName>().map_err(|bad| unauthenticated(UNKNOWN, bad.to_string(), "issue a new certificate"))
    };
    match &certificate.identity.subject {
        Subject::User(user) => Ok(Login::new(name(user)?.principal(), Method::Certificate)),
        // No ACL can revoke a recovery certificate, so its expiry also applies to open connections.
        Subject::Recovery(user) => Ok(Login {
            expires: Some(certificate.not_after),
            ..Login::new(Principal::recovery(&name(user)?), Method::Certificate)
        }),
        process @ (Subject::Node(_) | Subject::Observer(_)) => {
            let what = format!("the certificate of {process} has no client rights");
            Err(Refusal::new(Reason::Forbidden, what, process.to_string(), "use a user's certificate"))
        }
    }
}

/// Decodes `base64(user:password)` (RFC 7617).
fn decode_basic(value: &str) -> Option<(UserName, String)> {
    let text = String::from_utf8(BASE64_STANDARD.decode(value).ok()?).ok()?;
    let (user, password) = text.split_once(':')?;
    Some((user.parse().ok()?, password.to_owned()))
}

pub(super) fn unauthenticated(principal: &str, what: impl Into<String>, action: &str) -> Refusal {
    Refusal::new(Reason::Unauthenticated, what, principal, action)
}

pub(super) fn wrong_password(user: &str) -> Refusal {
    unauthenticated(user, "the user name or the password is wrong", "correct the credentials")
}

fn malformed() -> Refusal {
    let action = "send `Basic <base64 of user:password>` with a valid user name, or `Bearer <token>`";
    unauthenticated(UNKNOWN, "the `authorization` header is malformed", action)
}

pub(super) fn not_ready() -> Refusal {
    let what = "the server has not received the users and ACLs from the observers yet";
    Refusal::new(Reason::Busy, what, "access control", "retry after the given delay").retry_after(NOT_READY_DELAY)
}

/// How a caller has authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Not at all, because the cluster has no TLS.
    Anonymous,
    /// By a client certificate.
    Certificate,
    /// By a user name and a password.
    Password,
    /// By a JSON Web Token.
    Jwt,
    /// The caller is a data node that acts for itself.
    DataNode,
    /// A data node has authenticated the caller, and forwards its call.
    Forwarded,
}

/// A user is named as its principal, so that a search of the audit log finds it.
pub(super) fn certificate_holder(connection: &ConnectionInfo) -> String {
    match connection.certificate().map(|certificate| &certificate.identity.subject) {
        Ok(Subject::User(name)) => name.to_string(),
        Ok(other) => other.to_string(),
        Err(_) => super::login::UNKNOWN.to_owned(),
    }
}
