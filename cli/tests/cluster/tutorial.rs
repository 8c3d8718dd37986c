//! Runs the commands of the README and the quick start, and compares their output with what the pages show.
//!
//! Every `console` block is run, in order, against one fresh cluster per page. The whole output is compared, apart from
//! spacing. Within a line, `…` stands for any text. A line of only `…` stands for any number of lines.

use std::path::Path;
use std::process::Command;

use crate::common::{binary, cluster, until, CommandOutput};

/// A `$` line of a `console` block, with the output lines below it.
struct Step {
    command: String,
    output: String,
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push(Step { command: command.to_owned(), output: String::new() }),
            (None, Some(step)) if step.command.ends_with('\\') => step.command += &format!("\n{line}"),
            (None, Some(step)) => step.output += &format!("{line}\n"),
            (None, None) => panic!("output without a command: {line}"),
        }
    }
    steps
}

/// Whether `items` match `pattern`, in which `None` stands for any number of items.
fn matches<P, T>(pattern: &[Option<P>], items: &[T], is_same: &impl Fn(&P, &T) -> bool) -> bool {
    match pattern {
        [] => items.is_empty(),
        [None, rest @ ..] => (0..=items.len()).any(|skipped| matches(rest, &items[skipped..], is_same)),
        [Some(first), rest @ ..] => {
            items.first().is_some_and(|item| is_same(first, item)) && matches(rest, &items[1..], is_same)
        }
    }
}

/// The lines that are not empty, with single spaces between their words.
fn lines(text: &str) -> Vec<Vec<char>> {
    let words = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    words.filter(|words| !words.is_empty()).map(|words| words.join(" ").chars().collect()).collect()
}

fn shows(shown: &str, actual: &str) -> bool {
    let line_pattern = |line: Vec<char>| line.into_iter().map(|c| (c != '…').then_some(c)).collect::<Vec<_>>();
    let pattern: Vec<_> = lines(shown).into_iter().map(|line| (line != ['…']).then(|| line_pattern(line))).collect();
    matches(&pattern, &lines(actual), &|shown, actual| matches(shown, actual, &char::eq))
}

fn follow(page: &str) {
    let steps = steps(page);
    assert!(steps.len() >= 5, "only {} commands found", steps.len());
    let cluster = cluster();
    let folder = tempfile::tempdir().expect("a folder");
    std::os::unix::fs::symlink(&cluster.files().root, folder.path().join("quorate-data")).expect("a link");
    let binaries = binary().parent().map(Path::display).expect("a folder");
    let path = format!("{binaries}:{}", std::env::var("PATH").unwrap_or_default());
    let mut differences = String::new();
    for Step { command, output } in steps {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("exec 2>&1; set -o pipefail; {command}")]).current_dir(folder.path());
        shell.env("PATH", &path).env("QUORATE_OBSERVERS", cluster.observers().join(","));
        // A handoff is refused if a busy machine delays it by 1 s. The error tells the user to repeat it.
        let done = until(&command, || {
            let done = CommandOutput::from(shell.output().expect("bash runs"));
            (!done.text().starts_with("error: LAGGING")).then_some(done)
        });
        let actual = done.text();
        assert!(done.status.success(), "$ {command}\n{actual}");
        if !shows(&output, &actual) {
            differences += &format!("$ {command}\nshould print:\n{output}but printed:\n{actual}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

#[test]
fn digits_order_and_additional_output_are_compared() {
    let shown = "99 rows (0 new, 99 duplicates), …\n…\ndone";
    assert!(shows(shown, "99 rows  (0 new, 99 duplicates), 3 ms\none\ntwo\n\ndone\n"));
    for actual in [
        "99 rows (99 new, 0 duplicates), 3 ms\ndone",
        "999 rows (0 new, 99 duplicates), 3 ms\ndone",
        "done\n99 rows (0 new, 99 duplicates), 3 ms",
        "99 rows (0 new, 99 duplicates), 3 ms\ndone\nerror",
    ] {
        assert!(!shows(shown, actual), "{actual}");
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
