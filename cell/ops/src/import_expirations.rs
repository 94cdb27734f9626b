//! Previews what the lifecycle rules of an imported bucket would delete now. Imported versions keep their dates, so
//! many of them can be due as soon as the import is finished.

use super::{Caller, NodeContext, OpError, bucket_import, context::run_blocking};
use bulkhead_cell_index::{
    command::ExpirationTarget,
    lifecycle_plan::{self, RuleContext, VersionPosition},
    record::BucketId,
    version_lookup::{self, StoredVersion},
    view::IndexView,
};
use bulkhead_cell_limits::IMPORT_EXAMPLE_KEYS_PER_RULE;
use bulkhead_model::{Timestamp, api::import::RuleExpirations};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// The totals by rule id. Rules that delete nothing in this page are left out.
    pub rules: BTreeMap<String, RuleExpirations>,
    /// Where the next page starts. `None` at the end of the bucket.
    pub next_position: Option<VersionPosition>,
}

/// Evaluates the rules for the page of versions that follows `after`. The page is as long as one of a lifecycle pass.
///
/// # Errors
/// Fails unless the caller is an import key of the bucket's owner.
pub async fn run(
    node: &NodeContext,
    caller: &Caller,
    bucket_name: &str,
    after: Option<VersionPosition>,
) -> Result<Response, OpError> {
    let view = node.linearizable_view(caller).await?;
    let bucket = bucket_import::find_for_importer(&view, caller, bucket_name)?;
    let Some(lifecycle) = view.lifecycle(bucket.id)? else { return Ok(Response::default()) };

    // The time of the index does not advance while nothing is written.
    let now = node.env.clock.wall_time().max(view.last_command_time()?);
    let day_length = node.day_length.day_length();

    run_blocking(node, move || {
        let rule_context = RuleContext { lifecycle: &lifecycle, now, day_length };
        let page = lifecycle_plan::plan_versions(view.reader(), bucket.id, &rule_context, after.as_ref())?;

        let mut rules: BTreeMap<String, RuleExpirations> = BTreeMap::new();
        for (target, rule_index) in page.expirations {
            if let Some((key, version)) = find_expiring_version(&view, bucket.id, target, now)? {
                add_to_totals(rules.entry(lifecycle.rules[rule_index].id.clone()).or_default(), key, &version);
            }
        }

        Ok(Response { rules, next_position: page.next_position })
    })
    .await
}

/// Returns the key and the version that `target` refers to, unless a lock protects the version. A lock does not keep a
/// current object from expiring, because that only adds a delete marker.
fn find_expiring_version(
    view: &IndexView,
    bucket: BucketId,
    target: ExpirationTarget,
    now: Timestamp,
) -> Result<Option<(String, StoredVersion)>, StoreError> {
    let (version, key) = match target {
        ExpirationTarget::Current { key, .. } => (view.object(bucket, &key)?.map(StoredVersion::Current), key),
        ExpirationTarget::Noncurrent { key, version } | ExpirationTarget::DeleteMarker { key, version } => {
            (version_lookup::find_noncurrent(view.reader(), bucket, &key, version)?, key)
        }
        ExpirationTarget::Upload { .. } => return Ok(None),
    };

    if let Some(StoredVersion::Noncurrent(object)) = &version
        && (object.attributes.has_legal_hold
            || object.attributes.retention.is_some_and(|retention| retention.until > now))
    {
        return Ok(None);
    }

    Ok(version.map(|version| (key, version)))
}

fn add_to_totals(totals: &mut RuleExpirations, key: String, version: &StoredVersion) {
    match version {
        StoredVersion::Current(object) => {
            totals.current_objects += 1;
            totals.bytes += object.len;
        }
        StoredVersion::Noncurrent(object) => {
            totals.noncurrent_versions += 1;
            totals.bytes += object.len;
        }
        StoredVersion::DeleteMarker(_) => totals.delete_markers += 1,
    }

    if totals.example_keys.len() < IMPORT_EXAMPLE_KEYS_PER_RULE && !totals.example_keys.contains(&key) {
        totals.example_keys.push(key);
    }
}
