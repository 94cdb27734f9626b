//! `bulkhead import`: copies buckets and identities from another S3 service into an account.

mod commands;
mod destination;
mod display;
mod keys;
mod plan;
mod summary;

use crate::{CliError, GlobalOptions, Output, account_ref::AccountRef, amount, prompt::TypedConfirmation};
use bulkhead_import::{
    Dialect, Endpoint, Source, hidden_keys,
    limits::{PARALLEL_DEFAULT, PARALLEL_MAX},
    selection::Selection,
};
use bulkhead_model::text::format_count;
use bulkhead_service::Env;
use clap::{Args, Subcommand, ValueEnum, builder::RangedU64ValueParser};
use commands::Action;
use futures::FutureExt as _;
use std::{
    io::{self, BufWriter, Write as _},
    path::PathBuf,
};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show what an import would copy and skip, and how long it would take.
    ///
    /// Changes nothing on either side.
    #[command(after_help = "Example: bulkhead import plan http://minio.example.org:9000 --account team-a")]
    Plan(ImportOptions),
    /// Copy everything that has changed in the source.
    ///
    /// Creates the buckets, and blocks other writes to them until `bulkhead import finish`. Versions that the source no
    /// longer has are deleted. Run the command again to resume or to catch up. Changes that were made by hand to
    /// imported users, policies and keys are kept.
    #[command(after_help = "Example: bulkhead import run http://minio.example.org:9000 --account team-a")]
    Run {
        #[command(flatten)]
        options: ImportOptions,
        /// Also copy retention and legal holds. Versions under COMPLIANCE retention can then not be deleted.
        #[arg(long)]
        locks: bool,
        /// Also undo what was changed or deleted by hand in Bulkhead. Revoked keys and secrets stay revoked.
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        yes: TypedConfirmation,
    },
    /// Compare the versions, locks, settings and users of both sides.
    #[command(after_help = "Example: bulkhead import verify http://minio.example.org:9000 --account team-a --bytes")]
    Verify {
        #[command(flatten)]
        options: ImportOptions,
        /// Also compare every byte.
        #[arg(long)]
        bytes: bool,
    },
    /// Allow writes to the imported buckets, and enable their lifecycle rules.
    ///
    /// Stop all writes to the source first. The command refuses unless both sides are equal, MinIO's drives have been
    /// scanned, and every event rule has a confirmed receiver. It shows what the lifecycle rules would delete before it
    /// asks for confirmation.
    #[command(after_help = "Example: bulkhead import finish http://minio:9000 --account team-a --hidden-keys keys.txt")]
    Finish {
        #[command(flatten)]
        options: ImportOptions,
        #[command(flatten)]
        accepted: AcceptedLosses,
        #[command(flatten)]
        yes: TypedConfirmation,
    },
    /// Delete buckets whose import is not finished.
    ///
    /// Imported users and keys are kept.
    #[command(after_help = "Example: bulkhead import cancel --account team-a --bucket photos")]
    Cancel {
        #[command(flatten)]
        destination: DestinationOptions,
        /// The bucket. Can be repeated.
        #[arg(long = "bucket", value_name = "NAME", required = true)]
        buckets: Vec<String>,
        /// Keep the buckets as they are, allow writes to them, and enable their lifecycle rules.
        #[arg(long)]
        keep_objects: bool,
        #[command(flatten)]
        yes: TypedConfirmation,
    },
    /// Print the keys that MinIO leaves out of its listings.
    ///
    /// MinIO does not list the key a/b if the key a exists too. Run this command on MinIO's servers, and pass its
    /// output to the other commands as --hidden-keys. It only reads, and needs no fleet.
    #[command(after_help = "Example: bulkhead import scan-drives /mnt/drive1 /mnt/drive2")]
    ScanDrives {
        /// The directories that MinIO stores its data in.
        #[arg(value_name = "DIR", required = true)]
        drives: Vec<PathBuf>,
    },
}

#[derive(Debug, Clone, Args)]
pub struct AcceptedLosses {
    /// Finish although some things cannot be imported.
    #[arg(long)]
    accept_skipped: bool,
    /// Finish without --hidden-keys, and lose any keys that MinIO does not list.
    #[arg(long)]
    accept_unscanned_drives: bool,
    /// Finish although this event target has no confirmed receiver. Can be repeated.
    #[arg(long, value_name = "TARGET")]
    accept_no_receiver: Vec<String>,
    /// Finish although changed users, policies or keys may allow more than the source.
    #[arg(long)]
    accept_kept_changes: bool,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum SourceDialect {
    Minio,
    Silo,
}

#[derive(Debug, Args)]
pub struct DestinationOptions {
    /// The account that receives the buckets (name, email address or id).
    #[arg(long)]
    account: AccountRef,
    /// S3 URL of this fleet. Default: the account's cell endpoint, or the server on this machine.
    #[arg(long, value_name = "URL")]
    endpoint_url: Option<String>,
    /// CA certificates for this fleet's S3 URL. Default: the system's.
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct ImportOptions {
    /// S3 URL of the source. Its key is taken from BULKHEAD_SOURCE_ACCESS_KEY_ID and BULKHEAD_SOURCE_SECRET_ACCESS_KEY.
    #[arg(value_name = "SOURCE_URL")]
    source_url: String,
    #[command(flatten)]
    destination: DestinationOptions,
    /// Only this bucket. Can be repeated. Default: all.
    #[arg(long = "bucket", value_name = "NAME")]
    buckets: Vec<String>,
    /// File with the output of `bulkhead import scan-drives`.
    #[arg(long, value_name = "FILE")]
    hidden_keys: Option<PathBuf>,
    /// Region for signing requests to the source.
    #[arg(long, value_name = "REGION", default_value = "us-east-1")]
    source_region: String,
    /// CA certificates for the source. Default: the system's.
    #[arg(long, value_name = "FILE")]
    source_ca_bundle: Option<PathBuf>,
    /// Name that identifies the source, even if its URL changes. Default: the URL.
    #[arg(long, value_name = "NAME")]
    source_name: Option<String>,
    /// Whose rules the source's policies follow: minio or silo. Default: detected.
    #[arg(long, value_name = "SERVER", hide_possible_values = true)]
    source_dialect: Option<SourceDialect>,
    /// Maximum bytes per second to read from the source, such as 100MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    bandwidth: Option<u64>,
    /// Number of concurrent transfers.
    #[arg(long, value_name = "N", default_value_t = PARALLEL_DEFAULT, value_parser = parallel_parser())]
    parallel: usize,
    /// Compare copied versions by MinIO's listings alone. This is much faster, but misses a change of only the
    /// Expires or website redirect header.
    #[arg(long)]
    trust_listings: bool,
    /// Include MinIO's users, policies and keys even after a bucket has been finished.
    #[arg(long)]
    identities: bool,
    /// Leave out MinIO's users, policies and keys.
    #[arg(long, conflicts_with = "identities")]
    no_identities: bool,
}

impl Command {
    /// Runs on a thread of its own, because the scan blocks and the futures of the other commands are not `Send`.
    pub async fn run(self, global: GlobalOptions, json: bool) -> Result<Output, CliError> {
        let runtime = tokio::runtime::Handle::current();
        let work = move || runtime.block_on(self.execute(&global, json).boxed_local());
        Env::system().tasks.run_blocking_work(work).await.map_err(|error| CliError::Failed(error.to_string()))?
    }

    async fn execute(self, global: &GlobalOptions, json: bool) -> Result<Output, CliError> {
        let (options, action) = match self {
            Self::Plan(options) => (options, Action::Plan),
            Self::Run { options, locks, overwrite, yes } => (options, Action::Run { locks, overwrite, yes }),
            Self::Verify { options, bytes } => (options, Action::Verify { bytes }),
            Self::Finish { options, accepted, yes } => (options, Action::Finish { accepted, yes }),
            Self::Cancel { destination, buckets, keep_objects, yes } => {
                let buckets = buckets.into_iter().collect();
                return commands::cancel(global, json, &destination, &buckets, keep_objects, yes).await;
            }
            Self::ScanDrives { drives } => return scan_drives(&drives),
        };

        commands::run(global, json, &options, action).await
    }
}

impl ImportOptions {
    async fn select_buckets(&self, env: &Env) -> Result<Selection, CliError> {
        let variable = |name: &str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            value.ok_or_else(|| CliError::Failed(format!("{name} is not set; export the source's access key")))
        };
        let endpoint = Endpoint {
            url: self.source_url.clone(),
            region: self.source_region.clone(),
            access_key_id: variable("BULKHEAD_SOURCE_ACCESS_KEY_ID")?,
            secret_access_key: variable("BULKHEAD_SOURCE_SECRET_ACCESS_KEY")?,
            ca_bundle: self.source_ca_bundle.clone(),
        };

        let source = Source::new(endpoint, env.clone())?;
        let buckets = self.buckets.iter().cloned().collect();
        let mut selection = Selection::load(source, self.source_name.clone(), buckets).await?;
        match self.source_dialect {
            Some(SourceDialect::Minio) => selection.set_dialect(Dialect::Minio)?,
            Some(SourceDialect::Silo) => selection.set_dialect(Dialect::Silo)?,
            None => {}
        }
        Ok(selection)
    }
}

fn parse_bandwidth(text: &str) -> Result<u64, String> {
    match amount::parse(text.trim_end_matches("/s"))? {
        0 => Err("must be greater than 0".into()),
        bytes => Ok(bytes),
    }
}

fn parallel_parser() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=PARALLEL_MAX as u64)
}

fn scan_drives(drives: &[PathBuf]) -> Result<Output, CliError> {
    let mut output = BufWriter::new(io::stdout());
    let count = hidden_keys::scan_drives(drives, Env::system().clock.wall_time(), &mut output)?;
    output.flush().map_err(|error| CliError::Failed(format!("cannot print the keys: {error}")))?;

    let per_drive = if drives.len() > 1 { ", counting each once per drive" } else { "" };
    eprintln!("Found {}{per_drive}.", format_count(count, "hidden key"));
    Ok(Output::already_printed())
}
