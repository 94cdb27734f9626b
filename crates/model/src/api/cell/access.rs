//! The admin call that explains whether an S3 request would be allowed, and which policy or setting decides it.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use crate::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fmt};

/// Queries whether a request would be allowed. The request is not executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExplainAccess {
    pub requester: Requester,
    /// The IAM action that the request needs, such as `s3:GetObject`.
    pub action: String,
    /// `BUCKET` or `BUCKET/KEY`, as the action needs it; `None` for an action on the whole account.
    #[serde(default)]
    pub resource: Option<String>,
    /// The values that the request has for policy condition keys, such as `aws:SourceIp`.
    #[serde(default)]
    #[serde(rename = "with")]
    pub condition_values: BTreeMap<String, Vec<String>>,
}

/// The caller of a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Requester {
    /// The root user of the account.
    Root,
    /// The user of this name.
    User(String),
    /// An unauthenticated client: the request has no signature.
    Anonymous,
}

/// Whether the request would be allowed, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccessExplained")]
pub struct AccessExplanation {
    pub allowed: bool,
    /// The result of evaluating the policies.
    pub decided_by: AccessReason,
    /// Settings that deny the request even if policies allow it.
    pub blocked_by: Vec<BlockingSetting>,
    /// Condition keys that the policies compare and for which the query had no value.
    #[serde(rename = "not_given")]
    pub missing_condition_keys: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccessReason {
    /// The root user may do everything in its account that no policy denies.
    RootUser,
    /// This statement allows or denies the request.
    Statement(DecidingStatement),
    /// No statement allows the request.
    NoStatement {
        /// The identity or resource whose policy would need a statement that allows the request; `None` if no policy
        /// can allow it.
        #[serde(rename = "missing_in")]
        holder_lacking_statement: Option<PolicyHolder>,
    },
    /// Only the account that owns the bucket may read and change its policy.
    #[serde(rename = "owners_policy")]
    OwnerOnlyAction,
    /// The ACL of the object or the bucket allows the request.
    Acl,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DecidingStatement {
    /// Whether it allows the request, or denies it.
    pub allows: bool,
    /// The identity or resource to which the policy is attached.
    pub holder: PolicyHolder,
    /// The name of the policy; `None` for a bucket policy.
    pub policy: Option<String>,
    /// Whether it is a managed policy, which several users and groups can have.
    pub managed: bool,
    /// The statement's position in the policy, starting at 1.
    pub number: usize,
    pub sid: Option<String>,
}

/// The identity or resource to which a policy is attached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PolicyHolder {
    User(String),
    Group(String),
    Role(String),
    Bucket(String),
    /// A KMS key, queue or topic, by its ARN. The operator API explains only access to buckets.
    #[serde(skip)]
    Resource(String),
}

/// A setting that denies requests which policies allow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AccessBlock")]
pub enum BlockingSetting {
    /// The account that makes the request, or the one that owns the bucket, is suspended.
    SuspendedAccount(AccountId),
    /// The bucket's policy is public, and `RestrictPublicBuckets` therefore limits access to the bucket's owner.
    RestrictPublicBuckets(String),
}

impl fmt::Display for AccessReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RootUser => f.write_str("the root user is allowed by default"),
            Self::Statement(DecidingStatement { allows, holder, policy, managed, number, sid }) => {
                let statement = sid.clone().filter(|sid| !sid.is_empty()).unwrap_or_else(|| number.to_string());
                let policy = match policy {
                    Some(name) if *managed => format!("managed policy {name}"),
                    Some(name) => format!("policy {name}"),
                    None => "the policy".into(),
                };
                let verb = if *allows { "allows" } else { "denies" };
                write!(f, "statement {statement} of {policy} of {holder} {verb} it")
            }
            Self::NoStatement { holder_lacking_statement: None } => f.write_str("no policy can grant this access"),
            Self::NoStatement {
                holder_lacking_statement: Some(holder @ (PolicyHolder::Bucket(_) | PolicyHolder::Resource(_))),
            } => {
                write!(f, "no statement allows it; add one to the policy of {holder}")
            }
            Self::NoStatement { holder_lacking_statement: Some(holder) } => {
                write!(f, "no statement allows it; add one to a policy of {holder}")
            }
            Self::OwnerOnlyAction => {
                f.write_str("only the account that owns the bucket may read and change its policy")
            }
            Self::Acl => f.write_str("an ACL allows it"),
        }
    }
}

impl fmt::Display for PolicyHolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Group(name) => write!(f, "group {name}"),
            Self::Role(name) => write!(f, "role {name}"),
            Self::Bucket(name) => write!(f, "bucket {name}"),
            Self::Resource(arn) => f.write_str(arn),
        }
    }
}
