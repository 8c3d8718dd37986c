//! The call that changes a cluster setting. The core checks keys and numbers, and this file the syntax of text.

use quorate_host::security::Access;
use quorate_host::telemetry::check_log_filter;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::settings::{self, LOG_FILTER, MIN_CLIENT_VERSION};
use quorate_proto::v1;

use super::DirectoryService;
use crate::client_version::MinClientVersion;

impl DirectoryService {
    pub(super) async fn change_setting(&self, access: &Access, request: v1::SetConfigRequest) -> Result<(), Refusal> {
        let v1::SetConfigRequest { key, value, operation_id } = request;
        settings::check(&key, value.as_deref())?;
        if let Some(value) = &value {
            check_syntax(&key, value)?;
        }
        self.admin_idempotent(access, &operation_id, &key.clone(), AdminRequest::SetConfig { key, value }).await
    }
}

fn check_syntax(key: &str, value: &str) -> Result<(), Refusal> {
    let (checked, action) = match key {
        LOG_FILTER => {
            (check_log_filter(value).map_err(|error| error.to_string()), "write `debug`, or `info,quorate_kafka=debug`")
        }
        MIN_CLIENT_VERSION => (MinClientVersion::parse(Some(value)).map(drop), "write three numbers"),
        _ => return Ok(()),
    };
    checked.map_err(|what| Refusal::new(Reason::InvalidArgument, what, format!("setting {key}"), action))
}
