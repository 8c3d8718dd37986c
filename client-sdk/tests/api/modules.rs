//! Parses crates into modules, and resolves names in them. This replaces rustdoc's JSON, which needs nightly Rust.

use std::collections::BTreeMap;
use std::path::Path;

use quote::ToTokens;
use syn::{Attribute, Item, ItemMacro, UseTree};

use crate::read;

/// Macros that define types, which the SDK re-exports.
const TYPE_MACROS: [&str; 4] = ["counter", "random_id", "name", "wire_enum"];

/// The items of each module, by its path, such as `quorate_client::net::admin`.
#[derive(Default)]
pub struct Modules(pub BTreeMap<String, Vec<Item>>);

impl Modules {
    /// Adds a module from its source, and the modules that it declares from `folder`.
    pub fn add(&mut self, module: &str, source: &str, folder: &Path) {
        let mut items = parse(source);
        if module == "quorate_proto::enums" {
            items.extend(parse(quorate_proto::enums::GENERATED));
        }
        let calls =
            items.iter().filter_map(|item| if let Item::Macro(call) = item { expand(call, source) } else { None });
        let expanded: Vec<Item> = calls.flat_map(|text| parse(&text)).collect();
        items.extend(expanded);
        for item in &items {
            let Item::Mod(child) = item else { continue };
            if child.content.is_none() && !has(&child.attrs, "#[cfg(test)]") {
                let folder = folder.join(child.ident.to_string());
                let file = Some(folder.with_extension("rs")).filter(|file| file.exists());
                let source = read(&file.unwrap_or_else(|| folder.join("mod.rs")));
                self.add(&format!("{module}::{}", child.ident), &source, &folder);
            }
        }
        self.0.insert(module.to_owned(), items);
    }

    /// Follows imports from a path as it is written in `module` to its definition. A name that is neither defined nor
    /// imported, such as a crate or a type of the prelude, stands for itself.
    pub fn resolve(&self, module: &str, path: &str) -> String {
        let mut found = module.to_owned();
        for (position, name) in path.split("::").enumerate() {
            found = match name {
                "self" => found,
                "crate" => module.split("::").next().unwrap_or(module).to_owned(),
                "super" => found.rsplit_once("::").expect("a parent").0.to_owned(),
                _ if position == 0 => self.look_up(&found, name).unwrap_or_else(|| name.to_owned()),
                _ => self.look_up(&found, name).unwrap_or_else(|| format!("{found}::{name}")),
            };
        }
        found
    }

    fn look_up(&self, module: &str, name: &str) -> Option<String> {
        self.0.get(module)?.iter().find_map(|item| match item {
            Item::Use(import) => {
                let (_, path) =
                    imports(&import.tree).into_iter().find(|(alias, path)| alias == name && path != name)?;
                Some(self.resolve(module, &path))
            }
            Item::Fn(_) => None,
            _ => (header(item)?.0 == name).then(|| format!("{module}::{name}")),
        })
    }

    /// The item at a resolved path, and its module.
    pub fn item<'a>(&'a self, path: &'a str) -> Option<(&'a str, &'a Item)> {
        let (module, name) = path.rsplit_once("::")?;
        let item = self.0.get(module)?.iter().find(|item| header(item).is_some_and(|(own, ..)| own == name))?;
        Some((module, item))
    }
}

/// The name, the visibility and the attributes of a definition.
pub fn header(item: &Item) -> Option<(String, &syn::Visibility, &[Attribute])> {
    Some(match item {
        Item::Const(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Enum(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Fn(it) => (it.sig.ident.to_string(), &it.vis, &it.attrs),
        Item::Mod(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Static(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Struct(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Trait(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        Item::Type(it) => (it.ident.to_string(), &it.vis, &it.attrs),
        _ => return None,
    })
}

/// The names that a `use` introduces, each with its path. A glob has the name `*`.
pub fn imports(tree: &UseTree) -> Vec<(String, String)> {
    match tree {
        UseTree::Name(name) => vec![(name.ident.to_string(), name.ident.to_string())],
        UseTree::Rename(name) => vec![(name.rename.to_string(), name.ident.to_string())],
        UseTree::Glob(_) => vec![("*".to_owned(), "self".to_owned())],
        UseTree::Group(group) => group.items.iter().flat_map(imports).collect(),
        UseTree::Path(parent) => {
            let below = |(alias, path): (String, String)| {
                let alias = if alias == "self" { parent.ident.to_string() } else { alias };
                (alias, format!("{}::{path}", parent.ident))
            };
            imports(&parent.tree).into_iter().map(below).collect()
        }
    }
}

pub fn has(attributes: &[Attribute], wanted: &str) -> bool {
    attributes.iter().any(|attribute| text(attribute) == wanted)
}

/// Prints syntax on one line, with the usual spacing.
pub fn text(syntax: impl ToTokens) -> String {
    let mut text = syntax.to_token_stream().to_string();
    for tight in [" :: ", " <", "< ", " >", " ,", " (", "& ", "# ", " : ", " ;"] {
        text = text.replace(tight, if tight == " : " { ": " } else { tight.trim() });
    }
    text.replace(",)", ")").replace("->(", "-> (").replace(",(", ", (").replace("(mut self", "(self")
}

fn parse(source: &str) -> Vec<Item> {
    syn::parse_file(source).unwrap_or_else(|error| panic!("{error} in:\n{source}")).items
}

/// Expands a call of one of [`TYPE_MACROS`], line by line. Function bodies do not matter, so repetitions are dropped.
fn expand(call: &ItemMacro, source: &str) -> Option<String> {
    let called = TYPE_MACROS.into_iter().find(|name| call.mac.path.is_ident(name))?;
    let definition = source.split_once(&format!("macro_rules! {called} "))?.1;
    let template = definition.split_once("=> {\n")?.1.split_once("\n    };")?.0;
    let tokens: Vec<String> = call.mac.tokens.clone().into_iter().map(|token| token.to_string()).collect();
    let name = tokens.iter().position(|token| token.starts_with(char::is_uppercase))?;
    let inner = tokens.get(name + 1).map_or("", |token| token.trim_matches(['(', ')']));
    let variants: String =
        tokens.windows(2).filter(|pair| pair[1] == "=").map(|pair| format!("{},", pair[0])).collect();
    let lines = template.lines().map(|line| if line.contains("$variant_doc") { variants.as_str() } else { line });
    let kept: Vec<&str> = lines.filter(|line| !line.contains("$(") && !line.contains("$doc")).collect();
    Some(kept.join("\n").replace("$name", &tokens[name]).replace("$inner", inner))
}
