//! Refuses import cycles between the files of a crate, and between folders that lie side by side.
//!
//! Any path to an item of the same crate is an import. A re-exported name counts as an import of the file that defines
//! it. A module and its descendants may use each other, and test code may use anything.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The path of a module or an item within its crate.
type ItemPath = Vec<String>;

#[derive(Default)]
struct Module {
    /// All paths in the code, with `use` groups expanded.
    paths: Vec<ItemPath>,
    /// The names that `use` declarations introduce.
    imported: BTreeMap<String, ItemPath>,
}

impl Module {
    fn parse(source: &str) -> Self {
        let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let mut module = Self::default();
        let mut tokens = tokens(code).into_iter().peekable();
        let mut in_use = false;
        let mut prefixes: Vec<ItemPath> = Vec::new();
        while let Some(token) = tokens.next() {
            match token {
                "use" => in_use = true,
                ";" => in_use = false,
                "}" if in_use => drop(prefixes.pop()),
                _ if token.starts_with(char::is_alphabetic) => {
                    let mut path = prefixes.last().cloned().unwrap_or_default();
                    path.push(token.to_owned());
                    while tokens.next_if_eq(&"::").is_some() {
                        path.extend(tokens.next().map(str::to_owned));
                    }
                    let name = path.last().cloned().unwrap_or_default();
                    if in_use && name == "{" {
                        path.pop();
                        prefixes.push(path);
                    } else if path.len() > 1 {
                        if in_use {
                            module.imported.insert(name, path.clone());
                        }
                        module.paths.push(path);
                    }
                }
                _ => {}
            }
        }
        module
    }
}

/// Splits code into words, `::` and single characters, without its comments.
fn tokens(code: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    for line in code.lines() {
        let mut rest = line.split("//").next().unwrap_or_default().trim();
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            tokens.push(&rest[..length]);
            rest = rest[length..].trim_start();
        }
    }
    tokens
}

#[derive(Default)]
struct Crate(BTreeMap<ItemPath, Module>);

impl Crate {
    fn read(&mut self, folder: &Path, module: &[String]) {
        for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
            let path = entry.path();
            let name = path.file_stem().expect("a name").to_string_lossy().into_owned();
            let mut child = module.to_vec();
            match name.as_str() {
                "tests" => continue,
                "lib" | "main" | "mod" => {}
                _ => child.push(name),
            }
            if path.is_dir() {
                self.read(&path, &child);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                self.0.insert(child, Module::parse(&std::fs::read_to_string(&path).expect("readable")));
            }
        }
    }

    /// The module that defines what `path` names in the module `from`. For another crate's item, that is the module
    /// that imports it.
    fn resolve(&self, from: &[String], path: &[String]) -> ItemPath {
        let mut at = from.to_vec();
        for (position, name) in path.iter().enumerate() {
            let child = [&at[..], std::slice::from_ref(name)].concat();
            match name.as_str() {
                "crate" => at.clear(),
                "super" => drop(at.pop()),
                "self" => {}
                _ if self.0.contains_key(&child) => at = child,
                _ if position == 0 => break,
                _ => return self.0[&at].imported.get(name).map_or_else(|| at.clone(), |path| self.resolve(&at, path)),
            }
        }
        at
    }

    fn is_folder(&self, module: &[String]) -> bool {
        self.0.keys().any(|other| other.len() > module.len() && other.starts_with(module))
    }

    /// Describes every import that lies on a cycle.
    fn cycles(&self) -> Vec<String> {
        let mut files = Graph::default();
        let mut folders = Graph::default();
        for (from, module) in &self.0 {
            for path in &module.paths {
                let to = self.resolve(from, path);
                let Some(fork) = from.iter().zip(&to).position(|(a, b)| a != b) else { continue };
                let example = format!("{} uses {}", from.join("/"), path.join("::"));
                files.add(from, &to, &example);
                if self.is_folder(&from[..=fork]) && self.is_folder(&to[..=fork]) {
                    folders.add(&from[..=fork], &to[..=fork], &example);
                }
            }
        }
        [files.cycles(), folders.cycles()].concat()
    }
}

/// For each module, the modules that it imports, with one example each.
#[derive(Default)]
struct Graph(BTreeMap<String, BTreeMap<String, String>>);

impl Graph {
    fn add(&mut self, from: &[String], to: &[String], example: &str) {
        self.0.entry(from.join("/")).or_default().insert(to.join("/"), example.to_owned());
    }

    fn reaches(&self, start: &String, goal: &String) -> bool {
        let mut seen = BTreeSet::new();
        let mut open = vec![start];
        while let Some(at) = open.pop() {
            open.extend(self.0.get(at).into_iter().flat_map(BTreeMap::keys).filter(|to| seen.insert(*to)));
        }
        seen.contains(goal)
    }

    fn cycles(&self) -> Vec<String> {
        let mut cycles = Vec::new();
        for (from, imports) in &self.0 {
            let on_cycle = imports.iter().filter(|(to, _)| self.reaches(to, from));
            cycles.extend(on_cycle.map(|(to, example)| format!("{from} -> {to}: {example}")));
        }
        cycles
    }
}

#[test]
fn no_crate_has_an_import_cycle() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut cycles = Vec::new();
    let mut modules = 0;
    for entry in std::fs::read_dir(root).expect("the workspace").flatten() {
        let sources = entry.path().join("src");
        if sources.is_dir() {
            let mut found = Crate::default();
            found.read(&sources, &[]);
            modules += found.0.len();
            cycles.extend(found.cycles().iter().map(|import| format!("{}: {import}", entry.file_name().display())));
        }
    }
    assert!(modules > 500, "only {modules} modules found: the folders have moved");
    assert!(cycles.is_empty(), "move what these modules share below them:\n{}", cycles.join("\n"));
}

#[test]
fn a_cycle_is_found_through_groups_reexports_and_inline_paths() {
    let cycles = |store: &str| {
        let sources = [
            ("", "mod read; mod store; pub use store::{Other, Store};"),
            ("read", "mod view;"),
            ("read/view", "use crate::{error::Error, Store};"),
            ("store", store),
            ("store/file", ""),
        ];
        let path = |name: &str| name.split_terminator('/').map(str::to_owned).collect();
        Crate(sources.iter().map(|(name, source)| (path(name), Module::parse(source))).collect()).cycles()
    };
    assert_eq!(cycles("fn open() -> super::read::view::View {}").len(), 4, "files and folders");
    assert_eq!(cycles("use crate::read::Reader;").len(), 2, "only the folders form a cycle");
    assert!(cycles("// crate::read::View\n#[cfg(test)]\nmod tests { use crate::read::View; }").is_empty());
}
