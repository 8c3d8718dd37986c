//! Inputs that the tests of several modules share.

use quorate_consensus::directory::{place_partitions, CommandKind, Directory, DirectoryCommand};
use quorate_proto::control::{Hello, LockProof, Retention};
use quorate_proto::ids::{ClusterId, DirectoryVersion, DiskId, Incarnation, NodeId, OperationId, Term, TopicId};
use quorate_proto::time::LogTime;

pub const CLUSTER: ClusterId = ClusterId(77);
pub const SECRET: &str = "a supervisor's secret";

pub fn hello(node: u64, incarnation: u64) -> Hello {
    Hello {
        cluster: CLUSTER,
        node: NodeId(node),
        name: format!("n{node}"),
        incarnation: Incarnation(incarnation),
        disk: DiskId(u128::from(node)),
        address: format!("127.0.0.1:{node}"),
        peer_address: format!("127.0.0.1:9{node}"),
        kafka_address: String::new(),
        fault_domain: format!("rack-{node}"),
        lock: LockProof { boot_id: "boot".to_owned(), dev: 1, ino: node },
        supervisor_hash: blake3::hash(SECRET.as_bytes()).to_hex().to_string(),
        version: "0.1.0".to_owned(),
        pid: 1,
        fresh: false,
        cached_directory_version: DirectoryVersion::ZERO,
        cached_directory_created_at: LogTime::ZERO,
        feature_level: quorate_proto::entry::FIRST_LEVEL,
    }
}

/// Nodes 1 to 3, and the topic `default/t`, whose only partition is Raft group 2.
pub fn directory_with_one_partition() -> Directory {
    fn apply(directory: &mut Directory, kind: CommandKind) {
        let command = DirectoryCommand { at: LogTime(5), call: None, operation: OperationId::NONE, kind };
        let index = directory.applied().0.next();
        directory.apply(index, Term(1), command).result.expect("the command is valid");
    }
    let mut directory = Directory::default();
    apply(&mut directory, CommandKind::Bootstrap(CLUSTER));
    for node in 1..=3 {
        apply(&mut directory, CommandKind::Register(Box::new(hello(node, 1))));
    }
    let live = directory.nodes().keys().copied().collect();
    let create = CommandKind::CreateTopic {
        partitioner: Default::default(),
        recovery: None,
        name: "default/t".to_owned(),
        topic: TopicId(2),
        partitions: place_partitions(&directory, &live, 1).expect("three fault domains"),
        retention: Retention::default(),
    };
    apply(&mut directory, create);
    directory
}
