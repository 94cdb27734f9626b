//! Plans an account's buckets, with their settings and policies.

use super::{
    accounts::DeclaredAccount,
    current_account::{CurrentAccount, recorded_owners},
    plan::AccountChange,
    planner::{Planner, Presence},
    schema::Bucket,
    source::child,
    statements::{self, Policy, PolicyChange},
};
use crate::{
    CliError,
    account_limits::bucket_quota_text,
    endpoints::accounts::{BucketSettings, ResourceChange},
};
use bulkhead_model::{api::usage::BucketQuota, names::check_bucket_name};

/// Followed by `BUCKET/`.
pub const POLICY_PREFIX: &str = "bucket-policies/";
const LOCK_IS_PERMANENT: &str = "the bucket has Object Lock, which cannot be turned off";

/// Checks everything that does not depend on the fleet.
pub fn validate(account: &DeclaredAccount<'_>) -> Result<(), CliError> {
    for (name, bucket) in &account.table.buckets {
        let keys = ["buckets", name.as_str()];
        check_bucket_name(name).map_err(|error| account.error(&keys, error))?;
        for (field, value) in bucket.quota.iter() {
            let keys = child(&keys, &["quota", field]);
            quota_field(&mut BucketQuota::default(), field)
                .ok_or_else(|| account.error(&keys, "no such quota; expected bytes or objects"))?;
            account.amount(&keys, value, "none")?;
        }
        if let Some(policy) = &bucket.policy {
            account.read_policy(&child(&keys, &["policy"]), policy)?;
        }

        if let Some(retention) = bucket.retention
            && !matches!((retention.days, retention.years), (Some(1..), None) | (None, Some(1..)))
        {
            return Err(account.error(&child(&keys, &["retention"]), "specify either days or years, at least 1"));
        }
        if bucket.retention.is_some() && bucket.object_lock != Some(true) {
            return Err(account.error(&child(&keys, &["retention"]), "requires object_lock = true"));
        }
        if bucket.object_lock == Some(true) && bucket.versioning == Some(false) {
            return Err(account.error(&child(&keys, &["versioning"]), "Object Lock requires versioning"));
        }
    }

    Ok(())
}

fn quota_field<'q>(quota: &'q mut BucketQuota, name: &str) -> Option<&'q mut Option<u64>> {
    match name {
        "bytes" => Some(&mut quota.bytes),
        "objects" => Some(&mut quota.objects),
        _ => None,
    }
}

/// Plans the declared buckets, and the policies that the declaration once had.
pub fn plan(planner: &mut Planner<'_>, current: &CurrentAccount) -> Result<(), CliError> {
    let account = planner.account;
    for (name, declared) in &account.table.buckets {
        let keys = ["buckets", name.as_str()];
        let existing = current.resources.buckets.get(name);
        let presence = planner.declare(&format!("buckets/{name}"), &format!("bucket {name}"), existing.is_some());

        let object_lock = declared.object_lock == Some(true);
        if presence == Presence::New {
            if let Some(owner) = current.bucket_owners.get(name).filter(|owner| Some(**owner) != planner.account_id()) {
                planner.fail(&keys, format!("this name is taken by account {owner}"));
                continue;
            }
            let description = format!("create bucket {name}{}", if object_lock { ", with Object Lock" } else { "" });
            add(planner, name, &description, ResourceChange::CreateBucket { bucket: name.clone(), object_lock });
        }

        let new_bucket = BucketSettings { versioning: object_lock, object_lock, ..BucketSettings::default() };
        let settings = existing.unwrap_or(&new_bucket);
        plan_versioning_and_lock(planner, presence, name, declared, settings);
        plan_quota(planner, presence, name, declared, settings.quota)?;
        if let Some(value) = &declared.policy {
            let policy = account.read_policy(&child(&keys, &["policy"]), value)?;
            plan_policy(planner, current, presence, name, Some(&policy));
        }
    }

    for name in recorded_owners(&planner.merge, POLICY_PREFIX) {
        plan_policy(planner, current, Presence::Existing, &name, None);
    }
    Ok(())
}

fn add(planner: &mut Planner<'_>, bucket: &str, description: &str, change: ResourceChange) {
    planner.add(&["buckets", bucket], description, AccountChange::Resource(change));
}

/// Declares one setting of a bucket, and returns whether to set it.
fn should_set<T: serde::Serialize + PartialEq>(
    planner: &mut Planner<'_>,
    presence: Presence,
    bucket: &str,
    setting: &str,
    declared: Option<T>,
    current: T,
) -> bool {
    let item = format!("buckets/{bucket}/{setting}");
    let subject = format!("the {setting} of bucket {bucket}");
    declared.is_some_and(|declared| planner.should_set(presence, &item, &subject, &declared, &current))
}

fn plan_versioning_and_lock(
    planner: &mut Planner<'_>,
    presence: Presence,
    name: &str,
    declared: &Bucket,
    current: &BucketSettings,
) {
    let wants_lock = declared.object_lock == Some(true);
    let versioning = declared.versioning.or(wants_lock.then_some(true));
    if should_set(planner, presence, name, "versioning", versioning, current.versioning) {
        let enabled = !current.versioning;
        let description = format!("{} versioning of bucket {name}", if enabled { "enable" } else { "suspend" });
        match current.object_lock {
            true => planner.fail(&["buckets", name], LOCK_IS_PERMANENT),
            false => add(planner, name, &description, ResourceChange::SetVersioning { bucket: name.into(), enabled }),
        }
    }

    let sets_lock = should_set(planner, presence, name, "Object Lock", declared.object_lock, current.object_lock);
    let sets_retention =
        should_set(planner, presence, name, "retention", declared.retention.map(Some), current.retention);
    if sets_lock && !wants_lock {
        planner.fail(&["buckets", name], LOCK_IS_PERMANENT);
    } else if sets_lock || sets_retention {
        let retention = if sets_retention { declared.retention } else { current.retention };
        let subject = if current.object_lock { "set the default retention" } else { "enable Object Lock" };
        let change = ResourceChange::SetObjectLock { bucket: name.into(), retention };
        add(planner, name, &format!("{subject} of bucket {name}"), change);
    }
}

fn plan_quota(
    planner: &mut Planner<'_>,
    presence: Presence,
    name: &str,
    declared: &Bucket,
    current: BucketQuota,
) -> Result<(), CliError> {
    let mut quota = current;
    for (field_name, value) in declared.quota.iter() {
        let amount = planner.account.amount(&["buckets", name, "quota", field_name], value, "none")?;
        if let Some(field) = quota_field(&mut quota, field_name)
            && should_set(planner, presence, name, &format!("quota of {field_name}"), Some(amount), *field)
        {
            *field = amount;
        }
    }

    if quota != current {
        let old_text = bucket_quota_text(current);
        let description = format!("set the quota of bucket {name} to {} (was {old_text})", bucket_quota_text(quota));
        add(planner, name, &description, ResourceChange::SetBucketQuota { bucket: name.into(), quota });
    }
    Ok(())
}

fn plan_policy(
    planner: &mut Planner<'_>,
    current: &CurrentAccount,
    owner: Presence,
    name: &str,
    declared: Option<&str>,
) {
    let subject = format!("the policy of bucket {name}");
    let policy = Policy {
        prefix: format!("{POLICY_PREFIX}{name}/"),
        subject: subject.clone(),
        owner,
        declared,
        current: current.resources.buckets.get(name).and_then(|settings| settings.policy.as_deref()),
    };

    let bucket = name.to_owned();
    let (verb, change) = match statements::merge(planner, &policy) {
        None => return,
        Some(PolicyChange::Set(policy)) => ("set", ResourceChange::SetBucketPolicy { bucket, policy }),
        Some(PolicyChange::Delete) => ("remove", ResourceChange::DeleteBucketPolicy { bucket }),
    };
    add(planner, name, &format!("{verb} {subject}"), change);
}
