//! Invariant: a rebuilt directory matches the newest copy cached on any data node (protocol M5).

use quorate_consensus::directory::Directory;
use quorate_proto::ids::NodeId;

use crate::checker::Violation;
use crate::time::Instant;

/// Checker name in violation reports.
pub const NAME: &str = "the newest directory is rebuilt";

/// Compares the rebuilt directory with the copies that the data nodes had at that instant.
///
/// # Errors
/// Its topics, access rules or members differ from the newest copy.
pub fn check(
    now: Instant,
    rebuilt: &Directory,
    cached: impl Iterator<Item = (NodeId, Directory)>,
) -> Result<(), Violation> {
    let Some((node, newest)) = cached.max_by_key(|(_, directory)| directory.version()) else {
        return Err(Violation::new(NAME, now, "no node has a cached directory"));
    };
    let wrong = |what: String| Err(Violation::new(NAME, now, what));
    if !rebuilt.topics().eq(newest.topics()) {
        return wrong(format!("its topics differ from those cached on {node}"));
    }
    if rebuilt.access_policy().rules().ne(newest.access_policy().rules()) {
        return wrong(format!("its access rules differ from those cached on {node}"));
    }
    for (group, known) in newest.partitions() {
        let members = rebuilt.partition(*group).map(|partition| (&partition.replicas, partition.config_version));
        if members != Some((&known.replicas, known.config_version)) {
            return wrong(format!(
                "{group} has {members:?}; {node} has cached {:?}, {}",
                known.replicas, known.config_version
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rebuild_without_any_cached_directory_is_a_violation() {
        let blank = Directory::default();
        assert!(check(Instant(1), &blank, std::iter::empty()).is_err());
        assert!(check(Instant(1), &blank, [(NodeId(1), blank.clone())].into_iter()).is_ok());
    }
}
