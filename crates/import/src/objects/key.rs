//! Compares one key on both sides, and then copies it or reports the differences.

use super::{
    Mode,
    copy::{self, Outcome},
    history::{self, Changes},
    pass::Pass,
    source_bucket::{Presence, is_gone},
    target_bucket::TargetBucket,
    transfer::SourceObject,
    unlisted,
    version::{NULL_ID, Version},
};
use crate::{Error, Result, limits};
use bulkhead_model::api::import::ObjectDetails;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use std::collections::HashMap;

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
        if are_others_gone(pass, key, &versions, &listed.destination).await? {
            count_and_report_skipped(pass, key, &versions);
            return Ok(versions);
        }
    }

    Err(Error::Usage(
        "the source has versions of this key that it does not list, so the key was left unchanged. If the source is \
         MinIO, run `bulkhead import scan-drives` again and pass its output as --hidden-keys"
            .into(),
    ))
}

/// Completes the versions, and drops those that have vanished.
async fn add_details(pass: &Pass, key: &str, versions: Vec<Version>, copies: &[Version]) -> Result<Vec<Version>> {
    let copies: HashMap<_, _> = copies.iter().map(|copy| (copy.id.as_str(), copy)).collect();

    let complete = |mut version: Version| {
        // A listing can spell a header differently from HEAD, and the copy has the spelling of HEAD.
        let copy = copies.get(version.id.as_str());
        let is_doubtful = copy.is_some_and(|copy| version.is_same_write(copy) && !version.has_same_headers(copy));
        let needs_details = version.skip_reason.is_none() && (is_doubtful || !version.has_details);

        async move {
            if needs_details && !pass.source.read_details(key, &mut version).await? {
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
        }
    }
}

pub async fn copy(pass: &Pass, target: &TargetBucket, mut listed: ListedKey, locks: bool) -> Result<()> {
    let versions = read_history(pass, &mut listed).await?;
    let Changes { surplus, kept, appended } = history::compare(&versions, &listed.destination);
    let key = &listed.key;

    // Oldest first, so that an interruption does not make a deleted version current.
    for copy in surplus {
        target.delete(key, copy).await?;
        pass.count(|totals| totals.deleted_versions += 1);
    }

    for (version, copy) in kept {
        let Some((object, copy)) = version.object.as_ref().zip(copy.object.as_ref()) else { continue };
        if object.tags != copy.tags {
            target.set_tags(key, &version.id, &object.tags).await?;
        }
        if locks {
            copy_locks(target, key, &version.id, object, copy).await?;
        }
        if object.tags != copy.tags || (locks && !has_same_locks(object, copy)) {
            pass.count(|totals| totals.updated_versions += 1);
        }
    }

    for (version, replaced) in appended {
        if let Some(replaced) = replaced {
            target.unlock(key, replaced).await?;
        }

        let Some(object) = &version.object else {
            target.import(Method::DELETE, key, version).send().await?;
            pass.count(|totals| totals.copied_versions += 1);
            continue;
        };

        if copy::copy_object(pass, target, SourceObject { key, version, object }).await? == Outcome::Copied {
            pass.count(|totals| totals.copied_versions += 1);
            pass.count(|totals| totals.copied_bytes += object.size);
            if locks {
                copy_locks(target, key, &version.id, object, &ObjectDetails::default()).await?;
            }
        }
    }

    Ok(())
}

fn has_same_locks(object: &ObjectDetails, copy: &ObjectDetails) -> bool {
    object.retention == copy.retention && object.has_legal_hold == copy.has_legal_hold
}

async fn copy_locks(
    target: &TargetBucket,
    key: &str,
    id: &str,
    object: &ObjectDetails,
    copy: &ObjectDetails,
) -> Result<()> {
    if object.retention != copy.retention {
        target.set_retention(key, id, object.retention.as_ref()).await?;
    }
    if object.has_legal_hold != copy.has_legal_hold {
        target.set_legal_hold(key, id, object.has_legal_hold).await?;
    }

    Ok(())
}

pub async fn verify(pass: &Pass, target: &TargetBucket, mut listed: ListedKey, locks: bool, bytes: bool) -> Result<()> {
    let versions = read_history(pass, &mut listed).await?;
    let Changes { surplus, kept, appended } = history::compare(&versions, &listed.destination);
    let key = &listed.key;
    let report = |version: &Version, message: &str| pass.findings().difference(pass.subject(key, version), message);

    for copy in surplus {
        report(copy, "is no longer in the source");
    }

    for (version, copy) in appended {
        match copy {
            None => report(version, "is missing in the destination"),
            Some(copy) if !version.is_same_write(copy) => report(version, "has another date, size or ETag"),
            Some(copy) if !version.has_same_headers(copy) => report(version, "has other metadata"),
            Some(_) => report(version, "has another position in the key's history"),
        }
    }

    for (version, copy) in kept {
        let Some((object, copy)) = version.object.as_ref().zip(copy.object.as_ref()) else { continue };
        if object.tags != copy.tags {
            report(version, "has other tags");
        }
        if locks && !has_same_locks(object, copy) {
            report(version, "has another retention or legal hold; copy them with `bulkhead import run --locks`");
        }
        if !bytes {
            continue;
        }

        match pass.transfers.has_same_bytes(&pass.source, target, SourceObject { key, version, object }).await {
            Ok(true) => {}
            // A run would not notice this, so it is not a difference that a run fixes.
            Ok(false) => pass.findings().error(
                pass.subject(key, version),
                "has the same ETag on both sides, but other bytes. Check which side is damaged",
            ),
            Err(error) if is_gone(&error) => report(version, "changed during the pass"),
            Err(error) => return Err(error),
        }
    }

    Ok(())
}
