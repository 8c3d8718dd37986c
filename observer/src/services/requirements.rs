//! What each call to an observer's client listener needs.

use quorate_host::security::Requirement::{self, Authenticated, Cluster, Node, Revocable};
use quorate_proto::access::Right::{Admin, Describe, Operate};

/// The requirement of the call with this gRPC path. `None` denies the call, so every new method must be added here.
/// With `Authenticated` and `Revocable`, the handler checks the right on the resource, or filters its answer.
pub fn requirement(path: &str) -> Option<Requirement> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("quorate.v1.Directory", "WatchRoutes") => Revocable,
        ("quorate.v1.Directory", "DescribeTopic" | "DescribePartition" | "DescribeTask" | "Explain") => Authenticated,
        ("quorate.v1.Directory", "ListTopics" | "ListFailovers" | "ListTasks") => Authenticated,
        ("quorate.v1.Directory", "ListNodes" | "DescribeConfig") => Cluster(Describe),
        ("quorate.v1.Directory", "ListAudit") => Cluster(Admin),

        ("quorate.v1.Admin", "CreateTopic" | "AlterTopic" | "DeleteTopic" | "RestoreTopic") => Authenticated,
        ("quorate.v1.Admin", "PlanTopicChange" | "PurgeTopic") => Authenticated,
        ("quorate.v1.Admin", "Handoff" | "UnpinLeader" | "DrainNode") => Cluster(Operate),
        ("quorate.v1.Admin", "ReplaceReplica" | "Rebalance" | "CancelTask") => Cluster(Operate),
        ("quorate.v1.Admin", "RemoveNodes" | "SetConfig") => Cluster(Admin),
        ("quorate.v1.Admin", "BreakGlass" | "RebuildDirectory" | "Finalize" | "AcceptTime") => Cluster(Admin),

        ("quorate.v1.Groups", "Join") => Revocable,
        ("quorate.v1.Groups", "ListGroups" | "DescribeGroup" | "DeleteGroup" | "ResetGroup") => Authenticated,

        ("quorate.v1.Security", "WhoAmI" | "SetPassword" | "ListAcls" | "ListRoles" | "CheckAccess") => Authenticated,
        ("quorate.v1.Security", "CreateUser" | "DeleteUser" | "ListUsers") => Cluster(Admin),
        ("quorate.v1.Security", "Grant" | "Revoke" | "AddToRole" | "RemoveFromRole") => Cluster(Admin),

        ("quorate.internal.v1.Session", "Open" | "ExitNotice" | "Supervise" | "RecordCall") => Node,
        _ => return Requirement::of_standard_service(path),
    })
}
