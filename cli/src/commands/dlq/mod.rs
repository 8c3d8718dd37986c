//! `quorate dlq`: lists, shows, retries and discards a group's dead letters. `render` has the text and the JSON.

pub mod args;
mod render;

use std::process::ExitCode;

use quorate_client::admin::{DeadLetterQueue, SettleReport};
use quorate_client::{Offset, Refusal};

use crate::support::connect::{admin, within_timeout};
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{plural, Output};
use crate::support::time::now_micros;

use args::DlqCommand;
use render::{Page, Verb};

pub async fn run(command: DlqCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let (DlqCommand::List { group, .. }
    | DlqCommand::Show { group, .. }
    | DlqCommand::Retry { group, .. }
    | DlqCommand::Discard { group, .. }) = &command;
    let admin = admin(global).await?;
    let mut queue = within_timeout(global, "dlq", admin.dead_letters(group)).await?;
    let offsets = |ids: &[u64]| ids.iter().copied().map(Offset).collect::<Vec<_>>();
    let settled = |verb: Verb, report: SettleReport| {
        output.result(|| render::settled_json(group, verb, &report), || render::settled(group, verb, &report));
        Ok(if report.failed.is_empty() { Exit::Ok } else { Exit::Error }.into())
    };
    match &command {
        DlqCommand::List { all, from, count, .. } => {
            let page = within_timeout(global, "dlq list", read_page(&mut queue, *all, *from, *count)).await?;
            output.result(|| page.json(group), || page.text(group, now_micros()));
            Ok(Exit::Ok.into())
        }
        DlqCommand::Show { id, .. } => {
            let found = within_timeout(global, "dlq show", queue.get(Offset(*id))).await?;
            output.result(|| render::show_json(group, &found), || render::show(group, &found));
            Ok(Exit::Ok.into())
        }
        DlqCommand::Retry { all: true, .. } => {
            settled(Verb::Retry, within_timeout(global, "dlq retry", async { Ok(queue.retry_all().await) }).await?)
        }
        DlqCommand::Retry { ids, again: true, .. } => {
            settled(Verb::Retry, within_timeout(global, "dlq retry", queue.retry_again(&offsets(ids))).await?)
        }
        DlqCommand::Retry { ids, .. } => {
            settled(Verb::Retry, within_timeout(global, "dlq retry", queue.retry(&offsets(ids))).await?)
        }
        DlqCommand::Discard { all: true, yes: false, .. } => {
            let count = plural(queue.unsettled().count(), "dead letter");
            Err(CliError::usage(format!("--all would discard {count}; add --yes to confirm")))
        }
        DlqCommand::Discard { all: true, .. } => {
            settled(Verb::Discard, within_timeout(global, "dlq discard", queue.discard_all()).await?)
        }
        DlqCommand::Discard { ids, .. } => {
            settled(Verb::Discard, within_timeout(global, "dlq discard", queue.discard(&offsets(ids))).await?)
        }
    }
}

async fn read_page(queue: &mut DeadLetterQueue, all: bool, from: u64, count: u32) -> Result<Page, Refusal> {
    let ranges: Vec<_> = if all { queue.ids() } else { queue.unsettled() }.ranges().collect();
    let mut ids = ranges.into_iter().flat_map(|range| range.start.get().max(from)..range.end.get()).map(Offset);
    let mut letters = Vec::new();
    for id in ids.by_ref().take(count as usize) {
        let mut stored = queue.get(id).await?;
        // A list does not show the content, which can be large.
        if let Ok(letter) = &mut stored.letter {
            (letter.value, letter.headers) = Default::default();
        }
        letters.push(stored);
    }
    Ok(Page { letters, next: ids.next(), unsettled: queue.unsettled().count(), includes_settled: all })
}
