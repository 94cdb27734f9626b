//! `bulkhead access`: explains authorization decisions.

use super::{CliError, Connection, Output, who::Who};
use crate::endpoints::accounts;
use bulkhead_model::api::cell::{AccessBlock, AccessExplained, ExplainAccess, Requester};
use clap::{Args, Subcommand};
use std::str::FromStr;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check whether a request would be allowed, and why.
    ///
    /// Reports the policy statement that allows or denies the request. The request is not executed.
    #[command(
        after_help = "Example: bulkhead access explain --account team-a --user backup --action s3:GetObject --resource backups/db/1"
    )]
    Explain(Explain),
}

#[derive(Debug, Args)]
pub struct Explain {
    /// Account that makes the request. With --anonymous, the account that owns the bucket.
    #[arg(long)]
    account: Who,
    /// The user who makes the request. Default: the account's root user.
    #[arg(long, conflicts_with = "anonymous")]
    user: Option<String>,
    /// Check an unsigned request.
    #[arg(long)]
    anonymous: bool,
    /// IAM action to check, such as s3:GetObject.
    #[arg(long)]
    action: String,
    /// Object or bucket to access. Omit for account-level actions.
    #[arg(long, value_name = "BUCKET/KEY|BUCKET")]
    resource: Option<String>,
    /// Value of a policy condition key, such as aws:SourceIp=192.0.2.1. May be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    with: Vec<Value>,
}

/// A condition key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Value(String, String);

impl FromStr for Value {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
        let (key, value) = parts.ok_or("expected KEY=VALUE, such as aws:SourceIp=192.0.2.1")?;
        Ok(Self(key.to_owned(), value.to_owned()))
    }
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let Self::Explain(asked) = self;
        let explained = api.send(accounts::EXPLAIN_ACCESS.of(&asked.account), &asked.question()).await?;
        Ok(Output::new(api.with_names(&text(&explained)).await, &explained))
    }
}

impl Explain {
    fn question(self) -> ExplainAccess {
        let requester = match self.user {
            _ if self.anonymous => Requester::Anonymous,
            Some(user) => Requester::User(user),
            None => Requester::Root,
        };
        let mut question =
            ExplainAccess { requester, action: self.action, resource: self.resource, with: Default::default() };
        for Value(key, value) in self.with {
            question.with.entry(key).or_default().push(value);
        }
        question
    }
}

fn text(explained: &AccessExplained) -> String {
    let AccessExplained { allowed, decided_by: reason, blocked_by, not_given } = explained;
    let answer = if *allowed { "yes" } else { "no" };
    let mut text = if blocked_by.is_empty() {
        format!("{answer}: {reason}\n")
    } else {
        let blocks: Vec<_> = blocked_by.iter().map(block).collect();
        format!("{answer}: {}\nBased on the policies alone: {reason}\n", blocks.join(", and "))
    };
    if !not_given.is_empty() {
        let options: Vec<_> = not_given.iter().map(|key| format!("--with {key}=VALUE")).collect();
        text.push_str(&format!(
            "The policies use condition keys that you did not specify; add {}.\n",
            options.join(" ")
        ));
    }
    text
}

fn block(block: &AccessBlock) -> String {
    match block {
        AccessBlock::SuspendedAccount(account) => format!("account {account} is suspended"),
        AccessBlock::RestrictPublicBuckets(bucket) => {
            format!("the public access block of bucket {bucket} (RestrictPublicBuckets) allows only the bucket owner")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::api::cell::{AccessReason, DecidingStatement, PolicyHolder};

    fn statement(allows: bool, holder: PolicyHolder, policy: Option<&str>, sid: Option<&str>) -> AccessReason {
        let policy = policy.map(str::to_owned);
        let sid = sid.map(str::to_owned);
        AccessReason::Statement(DecidingStatement { allows, holder, policy, managed: false, number: 2, sid })
    }

    #[test]
    fn an_answer_names_the_statement_and_its_policy() {
        let bucket = || PolicyHolder::Bucket("site".into());
        for (allowed, decided_by, expected) in [
            (true, AccessReason::RootUser, "yes: the root user is allowed by default\n"),
            (
                true,
                statement(true, PolicyHolder::Group("dev".into()), Some("own"), None),
                "yes: statement 2 of policy own of group dev allows it\n",
            ),
            (
                false,
                statement(false, bucket(), None, Some("NoTls")),
                "no: statement NoTls of the policy of bucket site denies it\n",
            ),
            (
                false,
                AccessReason::NoStatement { missing_in: Some(bucket()) },
                "no: no statement allows it; add one to the policy of bucket site\n",
            ),
        ] {
            let explained = AccessExplained { allowed, decided_by, blocked_by: Vec::new(), not_given: Vec::new() };
            assert_eq!(text(&explained), expected);
        }
    }

    #[test]
    fn what_overrules_the_policies_comes_first_and_missing_values_last() {
        let account = bulkhead_model::AccountId::new(123_456_789_012).expect("twelve digits");
        let explained = AccessExplained {
            allowed: false,
            decided_by: AccessReason::RootUser,
            blocked_by: vec![AccessBlock::SuspendedAccount(account)],
            not_given: vec!["aws:SourceIp".into()],
        };
        assert_eq!(
            text(&explained),
            "no: account 123456789012 is suspended\n\
             Based on the policies alone: the root user is allowed by default\n\
             The policies use condition keys that you did not specify; add --with aws:SourceIp=VALUE.\n"
        );
    }

    #[test]
    fn a_condition_value_may_contain_the_separator() {
        assert_eq!("s3:prefix=a=b".parse(), Ok(Value("s3:prefix".into(), "a=b".into())));
        assert!("aws:SourceIp".parse::<Value>().is_err_and(|why| why.contains("KEY=VALUE")));
    }
}
