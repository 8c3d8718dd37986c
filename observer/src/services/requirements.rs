//! What each call to an observer's client listener needs.

use quorate_host::security::Requirement;
use quorate_proto::access::Right;

/// The requirement of the call with this gRPC path. `None` denies the call.
pub fn requirement(path: &str) -> Option<Requirement> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    Some(match (service, method) {
        ("quorate.internal.v1.Session", _) => Requirement::Node,
        ("quorate.v1.Security", "WhoAmI" | "SetPassword" | "ListAcls" | "ListRoles" | "CheckAccess") => {
            Requirement::Authenticated
        }
        ("quorate.v1.Directory" | "quorate.v1.Admin" | "quorate.v1.Groups" | "quorate.v1.Security", _) => {
            Requirement::Cluster(Right::Admin)
        }
        _ => return Requirement::of_standard_service(path),
    })
}
