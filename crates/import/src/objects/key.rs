//! Compares one key on both sides, and then copies it or reports the differences.

use super::{
    copy::{self, Outcome},
    history::{self, Changes},
    multipart::LOST_PARTS_MESSAGE,
    pass::Pass,
    source_bucket::is_gone,
    source_history::{ListedKey, read_history},
    target_bucket::TargetBucket,
    transfer::SourceObject,
    version::{Version, parse_etag},
};
use crate::Result;
use bulkhead_model::api::import::ObjectDetails;
use http::Method;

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
        report_lost_parts(pass, key, version, copy);
        pass.count(|totals| totals.kept_bytes += object.size);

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
        match replaced {
            // A standby could receive a marker before the removal of the version that it replaces.
            Some(replaced) if version.object.is_none() => target.delete(key, replaced).await?,
            Some(replaced) => target.unlock(key, replaced).await?,
            None => {}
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

fn report_lost_parts(pass: &Pass, key: &str, version: &Version, copy: &ObjectDetails) {
    if parse_etag(&copy.etag).and_then(|(_, count)| count).is_some_and(|count| count != copy.part_count) {
        pass.findings().skipped(pass.subject(key, version), LOST_PARTS_MESSAGE);
    }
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
        report_lost_parts(pass, key, version, copy);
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
