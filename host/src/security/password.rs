//! Derives and checks SCRAM verifiers (RFC 5802, section 3, and RFC 7677). As in Kafka, passwords are not normalised.

use std::num::NonZeroU32;

use aws_lc_rs::{constant_time, digest, hmac, pbkdf2};
use bytes::Bytes;
use quorate_proto::access::{PasswordVerifiers, ScramVerifier};

/// The highest iteration count that Kafka accepts for a SCRAM credential.
pub(super) const ITERATIONS: u32 = 16_384;
pub(super) const SALT_LEN: usize = 32;

type Mechanism = (pbkdf2::Algorithm, hmac::Algorithm);
const SHA_256: Mechanism = (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256);
const SHA_512: Mechanism = (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512);

/// Derives the verifiers of a password. The salt must be unique to this user and this change of its password. It takes
/// tens of milliseconds, so call it on a blocking thread.
#[must_use]
pub fn derive_verifiers(password: &str, salt: [u8; SALT_LEN]) -> PasswordVerifiers {
    let verifier = |mechanism| derive(mechanism, password, Bytes::copy_from_slice(&salt), ITERATIONS);
    PasswordVerifiers { sha256: verifier(SHA_256), sha512: verifier(SHA_512) }
}

/// Checks a password against its SCRAM-SHA-256 verifier. Without one it fails, but takes as long.
pub(super) fn verify(password: &str, verifier: Option<&ScramVerifier>) -> bool {
    let (salt, iterations) = verifier
        .map_or((Bytes::from_static(&[0; SALT_LEN]), ITERATIONS), |known| (known.salt.clone(), known.iterations));
    let derived = std::hint::black_box(derive(SHA_256, password, salt, iterations));
    verifier.is_some_and(|known| constant_time::verify_slices_are_equal(&derived.stored_key, &known.stored_key).is_ok())
}

fn derive((kdf, mac): Mechanism, password: &str, salt: Bytes, iterations: u32) -> ScramVerifier {
    let hash = mac.digest_algorithm();
    let mut salted = vec![0; hash.output_len()];
    pbkdf2::derive(
        kdf,
        NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN),
        &salt,
        password.as_bytes(),
        &mut salted,
    );
    let key = hmac::Key::new(mac, &salted);
    let stored_key = digest::digest(hash, hmac::sign(&key, b"Client Key").as_ref());
    ScramVerifier {
        iterations,
        salt,
        stored_key: Bytes::copy_from_slice(stored_key.as_ref()),
        server_key: Bytes::copy_from_slice(hmac::sign(&key, b"Server Key").as_ref()),
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{Engine, BASE64_STANDARD};

    use super::*;

    #[test]
    fn a_verifier_completes_the_exchange_of_rfc_7677() {
        let decode = |text: &str| BASE64_STANDARD.decode(text).unwrap();
        let verifier = derive(SHA_256, "pencil", decode("W22ZaJ0SNY7soEsUEjb6gQ==").into(), 4_096);
        let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let exchange =
            format!("n=user,r=rOprNGfwEbeRWgbNEkqO,r={nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,c=biws,r={nonce}");
        let sign = |key: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), exchange.as_bytes());
        assert_eq!(sign(&verifier.server_key).as_ref(), decode("6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
        let proof = decode("dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let client_key: Vec<u8> = proof.iter().zip(sign(&verifier.stored_key).as_ref()).map(|(a, b)| a ^ b).collect();
        assert_eq!(digest::digest(&digest::SHA256, &client_key).as_ref(), verifier.stored_key);
        assert!(verify("pencil", Some(&verifier)) && !verify("pencil ", Some(&verifier)) && !verify("pencil", None));
    }
}
