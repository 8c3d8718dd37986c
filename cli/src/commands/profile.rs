//! `quorate profile`: named connection settings.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Subcommand;
use quorate_client::{Credentials, Profile};
use serde_json::json;

use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};
use crate::support::profiles::ProfileStore;

#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Save --observers and the connection options under a name
    #[command(after_help = "\
A profile names files, and contains no secret. It becomes the current profile
if there is none.

Example:
  quorate profile create prod --observers a:7301,b:7301,c:7301 \\
    --ca-file ca.pem --user alice")]
    Create {
        /// The profile's name
        name: String,
        /// Replace a profile of this name
        #[arg(long)]
        force: bool,
    },
    /// Save a profile file, such as the admin's from `quorate cluster init`
    #[command(after_help = "\
The certificates and keys are not copied, and must stay where they are. The
profile becomes the current one if there is none.

Example:
  quorate profile import admin/profile.toml --name prod")]
    Import {
        /// The profile file
        file: PathBuf,
        /// The profile's name [default: that of the file, or of its folder for profile.toml]
        #[arg(long)]
        name: Option<String>,
        /// Replace a profile of this name
        #[arg(long)]
        force: bool,
    },
    /// List the profiles
    List,
    /// Choose the profile of commands without --profile
    #[command(after_help = "\
The current profile does not apply if --observers or QUORATE_OBSERVERS names an
observer that it does not list.

Example:
  quorate profile use prod")]
    Use {
        /// The profile's name
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Print a profile
    Show {
        /// The profile's name [default: the settings that other commands would use]
        name: Option<String>,
    },
    /// Delete a profile, but not the files that it names
    Delete {
        /// The profile's name
        name: String,
    },
}

pub fn run(command: ProfileCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let store = ProfileStore::locate();
    match command {
        ProfileCommand::Create { name, force } => {
            let mut profile = global.connection.apply_to(Profile::default(), &global.observers);
            for file in profile.files_mut() {
                *file = std::path::absolute(&*file).map_err(|error| CliError::usage(error.to_string()))?;
            }
            save(&store?, &name, &profile, force, output)?;
        }
        ProfileCommand::Import { file, name, force } => {
            let profile = Profile::read(&file)?;
            save(&store?, &name.unwrap_or_else(|| default_name(&file)), &profile, force, output)?;
        }
        ProfileCommand::List => list(&store?, output),
        ProfileCommand::Use { name, .. } => {
            let store = store?;
            store.set_current(name.as_deref())?;
            let text = name.as_ref().map_or("No profile is current.".into(), |name| format!("Now using {name}."));
            report(&store, name.as_deref(), &text, output);
        }
        ProfileCommand::Show { name } => {
            let profile = match &name {
                Some(name) => store?.read(name)?,
                None => global.connection.settings(&global.observers)?,
            };
            profile.check()?;
            if output.json {
                output.json(&json!({ "schema": "quorate.profile.v1", "name": name, "profile": profile }));
            } else {
                output.line(profile.to_toml().trim_end());
            }
        }
        ProfileCommand::Delete { name } => {
            let store = store?;
            store.delete(&name)?;
            report(&store, Some(&name), &format!("Deleted the profile {name}."), output);
        }
    }
    Ok(Exit::Ok.into())
}

fn default_name(file: &Path) -> String {
    let file = std::path::absolute(file).unwrap_or_default();
    let name = file.file_stem().filter(|stem| *stem != "profile").or_else(|| file.parent()?.file_name());
    name.unwrap_or_default().to_string_lossy().into_owned()
}

fn save(store: &ProfileStore, name: &str, profile: &Profile, force: bool, output: &Output) -> Result<(), CliError> {
    if store.path(name)?.exists() && !force {
        return Err(CliError::usage(format!("the profile {name} exists; replace it with --force")));
    }
    if profile.observers.is_empty() {
        return Err(CliError::usage("a profile needs the addresses of the observers"));
    }
    // Load the certificates, so that a mistake is reported now.
    profile.security_with(Credentials::none())?;
    store.write(name, profile)?;
    if store.current().is_none() {
        store.set_current(Some(name))?;
    }
    let text = match store.current().is_some_and(|current| current == name) {
        true => format!("Saved the profile {name}. It is the current one."),
        false => format!("Saved the profile {name}. To make it the current one:\n  quorate profile use {name}"),
    };
    report(store, Some(name), &text, output);
    Ok(())
}

fn report(store: &ProfileStore, name: Option<&str>, text: &str, output: &Output) {
    if output.json {
        output.json(&json!({ "schema": "quorate.profile_change.v1", "name": name, "current": store.current() }));
    } else {
        output.line(text);
    }
}

fn list(store: &ProfileStore, output: &Output) {
    let current = store.current();
    let describe = |name: String| {
        let profile = store.read(&name);
        let method = profile.as_ref().map_or("invalid", method);
        (current.as_ref() == Some(&name), name, method, profile.unwrap_or_default().observers)
    };
    let profiles: Vec<_> = store.names().into_iter().map(describe).collect();
    if output.json {
        let entry = |(current, name, method, observers)| json!({ "name": name, "current": current, "method": method, "observers": observers });
        let profiles: Vec<_> = profiles.into_iter().map(entry).collect();
        output.json(&json!({ "schema": "quorate.profiles.v1", "profiles": profiles }));
    } else if profiles.is_empty() {
        output.line("There are no profiles; see `quorate profile create --help`.");
    } else {
        let row = |(current, name, method, observers): (bool, String, &str, Vec<String>)| {
            let more = if observers.len() > 1 { format!(" (+{})", observers.len() - 1) } else { String::new() };
            let observers = format!("{}{more}", observers.first().map_or("-", String::as_str));
            vec![escape(&name), if current { "yes" } else { "-" }.to_owned(), method.to_owned(), observers]
        };
        output.table(&["name", "current", "method", "observers"], profiles.into_iter().map(row).collect(), &[]);
    }
}

fn method(profile: &Profile) -> &'static str {
    match profile {
        Profile { user: Some(_), .. } => "password",
        Profile { token_file: Some(_), .. } => "jwt",
        Profile { cert_file: Some(_), .. } => "certificate",
        _ => "none",
    }
}
