//! The resources of a policy statement: ARN patterns, and the kinds of resource that they match.

use crate::{
    action::ActionTarget,
    condition_key::Key,
    limits::RESOURCE_BYTES_MAX,
    pattern::{Pattern, PatternSyntax},
    request_values::RequestValues,
    wildcard::Text,
};
use bulkhead_s3::messaging::MessagingService;

const S3_ARN_PREFIX: &str = "arn:aws:s3:::";
const IDENTITY_ARN_PREFIXES: [&str; 2] = ["arn:aws:iam::", "arn:aws:sts::"];
const KMS_ARN_PREFIX: &str = "arn:aws:kms:";

/// An ARN with wildcards and variables, or `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    pub text: String,
    pattern: Pattern,
    kind: ResourcePatternKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResourcePatternKind {
    Any,
    Bucket,
    Object,
    /// `bucket*`: the bucket and its objects.
    BucketAndObjects,
    Identity,
    /// KMS keys or their aliases.
    KmsKey,
    Messaging(MessagingService),
}

impl Resource {
    /// Parses a resource of a statement.
    ///
    /// # Errors
    /// Returns the reason why `text` is not a valid resource.
    pub fn parse(text: &str, allow_variables: bool) -> Result<Self, String> {
        let pattern = Pattern::parse(text, PatternSyntax { wildcards: true, variables: allow_variables })?;
        let has_service_prefix = |service: &MessagingService| text.starts_with(&format!("arn:aws:{}:", service.name()));
        let kind = if text == "*" {
            ResourcePatternKind::Any
        } else if let Some(path) = text.strip_prefix(S3_ARN_PREFIX) {
            match (path.is_empty(), path.contains('/'), path.contains('*')) {
                (true, ..) => return Err(format!("{text} does not specify a bucket")),
                (_, true, _) => ResourcePatternKind::Object,
                (_, false, true) => ResourcePatternKind::BucketAndObjects,
                (_, false, false) => ResourcePatternKind::Bucket,
            }
        } else if IDENTITY_ARN_PREFIXES.iter().any(|start| text.starts_with(start)) {
            ResourcePatternKind::Identity
        } else if let Some(rest) = text.strip_prefix(KMS_ARN_PREFIX) {
            let path = rest.splitn(3, ':').nth(2).unwrap_or_default();
            if !(pattern.has_wildcard_or_variable() || path.starts_with("key/") || path.starts_with("alias/")) {
                return Err(format!(
                    "{text} is neither {KMS_ARN_PREFIX}REGION:ACCOUNT:key/ID nor \
                     {KMS_ARN_PREFIX}REGION:ACCOUNT:alias/NAME"
                ));
            }
            ResourcePatternKind::KmsKey
        } else if let Some(service) =
            [MessagingService::Sqs, MessagingService::Sns].into_iter().find(has_service_prefix)
        {
            if !pattern.has_wildcard_or_variable() && text.split(':').count() < 6 {
                return Err(format!("{text} does not have the form arn:aws:{}:REGION:ACCOUNT:NAME", service.name()));
            }
            ResourcePatternKind::Messaging(service)
        } else {
            let iam = IDENTITY_ARN_PREFIXES[0];
            return Err(format!(
                "{text} is not a valid resource; use *, {S3_ARN_PREFIX}BUCKET, {S3_ARN_PREFIX}BUCKET/KEY, \
                 {iam}ACCOUNT:…, {KMS_ARN_PREFIX}… or the ARN of a queue or topic"
            ));
        };

        Ok(Self { text: text.to_owned(), pattern, kind })
    }

    /// The condition keys that the resource's variables refer to.
    pub fn condition_keys(&self) -> impl Iterator<Item = &Key> {
        self.pattern.condition_keys()
    }

    /// Whether the ARN begins with the text before the first wildcard or variable.
    pub fn matches_literal_prefix(&self, arn: &str) -> bool {
        arn.starts_with(self.pattern.literal_prefix())
    }

    /// Whether this is the bucket, or objects in it.
    pub fn is_in_bucket(&self, bucket: &str) -> bool {
        let literal = self.pattern.literal_prefix();
        let rest = literal.strip_prefix(S3_ARN_PREFIX).and_then(|path| path.strip_prefix(bucket));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Whether actions with this target can be allowed on the resource.
    pub fn supports_target(&self, target: ActionTarget) -> bool {
        match self.kind {
            ResourcePatternKind::Any => true,
            ResourcePatternKind::Bucket => target == ActionTarget::Bucket,
            ResourcePatternKind::Object => target == ActionTarget::Object,
            ResourcePatternKind::BucketAndObjects => matches!(target, ActionTarget::Bucket | ActionTarget::Object),
            ResourcePatternKind::Identity => target == ActionTarget::Identity,
            ResourcePatternKind::KmsKey => target == ActionTarget::KmsKey,
            ResourcePatternKind::Messaging(service) => target == ActionTarget::Messaging(service),
        }
    }

    /// Whether the resource matches this ARN. `None` if a variable has no value.
    pub fn matches(&self, arn: &Text<'_>, values: &RequestValues<'_>) -> Option<bool> {
        self.pattern.matches(arn, values)
    }

    /// The most steps that [`Self::matches`] takes.
    pub fn steps_max(&self) -> u64 {
        self.pattern.steps_max(RESOURCE_BYTES_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_belongs_only_to_its_own_bucket() {
        for (text, expected) in [
            ("arn:aws:s3:::logs", true),
            ("arn:aws:s3:::logs/*", true),
            ("arn:aws:s3:::logs*", true),
            ("arn:aws:s3:::logs-2", false),
            ("arn:aws:s3:::log*", false),
            ("*", false),
        ] {
            assert_eq!(Resource::parse(text, true).expect(text).is_in_bucket("logs"), expected, "{text}");
        }

        for invalid in ["logs", "arn:aws:s3:::", "arn:aws:s3:eu-west-1:100000000000:logs", "arn:aws:ec2:::x"] {
            assert!(Resource::parse(invalid, true).is_err(), "{invalid}");
        }
    }
}
