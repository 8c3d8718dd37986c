//! Gives a certificate the exact name of its issuer. rcgen keeps only one attribute of each type, so it cannot write a
//! name such as `DC=bank, DC=example`.

use rcgen::{KeyPair, SigningKey};
use x509_parser::asn1_rs::{Any, FromDer};

const SEQUENCE: u8 = 0x30;
const BIT_STRING: u8 = 0x03;
/// The position of the issuer among the signed fields, after the version, the serial number and the algorithm.
const ISSUER_FIELD: usize = 3;

/// Replaces the issuer of `draft`, which `key` has signed, with the subject of `ca`, and signs it again (RFC 5280, 4.1).
pub(crate) fn with_issuer_name(draft: &[u8], ca: &[u8], key: &KeyPair) -> Option<Vec<u8>> {
    let (_, ca) = x509_parser::parse_x509_certificate(ca).ok()?;
    let [signed, algorithm, _] = elements(draft)?[..] else { return None };
    let mut fields = elements(signed)?;
    *fields.get_mut(ISSUER_FIELD)? = ca.subject().as_raw();
    let signed = encode(SEQUENCE, &fields);
    // The first byte counts the unused bits.
    let signature = encode(BIT_STRING, &[&[0], &key.sign(&signed).ok()?]);
    Some(encode(SEQUENCE, &[&signed, algorithm, &signature]))
}

/// The encoded elements of a DER sequence.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    let mut found = Vec::new();
    while !rest.is_empty() {
        let after = Any::from_der(rest).ok()?.0;
        found.push(&rest[..rest.len() - after.len()]);
        rest = after;
    }
    Some(found)
}

fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut length: Vec<u8> = content.len().to_be_bytes().into_iter().skip_while(|byte| *byte == 0).collect();
    if content.len() >= 0x80 {
        length.insert(0, 0x80 | length.len() as u8);
    }
    [vec![tag], length, content].concat()
}
