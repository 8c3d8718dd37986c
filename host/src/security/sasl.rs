//! The server side of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802, RFC 7677), for Kafka clients.
//!
//! Both use the same users, limits on failed logins and audit log as a password in a gRPC call. They exist only in a
//! cluster with TLS, so PLAIN never travels in clear text. Like Kafka, SCRAM has no channel binding.

use std::sync::Arc;

use aws_lc_rs::{constant_time, digest, hmac};
use base64::prelude::{Engine, BASE64_STANDARD};
use quorate_proto::access::{AccessPolicy, PasswordVerifiers, ScramVerifier, UserName};
use quorate_proto::refusal::Refusal;

use super::login::{not_ready, unauthenticated, wrong_password, Login, UNKNOWN};
use super::password::{ITERATIONS, SALT_LEN};
use super::{Access, Enforcer, Security};
use crate::net::accept::ConnectionInfo;

/// The call's name in the audit log.
const OPERATION: &str = "kafka.SaslAuthenticate";

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// The password itself.
    Plain,
    /// SCRAM with SHA-256.
    ScramSha256,
    /// SCRAM with SHA-512.
    ScramSha512,
}

impl SaslMechanism {
    /// All mechanisms.
    pub const ALL: [Self; 3] = [Self::Plain, Self::ScramSha256, Self::ScramSha512];

    /// The name in the IANA registry.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }

    fn verifier(self, verifiers: &PasswordVerifiers) -> (hmac::Algorithm, &ScramVerifier) {
        match self {
            Self::ScramSha512 => (hmac::HMAC_SHA512, &verifiers.sha512),
            Self::Plain | Self::ScramSha256 => (hmac::HMAC_SHA256, &verifiers.sha256),
        }
    }
}

/// The result of one client message.
pub enum SaslStep {
    /// Send these bytes, and pass the client's answer to the exchange.
    Challenge(Vec<u8>, Box<SaslExchange>),
    /// Send these bytes. The client has authenticated.
    Done(Vec<u8>, Access),
}

/// One login in progress.
pub struct SaslExchange {
    enforcer: Arc<Enforcer>,
    connection: ConnectionInfo,
    mechanism: SaslMechanism,
    challenge: Option<Challenge>,
}

/// What SCRAM remembers between its two rounds.
struct Challenge {
    user: UserName,
    /// `None` for an unknown user.
    verifiers: Option<PasswordVerifiers>,
    /// The client must repeat these two attributes.
    binding: String,
    nonce: String,
    /// The first two parts of the signed `AuthMessage`.
    transcript: String,
}

impl Security {
    /// Begins a SASL login. `None` in a plaintext cluster, which has no users.
    #[must_use]
    pub fn begin_sasl(&self, connection: &ConnectionInfo, mechanism: SaslMechanism) -> Option<SaslExchange> {
        Some(SaslExchange { enforcer: self.0.clone()?, connection: connection.clone(), mechanism, challenge: None })
    }
}

impl SaslExchange {
    /// Processes the client's next message.
    ///
    /// # Errors
    /// `UNAUTHENTICATED`, which is reported for the audit log; `BUSY` before the first policy.
    pub async fn step(mut self, message: &[u8]) -> Result<SaslStep, Refusal> {
        let (enforcer, address) = (Arc::clone(&self.enforcer), self.connection.address());
        let report = |refusal: &Refusal| enforcer.denials.report(&refusal.subject, address, OPERATION, refusal);
        let policy = enforcer.policy.borrow().clone().ok_or_else(not_ready)?;
        let message = str::from_utf8(message).map_err(|_| malformed()).inspect_err(report)?;
        let finished = match (self.mechanism, self.challenge.take()) {
            (SaslMechanism::Plain, _) => self.plain(message, &policy).await.map(|login| (String::new(), login)),
            (_, Some(challenge)) => self.scram_final(message, challenge).await,
            (_, None) => {
                let (response, challenge) = self.scram_first(message, &policy).inspect_err(report)?;
                return Ok(SaslStep::Challenge(response.into(), Box::new(Self { challenge: Some(challenge), ..self })));
            }
        };
        let (response, login) = finished.inspect_err(report)?;
        login.check_valid(Some(&policy)).inspect_err(report)?;
        self.connection.mark_authenticated();
        Ok(SaslStep::Done(response.into(), Access::new(self.enforcer, login, address, OPERATION)))
    }

    async fn plain(&self, message: &str, policy: &AccessPolicy) -> Result<Login, Refusal> {
        let [acts_as, user, password] = message.splitn(3, '\0').collect::<Vec<_>>()[..] else {
            return Err(malformed());
        };
        let user = user_name(user, acts_as)?;
        let address = self.connection.address().ip();
        let verifiers = self.enforcer.logins.check_password(address, user.as_str(), password, policy).await?;
        Ok(Login::with_password(&user, verifiers))
    }

    /// Answers `client-first-message`. User names contain neither `,` nor `=`, so they need no unescaping.
    fn scram_first(&self, message: &str, policy: &AccessPolicy) -> Result<(String, Challenge), Refusal> {
        let ["n" | "y", acts_as, bare] = message.splitn(3, ',').collect::<Vec<_>>()[..] else {
            return Err(malformed());
        };
        let mut attributes = bare.split(',');
        let mut next = |name| attributes.next().and_then(|text| text.strip_prefix(name)).ok_or_else(malformed);
        let user = user_name(next("n=")?, acts_as.trim_start_matches("a="))?;
        let nonce = format!("{}{}", next("r=")?, BASE64_STANDARD.encode(random_bytes()));
        let verifiers = policy.verifiers(user.as_str()).cloned();
        let (salt, iterations) = match verifiers.as_ref().map(|verifiers| self.mechanism.verifier(verifiers).1) {
            Some(verifier) => (BASE64_STANDARD.encode(&verifier.salt), verifier.iterations),
            None => {
                let decoy = hmac::sign(&decoy_key(policy), format!("{} {user}", self.mechanism.name()).as_bytes());
                (BASE64_STANDARD.encode(&decoy.as_ref()[..SALT_LEN]), ITERATIONS)
            }
        };
        let response = format!("r={nonce},s={salt},i={iterations}");
        let binding = format!("c={}", BASE64_STANDARD.encode(&message[..message.len() - bare.len()]));
        let transcript = format!("{bare},{response}");
        Ok((response, Challenge { user, verifiers, binding, nonce, transcript }))
    }

    /// Checks the proof in `client-final-message`, and returns the server's signature.
    async fn scram_final(&self, message: &str, challenge: Challenge) -> Result<(String, Login), Refusal> {
        let Challenge { user, verifiers, binding, nonce, transcript } = challenge;
        let (unsigned, proof) = message.rsplit_once(",p=").ok_or_else(malformed)?;
        let mut attributes = unsigned.split(',');
        // librdkafka before 2.6.1 repeats its own part of the nonce. Kafka accepts that too.
        if attributes.next() != Some(&binding) || !attributes.next().is_some_and(|given| given.ends_with(&nonce)) {
            return Err(malformed());
        }
        let (proof, signed) =
            (BASE64_STANDARD.decode(proof).map_err(|_| malformed())?, format!("{transcript},{unsigned}"));
        let (mechanism, name) = (self.mechanism, user.clone());
        let check = move || {
            let verifiers = verifiers.ok_or_else(|| wrong_password(user.as_str()))?;
            let (algorithm, verifier) = mechanism.verifier(&verifiers);
            let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(algorithm, key), signed.as_bytes());
            let client_key: Vec<u8> =
                proof.iter().zip(sign(&verifier.stored_key).as_ref()).map(|(a, b)| a ^ b).collect();
            let stored_key = digest::digest(algorithm.digest_algorithm(), &client_key);
            constant_time::verify_slices_are_equal(stored_key.as_ref(), &verifier.stored_key)
                .map_err(|_| wrong_password(user.as_str()))?;
            let response = format!("v={}", BASE64_STANDARD.encode(sign(&verifier.server_key)));
            Ok((response, Login::with_password(&user, verifiers)))
        };
        self.enforcer.logins.verify(self.connection.address().ip(), Some(name.as_str()), check).await
    }
}

/// Derives the salts of unknown users, so that the first answer does not reveal which users exist. They must be the same
/// on every node, so the key comes from a secret in the policy. Without any password, there is nothing to hide.
fn decoy_key(policy: &AccessPolicy) -> hmac::Key {
    let verifiers = policy.principals().iter().find_map(|principal| policy.verifiers(principal.as_str()));
    let secret = verifiers.map(|verifiers| &verifiers.sha512.server_key[..]).unwrap_or_default();
    // The server key itself signs messages whose text a client influences, so use a key that is derived from it.
    hmac::Key::new(hmac::HMAC_SHA256, digest::digest(&digest::SHA256, secret).as_ref())
}

/// A client may not act as another user than the one that it authenticates as.
fn user_name(user: &str, acts_as: &str) -> Result<UserName, Refusal> {
    user.parse().ok().filter(|_| acts_as.is_empty() || acts_as == user).ok_or_else(malformed)
}

fn random_bytes() -> [u8; 24] {
    let mut bytes = [0; 24];
    aws_lc_rs::rand::fill(&mut bytes).expect("the operating system provides randomness");
    bytes
}

fn malformed() -> Refusal {
    unauthenticated(UNKNOWN, "the SASL message is malformed", "check the mechanism and the user name")
}
