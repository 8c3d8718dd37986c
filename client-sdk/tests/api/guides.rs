//! Checks that the compiler sees every Rust snippet of the documentation.

use std::path::{Path, PathBuf};

use crate::{read, workspace};

/// The Markdown files of the repository.
fn pages(folder: &Path, found: &mut Vec<PathBuf>) {
    for path in folder.read_dir().expect("a readable folder").map(|entry| entry.expect("an entry").path()) {
        let is_source = folder != workspace() || path.ends_with("docs") || path.join("Cargo.toml").exists();
        if path.is_dir() && is_source && !path.ends_with("target") && !path.ends_with("node_modules") {
            pages(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
}

/// The fenced blocks of a page that are labelled as Rust, or that look like it.
fn rust_blocks(page: &str) -> impl Iterator<Item = &str> {
    let blocks = page.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let is_rust = |(label, code): &(&str, &str)| {
        label.starts_with("rust") || *label == "rs" || code.contains(".await") || code.contains("quorate_client::")
    };
    blocks.filter(is_rust).map(|(_, code)| code.trim())
}

fn without_whitespace(code: &str) -> String {
    code.split_whitespace().collect()
}

/// Cargo builds the examples with the tests, so a snippet may also be one of them, copied or included.
#[test]
fn every_rust_snippet_is_compiled() {
    let sdk = workspace().join("client-sdk");
    let examples: Vec<PathBuf> =
        sdk.join("examples").read_dir().expect("a folder").flatten().map(|it| it.path()).collect();
    let snippets = read(&sdk.join("tests/api/snippets.rs"));
    let marked = snippets.split("// <snippet>").skip(1).filter_map(|rest| Some(rest.split_once("// </snippet>")?.0));
    let compiled: Vec<String> = marked.map(without_whitespace).collect();

    let mut all = Vec::new();
    pages(&workspace(), &mut all);
    let mut unused = compiled.clone();
    for page in all {
        for code in rust_blocks(&read(&page)) {
            let included = code.strip_prefix("{{#include ").and_then(|rest| rest.strip_suffix("}}"));
            let shown = included.map_or(code.to_owned(), |file| read(&page.with_file_name(file)));
            let shown = without_whitespace(&shown);
            unused.retain(|snippet| *snippet != shown);
            let is_example = examples.iter().any(|example| without_whitespace(&read(example)) == shown);
            let page = page.display();
            assert!(is_example || compiled.contains(&shown), "{page}: put this into tests/api/snippets.rs:\n{code}");
        }
    }
    assert!(unused.is_empty(), "no page shows these snippets: {unused:#?}");
}
