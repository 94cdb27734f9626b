//! `bulkhead dedup`: manages a bucket's deduplication setting and shows the space that it saves.

use crate::{
    CliError, Output,
    output::key_value_lines,
    s3_command::{S3CommandContext, S3Options},
};
use bulkhead_archive::{Error, S3Url, dedup};
use bulkhead_model::text::format_bytes;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Deduplicate new objects in a bucket.
    #[command(after_help = "Example: bulkhead dedup enable s3://backups")]
    Enable(BucketOptions),
    /// Stop deduplicating new objects in a bucket.
    #[command(after_help = "Example: bulkhead dedup disable s3://backups")]
    Disable(BucketOptions),
    /// Show a bucket's setting, and its logical and stored bytes.
    #[command(after_help = "Example: bulkhead dedup status s3://backups")]
    Status(BucketOptions),
    /// Estimate how much space deduplication would save.
    ///
    /// Downloads the current version of each object and changes nothing. Specify a prefix to examine part of a large
    /// bucket.
    #[command(after_help = "Example: bulkhead dedup estimate s3://backups/dumps/")]
    Estimate {
        /// The objects to examine, as `s3://BUCKET[/PREFIX]`.
        url: S3Url,
        #[command(flatten)]
        s3: S3Options,
    },
}

#[derive(Debug, Args)]
pub struct BucketOptions {
    /// The bucket, as `s3://BUCKET`.
    #[arg(value_parser = parse_bucket_url)]
    url: S3Url,
    #[command(flatten)]
    s3: S3Options,
}

fn parse_bucket_url(text: &str) -> Result<S3Url, &'static str> {
    Some(text.parse::<S3Url>()?)
        .filter(|url| url.path.is_empty())
        .ok_or("the setting applies to a whole bucket; remove the path")
}

impl Command {
    pub async fn run(self) -> Result<Output, CliError> {
        match self {
            Self::Enable(BucketOptions { url, s3 }) => s3.run(url, None, |cx| set_enabled(cx, true)).await,
            Self::Disable(BucketOptions { url, s3 }) => s3.run(url, None, |cx| set_enabled(cx, false)).await,
            Self::Status(BucketOptions { url, s3 }) => s3.run(url, None, status).await,
            Self::Estimate { url, s3 } => s3.run(url, Some("Reading"), estimate).await,
        }
    }
}

fn state_label(enabled: bool) -> &'static str {
    if enabled { "enabled" } else { "disabled" }
}

fn set_enabled(cx: &S3CommandContext, enabled: bool) -> Result<Output, Error> {
    dedup::set_enabled(&cx.bucket_client, enabled)?;
    Ok(Output::message(format!(
        "Deduplication is {} for new objects in {}. Existing objects are unchanged.",
        state_label(enabled),
        cx.url
    )))
}

fn status(cx: &S3CommandContext) -> Result<Output, Error> {
    let status = dedup::status(&cx.bucket_client)?;
    let mut rows = vec![("deduplication", state_label(status.enabled).to_owned())];
    if let Some((logical_size, stored_size)) = status.logical_bytes.zip(status.stored_bytes) {
        rows.extend([
            ("logical", format_bytes(logical_size)),
            ("stored", format_bytes(stored_size)),
            ("saving", format_saving(logical_size, stored_size)),
        ]);
    }

    Ok(Output::new(key_value_lines(&rows), &status))
}

fn estimate(cx: &S3CommandContext) -> Result<Output, Error> {
    let estimate = dedup::estimate(&cx.bucket_client, &cx.url.path)?;
    let text = key_value_lines(&[
        ("objects", estimate.objects.to_string()),
        ("logical", format_bytes(estimate.logical_bytes)),
        ("estimated stored", format_bytes(estimate.estimated_stored_bytes)),
        ("estimated saving", format_saving(estimate.logical_bytes, estimate.estimated_stored_bytes)),
    ]);
    Ok(cx.output(text, estimate))
}

fn format_saving(logical_size: u64, stored_size: u64) -> String {
    let saved_bytes = logical_size.saturating_sub(stored_size);
    format!("{} ({}%)", format_bytes(saved_bytes), u128::from(saved_bytes) * 100 / u128::from(logical_size.max(1)))
}
