//! The actions that can appear in IAM policies.

use crate::{
    condition_key::NoConditionValues,
    pattern::{Pattern, PatternSyntax},
    request_values::RequestValues,
    wildcard::Text,
};
use bulkhead_s3::{
    Call, ResourceKind, actions::ACTIONS as IDENTITY_ACTIONS, kms::ACTIONS as KMS_ACTIONS, messaging::MessagingService,
};
use std::{collections::BTreeMap, sync::LazyLock};

/// S3 actions that have no API call of their own: calls made with a version id, permissions that a request header
/// requires, and those of bucket replication.
const ACTIONS_WITHOUT_CALL: [&str; 14] = [
    "s3:BypassGovernanceRetention",
    "s3:DeleteObjectVersion",
    "s3:DeleteObjectVersionTagging",
    "s3:GetObjectVersion",
    "s3:GetObjectVersionAcl",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectVersionForReplication",
    "s3:GetObjectVersionTagging",
    "s3:ObjectOwnerOverrideToBucketOwner",
    "s3:PutObjectVersionAcl",
    "s3:PutObjectVersionTagging",
    "s3:ReplicateDelete",
    "s3:ReplicateObject",
    "s3:ReplicateTags",
];

/// The actions that `s3:*` does not cover, and that only a policy of a user, group or role can allow. They have the
/// same names as in MinIO.
const ADMIN_ACTIONS: [&str; 3] = ["admin:GetBucketQuota", "admin:ServerInfo", "admin:SetBucketQuota"];

/// The action for reading and listing the undo log of a bucket, which contains deleted objects.
///
/// Only an identity policy that lists this name allows it, whereas a wildcard or `NotAction` can deny it. It is not
/// among the [`action_names`], so it never makes a pattern valid, and no translated policy contains it.
pub const READ_UNDO_LOG: &str = "admin:ReadUndoLog";

/// The kind of resource to which an action applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionTarget {
    /// The action has no specific resource, so only `*` matches.
    Account,
    Bucket,
    Object,
    /// A user, group, role or policy.
    Identity,
    /// A KMS key or alias.
    KmsKey,
    /// A queue or a topic.
    Messaging(MessagingService),
}

/// All actions with their targets, sorted by name.
static ACTIONS: LazyLock<Vec<(&'static str, ActionTarget)>> = LazyLock::new(|| {
    let action_of_call = |call: &Call| {
        let target = match call.resource_kind() {
            // The resource is a bucket, although its ARN appears in the request path where an object key would.
            _ if call.permission().ends_with("Resource") => ActionTarget::Bucket,
            // GetPieceFilter returns a Bloom filter of the deduplicated data in all buckets of the account, although
            // the request refers to one bucket.
            _ if *call == Call::GetPieceFilter => ActionTarget::Account,
            ResourceKind::Account => ActionTarget::Account,
            ResourceKind::Bucket => ActionTarget::Bucket,
            ResourceKind::Object => ActionTarget::Object,
        };

        (call.permission(), target)
    };

    let mut targets = BTreeMap::new();
    for (action, target) in Call::ALL.iter().map(action_of_call).filter(|(action, _)| action.starts_with("s3:")) {
        // If calls with the same action have different targets, prefer the object. DeleteObjects and POST forms address
        // the bucket, but act on objects.
        let existing = targets.entry(action).or_insert(target);
        if target == ActionTarget::Object {
            *existing = target;
        }
    }

    targets.extend(ACTIONS_WITHOUT_CALL.map(|action| (action, ActionTarget::Object)));
    targets.extend(ADMIN_ACTIONS.map(|action| (action, ActionTarget::Account)));
    targets.extend(IDENTITY_ACTIONS.iter().map(|action| (action.permission, ActionTarget::Identity)));
    targets.extend(KMS_ACTIONS.iter().map(|action| (action.permission, ActionTarget::KmsKey)));
    for service in [MessagingService::Sqs, MessagingService::Sns] {
        targets.extend(service.permissions().map(|action| (action, ActionTarget::Messaging(service))));
    }
    targets.into_iter().collect()
});

/// The names of the [`ACTIONS`] in lower case, sorted, each with its index there.
static LOWERCASE_NAMES: LazyLock<Vec<(String, usize)>> = LazyLock::new(|| {
    let mut names: Vec<_> = action_names().map(str::to_ascii_lowercase).zip(0..).collect();
    names.sort_unstable();
    names
});

/// The action of a request, in the form in which an [`ActionSet`] tests it.
#[derive(Debug, Clone, Copy)]
pub enum Action {
    /// The index in [`ACTIONS`].
    Listed(usize),
    ReadUndoLog,
    Unknown,
}

impl Action {
    pub fn named(name: &str) -> Self {
        match ACTIONS.binary_search_by_key(&name, |(name, _)| name) {
            Ok(index) => Self::Listed(index),
            Err(_) if name == READ_UNDO_LOG => Self::ReadUndoLog,
            Err(_) => Self::Unknown,
        }
    }

    pub fn all() -> impl Iterator<Item = Self> {
        (0..ACTIONS.len()).map(Self::Listed).chain([Self::ReadUndoLog])
    }
}

fn matches_name(pattern: &Pattern, lowercase_name: &str) -> bool {
    pattern.matches(&Text::new(lowercase_name), &RequestValues::new(&NoConditionValues)) == Some(true)
}

/// Looks up an action by name, ignoring case. Returns its canonical name and its target.
pub fn find_action(name: &str) -> Option<(&'static str, ActionTarget)> {
    ACTIONS.iter().find(|(candidate, _)| candidate.eq_ignore_ascii_case(name)).copied()
}

/// The names of all actions, for messages.
pub fn action_names() -> impl Iterator<Item = &'static str> {
    ACTIONS.iter().map(|(name, _)| *name)
}

/// Returns the `candidates` that an action name or pattern matches, ignoring case.
pub fn matching_actions(name: &str, candidates: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let syntax = PatternSyntax { wildcards: true, variables: false };
    let Ok(pattern) = Pattern::parse(&name.to_ascii_lowercase(), syntax) else { return Vec::new() };
    candidates.filter(|action| matches_name(&pattern, &action.to_ascii_lowercase())).collect()
}

/// A set of actions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionSet {
    contains_action_at_index: Vec<bool>,
    /// Whether [`READ_UNDO_LOG`] is one of the parsed names.
    pub names_undo_log: bool,
    /// Whether [`READ_UNDO_LOG`] is in the set, either by name or through a wildcard or an inversion.
    matches_undo_log: bool,
    is_inverted: bool,
}

impl ActionSet {
    /// Parses a list of action names or patterns, in which `*` and `?` are wildcards. Matching ignores case.
    ///
    /// # Errors
    /// Fails if a name matches no action, and reports the first such name.
    pub fn parse(names: &[String]) -> Result<Self, String> {
        let mut is_member_by_index = vec![false; ACTIONS.len()];
        let mut names_undo_log = false;
        let mut matches_undo_log = false;

        for name in names {
            let pattern =
                Pattern::parse(&name.to_ascii_lowercase(), PatternSyntax { wildcards: true, variables: false })?;
            matches_undo_log |= matches_name(&pattern, &READ_UNDO_LOG.to_ascii_lowercase());
            if name.eq_ignore_ascii_case(READ_UNDO_LOG) {
                names_undo_log = true;
                continue;
            }

            let prefix = pattern.literal_prefix();
            let first = LOWERCASE_NAMES.partition_point(|(action, _)| action.as_str() < prefix);
            let mut matched = false;
            for (action, index) in LOWERCASE_NAMES[first..].iter().take_while(|(action, _)| action.starts_with(prefix))
            {
                let is_member = &mut is_member_by_index[*index];
                if !(matched && *is_member) && matches_name(&pattern, action) {
                    *is_member = true;
                    matched = true;
                }
            }

            if !matched {
                return Err(format!("unknown action {name}"));
            }
        }

        Ok(Self { contains_action_at_index: is_member_by_index, names_undo_log, matches_undo_log, is_inverted: false })
    }

    /// Returns the set of all actions that are not in this set.
    pub fn inverted(self) -> Self {
        Self {
            contains_action_at_index: self.contains_action_at_index.into_iter().map(|is_member| !is_member).collect(),
            matches_undo_log: !self.matches_undo_log,
            is_inverted: !self.is_inverted,
            ..self
        }
    }

    /// Whether a statement with these actions applies to `action`. `is_deny` is the statement's effect.
    pub fn applies_to(&self, action: Action, is_deny: bool) -> bool {
        match action {
            Action::Listed(index) => self.contains_action_at_index[index],
            Action::ReadUndoLog if is_deny => self.matches_undo_log,
            Action::ReadUndoLog => self.names_undo_log && !self.is_inverted,
            Action::Unknown => false,
        }
    }

    pub fn contains_all(&self) -> bool {
        self.contains_action_at_index.iter().all(|is_member| *is_member)
    }

    /// The actions with their targets.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, ActionTarget)> {
        ACTIONS
            .iter()
            .zip(&self.contains_action_at_index)
            .filter_map(|(action, is_member)| is_member.then_some(*action))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl ActionSet {
        fn contains(&self, action: &str) -> bool {
            self.applies_to(Action::named(action), false)
        }
    }

    fn parse_actions(names: &[&str]) -> Result<ActionSet, String> {
        ActionSet::parse(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn names_match_in_any_case_and_unknown_ones_are_rejected() {
        let actions = parse_actions(&["S3:getobject*", "iam:?etUser"]).expect("known");
        assert!(
            actions.contains("s3:GetObject")
                && actions.contains("s3:GetObjectVersion")
                && actions.contains("iam:GetUser")
        );

        assert!(!actions.contains("s3:PutObject") && actions.clone().inverted().contains("s3:PutObject"));
        assert!(parse_actions(&["s3:*", "s3:GetObjects"]).expect_err("unknown").contains("s3:GetObjects"));
        // Actions that Bulkhead does not implement are accepted too, so that a policy written for AWS can be stored.
        assert!(parse_actions(&["iam:TagRole", "iam:PassRole", "iam:*MFADevice*", "sts:TagSession"]).is_ok());
        assert!(
            parse_actions(&["ec2:*"]).is_err() && parse_actions(&["*"]).expect("all").iter().count() == ACTIONS.len()
        );
    }

    #[test]
    fn quota_actions_are_not_s3_actions() {
        let admin_actions = parse_actions(&["admin:*"]).expect("known");
        let s3_actions = parse_actions(&["s3:*"]).expect("known");
        for call in [Call::GetBucketQuota, Call::PutBucketQuota] {
            assert!(admin_actions.contains(call.permission()) && !s3_actions.contains(call.permission()));
        }
    }

    #[test]
    fn undo_log_is_allowed_only_by_name_and_denied_by_any_match() {
        let allows_and_denies =
            |actions: ActionSet| [false, true].map(|deny| actions.applies_to(Action::named(READ_UNDO_LOG), deny));
        for (name, as_action, as_not_action) in [
            ("ADMIN:readundolog", [true, true], [false, false]),
            ("*", [false, true], [false, false]),
            ("admin:*", [false, true], [false, false]),
            ("s3:*", [false, false], [false, true]),
        ] {
            let actions = parse_actions(&[name]).expect("known");
            assert_eq!(allows_and_denies(actions.clone()), as_action, "{name}");
            assert_eq!(allows_and_denies(actions.inverted()), as_not_action, "all but {name}");
        }
        assert!(parse_actions(&["admin:ReadUndo*"]).is_err());
    }

    #[test]
    fn each_action_has_one_target() {
        let target = |name| parse_actions(&[name]).expect("known").iter().next().map(|(_, target)| target);
        assert_eq!(target("s3:DeleteObject"), Some(ActionTarget::Object));
        assert_eq!(target("s3:ListBucket"), Some(ActionTarget::Bucket));
        assert_eq!(target("s3:TagResource"), Some(ActionTarget::Bucket));
        assert_eq!(target("s3:ListAllMyBuckets"), Some(ActionTarget::Account));
        assert_eq!(find_action("S3:getobject"), Some(("s3:GetObject", ActionTarget::Object)));
        assert_eq!(find_action("s3:Get*"), None);
    }
}
