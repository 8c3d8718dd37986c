//! `chain.json`: the hash chain over all reports and notes, signed with Ed25519 (RFC 8032).
//!
//! Each entry holds the SHA-256 of the entry before it, and the signature covers the newest entry's hash. So changing,
//! removing or reordering any entry, including the last one, breaks the chain or the signature.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use aws_lc_rs::digest::{digest, SHA256};
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair, UnparsedPublicKey, ED25519};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::drill::files::read_optional;
use crate::Error;

/// Prefix of the signed message, so that the signature means nothing in another context.
const SIGNING_CONTEXT: &str = "quorate.drill-chain.v1:";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Chain {
    /// Hexadecimal, like all hashes and the signature.
    pub(super) public_key: String,
    pub(super) entries: Vec<Entry>,
    signature: String,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    /// SHA-256 of the previous entry's compact JSON; empty in the first entry.
    previous: String,
    content: Content,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "snake_case")]
pub(super) enum Content {
    /// `files` maps each file name to its SHA-256.
    Report {
        number: u64,
        files: BTreeMap<String, String>,
    },
    Note(Note),
}

/// A remark that was added to a report afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Note {
    /// Number of the report.
    pub report: u64,
    /// When it was added.
    pub at: Timestamp,
    /// The author's name, as given. It is not authenticated.
    pub author: String,
    /// How the result was handled.
    pub handling: Option<String>,
    /// Follow-up actions.
    pub actions: Vec<String>,
}

impl Note {
    /// The note as text: one line for the handling and one for each action.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let source = format!("{}, {}", self.author, self.at.strftime("%Y-%m-%d"));
        let handling = self.handling.iter().map(|text| format!("Handling ({source}): {text}"));
        handling.chain(self.actions.iter().map(|text| format!("Action ({source}): {text}"))).collect()
    }
}

impl Entry {
    fn hash(&self) -> String {
        sha256(&serde_json::to_vec(self).expect("entries have string keys only"))
    }
}

impl Chain {
    /// Hash of the newest entry. It identifies the library's whole contents.
    fn head(&self) -> String {
        self.entries.last().map(Entry::hash).unwrap_or_default()
    }

    pub(super) fn hashes(&self) -> impl Iterator<Item = String> + '_ {
        self.entries.iter().map(Entry::hash)
    }

    pub(super) fn append(&mut self, content: Content, key: &Ed25519KeyPair) {
        self.entries.push(Entry { previous: self.head(), content });
        self.public_key = public_key(key);
        self.signature = hex::encode(key.sign(self.message().as_bytes()));
    }

    fn message(&self) -> String {
        format!("{SIGNING_CONTEXT}{}", self.head())
    }

    /// What is wrong with the links and the signature. The report files are not read.
    pub(super) fn problems(&self) -> Vec<String> {
        let hashes = std::iter::once(String::new()).chain(self.hashes());
        let broken = self.entries.iter().zip(hashes).enumerate().filter(|(_, (entry, hash))| entry.previous != *hash);
        let mut problems: Vec<String> = broken
            .map(|(at, _)| format!("chain.json: the entry before entry {} was changed or removed", at + 1))
            .collect();
        let signed = || {
            let key = UnparsedPublicKey::new(&ED25519, decode::<32>(&self.public_key)?);
            key.verify(self.message().as_bytes(), &decode::<64>(&self.signature)?).ok()
        };
        if signed().is_none() {
            problems.push("chain.json: the signature does not match; the last entry was changed or removed".to_owned());
        }
        problems
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = &Note> {
        self.entries.iter().filter_map(|entry| match &entry.content {
            Content::Note(note) => Some(note),
            Content::Report { .. } => None,
        })
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = (u64, &BTreeMap<String, String>)> {
        self.entries.iter().filter_map(|entry| match &entry.content {
            Content::Report { number, files } => Some((*number, files)),
            Content::Note(_) => None,
        })
    }
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}

pub(super) fn public_key(key: &Ed25519KeyPair) -> String {
    hex::encode(key.public_key())
}

fn key_pair(seed: &[u8; 32]) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a private key")
}

fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    hex::decode(text.trim()).ok()?.try_into().ok()
}

/// Reads a private key file: 32 bytes in hexadecimal. `None` if the file does not exist.
pub(super) fn read_key(path: &Path) -> Result<Option<Ed25519KeyPair>, Error> {
    let Some(text) = read_optional(path)? else { return Ok(None) };
    let bytes = decode(&String::from_utf8_lossy(&text));
    let bytes = bytes.ok_or_else(|| Error::new(format!("{}: expected 64 hexadecimal digits", path.display())))?;
    Ok(Some(key_pair(&bytes)))
}

/// Generates a private key and writes it to a new file with mode 0600.
pub(super) fn create_key(path: &Path) -> Result<Ed25519KeyPair, Error> {
    let bytes: [u8; 32] = rand::random();
    let write = || {
        let mut file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{}", hex::encode(bytes))?;
        file.sync_all()
    };
    write().map_err(|error| {
        Error::new(format!("cannot create {}: {error}; set `signing_key` in chaos.toml", path.display()))
    })?;
    Ok(key_pair(&bytes))
}
