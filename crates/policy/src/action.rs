//! The actions that policies can name.

use crate::{
    key::NoValues,
    pattern::{Pattern, Syntax},
};
use bulkhead_s3::{
    Call, On,
    actions::{ACTIONS as OF_IDENTITIES, STS_EXTENSIONS},
    kms::ACTIONS as OF_KEYS,
    messaging::Service,
};
use std::{collections::BTreeMap, sync::LazyLock};

/// Actions of S3 that are no call of their own: the same calls with a version id, and what a header asks for.
const OF_VERSIONS: [&str; 11] = [
    "s3:BypassGovernanceRetention",
    "s3:DeleteObjectVersion",
    "s3:DeleteObjectVersionTagging",
    "s3:GetObjectVersion",
    "s3:GetObjectVersionAcl",
    "s3:GetObjectVersionAttributes",
    "s3:GetObjectVersionTagging",
    "s3:ObjectOwnerOverrideToBucketOwner",
    "s3:PutObjectVersionAcl",
    "s3:PutObjectVersionTagging",
    "s3:ReplicateObject",
];

/// Actions that came with replication.
const OF_REPLICATION: [&str; 3] = ["s3:GetObjectVersionForReplication", "s3:ReplicateDelete", "s3:ReplicateTags"];

/// Calls whose actions S3 does not have.
const EXTENSIONS: [Call; 5] = [
    Call::ListenBucketNotification,
    Call::GetPieceFilter,
    Call::GetBucketDeduplication,
    Call::PutBucketDeduplication,
    Call::GetAccountUsage,
];

/// What an action can be allowed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// Nothing of its own: only the resource `*` fits.
    Account,
    Bucket,
    Object,
    /// A user, group, role or policy.
    Identity,
    /// A key of KMS, or an alias.
    Key,
    /// A queue or a topic.
    Messaging(Service),
}

/// All actions with their targets, by name.
static ACTIONS: LazyLock<Vec<(&'static str, Target)>> = LazyLock::new(|| {
    let of_call = |call: &Call| {
        let target = match call.on() {
            // The resource is a bucket, though its ARN stands where keys do.
            _ if call.permission().ends_with("Resource") => Target::Bucket,
            // The filter covers all buckets of the account.
            _ if *call == Call::GetPieceFilter => Target::Account,
            On::Account => Target::Account,
            On::Bucket => Target::Bucket,
            On::Object => Target::Object,
        };
        (call.permission(), target)
    };
    let mut all = BTreeMap::new();
    for (action, target) in Call::ALL.iter().map(of_call).filter(|(action, _)| action.starts_with("s3:")) {
        // DeleteObjects and POST forms address the bucket, but act on objects.
        let known = all.entry(action).or_insert(target);
        if target == Target::Object {
            *known = target;
        }
    }
    all.extend(OF_VERSIONS.into_iter().chain(OF_REPLICATION).map(|action| (action, Target::Object)));
    all.extend(OF_IDENTITIES.iter().map(|action| (action.permission, Target::Identity)));
    all.extend(OF_KEYS.iter().map(|action| (action.permission, Target::Key)));
    for service in [Service::Sqs, Service::Sns] {
        all.extend(service.permissions().map(|action| (action, Target::Messaging(service))));
    }
    all.into_iter().collect()
});

/// The action of this name in any case, and what it can be allowed on.
pub fn action(name: &str) -> Option<(&'static str, Target)> {
    ACTIONS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).copied()
}

/// The names of all actions, for messages.
pub fn action_names() -> impl Iterator<Item = &'static str> {
    ACTIONS.iter().map(|(name, _)| *name)
}

/// A set of actions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Actions {
    set: Vec<bool>,
    /// One of the names matches actions of KMS only.
    pub names_kms: bool,
    /// The same for the actions that came with replication.
    pub names_replication: bool,
    /// The same for the actions that came with queues and deduplication.
    pub needs_format_14: bool,
    /// The same for `sts:RevokeSession`.
    pub needs_format_15: bool,
}

impl Actions {
    /// The actions that match one of these names, in which `*` and `?` are wildcards. Case does not count.
    ///
    /// # Errors
    /// The first name that matches no action.
    pub fn parse(names: &[String]) -> Result<Self, String> {
        let mut set = vec![false; ACTIONS.len()];
        let mut names_kms = false;
        let mut names_replication = false;
        let mut needs_format_14 = false;
        let mut needs_format_15 = false;
        for name in names {
            let wanted = Pattern::parse(&name.to_ascii_lowercase(), Syntax { wildcards: true, variables: false })?;
            let mut matched = false;
            let mut is_of_kms = true;
            let mut is_of_replication = true;
            let mut is_of_format_14 = true;
            let mut is_of_format_15 = true;
            for (is_in, (action, target)) in set.iter_mut().zip(ACTIONS.iter()) {
                if wanted.matches(&action.to_ascii_lowercase(), &NoValues) == Some(true) {
                    *is_in = true;
                    matched = true;
                    is_of_format_15 &= *action == "sts:RevokeSession";
                    is_of_kms &= *target == Target::Key;
                    is_of_replication &= OF_REPLICATION.contains(action);
                    is_of_format_14 &= matches!(target, Target::Messaging(_))
                        || STS_EXTENSIONS.contains(action)
                        || EXTENSIONS.iter().any(|call| call.permission() == *action);
                }
            }
            if !matched {
                return Err(format!("unknown action {name}"));
            }
            names_kms |= is_of_kms;
            names_replication |= is_of_replication;
            needs_format_14 |= is_of_format_14;
            needs_format_15 |= is_of_format_15;
        }
        Ok(Self { set, names_kms, names_replication, needs_format_14, needs_format_15 })
    }

    /// All other actions.
    pub fn inverted(self) -> Self {
        Self { set: self.set.into_iter().map(|is_in| !is_in).collect(), ..self }
    }

    pub fn contains(&self, action: &str) -> bool {
        ACTIONS.binary_search_by_key(&action, |(name, _)| name).is_ok_and(|at| self.set[at])
    }

    /// The actions with their targets.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Target)> {
        ACTIONS.iter().zip(&self.set).filter_map(|(action, is_in)| is_in.then_some(*action))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(names: &[&str]) -> Result<Actions, String> {
        Actions::parse(&names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn names_match_in_any_case_and_unknown_ones_are_refused() {
        let read = named(&["S3:getobject*", "iam:?etUser"]).expect("known");
        assert!(read.contains("s3:GetObject") && read.contains("s3:GetObjectVersion") && read.contains("iam:GetUser"));
        assert!(!read.contains("s3:PutObject") && read.clone().inverted().contains("s3:PutObject"));
        assert!(named(&["s3:*", "s3:GetObjects"]).expect_err("unknown").contains("s3:GetObjects"));
        // Served or not: a policy that was written for AWS can be stored.
        assert!(named(&["iam:TagRole", "iam:PassRole", "iam:*MFADevice*", "sts:TagSession"]).is_ok());
        assert!(named(&["ec2:*"]).is_err() && named(&["*"]).expect("all").iter().count() == ACTIONS.len());
    }

    #[test]
    fn sts_actions_that_older_builds_do_not_know_need_the_new_format() {
        let needs_format_14 = |name| named(&[name]).expect("known").needs_format_14;
        assert!(STS_EXTENSIONS.into_iter().all(needs_format_14));
        assert!(!needs_format_14("sts:Get*"));
    }

    #[test]
    fn each_action_has_one_target() {
        let target = |name| named(&[name]).expect("known").iter().next().map(|(_, target)| target);
        assert_eq!(target("s3:DeleteObject"), Some(Target::Object));
        assert_eq!(target("s3:ListBucket"), Some(Target::Bucket));
        assert_eq!(target("s3:TagResource"), Some(Target::Bucket));
        assert_eq!(target("s3:ListAllMyBuckets"), Some(Target::Account));
        assert_eq!(action("S3:getobject"), Some(("s3:GetObject", Target::Object)));
        assert_eq!(action("s3:Get*"), None);
    }
}
