//! Checks `docs/reference/cli.md` against the clap definitions. With `UPDATE_DOCS=1`, the test rewrites the page.

use std::path::Path;

use clap::{Command, CommandFactory};

use super::Cli;

const WIDTH: usize = 100;
const UPDATE_COMMAND: &str = "UPDATE_DOCS=1 cargo test -p quorate --bins reference";

fn render() -> String {
    let mut page = format!(
        "# Command line\n\n\
         <!-- Generated from cli/src/commands. To update it, run: {UPDATE_COMMAND} -->\n\n\
         This page shows the `--help` text of every command. The global options apply to all commands, and are listed\n\
         only once.\n"
    );
    let root = || Cli::command().term_width(WIDTH);
    render_section(&mut page, &mut root(), 2);
    let mut without_global_options = root().mut_args(|arg| arg.hide(true));
    without_global_options.build();
    render_subcommands(&mut page, &mut without_global_options, 2);
    page
}

fn render_subcommands(page: &mut String, parent: &mut Command, level: usize) {
    for command in parent.get_subcommands_mut().filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        render_section(page, command, level);
        render_subcommands(page, command, level + 1);
    }
}

fn render_section(page: &mut String, command: &mut Command, level: usize) {
    let help = command.render_long_help().to_string();
    let help = help.trim_end().lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    let name = command.get_bin_name().unwrap_or(command.get_name());
    page.push_str(&format!("\n{} {name}\n\n```text\n{help}\n```\n", "#".repeat(level)));
}

#[test]
fn the_reference_page_matches_the_command_line() {
    let (path, page) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/cli.md"), render());
    if std::env::var("UPDATE_DOCS").is_ok_and(|value| value == "1") {
        std::fs::write(&path, &page).expect("the page is writable");
    }
    let current = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(current == page, "docs/reference/cli.md is out of date; run: {UPDATE_COMMAND}");
}
