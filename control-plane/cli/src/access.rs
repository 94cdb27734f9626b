//! `bulkhead access`: explains authorization decisions.

use super::{CliError, Connection, Output, account_ref::AccountRef};
use crate::endpoints::accounts;
use bulkhead_model::api::cell::{AccessExplanation, BlockingSetting, ExplainAccess, Requester};
use clap::{Args, Subcommand};
use std::str::FromStr;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check whether a request would be allowed, and why.
    ///
    /// Reports the policy statement that allows or denies the request. The request is not executed.
    #[command(
        after_help = "Example: bulkhead access explain --account team-a --user backup --action s3:GetObject --resource \
            backups/db/1"
    )]
    Explain(Explain),
}

#[derive(Debug, Args)]
pub struct Explain {
    /// Account that makes the request. With --anonymous, the account that owns the bucket.
    #[arg(long)]
    account: AccountRef,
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
    with: Vec<ConditionValue>,
}

/// A condition key and its value.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ConditionValue(String, String);

impl FromStr for ConditionValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('=').filter(|(key, _)| !key.is_empty());
        let (key, value) = parts.ok_or("expected KEY=VALUE, such as aws:SourceIp=192.0.2.1")?;
        Ok(Self(key.to_owned(), value.to_owned()))
    }
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let Self::Explain(arguments) = self;
        let explanation = api
            .call_with_body(accounts::EXPLAIN_ACCESS.with_ids(&arguments.account), &arguments.into_request())
            .await?;
        Ok(Output::new(api.add_account_names(&format_explanation(&explanation)).await, &explanation))
    }
}

impl Explain {
    fn into_request(self) -> ExplainAccess {
        let requester = match self.user {
            _ if self.anonymous => Requester::Anonymous,
            Some(user) => Requester::User(user),
            None => Requester::Root,
        };

        let mut request = ExplainAccess {
            requester,
            action: self.action,
            resource: self.resource,
            condition_values: Default::default(),
        };

        for ConditionValue(key, value) in self.with {
            request.condition_values.entry(key).or_default().push(value);
        }
        request
    }
}

fn format_explanation(explanation: &AccessExplanation) -> String {
    let AccessExplanation { allowed, decided_by: reason, blocked_by, missing_condition_keys: missing_keys } =
        explanation;
    let verdict = if *allowed { "yes" } else { "no" };
    let mut text = if blocked_by.is_empty() {
        format!("{verdict}: {reason}\n")
    } else {
        let blocking_settings: Vec<_> = blocked_by.iter().map(describe_blocking_setting).collect();
        format!("{verdict}: {}\nBased on the policies alone: {reason}\n", blocking_settings.join(", and "))
    };

    if !missing_keys.is_empty() {
        let suggested_flags: Vec<_> = missing_keys.iter().map(|key| format!("--with {key}=VALUE")).collect();
        text.push_str(&format!(
            "The policies use condition keys that you did not specify; add {}.\n",
            suggested_flags.join(" ")
        ));
    }

    text
}

fn describe_blocking_setting(setting: &BlockingSetting) -> String {
    match setting {
        BlockingSetting::SuspendedAccount(account) => format!("account {account} is suspended"),
        BlockingSetting::RestrictPublicBuckets(bucket) => {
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
    fn explanation_identifies_statement_and_policy() {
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
                AccessReason::NoStatement { holder_lacking_statement: Some(bucket()) },
                "no: no statement allows it; add one to the policy of bucket site\n",
            ),
        ] {
            let explanation =
                AccessExplanation { allowed, decided_by, blocked_by: Vec::new(), missing_condition_keys: Vec::new() };
            assert_eq!(format_explanation(&explanation), expected);
        }
    }

    #[test]
    fn explanation_lists_blocking_settings_first_and_missing_keys_last() {
        let account = bulkhead_model::AccountId::new(123_456_789_012).expect("twelve digits");
        let explanation = AccessExplanation {
            allowed: false,
            decided_by: AccessReason::RootUser,
            blocked_by: vec![BlockingSetting::SuspendedAccount(account)],
            missing_condition_keys: vec!["aws:SourceIp".into()],
        };

        assert_eq!(
            format_explanation(&explanation),
            "no: account 123456789012 is suspended\n\
             Based on the policies alone: the root user is allowed by default\n\
             The policies use condition keys that you did not specify; add --with aws:SourceIp=VALUE.\n"
        );
    }

    #[test]
    fn condition_value_may_contain_separator() {
        assert_eq!("s3:prefix=a=b".parse(), Ok(ConditionValue("s3:prefix".into(), "a=b".into())));
        assert!("aws:SourceIp".parse::<ConditionValue>().is_err_and(|error| error.contains("KEY=VALUE")));
    }
}
