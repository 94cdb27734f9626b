//! `bulkhead account unsent`: lists, downloads and merges unsent writes. These are writes that a cell acknowledged but
//! had not copied to the standby before a failover.
//!
//! When the previous cell is back, the object versions that only it has are copied to the account's current cell. This
//! file calls them saved versions. Merging writes them back to their buckets.
//!
//! Separately, the record of the failover lists the unsent changes: the entries of the change feed that the standby had
//! not received.

use super::{
    CliError, Connection, Output,
    account_ref::AccountRef,
    output::{format_time, render_table},
    prompt::TypedConfirmation,
};
use crate::{
    endpoints::standbys,
    limits::{CONCURRENT_UNSENT_MERGES_MAX, KEY_CHARS_IN_FILE_NAME_MAX},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_api::{
    CellWithUnsentVersions, Failover, ListUnsentRequest, MergeUnsentRequest, ReadUnsentRequest, UnsentBytes,
    UnsentMergeResult, UnsentVersions,
};
use bulkhead_model::{
    api::control_plane::{SavedUnsentVersion, UnsentChange},
    error_text::UnsentChangeKind,
    text::{format_bytes, format_count},
};
use bulkhead_service::durable;
use clap::Args;
use futures::{FutureExt as _, StreamExt as _, stream};
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    fs::{self, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

#[derive(Debug, Args)]
pub struct Unsent {
    /// Account name, email address or id.
    account: AccountRef,
    /// Include only the unsent versions in this bucket.
    #[arg(long, conflicts_with = "abandon")]
    bucket: Option<String>,
    /// Download the unsent versions to this directory, decrypted.
    ///
    /// The data passes through the control plane, even outside the account's allowed regions.
    #[arg(long, value_name = "DIRECTORY", group = "action")]
    download: Option<PathBuf>,
    /// Write the unsent versions back to their buckets.
    ///
    /// Newer writes are never overwritten. Exits with status 1 if a version is skipped.
    #[arg(long, group = "action")]
    merge: bool,
    /// Download or merge the versions whose KMS key is missing, instead of skipping them.
    ///
    /// They are merged with SSE-S3.
    #[arg(long, requires = "action", conflicts_with = "abandon")]
    allow_sse_s3: bool,
    /// Leave out the versions that are not among the unsent changes of the last failover.
    ///
    /// The tenant may have deleted those on purpose since.
    #[arg(long, requires = "merge")]
    only_unsent: bool,
    /// Delete the versions that cannot be copied from the previous cell.
    ///
    /// The previous cell can then become a standby. Fails if any of the versions is locked.
    #[arg(long, group = "action")]
    abandon: bool,
    #[command(flatten)]
    confirmed: TypedConfirmation,
}

#[derive(Default, Serialize)]
struct UnsentListing {
    #[serde(flatten)]
    last_failover: Option<Failover>,
    /// The saved unsent versions, or `null` if the account's cell does not respond.
    #[serde(rename = "kept")]
    saved_versions: Option<Vec<SavedUnsentVersion>>,
    #[serde(rename = "awaited")]
    cells_pending_copy: Vec<CellWithUnsentVersions>,
}

/// The result of merging or downloading one version.
#[derive(Serialize)]
struct VersionResult {
    #[serde(flatten)]
    version: SavedUnsentVersion,
    file: Option<PathBuf>,
    #[serde(rename = "skipped")]
    skip_reason: Option<String>,
    #[serde(rename = "has_lost_grants")]
    public_grants_removed: bool,
}

#[derive(Serialize)]
struct MergeOrDownloadReport {
    versions: Vec<VersionResult>,
    /// The number of versions that were excluded by `--only-unsent`.
    #[serde(rename = "left_out")]
    excluded_count: usize,
    #[serde(rename = "awaited")]
    cells_pending_copy: Vec<CellWithUnsentVersions>,
}

impl Unsent {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        if self.abandon {
            return self.abandon_versions(api).await;
        }
        if !self.merge && self.download.is_none() {
            return self.list(api).await;
        }

        let (mut saved_versions, cells_pending_copy) = self.fetch_saved_versions(api).await?;
        let saved_count = saved_versions.len();
        if self.only_unsent {
            let incomplete_error = || CliError::Failed("the list of unsent changes is not complete".into());
            saved_versions = versions_in_unsent_changes(&self.last_failover(api).await?, &saved_versions)
                .ok_or_else(incomplete_error)?;
        }

        let excluded_count = saved_count - saved_versions.len();

        let mut versions = Vec::new();
        if let Some(directory) = &self.download {
            for version in saved_versions {
                let file = directory.join(&version.bucket).join(file_name(&version));
                let skip_reason =
                    self.download_version(api, &version, &file).await.err().map(|error| error.to_string());
                versions.push(VersionResult {
                    version,
                    file: skip_reason.is_none().then_some(file),
                    skip_reason,
                    public_grants_removed: false,
                });
            }
        } else {
            let merges = stream::iter(saved_versions).map(|version| self.merge_version(api, version).boxed());
            versions = merges.buffered(CONCURRENT_UNSENT_MERGES_MAX).collect().await;
        }

        Ok(report_output(
            if self.merge { "Merged" } else { "Downloaded" },
            &MergeOrDownloadReport { versions, cells_pending_copy, excluded_count },
        ))
    }

    async fn fetch_saved_versions(
        &self,
        api: &Connection,
    ) -> Result<(Vec<SavedUnsentVersion>, Vec<CellWithUnsentVersions>), CliError> {
        let UnsentVersions { mut versions, mut has_more, cells_pending_copy } =
            api.call_with_body(standbys::LIST_UNSENT.with_ids(&self.account), &ListUnsentRequest::default()).await?;
        while let Some(after) = versions.last().filter(|_| has_more).map(|last| last.id.clone()) {
            let page =
                api.call_with_body(standbys::LIST_UNSENT.with_ids(&self.account), &ListUnsentRequest { after }).await?;
            has_more = page.has_more;
            versions.extend(page.versions);
        }

        versions
            .retain(|version| self.bucket.as_ref().is_none_or(|selected_bucket| *selected_bucket == version.bucket));
        Ok((versions, cells_pending_copy))
    }

    async fn last_failover(&self, api: &Connection) -> Result<Failover, CliError> {
        let mut failover = api.call(standbys::LAST_FAILOVER.with_ids(&self.account)).await?;
        for page in 1..failover.page_count {
            failover.changes.extend(
                api.call(standbys::LAST_FAILOVER.with_ids(&self.account).with_query("page", Some(page))).await?.changes,
            );
        }
        Ok(failover)
    }

    async fn list(&self, api: &Connection) -> Result<Output, CliError> {
        let last_failover = self.last_failover(api).await;
        let saved_versions = self.fetch_saved_versions(api).await;
        // If the control plane's database was recovered from an older snapshot, it may have no record of the failover,
        // even though saved versions exist.
        let has_versions = saved_versions.as_ref().is_ok_and(|(saved_versions, cells_pending_copy)| {
            !saved_versions.is_empty() || !cells_pending_copy.is_empty()
        });

        let (mut text, last_failover) = match last_failover {
            Ok(last_failover) => {
                let text = api.add_account_names(&format_unsent_changes(&last_failover)).await;
                (text, Some(last_failover))
            }
            Err(error) if has_versions => (format!("The changes cannot be listed: {error}\n"), None),
            Err(error) => return Err(error),
        };

        match saved_versions {
            Ok((saved_versions, cells_pending_copy)) => {
                text.push_str(&format_saved_versions(&self.account, &saved_versions));
                text.push_str(&possibly_deleted_warning(last_failover.as_ref(), &saved_versions));
                text.push_str(&format_pending_cells(&cells_pending_copy));
                Ok(Output::new(
                    text,
                    &UnsentListing { last_failover, saved_versions: Some(saved_versions), cells_pending_copy },
                ))
            }
            Err(error) => {
                text.push_str(&format!("The unsent versions cannot be listed: {error}\n"));
                Ok(Output::new(text, &UnsentListing { last_failover, ..UnsentListing::default() }).with_exit_status(1))
            }
        }
    }

    async fn merge_version(&self, api: &Connection, version: SavedUnsentVersion) -> VersionResult {
        let request = MergeUnsentRequest { id: version.id.clone(), allow_sse_s3: self.allow_sse_s3 };
        let result = api.call_with_body(standbys::MERGE_UNSENT.with_ids(&self.account), &request).await;
        let UnsentMergeResult { skip_reason, public_grants_removed } = result.unwrap_or_else(|error| {
            UnsentMergeResult { skip_reason: Some(error.to_string()), public_grants_removed: false }
        });
        VersionResult { version, file: None, skip_reason, public_grants_removed }
    }

    /// Downloads one version to a temporary file, and renames it to `file` when it is complete.
    async fn download_version(
        &self,
        api: &Connection,
        version: &SavedUnsentVersion,
        file: &Path,
    ) -> Result<(), CliError> {
        let file_error = |reason: io::Error| CliError::Failed(format!("{}: {reason}", file.display()));
        let partial_file = file.with_extension("partial");
        file.parent().map_or(Ok(()), fs::create_dir_all).map_err(file_error)?;

        let writer =
            OpenOptions::new().write(true).create(true).truncate(true).mode(durable::PRIVATE_MODE).open(&partial_file);
        let mut writer = writer.map_err(file_error)?;
        let mut offset = 0;
        let download = async {
            while offset < version.size {
                let request = ReadUnsentRequest { id: version.id.clone(), offset, allow_sse_s3: self.allow_sse_s3 };
                let UnsentBytes { base64 } =
                    api.call_with_body(standbys::READ_UNSENT.with_ids(&self.account), &request).await?;
                let bytes = STANDARD.decode(base64).ok().filter(|bytes| !bytes.is_empty());
                let bytes = bytes.ok_or_else(|| CliError::Failed("the control plane returned no data".into()))?;
                writer.write_all(&bytes).map_err(file_error)?;
                offset += bytes.len() as u64;
            }

            durable::sync_and_rename(&partial_file, file).map_err(file_error)
        };

        let result = download.await;
        if result.is_err() {
            // Report the download error, even if the cleanup fails too.
            drop(fs::remove_file(&partial_file));
        }
        result
    }

    async fn abandon_versions(&self, api: &Connection) -> Result<Output, CliError> {
        if self.confirmed.will_warn() {
            let amount = crate::deleted_amount::of_uncopied_writes(api, &self.account).await;
            let warning = format!(
                "This permanently deletes the unsent versions that could not be copied from the previous \
                 cell.\n{amount}"
            );
            self.confirmed.confirm(&warning, &self.account.to_string())?;
        }

        let abandon_result = api.call(standbys::ABANDON_UNSENT.with_ids(&self.account)).await?;
        let mut text = format!(
            "Abandoned {}.\n",
            format_count(abandon_result.versions.len() + abandon_result.unlisted_count, "unsent write")
        );
        abandon_result.versions.iter().for_each(|name| text.push_str(&format!("  {name}\n")));
        Ok(Output::new(text, &abandon_result))
    }
}

/// Returns the file name for a downloaded version. Tenants choose keys, so only safe characters of the key are used. A
/// digest of the id makes the name unique.
fn file_name(version: &SavedUnsentVersion) -> String {
    let sanitize = |letter: char| if letter.is_ascii_alphanumeric() || "-.".contains(letter) { letter } else { '_' };
    let key: String = version.key.chars().take(KEY_CHARS_IN_FILE_NAME_MAX).map(sanitize).collect();
    format!("{}-{key}", hex::encode(&Sha256::digest(&version.id)[..8]))
}

fn report_output(verb: &str, report: &MergeOrDownloadReport) -> Output {
    let MergeOrDownloadReport { versions, cells_pending_copy, excluded_count } = report;
    let format_row = |version_result: &VersionResult| {
        let saved_path = version_result.file.as_ref().map(|file| file.display().to_string());
        let grants_note = version_result
            .public_grants_removed
            .then(|| "merged without its public grants, which the bucket blocks".into());
        let result = version_result
            .skip_reason
            .as_ref()
            .map(|reason| format!("skipped: {reason}"))
            .or(saved_path)
            .or(grants_note)?;

        let SavedUnsentVersion { bucket, key, version, .. } = &version_result.version;
        Some([bucket.clone(), key.escape_debug().to_string(), version.clone(), result])
    };

    let rows: Vec<_> = versions.iter().filter_map(format_row).collect();
    let mut text = String::new();
    if !rows.is_empty() {
        text = render_table(["bucket", "key", "version", "result"], rows, "");
    }

    let skipped_count = versions.iter().filter(|result| result.skip_reason.is_some()).count();
    text.push_str(&format!(
        "{verb} {} and skipped {skipped_count}.\n",
        format_count(versions.len() - skipped_count, "version")
    ));

    if *excluded_count > 0 {
        text.push_str(&format!(
            "Left out {}, which you can still merge.\n",
            format_count(*excluded_count, "saved version")
        ));
    }

    text.push_str(&format_pending_cells(cells_pending_copy));
    Output::new(text, report).with_exit_status((skipped_count > 0 || !cells_pending_copy.is_empty()).into())
}

fn format_pending_cells(cells_pending_copy: &[CellWithUnsentVersions]) -> String {
    let format_line = |CellWithUnsentVersions { cell, reason }: &CellWithUnsentVersions| {
        let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("Cell {cell} may have further versions that have not been copied yet{reason}\n")
    };
    cells_pending_copy.iter().map(format_line).collect()
}

fn format_saved_versions(account: &AccountRef, saved_versions: &[SavedUnsentVersion]) -> String {
    if saved_versions.is_empty() {
        return "No unsent versions are available.\n".into();
    }

    let format_row = |version: &SavedUnsentVersion| {
        let key = version.key.escape_debug().to_string();
        let kept_until = version.kept_until.map_or_else(|| "legal hold".into(), format_time);
        [
            format_time(version.written_at),
            version.bucket.clone(),
            key,
            version.version.clone(),
            format_bytes(version.size),
            kept_until,
        ]
    };

    format!(
        "Found {}. Merge with `bulkhead account unsent {account} --merge`, or save with --download.\n{}",
        format_count(saved_versions.len(), "unsent version"),
        render_table(
            ["written", "bucket", "key", "version", "size", "kept until"],
            saved_versions.iter().map(format_row),
            ""
        )
    )
}

/// Returns the saved versions that appear in the failover's list of unsent changes, or `None` if that list is
/// incomplete.
fn versions_in_unsent_changes(
    failover: &Failover,
    saved_versions: &[SavedUnsentVersion],
) -> Option<Vec<SavedUnsentVersion>> {
    let mut changes_by_object = BTreeMap::<_, Vec<_>>::new();
    failover.changes.iter().for_each(|change| {
        changes_by_object.entry((change.bucket.as_ref(), change.name.as_ref())).or_default().push(change)
    });

    // The failover's unsent changes also include versions that merely became noncurrent. Such a change has a kind other
    // than `UnsentChangeKind::Object`, and its version is returned only if it is under an object lock.
    let unsent_versions = saved_versions.iter().filter(|saved_version| {
        changes_by_object.get(&(Some(&saved_version.bucket), Some(&saved_version.key))).into_iter().flatten().any(
            |change| {
                change.version.as_ref().is_none_or(|version| *version == saved_version.version)
                    && (saved_version.is_locked
                        || UnsentChangeKind::from_text(&change.description) == UnsentChangeKind::Object)
            },
        )
    });

    (failover.unsent_count.is_some() && failover.incomplete_reason.is_none())
        .then(|| unsent_versions.cloned().collect())
}

fn possibly_deleted_warning(failover: Option<&Failover>, saved_versions: &[SavedUnsentVersion]) -> String {
    match failover.and_then(|failover| versions_in_unsent_changes(failover, saved_versions)) {
        Some(unsent_versions) if unsent_versions.len() < saved_versions.len() => format!(
            "The unsent changes do not account for {}, which the tenant may have deleted after the failover. A merge \
             brings all versions back unless you add --only-unsent.\n",
            format_count(saved_versions.len() - unsent_versions.len(), "version")
        ),
        None if !saved_versions.is_empty() => {
            "The list may include versions that the tenant has deleted since.\n".into()
        }
        Some(_) | None => String::new(),
    }
}

fn format_unsent_changes(failover: &Failover) -> String {
    let Failover { account_id, from, to, at, .. } = failover;
    let mut text = format!("Account {account_id} failed over from {from} to {to} at {}.\n", format_time(*at));
    let Some(unsent_count) = failover.unsent_count.map(|unsent_count| format_count(unsent_count, "change")) else {
        text.push_str(&format!("Unsent writes can be listed once cell {from} is back.\n"));
        if let Some(last_sync) = failover.last_sync_point {
            text.push_str(&format!("All writes before {} reached the standby.\n", format_time(last_sync.at)));
        }
        return text;
    };

    let format_row = |change: &UnsentChange| {
        let [bucket, name, version] =
            [&change.bucket, &change.name, &change.version].map(|field| field.clone().unwrap_or_default());
        [format_time(change.at), change.description.clone(), bucket, name.escape_debug().to_string(), version]
    };

    let rows: Vec<_> = failover.changes.iter().map(format_row).collect();
    text.push_str(&match &failover.incomplete_reason {
        Some(reason) => {
            format!("At least {unsent_count} did not reach the standby. The list is not complete: {reason}\n")
        }
        None => format!("{unsent_count} did not reach the standby.\n"),
    });

    if !rows.is_empty() {
        text.push_str(&render_table(["time", "change", "bucket", "name", "version"], rows, ""));
    }

    if failover
        .changes
        .iter()
        .any(|change| UnsentChangeKind::from_text(&change.description) == UnsentChangeKind::EncryptionKeyWritten)
    {
        text.push_str(
            "Missing KMS keys are copied without their aliases, and the tenant must enable them. A key is not copied \
             if it is pending deletion or if either cell has not been upgraded; its versions then need \
             --allow-sse-s3.\n",
        );
    }

    if failover
        .changes
        .iter()
        .any(|change| UnsentChangeKind::from_text(&change.description) == UnsentChangeKind::MessageWritten)
    {
        text.push_str("Unsent messages need no merge. Bulkhead copies them to their queues.\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn file_names_prevent_path_traversal_and_collisions() {
        let file_name_for_key = |key: &str| {
            let id = format!("b/{key}/1");
            let key = key.to_owned();
            let empty_string = String::new;
            let written_at = Timestamp(0);
            let kept_until = None;
            let bucket = empty_string();
            let version = empty_string();
            let etag = empty_string();

            file_name(&SavedUnsentVersion {
                id,
                bucket,
                key,
                version,
                size: 0,
                etag,
                written_at,
                kept_until,
                is_locked: false,
            })
        };

        for key in ["..", "../../x", "/etc/x", "a\0\n", &"é".repeat(512)] {
            let name = file_name_for_key(key);
            assert!(Path::new(&name).file_name() == Some(name.as_ref()) && name.len() < 240, "{name}");
        }
        assert_ne!(file_name_for_key("a/b"), file_name_for_key("a_b"));
    }
}
