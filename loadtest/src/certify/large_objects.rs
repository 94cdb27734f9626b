//! A set of large objects that can be erasure-coded on demand and read at full speed.

use super::cell_under_test::{CellUnderTest, Node};
use crate::{
    client::{RawRequest, Session},
    clock,
    closed_loop::{LoadWorker, OperationResult, RunTiming, WindowStats, run_closed_loop},
    limits::{AVAILABILITY_TIMEOUT, FILL_AND_VERIFY_CONNECTIONS, POLL_INTERVAL, RESPONSE_BYTES_MAX},
    load::LoadAccount,
    workload::ObjectContent,
};
use anyhow::Context as _;
use bulkhead_model::{
    api::cell::{ErasureCodingStats, NODE_STORAGE},
    text,
};
use futures::future::try_join_all;
use http::Method;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The longest wait for the objects to be erasure-coded.
pub(super) const CODING_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);
/// Coding has failed if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The error of a read that was rejected because of overload.
pub const SLOW_DOWN_ERROR: &str = "503 SlowDown";

/// Objects of equal size, stored in an account that is used for nothing else.
#[derive(Clone)]
pub struct LargeObjects {
    account: LoadAccount,
    count: u64,
    size: u64,
    /// The number of the next object to read. All readers share this counter and cycle through the objects together, so
    /// that a cache of recent reads does not inflate the rate.
    next_object_number: Arc<AtomicU64>,
}

impl LargeObjects {
    pub async fn write(tested_cell: &CellUnderTest, count: u64, size: u64) -> anyhow::Result<Self> {
        let objects = Self {
            account: tested_cell.create_account("large").await?.to_load_account(),
            count,
            size,
            next_object_number: Arc::default(),
        };

        let writes = objects.for_each_object(&tested_cell.nodes, async |session, key| {
            session.ensure_object(&objects.account.bucket, key, 1, objects.content(key)).await.require_ok(key)
        });
        writes.await?;
        Ok(objects)
    }

    pub fn total_bytes(&self) -> u64 {
        self.count * self.size
    }

    /// Changes the storage class, so that the objects are erasure-coded immediately, and waits for their shards.
    ///
    /// `coded_bytes_before` is the result of [`CellUnderTest::erasure_coded_bytes`] before the objects were written.
    pub async fn erasure_code(&self, tested_cell: &CellUnderTest, coded_bytes_before: u64) -> anyhow::Result<()> {
        let class_changes = self.for_each_object(&tested_cell.nodes, async |session, key| {
            clock::retry(AVAILABILITY_TIMEOUT, async || self.change_storage_class(session, key).await).await
        });
        class_changes.await?;

        let started_at = clock::now();
        let mut max_coded_bytes = 0;
        let mut progressed_at = started_at;
        loop {
            let coded_bytes = tested_cell.erasure_coded_bytes().await?.saturating_sub(coded_bytes_before);
            let now = clock::now();
            // The coded total may include other objects, so also require that no object is still overdue for coding.
            if coded_bytes >= self.total_bytes() && tested_cell.erasure_coding_stats().await?.overdue_seconds == 0 {
                return Ok(());
            }

            if coded_bytes > max_coded_bytes {
                max_coded_bytes = coded_bytes;
                progressed_at = now;
            }

            anyhow::ensure!(
                now - progressed_at < STALL_TIMEOUT && now - started_at < CODING_TIMEOUT,
                "coding did not finish: {} of {} were coded after {} s; check the nodes' logs",
                text::format_bytes(coded_bytes),
                text::format_bytes(self.total_bytes()),
                (now - started_at).as_secs()
            );

            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn change_storage_class(&self, session: &mut Session, key: &str) -> anyhow::Result<()> {
        let request = RawRequest::new(Method::PUT, &self.account.bucket, key)
            .with_header("x-amz-copy-source", format!("{}/{key}", self.account.bucket))
            .with_header("x-amz-metadata-directive", "REPLACE")
            .with_header("x-amz-storage-class", "STANDARD_IA");

        let body = session.send(request).await.require_ok(key)?.read_body(RESPONSE_BYTES_MAX).await.require_ok(key)?;
        // CopyObject can fail after it has sent status 200, so check the body too.
        let body = String::from_utf8_lossy(&body);
        anyhow::ensure!(body.contains("<CopyObjectResult"), "could not change the storage class of {key}: {body}");
        Ok(())
    }

    /// Reads and verifies objects through `nodes` as fast as possible, with `client_count` concurrent clients, and
    /// measures them for `window`.
    pub async fn read_at_full_speed(&self, nodes: &[Node], client_count: usize, window: Duration) -> WindowStats {
        let reader = |node: &Node| Reader { objects: self.clone(), session: self.new_session(node) };
        let readers = nodes.iter().cycle().take(client_count).map(reader).collect();
        run_closed_loop(readers, RunTiming::with_ramp_up(window), || ()).await
    }

    /// Reads every object through `nodes`, and verifies its content.
    pub async fn verify(&self, nodes: &[Node]) -> anyhow::Result<()> {
        self.for_each_object(nodes, async |session, key| self.verify_one(session, key).await).await
    }

    /// Waits until each of `nodes` serves reads, for example after an election.
    pub async fn wait_until_readable(&self, nodes: &[Node]) -> anyhow::Result<()> {
        for node in nodes {
            self.verify_one(&mut self.new_session(node), &object_key(0)).await?;
        }
        Ok(())
    }

    /// Reads one object and verifies its content. Retries after an error, but not after wrong bytes.
    async fn verify_one(&self, session: &mut Session, key: &str) -> anyhow::Result<()> {
        let read = clock::retry(AVAILABILITY_TIMEOUT, async || {
            session.get_verified(&self.account.bucket, key, self.content(key)).await.require_ok(key)
        });
        read.await?.map(drop).map_err(|mismatch| anyhow::anyhow!("{key} has wrong bytes: {mismatch}"))
    }

    async fn for_each_object(
        &self,
        nodes: &[Node],
        action: impl AsyncFn(&mut Session, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let action = &action;
        let workers =
            (0..u64::from(FILL_AND_VERIFY_CONNECTIONS)).zip(nodes.iter().cycle()).map(|(first, node)| async move {
                let mut session = self.new_session(node);
                for number in (first..self.count).step_by(FILL_AND_VERIFY_CONNECTIONS as usize) {
                    action(&mut session, &object_key(number)).await?;
                }
                anyhow::Ok(())
            });

        try_join_all(workers).await.map(drop)
    }

    fn new_session(&self, node: &Node) -> Session {
        self.account.with_address(node.s3_address).session()
    }

    fn content(&self, key: &str) -> ObjectContent {
        ObjectContent::new(key, 1, self.size)
    }
}

fn object_key(number: u64) -> String {
    format!("large/{number}")
}

struct Reader {
    objects: LargeObjects,
    session: Session,
}

impl LoadWorker for Reader {
    async fn run_operation(&mut self) -> OperationResult {
        let objects = &self.objects;
        let key = object_key(objects.next_object_number.fetch_add(1, Ordering::Relaxed) % objects.count);
        let result = OperationResult::from(
            self.session.get_verified(&objects.account.bucket, &key, objects.content(&key)).await,
        );
        if result.error.as_deref() == Some(SLOW_DOWN_ERROR) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        result
    }
}

impl CellUnderTest {
    /// Returns the progress of erasure coding in the whole cell.
    pub async fn erasure_coding_stats(&self) -> anyhow::Result<ErasureCodingStats> {
        self.leader()
            .await?
            .admin_client
            .get(NODE_STORAGE)
            .await?
            .erasure_coding
            .context("the cell does not report erasure coding")
    }

    /// Returns the bytes of object data that have been erasure-coded, whether or not their replicated copies still
    /// exist.
    pub async fn erasure_coded_bytes(&self) -> anyhow::Result<u64> {
        self.erasure_coding_stats().await.map(|coding| coding.copies_and_shards_bytes + coding.shards_only_bytes)
    }

    /// Splits the nodes into two groups: those of one AZ that does not contain the leader, and all others.
    pub async fn split_off_one_non_leader_az(&self) -> anyhow::Result<(Vec<Node>, Vec<Node>)> {
        let leader = self.leader().await?;
        let non_leader_az_node = self.nodes.iter().find(|node| node.az != leader.az).context("a cell has three AZs")?;
        Ok(self.nodes.iter().cloned().partition(|node| node.az == non_leader_az_node.az))
    }
}
