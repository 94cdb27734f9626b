//! A set of large objects that can be erasure-coded on demand and read at full speed.

use super::subject::{CellUnderTest, Node};
use crate::{
    client::{Call, PayloadHash, Session},
    clock,
    driver::{Done, Pace, Sample, Worker, closed_loop},
    limits::{ANSWER_BYTES_MAX, FILL_CONNECTIONS, POLL, VERIFY_TIMEOUT},
    load::Account,
    workload::Content,
};
use anyhow::Context as _;
use bulkhead_model::{api::cell::CodingFigures, text};
use futures::future::try_join_all;
use http::Method;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

/// The longest wait for the objects to be coded.
pub(super) const CODING_TIMEOUT: Duration = Duration::from_secs(2 * 60 * 60);
/// Coding has failed if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The error of a read that was refused because of overload.
pub const SLOW_DOWN: &str = "503 SlowDown";

/// Objects of equal size in an account of their own.
#[derive(Clone)]
pub struct LargeObjects {
    account: Account,
    count: u64,
    size: u64,
    /// All readers take the objects in one rotation, so that a cache of recent reads does not raise the rate.
    next: Arc<AtomicU64>,
}

impl LargeObjects {
    pub async fn write(subject: &CellUnderTest, count: u64, size: u64) -> anyhow::Result<Self> {
        let objects = Self { account: subject.account("large").await?.account(), count, size, next: Arc::default() };
        let writing = objects.for_each(&subject.nodes, async |session, key| {
            session.prepare(&objects.account.bucket, key, 1, objects.content(key)).await.required(key)
        });
        writing.await?;
        Ok(objects)
    }

    pub fn bytes(&self) -> u64 {
        self.count * self.size
    }

    /// Changes the storage class, so that the objects are coded at once, and waits for their shards.
    ///
    /// `before` is the result of [`CellUnderTest::bytes_with_shards`] before the objects were written.
    pub async fn code(&self, subject: &CellUnderTest, before: u64) -> anyhow::Result<()> {
        let changing = self.for_each(&subject.nodes, async |session, key| {
            clock::retry(VERIFY_TIMEOUT, async || self.change_class(session, key).await).await
        });
        changing.await?;
        let began = clock::now();
        let mut progress = 0;
        let mut progressed_at = began;
        loop {
            let coded = subject.bytes_with_shards().await?.saturating_sub(before);
            let now = clock::now();
            // The total may include other objects, so none may be overdue either.
            if coded >= self.bytes() && subject.coding().await?.overdue_seconds == 0 {
                return Ok(());
            }
            if coded > progress {
                progress = coded;
                progressed_at = now;
            }
            anyhow::ensure!(
                now - progressed_at < STALL_TIMEOUT && now - began < CODING_TIMEOUT,
                "coding did not finish: {} of {} were coded after {} s; check the nodes' logs",
                text::bytes(coded),
                text::bytes(self.bytes()),
                (now - began).as_secs()
            );
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn change_class(&self, session: &mut Session, key: &str) -> anyhow::Result<()> {
        let call = Call::new(Method::PUT, &self.account.bucket, key)
            .header("x-amz-copy-source", format!("{}/{key}", self.account.bucket))
            .header("x-amz-metadata-directive", "REPLACE")
            .header("x-amz-storage-class", "STANDARD_IA");
        let body = session.call(call).await.required(key)?.read(ANSWER_BYTES_MAX).await.required(key)?;
        // A copy can fail after its status has been sent.
        let body = String::from_utf8_lossy(&body);
        anyhow::ensure!(body.contains("<CopyObjectResult"), "could not change the storage class of {key}: {body}");
        Ok(())
    }

    /// Reads and compares objects through `nodes` as fast as `clients` can.
    pub async fn saturate(&self, nodes: &[Node], clients: usize, window: Duration) -> Sample {
        let reader = |node: &Node| Reader { objects: self.clone(), session: self.session(node) };
        let readers = nodes.iter().cycle().take(clients).map(reader).collect();
        closed_loop(readers, Pace { ramp_up: window / 4, window }, || ()).await
    }

    /// Reads and compares every object through `nodes`.
    pub async fn verify(&self, nodes: &[Node]) -> anyhow::Result<()> {
        self.for_each(nodes, async |session, key| self.verify_one(session, key).await).await
    }

    /// Waits until each of `nodes` serves reads, for example after an election.
    pub async fn wait_until_served(&self, nodes: &[Node]) -> anyhow::Result<()> {
        for node in nodes {
            self.verify_one(&mut self.session(node), &key(0)).await?;
        }
        Ok(())
    }

    /// Retries after an error, but not after wrong bytes.
    async fn verify_one(&self, session: &mut Session, key: &str) -> anyhow::Result<()> {
        let read = clock::retry(VERIFY_TIMEOUT, async || {
            session.get_verified(&self.account.bucket, key, self.content(key)).await.required(key)
        });
        read.await?.map(drop).map_err(|mismatch| anyhow::anyhow!("{key} has wrong bytes: {mismatch}"))
    }

    async fn for_each(
        &self,
        nodes: &[Node],
        action: impl AsyncFn(&mut Session, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let action = &action;
        let parts = (0..u64::from(FILL_CONNECTIONS)).zip(nodes.iter().cycle()).map(|(first, node)| async move {
            let mut session = self.session(node);
            for number in (first..self.count).step_by(FILL_CONNECTIONS as usize) {
                action(&mut session, &key(number)).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(parts).await.map(drop)
    }

    fn session(&self, node: &Node) -> Session {
        Session::new(Arc::new(self.account.target.at(node.s3)), PayloadHash::Unsigned)
    }

    fn content(&self, key: &str) -> Content {
        Content::of(key, 1, self.size)
    }
}

fn key(number: u64) -> String {
    format!("large/{number}")
}

struct Reader {
    objects: LargeObjects,
    session: Session,
}

impl Worker for Reader {
    async fn step(&mut self) -> Done {
        let objects = &self.objects;
        let key = key(objects.next.fetch_add(1, Ordering::Relaxed) % objects.count);
        let done = Done::from(self.session.get_verified(&objects.account.bucket, &key, objects.content(&key)).await);
        if done.error.as_deref() == Some(SLOW_DOWN) {
            tokio::time::sleep(POLL).await;
        }
        done
    }
}

impl CellUnderTest {
    /// The progress of coding in the whole cell.
    pub async fn coding(&self) -> anyhow::Result<CodingFigures> {
        self.leader().await?.admin.storage().await?.coding.context("the cell does not report erasure coding")
    }

    /// The stored bytes that are read from shards, whether or not their copies still exist.
    pub async fn bytes_with_shards(&self) -> anyhow::Result<u64> {
        self.coding().await.map(|coding| coding.coded_bytes + coding.shards_only_bytes)
    }

    /// The nodes of an AZ that does not have the leader, and all other nodes.
    pub async fn split_off_az(&self) -> anyhow::Result<(Vec<Node>, Vec<Node>)> {
        let leader = self.leader().await?;
        let other = self.nodes.iter().find(|node| node.az != leader.az).context("a cell has three AZs")?;
        Ok(self.nodes.iter().cloned().partition(|node| node.az == other.az))
    }
}
