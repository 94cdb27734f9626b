//! The consumer processes of the `events` test, which read bucket notification events from an SQS queue. A consumer
//! prints each event before it deletes the message, so killing it may duplicate an event but cannot lose one.

use super::{ledger::EventLedger, new_session, parse_upload_events, retry};
use crate::{
    limits::{CONSUMER_CONNECTIONS, CONSUMER_VISIBILITY_TIMEOUT_SECONDS},
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_loadtest::{
    client::{S3Target, Session},
    closed_loop::join_tasks,
    limits::LONG_POLL_SECONDS,
};
use clap::Args;
use futures::future::try_join_all;
use parking_lot::Mutex;
use rustix::process::Signal;
use std::{io::Write as _, os::unix::process::ExitStatusExt as _, process::Stdio, sync::Arc};
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    task::JoinSet,
};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: ServiceOptions,
    /// URL of the queue
    #[arg(long)]
    queue: String,
    /// Never delete a message
    #[arg(long)]
    keep: bool,
}

/// Consumes events until the process is killed.
///
/// # Errors
/// Fails if a request is rejected or keeps failing, a message is not an event, or standard output is closed.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let service = options.service.connect_or_start().await?;
    try_join_all((0..CONSUMER_CONNECTIONS).map(|_| consume(new_session(&service.target), options))).await.map(drop)
}

async fn consume(
    mut session: Session,
    Options { queue: queue_url, keep: keep_messages, .. }: &Options,
) -> anyhow::Result<()> {
    loop {
        let receive =
            async || session.receive_messages(queue_url, LONG_POLL_SECONDS, CONSUMER_VISIBILITY_TIMEOUT_SECONDS).await;
        let messages = retry("receiving messages", receive).await?;
        let lines: Vec<_> =
            parse_upload_events(&messages)?.iter().map(|(key, etag)| format!("{key} {etag}\n")).collect();

        // One short write to a pipe is atomic, so SIGKILL cannot truncate a line.
        std::io::stdout().write_all(lines.concat().as_bytes())?;
        if !keep_messages && !messages.is_empty() {
            // A receipt handle can expire during a fault. The message is then delivered again, and deleted with its new
            // handle.
            retry("deleting messages", async || session.delete_messages(queue_url, &messages).await).await?;
        }
    }
}

/// Running consumer processes. Dropping the value kills them.
#[derive(Default)]
pub(super) struct Consumers {
    children: Vec<Child>,
    stdout_readers: JoinSet<anyhow::Result<()>>,
}

impl Consumers {
    /// Starts a consumer with the arguments of [`Options`], and records its events in `ledger`.
    pub fn start(
        &mut self,
        target: &S3Target,
        arguments: &[&str],
        ledger: Arc<Mutex<EventLedger>>,
    ) -> anyhow::Result<()> {
        let credentials = target.credentials();
        let mut child = Command::new(std::env::current_exe()?)
            .args(["events-consumer", "--endpoint", &target.endpoint(), "--region", &credentials.region])
            .args(arguments)
            .env("AWS_ACCESS_KEY_ID", &credentials.access_key_id)
            .env("AWS_SECRET_ACCESS_KEY", &credentials.secret_access_key)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("starting a consumer")?;

        let mut lines = BufReader::new(child.stdout.take().context("the consumer has no output")?).lines();
        self.children.push(child);
        self.stdout_readers.spawn(async move {
            while let Some(line) = lines.next_line().await? {
                let (key, etag) = line.split_once(' ').with_context(|| format!("a consumer printed {line:?}"))?;
                ledger.lock().record_event((key.to_owned(), etag.to_owned()));
            }
            Ok(())
        });

        Ok(())
    }

    /// Kills all consumers with SIGKILL, and reads the rest of their output. Fails if one had already exited.
    pub async fn kill(&mut self) -> anyhow::Result<()> {
        for mut child in self.children.drain(..) {
            child.start_kill()?;
            let status = child.wait().await?;
            ensure!(
                status.signal() == Some(Signal::KILL.as_raw()),
                "a consumer exited before it was killed ({status})"
            );
        }

        join_tasks(std::mem::take(&mut self.stdout_readers)).await.map(drop)
    }
}
