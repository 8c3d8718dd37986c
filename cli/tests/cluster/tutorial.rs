//! Runs the commands of the README and the quick start, and compares their output with what the pages show.
//!
//! Every `console` block is run, in order, against one fresh cluster per page. Digits and spacing are not compared, and
//! `…` stands for any text.

use std::path::Path;
use std::process::Command;

use crate::common::{binary, cluster, CommandOutput};

/// A `$` line of a `console` block, with the output lines below it.
struct Step {
    command: String,
    output: Vec<String>,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step { command: command.to_owned(), output: Vec::new() }),
            (None, Some(step)) if step.command.ends_with('\\') => step.command += &format!("\n{line}"),
            (None, Some(step)) => step.output.push(line.to_owned()),
            (None, None) => panic!("output without a command: {line}"),
        }
    }
    steps
}

fn letters(text: &str) -> String {
    text.chars().filter(|c| c.is_alphabetic()).collect()
}

fn follow(page: &str) {
    let steps = steps(page);
    assert!(steps.len() >= 5, "only {} commands found", steps.len());
    let cluster = cluster();
    let folder = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(&cluster.files().root, folder.path().join("quorate-data")).expect("a link");
    let binaries = binary().parent().map(Path::display).expect("a folder");
    let path = format!("{binaries}:{}", std::env::var("PATH").unwrap_or_default());
    for Step { command, output } in steps {
        let mut shell = Command::new("bash");
        shell.args(["-c", &command]).current_dir(folder.path());
        shell.env("PATH", &path).env("QUORATE_OBSERVERS", cluster.observers().join(","));
        let done = CommandOutput::from(shell.output().expect("bash runs"));
        let actual = done.text() + &done.stderr;
        assert!(done.status.success(), "$ {command}\n{actual}");
        for part in output.iter().flat_map(|line| line.split('…')) {
            assert!(letters(&actual).contains(&letters(part)), "$ {command}\nshould print `{part}`:\n{actual}");
        }
    }
}

#[test]
fn the_tour_in_the_readme_works() {
    follow(include_str!("../../../README.md"));
}

#[test]
fn the_quick_start_works() {
    follow(include_str!("../../../docs/quickstart.md"));
}
