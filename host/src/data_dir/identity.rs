//! The `IDENTITY` file: which node owns a data directory, and on which boot of the host it was last used.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use quorate_proto::ids::{ClusterId, DiskId, Incarnation, NodeId};

use super::{io_error, DataDirError};

/// The highest identity file format that this build reads and writes.
pub const IDENTITY_FORMAT: u32 = 1;
const MAGIC: &str = "quorate-identity";
pub(super) const IDENTITY: &str = "IDENTITY";
/// What kind of node a directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// Data node.
    Server,
    /// Observer.
    Observer,
}

impl NodeKind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Observer => "observer",
        }
    }

    fn parse(text: &str) -> Option<Self> {
        [Self::Server, Self::Observer].into_iter().find(|kind| kind.name() == text)
    }
}

/// The contents of the identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Kind of node.
    pub kind: NodeKind,
    /// The cluster it was formatted for.
    pub cluster: ClusterId,
    /// The node it was formatted for.
    pub node: NodeId,
    /// A random ID, generated when the directory was formatted.
    pub disk: DiskId,
    /// The latest incarnation that started on this directory.
    pub incarnation: Incarnation,
    /// The boot ID of that incarnation; empty before the first start.
    pub boot_id: String,
    /// The boot ID of the latest incarnation that completed the log's integrity check (B2); empty before the first
    /// check.
    pub checked_boot_id: String,
}

pub(super) fn write_identity(dir: &Path, identity: &Identity) -> Result<(), DataDirError> {
    let mut text = format!("{MAGIC} {IDENTITY_FORMAT} 0\n");
    // Writing to a String never fails.
    let _ = writeln!(text, "kind = {}", identity.kind.name());
    let _ = writeln!(text, "cluster = {}", identity.cluster);
    let _ = writeln!(text, "node = {}", identity.node.get());
    let _ = writeln!(text, "disk = {}", identity.disk);
    let _ = writeln!(text, "incarnation = {}", identity.incarnation.get());
    let _ = writeln!(text, "boot = {}", identity.boot_id);
    let _ = writeln!(text, "judged = {}", identity.checked_boot_id);
    let _ = writeln!(text, "crc32c = {:08x}", crc32c::crc32c(text.as_bytes()));
    replace_file(dir, IDENTITY, text.as_bytes())
}

/// Replaces a file atomically and durably: write a temporary file, fsync, rename, fsync the directory.
fn replace_file(dir: &Path, name: &str, content: &[u8]) -> Result<(), DataDirError> {
    let temporary = dir.join(format!("{name}.new"));
    let target = dir.join(name);
    let mut file = File::create(&temporary).map_err(io_error("create", &temporary))?;
    file.write_all(content).map_err(io_error("write", &temporary))?;
    file.sync_all().map_err(io_error("flush", &temporary))?;
    fs::rename(&temporary, &target).map_err(io_error("rename", &target))?;
    File::open(dir).and_then(|d| d.sync_all()).map_err(io_error("flush", dir))
}

pub(super) fn read_identity(dir: &Path) -> Result<Option<Identity>, DataDirError> {
    let file = dir.join(IDENTITY);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("read", &file)(error)),
    };
    let damaged = |reason: &str| DataDirError::Damaged { file: file.clone(), reason: reason.into() };
    let mut first = text.lines().next().unwrap_or_default().split(' ');
    if first.next() != Some(MAGIC) {
        return Err(damaged("not a Quorate identity file"));
    }
    let format: u32 = first.next().and_then(|v| v.parse().ok()).ok_or_else(|| damaged("no format version"))?;
    if format > IDENTITY_FORMAT {
        return Err(DataDirError::TooNew { dir: dir.into(), found: format, supported: IDENTITY_FORMAT });
    }
    let end = text.rfind("crc32c = ").ok_or_else(|| damaged("no checksum"))?;
    let (body, sum) = text.split_at(end);
    if sum.trim() != format!("crc32c = {:08x}", crc32c::crc32c(body.as_bytes())) {
        return Err(damaged("wrong checksum"));
    }
    let field = |name: &str| {
        body.lines()
            .find_map(|line| line.split_once(" = ").filter(|(key, _)| *key == name))
            .map(|(_, value)| value)
            .ok_or_else(|| damaged(&format!("no field `{name}`")))
    };
    let number = |name: &str| field(name)?.parse().map_err(|_| damaged(&format!("field `{name}` is not a number")));
    let id = |name: &str| field(name).map(u128_of)?.ok_or_else(|| damaged(&format!("field `{name}` is not an ID")));
    Ok(Some(Identity {
        kind: NodeKind::parse(field("kind")?).ok_or_else(|| damaged("unknown kind of node"))?,
        cluster: ClusterId(id("cluster")?),
        node: NodeId(number("node")?),
        disk: DiskId(id("disk")?),
        incarnation: Incarnation(number("incarnation")?),
        boot_id: field("boot")?.to_owned(),
        checked_boot_id: field("judged")?.to_owned(),
    }))
}

fn u128_of(hex: &str) -> Option<u128> {
    ClusterId::from_hex(hex).map(|id| id.0)
}
