//! The CA, certificates and admin profile of `quorate dev --secure`.

use quorate_ops::dev_layout::{FileLayout, PortLayout, NODES};
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_tls::issue::Authority;
use quorate_tls::Identity;

use crate::provision::{CaFolder, Role, ADMIN, CA_CERT, CA_KEY, CA_VALIDITY, CERT_VALIDITY};
use crate::support::error::CliError;

/// Creates the CA unless it exists, and issues new certificates, because the addresses may have changed.
pub fn prepare(files: &FileLayout, ports: PortLayout, cluster: ClusterId) -> Result<(), CliError> {
    let folder = files.ca();
    let authority = if folder.join(CA_KEY).exists() && folder.join(CA_CERT).exists() {
        Authority::load(&folder.join(CA_CERT), &folder.join(CA_KEY))?
    } else {
        Authority::create(cluster, CA_VALIDITY)?
    };
    let ca = CaFolder::new(authority, cluster, ports.observers());
    ca.write(&folder)?;
    let nodes = (1..=ports.nodes).map(|id| (Role::Node.name(id), Identity::node(cluster, NodeId(id)), ports.node(id)));
    let observers =
        (1..=NODES).map(|id| (Role::Observer.name(id), Identity::observer(cluster, NodeId(id)), ports.observer(id)));
    for (name, identity, address) in nodes.chain(observers) {
        let hosts = [address.ip().to_string(), "localhost".to_owned()];
        ca.issue(&identity, &hosts, CERT_VALIDITY, &files.certificates(&name))?;
    }
    let admin = Identity::user(cluster, ADMIN).expect("the name is valid");
    ca.issue(&admin, &[], CERT_VALIDITY, &files.certificates(ADMIN))?;
    ca.write_profile(&files.certificates(ADMIN)).map(drop)
}
