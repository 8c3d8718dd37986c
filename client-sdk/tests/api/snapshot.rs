//! Compares the documented API with `public-api.txt`, and checks it against the rules for a published crate.

use std::collections::BTreeMap;
use std::path::Path;

use quote::ToTokens;
use syn::{Attribute, Fields, FnArg, ImplItem, Item, ItemImpl, Signature, TraitItem, Visibility};

use crate::modules::{has, header, imports, text, Modules};
use crate::{read, workspace};

const UPDATE_COMMAND: &str = "UPDATE_DOCS=1 cargo test --workspace --test api";
/// The crates whose types may appear in the API. A new major version of one is a new major version of the SDK.
const PUBLIC_DEPENDENCIES: [&str; 4] = ["std", "bytes", "futures", "sled"];
/// Enums that are complete by their meaning, so that applications may match them exhaustively.
const CLOSED_ENUMS: [&str; 5] = ["KeyOutcome", "KeyTrace", "Priority", "SendError", "admin::Subject"];

/// What rustdoc would show of `quorate_client`.
struct Api<'a> {
    modules: &'a Modules,
    /// The public name of each documented item, by the path of its definition.
    names: BTreeMap<String, String>,
    lines: Vec<String>,
    problems: Vec<String>,
}

fn is_documented(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && !is_hidden(attributes)
}

fn is_hidden(attributes: &[Attribute]) -> bool {
    has(attributes, "#[doc(hidden)]") || has(attributes, "#[cfg(test)]")
}

impl<'a> Api<'a> {
    fn of(modules: &'a Modules) -> Self {
        let mut api = Self { modules, names: BTreeMap::new(), lines: Vec::new(), problems: Vec::new() };
        api.export("quorate_client", "");
        let by_name: BTreeMap<String, String> =
            api.names.clone().into_iter().map(|(path, name)| (name, path)).collect();
        for (name, path) in &by_name {
            api.add_item(name, path);
        }
        api
    }

    /// Finds the documented items of a module. An item with several names is listed under the shortest.
    fn export(&mut self, module: &str, prefix: &str) {
        for item in &self.modules.0[module] {
            let found = match (item, header(item)) {
                (Item::Use(import), _) if is_documented(&import.vis, &import.attrs) => {
                    let resolve = |(name, path): (String, String)| (name, self.modules.resolve(module, &path));
                    imports(&import.tree).into_iter().map(resolve).collect()
                }
                (_, Some((name, visibility, attributes))) if is_documented(visibility, attributes) => {
                    vec![(name.clone(), format!("{module}::{name}"))]
                }
                _ => Vec::new(),
            };
            for (name, path) in found {
                let public = format!("{prefix}{name}");
                if name == "*" {
                    self.export(&path, prefix);
                } else if self.modules.0.contains_key(&path) {
                    self.export(&path, &format!("{public}::"));
                } else if self.names.get(&path).is_none_or(|known| known.len() > public.len()) {
                    self.names.insert(path, public);
                }
            }
        }
    }

    fn add_item(&mut self, name: &str, path: &str) {
        let Some((module, item)) = self.modules.item(path) else {
            return self.problems.push(format!("{name} is {path}, which is a protobuf or foreign item"));
        };
        let attributes = header(item).expect("a definition").2;
        let listed =
            attributes.iter().filter(|it| it.path().is_ident("derive") || it.path().is_ident("non_exhaustive"));
        let listed: String = listed.map(|attribute| format!(" {}", text(attribute))).collect();
        let may_grow = match item {
            Item::Struct(it) => {
                self.lines.push(format!("\nstruct {name}{}{listed}", text(&it.generics)));
                for field in it.fields.iter().filter(|field| is_documented(&field.vis, &field.attrs)) {
                    let label = field.ident.as_ref().map_or("0".to_owned(), ToString::to_string);
                    self.add(name, module, format!("{label}: {}", text(&field.ty)), &field.ty);
                }
                let is_open = it.fields.iter().all(|field| matches!(field.vis, Visibility::Public(_)));
                is_open && matches!(it.fields, Fields::Named(_))
            }
            Item::Enum(it) => {
                self.lines.push(format!("\nenum {name}{}{listed}", text(&it.generics)));
                for variant in &it.variants {
                    let mut fields = variant.fields.clone();
                    fields.iter_mut().for_each(|field| field.attrs.clear());
                    self.add(name, module, format!("{} {}", variant.ident, text(&fields)), &fields);
                }
                !CLOSED_ENUMS.contains(&name)
            }
            Item::Trait(it) => {
                self.lines.push(format!("\ntrait {name} {}", text(&it.supertraits)));
                for member in &it.items {
                    let TraitItem::Fn(method) = member else { panic!("teach this test to list {}", text(member)) };
                    self.add_function(name, module, &method.sig);
                }
                false
            }
            _ => panic!("teach this test to list {name}"),
        };
        if may_grow && !has(attributes, "#[non_exhaustive]") {
            self.problems.push(format!("{name} needs #[non_exhaustive]"));
        }
        let first = self.lines.len();
        for (module, items) in &self.modules.0 {
            for item in items {
                match item {
                    Item::Impl(block) if !is_hidden(&block.attrs) => self.add_impl(name, path, module, block),
                    _ => {}
                }
            }
        }
        self.lines[first..].sort();
    }

    /// Lists an `impl` block if the page of the type at `path` shows it.
    fn add_impl(&mut self, name: &str, path: &str, module: &str, block: &ItemImpl) {
        let target = self.paths(module, &block.self_ty).into_iter().next().unwrap_or_default();
        let Some((_, implemented, _)) = &block.trait_ else {
            for member in block.items.iter().filter(|_| target == path) {
                match member {
                    ImplItem::Fn(it) if is_documented(&it.vis, &it.attrs) => self.add_function(name, module, &it.sig),
                    ImplItem::Const(it) if is_documented(&it.vis, &it.attrs) => {
                        self.add(name, module, format!("const {}: {}", it.ident, text(&it.ty)), &it.ty);
                    }
                    _ => {}
                }
            }
            return;
        };
        let mentioned = self.paths(module, implemented);
        let is_private = mentioned[0].starts_with("quorate_") && !self.names.contains_key(&mentioned[0]);
        let converts_to_protobuf = target.starts_with("quorate_proto::v1") && mentioned.iter().any(|it| it == path);
        if (target == path || converts_to_protobuf) && !is_private {
            let mut syntax = implemented.to_token_stream();
            block.self_ty.to_tokens(&mut syntax);
            let mut line = format!("impl {} for {}", text(implemented), text(&block.self_ty));
            for member in &block.items {
                if let ImplItem::Type(it) = member {
                    line += &format!(", {} = {}", it.ident, text(&it.ty));
                    it.ty.to_tokens(&mut syntax);
                }
            }
            self.add(name, module, line, syntax);
        }
    }

    fn add_function(&mut self, owner: &str, module: &str, signature: &Signature) {
        let line = text(signature);
        let takes_flag = signature.inputs.iter().any(|it| matches!(it, FnArg::Typed(it) if text(&it.ty) == "bool"));
        let is_setter = signature.inputs.len() == 2 && line.ends_with("-> Self");
        if takes_flag && !is_setter {
            self.problems.push(format!("{owner}::{} takes a flag", signature.ident));
        }
        self.add(owner, module, line, signature);
    }

    /// Lists a member, and checks the types in `syntax`.
    fn add(&mut self, owner: &str, module: &str, line: String, syntax: impl ToTokens) {
        for path in self.paths(module, syntax) {
            let is_public = path.split_once("::").is_none_or(|(root, _)| PUBLIC_DEPENDENCIES.contains(&root));
            if !is_public && !path.starts_with("Self::") && !self.names.contains_key(&path) {
                self.problems.push(format!("{owner} shows {path}, which applications cannot name"));
            }
        }
        let strings = ["String", "&'static str"];
        if strings.iter().any(|it| {
            line.contains(&format!("Err = {it}")) || line.ends_with(&format!(", {it}>")) && line.contains("-> Result<")
        }) {
            self.problems.push(format!("{owner} has a string as an error"));
        }
        self.lines.push(format!("    {}", line.trim_end()));
    }

    /// The definitions of the types and traits that `syntax` mentions, in order.
    fn paths(&self, module: &str, syntax: impl ToTokens) -> Vec<String> {
        let text = syntax.to_token_stream().to_string().replace(" :: ", "::");
        let words = text.split(|letter: char| !letter.is_alphanumeric() && !"_:".contains(letter));
        let types =
            words.filter(|word| word.rsplit("::").next().is_some_and(|last| last.starts_with(char::is_uppercase)));
        types.map(|path| self.modules.resolve(module, path)).collect()
    }
}

#[test]
fn the_public_api_keeps_the_rules_and_matches_its_snapshot() {
    let mut modules = Modules::default();
    for (name, folder) in [("quorate_client", "client-sdk"), ("quorate_proto", "proto"), ("quorate_tls", "tls")] {
        let folder = workspace().join(folder).join("src");
        modules.add(name, &read(&folder.join("lib.rs")), &folder);
    }
    let api = Api::of(&modules);
    assert!(api.problems.is_empty(), "export, replace or hide with #[doc(hidden)]:\n{}", api.problems.join("\n"));

    let current = format!(
        "The documented API of quorate-client. To accept a change: {UPDATE_COMMAND}\n{}\n",
        api.lines.join("\n")
    );
    let file = workspace().join("client-sdk/public-api.txt");
    if std::env::var("UPDATE_DOCS").is_ok_and(|value| value == "1") {
        return std::fs::write(file, current).expect("a writable snapshot");
    }
    let saved = read(&file);
    let difference = saved.lines().zip(current.lines()).find(|(saved, current)| saved != current);
    assert!(saved == current, "the public API changed, first at {difference:#?}; if you mean it, run {UPDATE_COMMAND}");
}

#[test]
fn each_rule_refuses_what_it_should() {
    let source = "
        use quorate_proto::v1;
        struct Core;
        pub use v1::Error;
        pub enum State { Up }
        pub struct Report { pub node: v1::Node, #[doc(hidden)] pub raw: v1::Routes }
        impl Report {
            pub fn drain(&self, node: &str, drain: bool) {}
            pub fn open(core: Core, channel: tonic::Channel) -> Result<Self, String> {}
        }";
    let mut modules = Modules::default();
    modules.add("quorate_client", source, Path::new(""));
    let expected = [
        "Error is quorate_proto::v1::Error, which is a protobuf or foreign item",
        "Report shows quorate_proto::v1::Node, which applications cannot name",
        "Report needs #[non_exhaustive]",
        "Report::drain takes a flag",
        "Report shows quorate_client::Core, which applications cannot name",
        "Report shows tonic::Channel, which applications cannot name",
        "Report has a string as an error",
        "State needs #[non_exhaustive]",
    ];
    assert_eq!(Api::of(&modules).problems, expected);
}
