//! The AWS managed policies, which every account has. They are built into the program and not stored in the index. The
//! name of such a policy is its full ARN, so it cannot collide with the name of an account's own policy.

use super::IdentityError;
use crate::OpError;
use bulkhead_cell_index::{
    identity::{ManagedPolicy, PolicyVersion},
    view::IndexView,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::StateReader;

const ARN_PREFIX: &str = "arn:aws:iam::aws:policy/";
/// February 6, 2015, when AWS created these policies.
const CREATED_AT: Timestamp = Timestamp(1_423_180_800_000);

/// The name and description of each policy, and the actions that it allows on all resources.
static POLICIES: [(&str, &str, &str); 9] = [
    ("AdministratorAccess", "Allows everything.", r#""*""#),
    ("AmazonS3FullAccess", "Allows full access to all buckets.", r#""s3:*""#),
    ("AmazonS3ReadOnlyAccess", "Allows read-only access to all buckets.", r#"["s3:Get*", "s3:List*"]"#),
    ("AmazonSNSFullAccess", "Allows full access to all topics.", r#""sns:*""#),
    ("AmazonSNSReadOnlyAccess", "Allows read-only access to all topics.", r#"["sns:Get*", "sns:List*"]"#),
    ("AmazonSQSFullAccess", "Allows full access to all queues.", r#""sqs:*""#),
    ("AmazonSQSReadOnlyAccess", "Allows reading the settings of all queues.", r#"["sqs:Get*", "sqs:List*"]"#),
    ("IAMFullAccess", "Allows full access to users, groups, roles and policies.", r#""iam:*""#),
    (
        "IAMReadOnlyAccess",
        "Allows read-only access to users, groups, roles and policies.",
        r#"["iam:GenerateCredentialReport", "iam:GenerateServiceLastAccessedDetails", "iam:Get*", "iam:List*", "iam:SimulateCustomPolicy", "iam:SimulatePrincipalPolicy"]"#,
    ),
];

/// Whether `name` refers to an AWS managed policy. The names of these policies are full ARNs.
pub fn is_aws_managed(name: &str) -> bool {
    name.starts_with(ARN_PREFIX)
}

/// Returns a policy's name without the ARN prefix of AWS managed policies.
pub fn short_name(name: &str) -> &str {
    name.strip_prefix(ARN_PREFIX).unwrap_or(name)
}

/// Returns all AWS managed policies.
pub fn all() -> impl Iterator<Item = ManagedPolicy> {
    POLICIES.iter().map(|(name, description, actions)| {
        let document = format!(
            r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "Allow", "Action": {actions}, "Resource": "*"}}]}}"#
        );
        ManagedPolicy {
            name: format!("{ARN_PREFIX}{name}"),
            // Pad or truncate the id to 21 characters, the length of ids in IAM.
            id: format!("{:A<21.21}", format!("ANPA{}", name.to_uppercase())),
            path: "/".into(),
            description: Some((*description).into()),
            tags: Vec::new(),
            created_at: CREATED_AT,
            updated_at: CREATED_AT,
            versions: vec![PolicyVersion { number: 1, document, created_at: CREATED_AT }],
            default_version: 1,
            last_version_number: 1,
        }
    })
}

/// Returns the managed policy with this name, which is either the account's or an AWS managed policy.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn find_managed_policy<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    name: &str,
) -> Result<Option<ManagedPolicy>, OpError> {
    if is_aws_managed(name) {
        Ok(all().find(|policy| policy.name == name))
    } else {
        Ok(view.managed_policy(account, name)?)
    }
}

/// Checks that a policy may be changed or deleted.
///
/// # Errors
/// Returns [`OpError::AccessDenied`] for an AWS managed policy.
pub fn check_changeable(name: &str) -> Result<(), OpError> {
    if is_aws_managed(name) {
        let message = format!("{name} is an AWS managed policy and cannot be changed or deleted.");
        return Err(OpError::AccessDenied(Some(message.into())));
    }
    Ok(())
}

/// The error for a managed policy that is missing.
pub fn no_such_policy(name: &str) -> OpError {
    let description = if is_aws_managed(name) {
        let names: Vec<_> = POLICIES.iter().map(|(name, ..)| *name).collect();
        format!("policy {name} (available AWS managed policies: {})", names.join(", "))
    } else {
        format!("policy with name {name}")
    };
    IdentityError::NoSuchEntity(description).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_policy::Policy;

    #[test]
    fn aws_managed_policies_are_valid_and_named_by_arn() {
        for policy in all() {
            assert!(is_aws_managed(&policy.name) && !short_name(&policy.name).contains(':'), "{}", policy.name);
            assert_eq!(policy.id.len(), 21, "{}", policy.id);
            Policy::for_identity(&policy.versions[0].document).expect(&policy.name);
        }
    }
}
