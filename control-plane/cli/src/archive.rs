//! `bulkhead archive`: stores copies of local directories in a tenant's bucket, and restores them.

use crate::{
    CliError, Output,
    output::{format_time, render_table},
    prompt::Confirmation,
    s3_command::{S3CommandContext, S3Options, print_rows},
};
use bulkhead_archive::{
    self as archive, Archive, Change, DeleteScope, Error, S3Url,
    manifest::{FileTotals, ManifestEntry},
};
use bulkhead_model::{
    Timestamp,
    text::{format_bytes, format_count},
};
use clap::{Args, Subcommand};
use serde::Serialize;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Archive a directory, uploading only new data.
    ///
    /// Each file becomes the object NAME/PATH. If the command is interrupted, run it again to continue. If a file
    /// changes while it is read or cannot be read, the archive is still finished, but the exit status is 1.
    #[command(after_help = "Example: bulkhead archive create /srv/site s3://backups/site/monday")]
    Create {
        /// The directory to archive.
        directory: PathBuf,
        #[command(flatten)]
        target: ArchiveLocation,
        /// Archive in the same bucket to compare with. Default: the latest one under the same parent prefix.
        #[arg(long, value_name = "URL")]
        previous: Option<S3Url>,
    },
    /// List archives, or the files of one archive.
    #[command(after_help = "Example: bulkhead archive list s3://backups")]
    List {
        /// Where to look, as `s3://BUCKET[/PREFIX]`.
        url: S3Url,
        /// List the files of the archive at this URL.
        #[arg(long)]
        files: bool,
        #[command(flatten)]
        s3: S3Options,
    },
    /// Restore an archive, or some of its paths, into a directory.
    #[command(after_help = "Example: bulkhead archive restore s3://backups/site/monday restored images")]
    Restore {
        #[command(flatten)]
        target: ArchiveLocation,
        /// The directory to restore into.
        directory: PathBuf,
        /// Files or directories to restore, relative to the top of the archive. Default: all.
        paths: Vec<PathBuf>,
        /// Allow a directory that is not empty, and replace the files that differ.
        #[arg(long)]
        overwrite: bool,
    },
    /// Show what changed between an archive and another archive or a directory.
    #[command(after_help = "Example: bulkhead archive diff s3://backups/site/monday /srv/site")]
    Diff {
        #[command(flatten)]
        target: ArchiveLocation,
        /// The URL of a later archive, or a directory.
        other: PathBuf,
    },
    /// Download every file of an archive and check its hash.
    ///
    /// Also fails if the archive lacks files that could not be read when it was created.
    #[command(after_help = "Example: bulkhead archive verify s3://backups/site/monday")]
    Verify(ArchiveLocation),
    /// Delete an archive.
    ///
    /// Other archives are unaffected, even if they share data with this one.
    #[command(after_help = "Example: bulkhead archive delete s3://backups/site/monday")]
    Delete {
        #[command(flatten)]
        target: ArchiveLocation,
        /// Delete an unfinished archive, with every object and upload under NAME/.
        #[arg(long)]
        unfinished: bool,
        /// Delete every object and upload under NAME/ without reading the archive manifest, which may be damaged.
        #[arg(long, conflicts_with = "unfinished")]
        force: bool,
        #[command(flatten)]
        yes: Confirmation,
    },
}

#[derive(Debug, Args)]
pub struct ArchiveLocation {
    /// The archive, as `s3://BUCKET/NAME`.
    url: S3Url,
    #[command(flatten)]
    s3: S3Options,
}

impl Command {
    pub async fn run(self, json: bool) -> Result<Output, CliError> {
        match self {
            Self::Create { directory, target: ArchiveLocation { url, s3 }, previous } => {
                s3.run(url, Some("Creating"), move |cx| create(cx, &directory, previous.as_ref())).await
            }
            Self::List { url, files: false, s3 } => s3.run(url, None, list).await,
            Self::List { url, files: true, s3 } => s3.run(url, None, move |cx| list_files(cx, json)).await,
            Self::Restore { target: ArchiveLocation { url, s3 }, directory, paths, overwrite } => {
                s3.run(url, Some("Restoring"), move |cx| restore(cx, &directory, &paths, overwrite)).await
            }
            Self::Diff { target: ArchiveLocation { url, s3 }, other } => {
                s3.run(url, None, move |cx| diff(cx, &other, json)).await
            }
            Self::Verify(ArchiveLocation { url, s3 }) => s3.run(url, Some("Verifying"), verify).await,
            Self::Delete { target: ArchiveLocation { url, s3 }, unfinished, force, yes: confirmation } => {
                let scope = match (unfinished, force) {
                    (_, true) => DeleteScope::EntirePrefix,
                    (true, false) => DeleteScope::UnfinishedArchive,
                    (false, false) => DeleteScope::ListedFiles,
                };

                let deleted_objects_text =
                    if scope == DeleteScope::ListedFiles { "its files" } else { "every object under its prefix" };
                if confirmation.will_prompt() {
                    // An unfinished or damaged archive has no totals.
                    let describe = |cx: &S3CommandContext| Ok(Output::message(format_totals(open(cx)?.totals())));
                    let totals = s3.clone().run(url.clone(), None, describe).await;
                    let totals = totals.map_or_else(|_| "an unknown amount\n".into(), |totals| totals.render(false));
                    confirmation.confirm(&format!(
                        "The archive holds {totals}This deletes the archive {url} and {deleted_objects_text}."
                    ))?;
                }
                s3.run(url, Some("Deleting"), move |cx| delete(cx, scope)).await
            }
        }
    }
}

fn open(cx: &S3CommandContext) -> Result<Archive<'_>, Error> {
    Archive::open(&cx.bucket_client, &cx.url.path)
}

fn format_totals(totals: FileTotals) -> String {
    format!("{} ({})", format_count(totals.files, "file"), format_bytes(totals.bytes))
}

fn create(cx: &S3CommandContext, directory: &Path, previous: Option<&S3Url>) -> Result<Output, Error> {
    let S3CommandContext { bucket_client: bucket, url, .. } = cx;
    if previous.is_some_and(|previous| previous.bucket != url.bucket) {
        return Err(Error::Usage(format!("--previous must be an archive in the bucket {}", url.bucket)));
    }

    let result = archive::create(bucket, directory, &url.path, previous.map(|previous| &*previous.path))?;
    let mut text =
        format!("Created {url} with {}. Sent {}.\n", format_totals(result.totals), format_bytes(result.sent_bytes));
    if let Some(previous) = &result.previous {
        text += &format!("{} had not changed since {previous}.\n", format_count(result.unchanged_files, "file"));
    }
    Ok(cx.output(text, result))
}

fn list(cx: &S3CommandContext) -> Result<Output, Error> {
    #[derive(Serialize)]
    struct Row {
        url: String,
        state: &'static str,
        started: String,
        directory: String,
        #[serde(flatten)]
        totals: Option<FileTotals>,
    }

    let rows = archive::list(&cx.bucket_client, &cx.url.path)?.into_iter().map(|(url, header, is_damaged)| Row {
        url,
        state: match &header.summary {
            None => "unfinished",
            Some(_) if is_damaged => "damaged",
            Some(summary) if summary.problem_count > 0 => "incomplete",
            Some(_) => "complete",
        },
        started: format_time(header.started_at),
        directory: header.directory.to_string(),
        totals: header.summary.map(|summary| summary.totals),
    });

    let rows: Vec<_> = rows.collect();
    let table_rows = rows.iter().map(|row| {
        [
            row.url.clone(),
            row.started.clone(),
            row.state.into(),
            row.totals.map_or("-".into(), format_totals),
            row.directory.clone(),
        ]
    });

    let empty_message = format!("There are no archives in {}.", cx.url);
    Ok(Output::new(
        render_table(["archive", "started", "state", "contents", "directory"], table_rows, &empty_message),
        &rows,
    ))
}

fn list_files(cx: &S3CommandContext, json: bool) -> Result<Output, Error> {
    let format_entry = |entry: &ManifestEntry| {
        let modified = format_time(Timestamp(u64::try_from(entry.mtime.0).unwrap_or(0).saturating_mul(1_000)));
        let target = entry.symlink_target.as_ref().map(|target| format!(" -> {target}")).unwrap_or_default();
        format!("{:04o}  {:>10}  {modified}  {}{target}", entry.mode, format_bytes(entry.size), entry.path)
    };
    let archive = open(cx)?;
    let mut entries = archive.entries()?.filter(|entry| !entry.as_ref().is_ok_and(|entry| entry.path.0.is_empty()));
    print_rows(json, format_entry, |print| entries.try_for_each(|entry| print(entry?)))
}

fn restore(cx: &S3CommandContext, directory: &Path, paths: &[PathBuf], overwrite: bool) -> Result<Output, Error> {
    let totals = archive::restore(&open(cx)?, directory, paths, overwrite)?;
    Ok(cx.output(format!("Restored {} to {}.\n", format_totals(totals), directory.display()), totals))
}

fn diff(cx: &S3CommandContext, other: &Path, json: bool) -> Result<Output, Error> {
    let old = open(cx)?;
    let format_change = |change: &Change| format!("{:8}  {}", change.change, change.path);
    let Some(url) = other.to_str().filter(|other| other.starts_with("s3://")) else {
        return print_rows(json, format_change, |print| archive::diff_directory(&old, other, print));
    };
    let url: S3Url = url.parse().map_err(|error| Error::Usage(format!("{url}: {error}")))?;
    let bucket = cx.bucket_client.with_bucket_name(&url.bucket);
    let new = Archive::open(&bucket, &url.path)?;
    print_rows(json, format_change, |print| archive::diff_archives(&old, &new, print))
}

fn verify(cx: &S3CommandContext) -> Result<Output, Error> {
    let totals = open(cx)?.verify()?;
    Ok(cx.output(format!("Verified {} in {}.\n", format_totals(totals), cx.url), totals))
}

fn delete(cx: &S3CommandContext, scope: DeleteScope) -> Result<Output, Error> {
    let result = archive::delete(&cx.bucket_client, &cx.url.path, scope)?;
    let mut text = format!("Deleted {}.\n", cx.url);
    if result.versions_remain {
        text += "The bucket has versioning, so the files remain as old versions until a lifecycle rule expires them.\n";
    }
    if result.other_objects_remain {
        text += "Kept other objects under this prefix, which were not part of the archive or had been replaced.\n";
    }
    Ok(cx.output(text, result))
}
