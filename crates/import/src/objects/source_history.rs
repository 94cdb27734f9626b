//! Establishes the history of one key in the source, without trusting the listing about what is absent.

use super::{
    Mode,
    pass::Pass,
    source_bucket::Presence,
    unlisted,
    version::{NULL_ID, Version},
};
use crate::{Error, Result, limits, selection::SourceKind};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use std::{
    collections::{HashMap, HashSet},
    sync::atomic::Ordering::Relaxed,
};

const SCAN_ADVICE: &str =
    "If the source is MinIO, run `bulkhead import scan-drives` now and pass its output as --hidden-keys";

/// A key with its versions in both listings, oldest first.
pub struct ListedKey {
    pub key: String,
    pub source: Vec<Version>,
    pub destination: Vec<Version>,
}

/// Returns the key's history in the source, with all details. Every version of the destination that is not in this
/// history is confirmed to be gone from the source.
pub async fn read_history(pass: &Pass, listed: &mut ListedKey) -> Result<Vec<Version>> {
    let key = &listed.key;
    let scanned = pass.hidden_keys().and_then(|keys| keys.get(key));
    let listed_ids: HashSet<_> = listed.source.iter().map(|version| &version.id).collect();
    let unlisted_copies: Vec<_> = listed.destination.iter().filter(|copy| !listed_ids.contains(&copy.id)).collect();

    for attempt in 0..limits::INCONSISTENT_ATTEMPTS_MAX {
        let mut versions = std::mem::take(&mut listed.source);
        let is_unlisted = attempt > 0
            || versions.is_empty()
                && (scanned.is_some() || !matches!(pass.source.find(key, None).await?, Presence::Absent));
        if is_unlisted {
            let scanned = scanned.map(Vec::as_slice).unwrap_or_default();
            let Some(found) = unlisted::find_history(&pass.source, key, scanned).await? else { continue };
            versions = found;
        }

        let versions = add_details(pass, key, versions, &listed.destination).await?;
        if !are_others_gone(pass, key, &versions, &listed.destination).await? {
            continue;
        }

        // This key can be repaired, but the listing may have omitted other keys that the destination does not have.
        let was_omitted = |copy: &&Version| versions.iter().any(|version| version.is_same_write(copy));
        if is_unlisted && scanned.is_none() && unlisted_copies.iter().any(was_omitted) {
            let message = format!("the source's listing omits this key or some of its versions. {SCAN_ADVICE}");
            pass.findings().error(format!("{}/{key}", pass.source.name), message);
        }

        count_and_report_skipped(pass, key, &versions);
        return Ok(versions);
    }

    let problem = "the source has versions of this key that it does not list, so the key was left unchanged";
    Err(Error::Usage(format!("{problem}. {SCAN_ADVICE}")))
}

/// Completes the versions, and drops those that have vanished.
async fn add_details(pass: &Pass, key: &str, versions: Vec<Version>, copies: &[Version]) -> Result<Vec<Version>> {
    let copies: HashMap<_, _> = copies.iter().map(|copy| (copy.id.as_str(), copy)).collect();

    let complete = |mut version: Version| {
        let copy = copies.get(version.id.as_str()).filter(|copy| version.is_same_write(copy));
        let is_doubtful = copy.is_some_and(|copy| {
            if !pass.options.trusts_listings {
                return true;
            }

            // A listing can spell a header differently from HEAD, and the copy has the spelling of HEAD.
            version.assume_unlisted_headers(copy);
            !version.has_same_headers(copy)
        });
        // A listing silently omits the tags and locks that a policy hides from the source's key.
        let is_complete = version.has_details && pass.options.source_kind == SourceKind::MinioAsRoot;
        let needs_details = version.object.is_some() && version.skip_reason.is_none() && (is_doubtful || !is_complete);

        async move {
            if needs_details && !pass.source.read_details(key, &mut version, is_complete).await? {
                if matches!(pass.mode, Some(Mode::Verify { .. })) {
                    pass.findings().difference(pass.subject(key, &version), "changed in the source during the pass");
                }
                return Ok(None);
            }

            version.skip_reason = version.skip_reason.or_else(|| version.find_obstacle(key));
            Ok(Some(version))
        }
    };

    let completed = stream::iter(versions).map(complete).buffered(limits::KEY_PARALLEL_MAX);
    completed.try_filter_map(|version| std::future::ready(Ok(version))).try_collect().boxed().await
}

async fn are_others_gone(pass: &Pass, key: &str, versions: &[Version], copies: &[Version]) -> Result<bool> {
    let listed: HashMap<_, _> = versions.iter().map(|version| (version.id.as_str(), version)).collect();

    for copy in copies {
        let is_gone = match listed.get(copy.id.as_str()) {
            // Only `null` can be replaced by another write.
            Some(version) if version.skip_reason.is_none() || version.id == NULL_ID => continue,
            Some(version) if version.is_same_write(copy) => continue,
            _ => matches!(pass.source.find(key, Some(&copy.id)).await?, Presence::Absent),
        };
        if !is_gone {
            return Ok(false);
        }
    }

    Ok(true)
}

fn count_and_report_skipped(pass: &Pass, key: &str, versions: &[Version]) {
    pass.count(|totals| totals.keys += u64::from(!versions.is_empty()));

    for version in versions {
        pass.options.newest_write.fetch_max(version.modified_at.0, Relaxed);
        pass.count(|totals| {
            totals.skipped_versions += u64::from(version.skip_reason.is_some());
            totals.delete_markers += u64::from(version.object.is_none());
            if let Some(object) = &version.object {
                totals.versions += 1;
                totals.bytes += object.size;
                totals.locked_versions += u64::from(object.retention.is_some() || object.has_legal_hold);
            }
        });

        if let Some(reason) = version.skip_reason {
            pass.findings().skipped(pass.subject(key, version), format!("cannot be imported, because {reason}"));
        } else if version.uses_kms && pass.options.source_kind == SourceKind::Other {
            // MinIO does not check who may use a key, so nobody gains access without it.
            let message = "its KMS key is not imported, so permission to read the object is enough to read its copy";
            pass.findings().skipped(pass.subject(key, version), message);
        }
    }
}
