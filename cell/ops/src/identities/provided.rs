//! AWS's own managed policies, which every account has. They are not stored: whoever has one has its ARN among the attached policies, and no policy of
//! the account can have such a name.

use super::IdentityError;
use crate::OpError;
use bulkhead_cell_index::{
    identity::{ManagedPolicy, PolicyVersion},
    view::IndexView,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_replica::Reader;

const ARN: &str = "arn:aws:iam::aws:policy/";
/// February 6, 2015, when AWS made them.
const CREATED: Timestamp = Timestamp(1_423_180_800_000);

/// The name of each, what it allows in words, and the actions that it allows on everything.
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

/// Whether a managed policy of this name is one of AWS's. Their names are whole ARNs.
pub fn is_provided(name: &str) -> bool {
    name.starts_with(ARN)
}

/// The name without the rest of the ARN.
pub fn short_name(name: &str) -> &str {
    name.strip_prefix(ARN).unwrap_or(name)
}

/// All of AWS's policies.
pub fn all() -> impl Iterator<Item = ManagedPolicy> {
    POLICIES.iter().map(|(name, description, actions)| {
        let document = format!(
            r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "Allow", "Action": {actions}, "Resource": "*"}}]}}"#
        );
        ManagedPolicy {
            name: format!("{ARN}{name}"),
            // IAM's ids have 21 characters.
            id: format!("{:A<21.21}", format!("ANPA{}", name.to_uppercase())),
            path: "/".into(),
            description: Some((*description).into()),
            tags: Vec::new(),
            created: CREATED,
            updated: CREATED,
            versions: vec![PolicyVersion { number: 1, document, created: CREATED }],
            default: 1,
            last: 1,
        }
    })
}

/// The managed policy of this name: one of the account's, or one of AWS's.
///
/// # Errors
/// When the index cannot be read.
pub fn managed_policy<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    name: &str,
) -> Result<Option<ManagedPolicy>, OpError> {
    if is_provided(name) {
        Ok(all().find(|policy| policy.name == name))
    } else {
        Ok(view.managed_policy(account, name)?)
    }
}

/// Refuses to change or delete AWS's policies.
///
/// # Errors
/// [`OpError::AccessDenied`]
pub fn check_changeable(name: &str) -> Result<(), OpError> {
    if is_provided(name) {
        let message = format!("{name} is an AWS managed policy and cannot be changed or deleted.");
        return Err(OpError::AccessDenied(Some(message.into())));
    }
    Ok(())
}

/// The error for a managed policy that is missing.
pub fn missing(name: &str) -> OpError {
    let what = if is_provided(name) {
        let names: Vec<_> = POLICIES.iter().map(|(name, ..)| *name).collect();
        format!("policy {name} (available AWS managed policies: {})", names.join(", "))
    } else {
        format!("policy with name {name}")
    };
    IdentityError::NoSuchEntity(what).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_policy::Policy;

    #[test]
    fn each_policy_of_aws_is_valid_and_named_by_its_arn() {
        for policy in all() {
            assert!(is_provided(&policy.name) && !short_name(&policy.name).contains(':'), "{}", policy.name);
            assert_eq!(policy.id.len(), 21, "{}", policy.id);
            Policy::of_identity(&policy.versions[0].document).expect(&policy.name);
        }
    }
}
