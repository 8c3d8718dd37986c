//! `quorate user`: users with passwords.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use quorate_client::admin::UserDescription;
use quorate_proto::access::{check_password, Principal, UserName};
use serde_json::json;

use super::{names, print};
use crate::support::connect::admin;
use crate::support::error::CliError;
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};
use crate::support::password::Password;

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user with a password, and without rights
    #[command(after_help = "\
The holder of a certificate or a JWT needs no user. Grant it rights directly.

Examples:
  quorate user create alice
  quorate user create payments --generate
  quorate user create payments --password-stdin < password.txt")]
    Create {
        /// The user's name
        name: UserName,
        #[command(flatten)]
        password: NewPassword,
    },
    /// List every principal that has a password, a rule or a role
    List,
    /// Change a password, and end the calls that use the old one
    #[command(after_help = "\
An admin can change any password. Other users must log in with their old one.

Examples:
  quorate user passwd payments --generate
  quorate user passwd --user alice")]
    Passwd {
        /// The user's name [default: the caller]
        name: Option<UserName>,
        #[command(flatten)]
        password: NewPassword,
    },
    /// Remove a principal's password, rules and roles
    #[command(after_help = "\
Its certificate or JWT still authenticates, but has no rights. The last admin
cannot be deleted.

Example:
  quorate user delete alice")]
    Delete {
        /// The principal
        name: Principal,
    },
}

#[derive(Debug, Args)]
pub struct NewPassword {
    /// Read the new password from the first line of standard input, instead of a prompt
    #[arg(long, conflicts_with = "generate")]
    password_stdin: bool,
    /// Generate the new password, and print it once
    #[arg(long)]
    generate: bool,
}

impl NewPassword {
    fn get(&self) -> Result<Password, CliError> {
        let password = if self.generate {
            Password::generate()
        } else if self.password_stdin {
            Password::from_stdin()?
        } else {
            let ask =
                |question| Password::prompt(question).map_err(|e| e.with_hint("use --password-stdin or --generate"));
            let first = ask("New password")?;
            if ask("Repeat it")? != first {
                return Err(CliError::usage("the passwords differ"));
            }
            first
        };
        check_password(password.expose()).map_err(|bad| CliError::usage(bad.to_string()))?;
        Ok(password)
    }
}

pub async fn run(command: UserCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let admin = admin(global).await?;
    match command {
        UserCommand::Create { name, password: source } => {
            let password = source.get()?;
            admin.create_user(name.as_str(), password.expose()).await?;
            let line = format!("Created the user {name}. Give it rights with `quorate acl grant`.");
            Ok(report(output, name.as_str(), "created", &line, source.generate.then_some(&password)))
        }
        UserCommand::Passwd { name, password: source } => {
            let name = match name {
                Some(name) => name.to_string(),
                None => admin.who_am_i().await?.principal,
            };
            let own = global.connection.login(&global.observers)?.password.as_ref().filter(|(user, _)| *user == name);
            let password = source.get()?;
            match own {
                Some((_, old)) => admin.change_own_password(old.expose(), password.expose()).await?,
                None => admin.set_password(&name, password.expose()).await?,
            }
            let line = format!("Changed the password of {name}.");
            Ok(report(output, &name, "password_changed", &line, source.generate.then_some(&password)))
        }
        UserCommand::Delete { name } => {
            admin.delete_user(name.as_str()).await?;
            let line = format!("Removed the password, the rules and the roles of {name}.");
            Ok(report(output, name.as_str(), "deleted", &line, None))
        }
        UserCommand::List => Ok(list(&admin.list_users().await?, output)),
    }
}

fn report(output: &Output, user: &str, change: &str, line: &str, generated: Option<&Password>) -> ExitCode {
    let password = generated.map(Password::expose);
    let json = json!({ "schema": "quorate.user_change.v1", "user": user, "change": change, "password": password });
    print(output, json, |text| {
        text.line(line);
        if let Some(password) = password {
            text.line("The password is shown only once:");
            text.verbatim(password.to_owned());
        }
    })
}

fn list(users: &[UserDescription], output: &Output) -> ExitCode {
    let entry = |user: &UserDescription| {
        json!({
            "name": user.name,
            "has_password": user.has_password,
            "admin": user.admin,
            "rules": user.rules,
            "roles": user.roles,
        })
    };
    let yes = |is: bool| if is { "yes" } else { "-" }.to_owned();
    let row = |user: &UserDescription| {
        vec![escape(&user.name), yes(user.has_password), yes(user.admin), user.rules.to_string(), names(&user.roles)]
    };
    let json = json!({ "schema": "quorate.users.v1", "users": users.iter().map(entry).collect::<Vec<_>>() });
    print(output, json, |text| {
        text.table(&["name", "password", "admin", "rules", "roles"], users.iter().map(row).collect(), &[3]);
    })
}
