//! The admin APIs. Each becomes a call to the observers in the client's name, so that its rights are checked and the
//! audit log names it (protocol A4).

mod configs;
mod groups;
mod topics;

pub(crate) use configs::{alter_configs, change_configs, describe_configs};
pub(crate) use groups::{delete_groups, describe_groups, list_groups};
pub(crate) use topics::{create_topics, delete_topics};
