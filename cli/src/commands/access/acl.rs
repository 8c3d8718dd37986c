//! `quorate acl`: the rules that give rights.

use std::process::ExitCode;

use clap::{ArgGroup, Args, Subcommand};
use futures::future::try_join_all;
use quorate_client::admin::{AccessDecision, AclFilter, AclRule, BadAccessInput, ResourcePattern, Right, Subject};
use serde_json::json;

use super::{add_rules, print, rule_json, rules_json};
use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, Output};

#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Give rights to a principal or a role
    #[command(after_help = "\
Rights on topics: describe, publish, consume, manage.
Rights on groups: describe, consume, manage.
Rights on the cluster: describe, operate, admin.
Every right implies describe. A member of a group needs consume on the topic
and on the group.

Examples:
  quorate acl grant payments publish --topic orders
  quorate acl grant role:analysts consume --topic 'orders*'
  quorate acl grant jwt:settlement consume,manage --group settlement
  quorate acl grant alice operate --cluster")]
    Grant(RuleArgs),
    /// Remove rules, and end the streams that depend on them
    #[command(after_help = "\
Each rule must exist exactly as given; see `quorate acl list`. The last admin
cannot be removed.

Example:
  quorate acl revoke payments publish --topic orders")]
    Revoke(RuleArgs),
    /// Say whether a principal has rights, and through which rules
    #[command(after_help = "\
The exit code is 1 if any of the rights is denied.

Example:
  quorate acl check payments publish --topic orders")]
    Check(RuleArgs),
    /// List the rules; without admin, only your own
    #[command(after_help = "Examples:\n  quorate acl list alice\n  quorate acl list --topic orders")]
    List {
        /// Only the rules that apply to this principal, or to role:NAME
        subject: Option<Subject>,
        #[command(flatten)]
        resource: ResourceArgs,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("resource").args(["topic", "group", "cluster"]).required(true)))]
pub struct RuleArgs {
    /// A principal such as alice or jwt:bob; for grant and revoke also role:NAME
    subject: Subject,
    /// Comma-separated: describe, publish, consume, manage, operate, admin
    #[arg(required = true, num_args = 1, value_delimiter = ',', value_name = "RIGHTS", action = clap::ArgAction::Set)]
    rights: Vec<Right>,
    #[command(flatten)]
    resource: ResourceArgs,
}

#[derive(Debug, Args)]
#[group(multiple = false)]
pub struct ResourceArgs {
    /// A topic, or a prefix followed by *
    #[arg(long, value_name = "PATTERN", value_parser = ResourcePattern::topic)]
    topic: Option<ResourcePattern>,
    /// A consumer group, or a prefix followed by *
    #[arg(long, value_name = "PATTERN", value_parser = ResourcePattern::group)]
    group: Option<ResourcePattern>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
}

impl ResourceArgs {
    fn pattern(self) -> Option<ResourcePattern> {
        self.topic.or(self.group).or(self.cluster.then(ResourcePattern::cluster))
    }
}

impl RuleArgs {
    fn rules(self) -> Result<Vec<AclRule>, CliError> {
        let resource = self.resource.pattern().expect("clap requires a resource");
        let rights = Right::ALL.into_iter().filter(|right| self.rights.contains(right));
        let rules: Result<_, BadAccessInput> =
            rights.map(|right| AclRule::new(self.subject.clone(), right, resource.clone())).collect();
        rules.map_err(|bad| CliError::usage(bad.to_string()))
    }
}

pub async fn run(command: AclCommand, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    match command {
        AclCommand::Grant(args) => {
            let rules = args.rules()?;
            admin(global).await?.grant(&rules).await?;
            Ok(report("Granted", &rules, output))
        }
        AclCommand::Revoke(args) => {
            let rules = args.rules()?;
            admin(global).await?.revoke(&rules).await?;
            Ok(report("Revoked", &rules, output))
        }
        AclCommand::Check(args) => check(&args.rules()?, global, output).await,
        AclCommand::List { subject, resource } => {
            let filter = subject.map_or_else(AclFilter::new, |subject| AclFilter::new().subject(subject.to_string()));
            let filter = resource.pattern().into_iter().fold(filter, AclFilter::resource);
            let rules = admin(global).await?.list_acls(filter).await?;
            let json = json!({ "schema": "quorate.acls.v1", "rules": rules_json(&rules) });
            Ok(print(
                output,
                json,
                |text| if rules.is_empty() { text.line("No rules.") } else { add_rules(text, &rules) },
            ))
        }
    }
}

fn report(verb: &str, rules: &[AclRule], output: &Output) -> ExitCode {
    let json = json!({ "schema": "quorate.acl_change.v1", "change": verb.to_lowercase(), "rules": rules_json(rules) });
    print(output, json, |text| rules.iter().for_each(|rule| text.line(&format!("{verb} {rule}."))))
}

async fn check(wanted: &[AclRule], global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let Some(Subject::Principal(principal)) = wanted.first().map(AclRule::subject) else {
        return Err(CliError::usage("only a principal can be checked; `quorate acl list` shows the rules of a role"));
    };
    let admin = admin(global).await?;
    let checks = wanted.iter().map(|rule| admin.check_access(principal.as_str(), rule.right(), rule.resource()));
    let answers = try_join_all(checks).await?;
    let entry = |(wanted, answer): (&AclRule, &AccessDecision)| {
        json!({
            "right": wanted.right().to_string(),
            "allowed": answer.allowed,
            "rule": answer.rule.as_ref().map(rule_json),
            "explanation": answer.explanation,
        })
    };
    let allowed = answers.iter().all(|answer| answer.allowed);
    let json = json!({
        "schema": "quorate.acl_check.v1",
        "principal": principal.as_str(),
        "allowed": allowed,
        "checks": wanted.iter().zip(&answers).map(entry).collect::<Vec<_>>(),
    });
    print(output, json, |text| {
        for answer in &answers {
            text.line(&format!(
                "{}: {}",
                if answer.allowed { "allowed" } else { "denied" },
                escape(&answer.explanation)
            ));
        }
    });
    Ok(if allowed { Exit::Ok } else { Exit::Error }.into())
}
