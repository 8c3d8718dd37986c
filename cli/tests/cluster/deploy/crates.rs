//! Packages the crates that are published: the SDK and its dependencies.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use super::{output, read, workspace};

const PUBLISHED: [&str; 3] = ["quorate-client", "quorate-proto", "quorate-tls"];

fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO"));
    command.args(args).current_dir(workspace());
    command
}

#[test]
fn only_the_sdk_and_its_dependencies_are_published_and_they_have_their_metadata() {
    let metadata = output(&mut cargo(&["metadata", "--no-deps", "--format-version", "1"])).ok().json();
    let packages = metadata["packages"].as_array().expect("a list");
    let mut published: Vec<&Value> = packages.iter().filter(|package| package["publish"].is_null()).collect();
    published.sort_by_key(|package| package["name"].as_str());
    assert_eq!(published.iter().map(|package| &package["name"]).collect::<Vec<_>>(), PUBLISHED);
    for package in published {
        let folder = Path::new(package["manifest_path"].as_str().expect("a path")).parent().expect("a folder");
        for field in ["/description", "/license", "/readme", "/keywords/0", "/categories/0"] {
            assert!(package.pointer(field).is_some_and(Value::is_string), "{} lacks {field}", package["name"]);
        }
        assert!(!read(&folder.join("README.md")).contains("](../"), "{} links outside its package", package["name"]);
    }
}

#[test]
#[ignore = "long: builds the packages and their dependencies from scratch"]
fn the_published_crates_build_from_their_packages() {
    let target = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder");
    let mut package = cargo(&["package", "--locked", "--allow-dirty"]);
    package.args(PUBLISHED.iter().flat_map(|name| ["--package", name])).env("CARGO_TARGET_DIR", target.path());
    output(package.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false")).ok();
    for name in PUBLISHED {
        let unpacked = target.path().join(format!("package/{name}-{}", env!("CARGO_PKG_VERSION")));
        assert_eq!(read(&unpacked.join("LICENSE")), read(&workspace().join("LICENSE")));
        assert!(unpacked.join("README.md").exists(), "{name} has no README");
    }
}
