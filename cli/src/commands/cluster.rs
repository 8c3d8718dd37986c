//! `quorate cluster`.

use std::process::ExitCode;

use serde_json::json;

use crate::args::Global;
use crate::support::connect::{client, within};
use crate::support::error::{Exit, Fail};
use crate::support::output::Output;
use crate::support::time::show_instant;

pub async fn finalize(global: &Global, output: &Output) -> Result<ExitCode, Fail> {
    let admin = client(global).await?.admin();
    let level = within(global, "cluster finalize", async { Ok(admin.finalize().await?) }).await?;
    if output.json {
        output.json(&json!({ "schema": "quorate.cluster.v1", "feature_level": level }));
    } else {
        output.line(&format!("The cluster uses feature level {level}, which all its nodes and observers understand."));
    }
    Ok(Exit::Ok.into())
}

pub async fn accept_time(plan: Option<&str>, global: &Global, output: &Output) -> Result<ExitCode, Fail> {
    let admin = client(global).await?.admin();
    let answer = within(global, "cluster accept-time", async { Ok(admin.accept_time(plan).await?) }).await?;
    let time = show_instant(answer.cluster_time_us);
    if output.json {
        output.json(&json!({
            "schema": "quorate.accept_time.v1",
            "done": answer.done,
            "plan": answer.plan,
            "cluster_time_us": answer.cluster_time_us,
            "effect": answer.effect,
        }));
    } else if answer.done {
        output.line(&format!("{time} is accepted, and that is audited (`quorate audit show`)."));
        output.line("Partitions whose ageing was stopped go on within a second.");
    } else {
        output.line(&format!("The cluster's time is {time}. Nothing was done yet."));
        output.item(&format!("If that is right: {}", answer.effect));
        output.line("If it is not, set the observers' clocks first (docs/runbooks/time-leap.md).");
        output.line(&format!("plan {}, valid 10 min. To execute it:", answer.plan));
        output.line(&format!("  quorate cluster accept-time --plan {}", answer.plan));
    }
    Ok(Exit::Ok.into())
}
