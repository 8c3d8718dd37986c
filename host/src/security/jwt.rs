//! Verifies JSON Web Tokens (RFC 7519, following RFC 8725) against the public keys of one issuer.
//!
//! The keys come from a local JWKS file (RFC 7517), which is reloaded when it changes. So no login depends on the issuer
//! being reachable.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, Validation};
use parking_lot::RwLock;
use quorate_proto::access::{Principal, UserName};
use quorate_proto::refusal::{Reason, Refusal};
use serde::{Deserialize, Serialize};

/// How often the key file is read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The tolerated clock skew for `nbf`, in seconds. There is none for `exp`.
const NOT_BEFORE_LEEWAY_S: u64 = 60;

/// The table `[jwt]`. It must be the same on all data nodes and observers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JwtSettings {
    /// The required `iss` claim.
    pub issuer: String,
    /// The required `aud` claim.
    pub audience: String,
    /// The issuer's public keys as a JSON Web Key Set, as its `jwks_uri` serves them.
    pub jwks_file: Option<PathBuf>,
    /// A token's principal is this prefix followed by its `sub` claim. If it is empty, the issuer can name any user.
    pub principal_prefix: String,
}

impl Default for JwtSettings {
    fn default() -> Self {
        Self { issuer: String::new(), audience: String::new(), jwks_file: None, principal_prefix: "jwt:".to_owned() }
    }
}

impl JwtSettings {
    /// Whether any key of the table is set.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        *self != Self::default()
    }

    /// Checks that a certificate, a password or a token can have this principal, so that rights for it have an effect.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`: it is no user name, and does not start with `principal_prefix`.
    pub fn check_can_authenticate(&self, principal: &Principal) -> Result<(), Refusal> {
        let name = principal.as_str();
        let prefix = &self.principal_prefix;
        let kafka_name = name.split_once(':').filter(|(kind, _)| kind.eq_ignore_ascii_case("user"));
        // An empty prefix fits every name, but Kafka's spelling is far more likely than a token with such a subject.
        let fits_token = name.strip_prefix(prefix).is_some_and(|sub| !sub.is_empty())
            && !(prefix.is_empty() && kafka_name.is_some());
        if fits_token || name.parse::<UserName>().is_ok() {
            return Ok(());
        }
        let action = match kafka_name {
            Some(_) => "write the user's name without Kafka's prefix `User:`".to_owned(),
            None => format!("give a user's name as `quorate whoami` shows it, or `{prefix}` and a token's subject"),
        };
        let what = format!("no client can authenticate as `{name}`, so its rights would have no effect");
        Err(Refusal::new(Reason::InvalidArgument, what, name, action))
    }

    /// Reads the keys, and starts to follow their changes.
    pub(super) fn load(&self) -> Result<Option<Arc<JwtVerifier>>, String> {
        if !self.is_enabled() {
            return Ok(None);
        }
        let path = self.jwks_file.clone().filter(|_| !self.issuer.is_empty() && !self.audience.is_empty());
        let path = path.ok_or("[jwt] needs all of issuer, audience and jwks_file")?;
        let keys = RwLock::new(KeySet::read(&path, 0)?);
        let verifier = Arc::new(JwtVerifier { settings: self.clone(), keys });
        let weak = Arc::downgrade(&verifier);
        let reloader = std::thread::Builder::new().name("jwks-reload".into()).spawn(move || follow(&path, &weak));
        reloader.map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Some(verifier))
    }
}

/// One public key, and the algorithms that a token may use with it.
#[derive(Debug)]
struct Key {
    id: Option<String>,
    key: DecodingKey,
    algorithms: Vec<Algorithm>,
    jwk: Jwk,
    /// Logins hold weak references to it, and end when the key is removed from the file.
    presence: Arc<()>,
}

impl Key {
    /// `None` unless it is a public key for signatures. With a shared secret, every server could issue tokens.
    fn from_jwk(jwk: &Jwk) -> Option<Self> {
        let key = DecodingKey::from_jwk(jwk).ok().filter(|key| key.family() != AlgorithmFamily::Hmac)?;
        let mut algorithms = key.family().algorithms().to_vec();
        if let Some(named) = jwk.common.key_algorithm {
            algorithms.retain(|algorithm| Algorithm::try_from(named).is_ok_and(|named| named == *algorithm));
        }
        let signs = jwk.common.public_key_use.as_ref().is_none_or(|usage| *usage == PublicKeyUse::Signature);
        (signs && !algorithms.is_empty()).then(|| Self {
            id: jwk.common.key_id.clone(),
            key,
            algorithms,
            jwk: jwk.clone(),
            presence: Arc::default(),
        })
    }
}

#[derive(Debug)]
struct KeySet {
    /// Counts the changes of the file.
    version: u64,
    json: serde_json::Value,
    keys: Vec<Key>,
}

impl KeySet {
    /// Skips keys of unknown types, as RFC 7517 asks.
    fn read(path: &Path, version: u64) -> Result<Self, String> {
        let problem = |what: &dyn std::fmt::Display| format!("jwt.jwks_file {}: {what}", path.display());
        let bytes = std::fs::read(path).map_err(|error| problem(&error))?;
        let json: serde_json::Value = serde_json::from_slice(&bytes).map_err(|error| problem(&error))?;
        let listed = json["keys"].as_array().into_iter().flatten();
        let keys: Vec<_> = listed.filter_map(|jwk| Key::from_jwk(&Jwk::deserialize(jwk).ok()?)).collect();
        if keys.is_empty() {
            return Err(problem(&"it has no RSA, ECDSA or EdDSA public key for signatures"));
        }
        Ok(Self { version, json, keys })
    }
}

#[derive(Deserialize)]
struct Claims {
    sub: String,
    /// Seconds since the Unix epoch. It may have a fraction.
    exp: f64,
}

#[derive(Debug)]
pub(super) struct JwtVerifier {
    settings: JwtSettings,
    keys: RwLock<KeySet>,
}

impl JwtVerifier {
    /// Changes whenever the keys do.
    pub(super) fn keys_version(&self) -> u64 {
        self.keys.read().version
    }

    /// Returns the token's principal, its expiry time and the presence of its key. The error never quotes the token.
    pub(super) fn verify(&self, token: &str) -> Result<(Principal, SystemTime, Weak<()>), &'static str> {
        let header = jsonwebtoken::decode_header(token).map_err(|_| "it is not a signed JWT")?;
        let mut validation = Validation::new(header.alg);
        validation.set_issuer(&[&self.settings.issuer]);
        validation.set_audience(&[&self.settings.audience]);
        validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
        (validation.validate_nbf, validation.leeway) = (true, NOT_BEFORE_LEEWAY_S);

        let keys = self.keys.read();
        let is_named = |key: &&Key| header.kid.is_none() || key.id.is_none() || key.id == header.kid;
        let mut result = Err("no key of the issuer matches its `kid` and `alg`");
        for key in keys.keys.iter().filter(is_named).filter(|key| key.algorithms.contains(&header.alg)) {
            let decoded = jsonwebtoken::decode::<Claims>(token, &key.key, &validation);
            result =
                decoded.map(|token| (token.claims, Arc::downgrade(&key.presence))).map_err(|error| explain(&error));
            if !matches!(result, Err(WRONG_SIGNATURE)) {
                break;
            }
        }
        let (Claims { sub, exp }, key) = result?;
        let expires = Duration::try_from_secs_f64(exp).ok().and_then(|exp| UNIX_EPOCH.checked_add(exp));
        let expires = expires.filter(|expires| *expires > SystemTime::now()).ok_or(EXPIRED)?;
        let principal = format!("{}{sub}", self.settings.principal_prefix).parse().ok().filter(|_| !sub.is_empty());
        Ok((principal.ok_or("its `sub` is not a valid principal")?, expires, key))
    }
}

const WRONG_SIGNATURE: &str = "its signature is wrong";
const EXPIRED: &str = "it has expired";

fn explain(error: &jsonwebtoken::errors::Error) -> &'static str {
    use jsonwebtoken::errors::ErrorKind;
    match error.kind() {
        ErrorKind::InvalidSignature => WRONG_SIGNATURE,
        ErrorKind::ExpiredSignature => EXPIRED,
        ErrorKind::ImmatureSignature => "it is not valid yet",
        ErrorKind::InvalidIssuer => "it is from another issuer",
        ErrorKind::InvalidAudience => "it is for another audience",
        _ => "it is malformed, or lacks one of the claims `iss`, `aud`, `sub` and `exp`",
    }
}

/// Reloads the keys until the verifier is dropped. An unusable file leaves the previous keys in place.
fn follow(path: &Path, verifier: &Weak<JwtVerifier>) {
    let mut last_problem = None;
    loop {
        std::thread::sleep(RELOAD_INTERVAL);
        let Some(verifier) = verifier.upgrade() else { return };
        let problem = KeySet::read(path, verifier.keys_version() + 1).map(|mut new| {
            let mut keys = verifier.keys.write();
            if keys.json != new.json {
                tracing::info!(keys = new.keys.len(), "reloaded the JWT issuer's keys");
                for key in &mut new.keys {
                    if let Some(same) = keys.keys.iter().find(|old| old.jwk == key.jwk) {
                        key.presence = Arc::clone(&same.presence);
                    }
                }
                *keys = new;
            }
        });
        let problem = problem.err();
        metrics::gauge!("quorate_jwks_reload_failed").set(f64::from(u8::from(problem.is_some())));
        if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
            tracing::error!("{problem}; the previous keys stay in use");
        }
        last_problem = problem;
    }
}
