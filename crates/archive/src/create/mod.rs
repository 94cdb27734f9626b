//! Creates an archive: claims the name, joins the directory with the previous archive, stores the files in batches, and writes the archive manifest last.

pub(crate) mod claim;
mod files;
mod matcher;
mod spool;
mod upload;

use crate::{
    Archive, Bucket, Error, RawPath, Result,
    archive::Head,
    dedup,
    limits::PREVIOUS_CANDIDATES_MAX,
    manifest::{Totals, join},
    names::{MANIFEST_SUFFIX, Name},
    pipeline::{batches, in_order},
    tree::Tree,
};
use files::{Files, Item};
use matcher::Account;
use serde::Serialize;
use spool::Spool;
use std::{collections::BTreeSet, os::unix::ffi::OsStringExt as _, path::Path};

#[derive(Debug, Serialize)]
pub struct Created {
    #[serde(flatten)]
    pub totals: Totals,
    /// Files with the same contents as in the previous archive.
    pub unchanged_files: u64,
    pub sent_bytes: u64,
    pub previous: Option<String>,
    pub resumed: bool,
}

/// Files that change or cannot be read are reported as problems. Any other failure leaves the archive unfinished.
pub fn create(bucket: &Bucket, directory: &Path, name: &str, previous: Option<&str>) -> Result<Created> {
    let name = Name::new(name)?;
    let tree = Tree::open(directory)?;
    let monitor = &bucket.monitor;
    let absolute = std::path::absolute(directory)?.components().collect::<std::path::PathBuf>();
    let directory = RawPath(absolute.into_os_string().into_vec());
    match dedup::is_enabled(bucket) {
        Ok(false) => monitor
            .note("Changed files are sent and stored in full until you run `bulkhead dedup enable` on this bucket."),
        Err(error) if !error.is(&["AccessDenied"]) => return Err(error),
        Ok(true) | Err(_) => {}
    }
    let previous = match previous {
        Some(previous) => Some(Archive::open(bucket, previous)?),
        None => find_previous(bucket, &name, &directory)?,
    };
    monitor.total.add(previous.as_ref().map_or(0, |archive| archive.summary.totals.bytes));
    let mut spool = Spool::new()?;
    let mut unchanged_files = 0;
    let claim = claim::begin(bucket, &name, directory)?;
    let account = Account::new(bucket, &name.manifest())?;
    let files =
        Files { bucket, claim: &claim, account: &account, previous: previous.as_ref().map(|archive| &archive.head) };
    let old = previous.as_ref().map(Archive::entries).transpose()?.into_iter().flatten();
    let items =
        join(old, tree.walk(monitor)).filter_map(|pair| pair.map(|(old, new)| Some(Item::new(old, new?))).transpose());
    let size = |item: &Item| if files.is_unchanged(item) { 0 } else { item.new.size };
    in_order(
        batches(items, size),
        |batch| files.store(tree.clone(), batch),
        |batch| {
            batch.into_iter().try_for_each(|item| {
                unchanged_files += u64::from(item.old_file().is_some_and(|old| old.blake3 == item.new.blake3));
                spool.add(item.new, item.old)
            })
        },
    )?;
    if claim.is_resumed {
        match claim::abort_uploads(bucket, &claim) {
            Err(error) if error.is(&["AccessDenied"]) => {
                monitor.note(&format!("Warning: uploads of the interrupted run may remain: {error}"));
            }
            aborted => aborted?,
        }
    }
    let totals = spool.publish(&files)?;
    let previous = files.previous.map(|head| bucket.url(&head.name.0));
    Ok(Created { totals, unchanged_files, sent_bytes: monitor.sent.get(), previous, resumed: claim.is_resumed })
}

/// The latest finished archive next to `name`, preferably of the same directory.
fn find_previous<'b>(bucket: &'b Bucket, name: &Name, directory: &RawPath) -> Result<Option<Archive<'b>>> {
    let parent = name.0.trim_end_matches(|c| c != '/');
    let mut recent = BTreeSet::new();
    let mut best = None::<Head>;
    for object in bucket.listing(parent).query("delimiter", "/").items() {
        let Some(object) = usable(bucket, parent, object)? else { break };
        recent.extend(object.key.strip_suffix(MANIFEST_SUFFIX).map(|name| (object.last_modified, name.to_owned())));
        if recent.len() > PREVIOUS_CANDIDATES_MAX {
            recent.pop_first();
        }
    }
    let rank = |head: &Head| (head.header.directory == *directory, head.header.started);
    let mut matched_at = None;
    for (modified, name) in recent.into_iter().rev() {
        // Several archives can have the same time in a listing.
        if matched_at.as_ref().is_some_and(|time| *time != modified) {
            break;
        }
        let head = usable(bucket, &name, Head::find(bucket, &Name(name.clone())))?.flatten();
        best = best.into_iter().chain(head.filter(|head| head.header.summary.is_some())).max_by_key(rank);
        matched_at = best.as_ref().is_some_and(|head| rank(head).0).then_some(modified);
    }
    best.map_or(Ok(None), |head| usable(bucket, &head.name.0.clone(), Archive::load(bucket, head)))
}

/// An unreadable old archive must not prevent a new one.
fn usable<T>(bucket: &Bucket, name: &str, read: Result<T>) -> Result<Option<T>> {
    match read {
        Err(error) if error.concerns_one_file() || matches!(error, Error::Manifest(_)) => {
            bucket
                .monitor
                .note(&format!("Skipped {} in the search for the previous archive: {error}", bucket.url(name)));
            Ok(None)
        }
        other => other.map(Some),
    }
}
