//! Checks the book (`docs/`) and the front pages against each other and against the code.
//!
//! The CLI and configuration references are checked in the `cli` crate, and the error pages in `proto`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

/// First letters of the protocol's rule families, such as `W` in `W1`.
const RULE_FAMILIES: &str = "ABCFGHILMPRSTVW";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace").to_owned()
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// Source files and pages with one of these extensions, as paths relative to the workspace.
fn files(extensions: &[&str]) -> Vec<PathBuf> {
    let (root, mut found) = (root(), Vec::new());
    let mut folders = vec![root.clone()];
    while let Some(folder) = folders.pop() {
        for path in folder.read_dir().expect("a readable folder").map(|entry| entry.expect("an entry").path()) {
            // At the top level, skip build output, cluster data and whatever else a developer keeps there.
            let tracked =
                ["docs", "deploy"].iter().any(|name| path.ends_with(name)) || path.join("Cargo.toml").exists();
            if path.is_dir() && (folder != root || tracked) {
                folders.push(path);
            } else if path.extension().is_some_and(|actual| extensions.iter().any(|wanted| actual == *wanted)) {
                found.push(path.strip_prefix(&root).expect("inside the workspace").to_owned());
            }
        }
    }
    found.retain(|path| path != Path::new(file!()));
    assert!(!found.is_empty(), "no {extensions:?} files found");
    found.sort();
    found
}

/// Splits `text` into runs of letters, digits, underscores and the characters in `also`.
fn words<'a>(text: &'a str, also: &'a str) -> impl Iterator<Item = &'a str> {
    text.split(|c: char| !(c.is_ascii_alphanumeric() || c == '_' || also.contains(c))).filter(|word| !word.is_empty())
}

fn is_numbered(word: &str, letters: &str) -> bool {
    let number = word.strip_prefix(|c| letters.contains(c)).unwrap_or_default();
    (1..=2).contains(&number.len()) && number.bytes().all(|byte| byte.is_ascii_digit())
}

#[track_caller]
fn assert_none(what: &str, problems: BTreeSet<String>) {
    assert!(problems.is_empty(), "{what}:\n{}", Vec::from_iter(problems).join("\n"));
}

fn links(page: &Path) -> Vec<String> {
    let target = |event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => Some(dest_url.into_string()),
        _ => None,
    };
    Parser::new_ext(&read(page), Options::ENABLE_TABLES).filter_map(target).collect()
}

/// The anchors that mdBook and GitHub give to the headings of a page.
fn anchors(page: &Path) -> BTreeSet<String> {
    let (mut anchors, mut text) = (BTreeSet::new(), String::new());
    for event in Parser::new(&read(page)) {
        match event {
            Event::Start(Tag::Heading { .. }) => text.clear(),
            Event::Text(part) | Event::Code(part) => text.push_str(&part),
            Event::End(TagEnd::Heading(_)) => {
                let kept = |c: &char| c.is_alphanumeric() || "-_".contains(*c);
                anchors.insert(text.to_lowercase().replace(' ', "-").chars().filter(kept).collect());
            }
            _ => {}
        }
    }
    anchors
}

#[test]
fn every_cited_rule_is_defined_in_the_protocol_chapter() {
    let chapter = read("docs/internals/protocol.md");
    let headings = chapter.lines().filter_map(|line| line.strip_prefix("### ")?.split_once(':'));
    let defined: BTreeSet<&str> = headings.map(|(rule, _)| rule).collect();
    let in_index = |rule: &&str| {
        let next = format!("{}{}", &rule[..1], rule[1..].parse::<u32>().expect("a number") + 1);
        defined.contains(next.as_str()) || chapter.contains(&format!("–{rule} | ["))
    };
    let unlisted = defined.iter().copied().filter(|rule| is_numbered(rule, RULE_FAMILIES) && !in_index(rule));
    assert_none("rules that the chapter's index omits", unlisted.map(str::to_owned).collect());
    let mut citations = 0;
    let mut undefined = BTreeSet::new();
    for path in files(&["rs", "proto", "md"]) {
        let (text, is_page) = (read(&path), path.extension().is_some_and(|extension| extension == "md"));
        let prose = text.lines().filter_map(|line| if is_page { Some(line) } else { Some(line.split_once("//")?.1) });
        for rule in prose.flat_map(|line| words(line, "")).filter(|word| is_numbered(word, RULE_FAMILIES)) {
            citations += 1;
            // P50 and P99 are column titles for percentiles.
            if !defined.contains(rule) && !["P50", "P99"].contains(&rule) {
                undefined.insert(format!("{}: {rule}", path.display()));
            }
        }
    }
    assert!(citations > 100, "only {citations} citations found");
    assert_none("rules without a `### X1: Title` heading in docs/internals/protocol.md", undefined);
}

#[test]
fn links_between_pages_resolve() {
    let book = root().join("docs").canonicalize().expect("the book");
    let mut broken = BTreeSet::new();
    for page in files(&["md"]) {
        for link in links(&page).into_iter().filter(|link| !link.contains("://")) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let resolves = root().join(target).canonicalize().is_ok_and(|target| {
                // The rendered book contains nothing outside its folder.
                let rendered = !page.starts_with("docs") || target.starts_with(&book);
                rendered && (anchor.is_empty() || anchors(&target).contains(anchor))
            });
            if !resolves {
                broken.insert(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_none("broken links", broken);
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let summary = Path::new("docs/SUMMARY.md");
    let listed: BTreeSet<PathBuf> = links(summary).iter().map(|link| summary.with_file_name(link)).collect();
    let pages = files(&["md"]).into_iter().filter(|page| page.starts_with("docs") && page != summary);
    let missing = pages.filter(|page| !listed.contains(page)).map(|page| page.display().to_string());
    assert_none("pages that docs/SUMMARY.md does not list", missing.collect());
}

#[test]
fn files_named_in_code_and_pages_exist_in_the_repository() {
    let sources = files(&["rs", "proto", "md", "toml", "py", "yaml"]);
    let mut missing = BTreeSet::new();
    for path in &sources {
        let text = read(path);
        for word in words(&text, "-./:").map(|word| word.trim_end_matches(['.', ':'])) {
            let name = word.trim_start_matches("../").trim_start_matches("./");
            let is_file = [".md", ".rs"].iter().any(|end| name.ends_with(end)) && !name.starts_with(['.', '/']);
            // A path may be given from the workspace, from the crate or from the folder of the file.
            if is_file && !name.contains(':') && !sources.iter().any(|source| source.ends_with(name)) {
                missing.insert(format!("{}: {word}", path.display()));
            }
        }
    }
    assert_none("references to files that do not exist", missing);
}

#[test]
fn the_metrics_reference_lists_exactly_the_metrics_in_the_code() {
    let is_metric = |word: &&str| word.starts_with("quorate_") && !word.ends_with('_') && words(word, "").eq([*word]);
    let mut exported = BTreeSet::new();
    let crates = ["host/src", "bucket/src", "server/src", "observer/src", "kafka/src", "client-sdk/src"];
    for path in files(&["rs"]).iter().filter(|path| crates.iter().any(|folder| path.starts_with(folder))) {
        if !path.iter().any(|part| part == "tests" || part == "tests.rs") {
            let text = read(path);
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            exported.extend(code.split('"').filter(is_metric).map(str::to_owned));
        }
    }
    let page = read("docs/reference/metrics.md");
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let documented: BTreeSet<String> = rows.filter(is_metric).map(str::to_owned).collect();
    assert_none("metrics without a row in docs/reference/metrics.md", &exported - &documented);
    assert_none("rows in docs/reference/metrics.md without a metric", &documented - &exported);
}
