//! Runs the commands that use a tenant's S3 credentials instead of the control plane's API.

use crate::{
    CliError, Output,
    progress::{Progress, ProgressAmount},
};
use bulkhead_archive::{BucketClient, Error, Problems, Profile, ProfileOverrides, ProgressMonitor, S3Url};
use bulkhead_model::text::format_count;
use bulkhead_service::Env;
use clap::Args;
use serde::Serialize;
use std::{
    io::{self, BufWriter, Write as _},
    pin::pin,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

const HELP_HEADING: &str = "S3 options";
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Args)]
pub struct S3Options {
    /// S3 endpoint of the fleet. Default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or the profile's endpoint_url.
    #[arg(long, help_heading = HELP_HEADING, value_name = "URL")]
    endpoint_url: Option<String>,
    /// AWS profile with the access key. Default: the key in the AWS_* variables, or AWS_PROFILE.
    #[arg(long, help_heading = HELP_HEADING, value_name = "NAME")]
    profile: Option<String>,
    /// Region for signing. Default: AWS_REGION, the profile's region, or us-east-1.
    #[arg(long, help_heading = HELP_HEADING)]
    region: Option<String>,
    /// CA certificates for an https:// endpoint. Default: AWS_CA_BUNDLE, the profile's ca_bundle, or the system's.
    #[arg(long, help_heading = HELP_HEADING, value_name = "FILE")]
    ca_bundle: Option<String>,
}

impl S3Options {
    /// Runs `work` on a blocking thread. If `progress_label` is set, such as "Restoring", shows a progress display with
    /// that label. The exit status is 1 if `work` reports any non-fatal problem, such as an unreadable file.
    pub async fn run(
        self,
        url: S3Url,
        progress_label: Option<&str>,
        work: impl FnOnce(&S3CommandContext) -> Result<Output, Error> + Send + 'static,
    ) -> Result<Output, CliError> {
        let Self { endpoint_url, profile, region, ca_bundle } = self;
        let profile = Profile::load(ProfileOverrides { endpoint_url, profile, region, ca_bundle })?;
        let progress =
            Arc::new(Mutex::new(if progress_label.is_some() { Progress::start() } else { Progress::without_bar() }));
        let env = Env::system();
        let progress_for_log = progress.clone();
        let clock = env.clock.clone();
        let monitor = Arc::new(ProgressMonitor::new(move |line| {
            progress_for_log.lock().unwrap_or_else(PoisonError::into_inner).log(clock.wall_time(), line)
        }));
        let message = progress_label.map(|progress_label| format!("{progress_label} {url}"));
        let bucket_client = BucketClient::new(profile, &url.bucket, monitor.clone(), env.clone())?;
        let context = S3CommandContext { bucket_client, url, monitor: monitor.clone() };
        let mut task = pin!(env.tasks.run_blocking_work(move || work(&context)));

        let output = loop {
            if let Ok(result) = tokio::time::timeout(REDRAW_INTERVAL, &mut task).await {
                break result.map_err(|error| CliError::Failed(error.to_string()))??;
            }
            if let Some(message) = &message {
                let amount = ProgressAmount::Bytes {
                    done: monitor.processed_bytes.get(),
                    total: Some(monitor.total_bytes.get()),
                };
                progress.lock().unwrap_or_else(PoisonError::into_inner).update(message, amount);
            }
        };

        Ok(match monitor.problems().problem_count {
            0 => output,
            problem_count => output
                .append_text(&format!(
                    "The result is incomplete: see the {} above.\n",
                    format_count(problem_count, "problem")
                ))
                .with_exit_status(1),
        })
    }
}

pub struct S3CommandContext {
    pub bucket_client: BucketClient,
    pub url: S3Url,
    monitor: Arc<ProgressMonitor>,
}

impl S3CommandContext {
    /// Creates an output whose JSON contains `result`, the URL, and the non-fatal problems that the command has
    /// reported.
    pub fn output<T: Serialize>(&self, text: String, result: T) -> Output {
        #[derive(Serialize)]
        struct Report<T> {
            url: String,
            #[serde(flatten)]
            result: T,
            #[serde(flatten)]
            problems: Problems,
        }

        Output::new(text, &Report { url: self.url.to_string(), result, problems: self.monitor.problems() })
    }
}

/// Prints rows as they are produced, as lines or as a JSON array, because there can be millions of them.
pub fn print_rows<T: Serialize>(
    json: bool,
    format_row: fn(&T) -> String,
    produce_rows: impl FnOnce(&mut dyn FnMut(T) -> Result<(), Error>) -> Result<(), Error>,
) -> Result<Output, Error> {
    let mut out = BufWriter::new(io::stdout());
    let mut separator = "";
    out.write_all(if json { b"[" } else { b"" })?;

    let result = produce_rows(&mut |row| {
        if !json {
            return Ok(writeln!(out, "{}", bulkhead_model::text::escape_lines(&format_row(&row)))?);
        }
        let row = serde_json::to_string(&row).expect("rows always serialize");
        Ok(write!(out, "{}\n  {row}", std::mem::replace(&mut separator, ","))?)
    });

    match result.and_then(|()| Ok(out.write_all(if json { b"\n]\n" } else { b"" }).and_then(|()| out.flush())?)) {
        Err(Error::File(error)) if error.kind() == io::ErrorKind::BrokenPipe => Ok(Output::already_printed()),
        other => other.map(|()| Output::already_printed()),
    }
}
