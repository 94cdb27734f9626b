//! The cell under test: its nodes, the accounts that load it, and the mark that permits fault injection.
//!
//! Load goes directly to the nodes, so that a cell can be tested before routers know it. The test accounts have reserved ids that the control
//! plane never assigns. Afterwards the cell is clean: it has no accounts, buckets, faults or mark.

use super::key::dice;
use crate::{
    admin::{Admin, CallError},
    client::{Credentials, ListQuery, Outcome, PayloadHash, Session, Target, first_bucket},
    clock,
    fleet::{Cluster, Role},
    limits::{ACCOUNTS_TRIED, POLL, RESTART_TIMEOUT, VERIFY_TIMEOUT},
    load::Account,
    tls::{Tls, TlsFiles},
};
use anyhow::Context as _;
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, Az, Blueprint, CellId, Epoch, Limits, NodeId,
    api::{
        cell::{NodeStatus, NodeStorage, PutAccount, PutKey, PutLimits},
        faults::{Ballast, Fault, Left, Mark, Purpose},
    },
};
use parking_lot::Mutex;
use rand::RngExt as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

/// How much longer than the run the mark is valid. It expires by itself if this program cannot remove it.
const MARK_SLACK_SECONDS: u64 = 600;
/// The region in signatures.
const REGION: &str = "us-east-1";

/// A node of the cell.
#[derive(Debug, Clone)]
pub struct Node {
    pub id: NodeId,
    pub az: Az,
    pub s3: SocketAddr,
    pub admin: Admin,
    /// The name for `bulkhead node start`. `None` on another machine, which restarts the node by itself.
    pub name: Option<String>,
}

/// The cell under test.
#[derive(Debug)]
pub struct CellUnderTest {
    pub cell: CellId,
    pub blueprint: Blueprint,
    pub build: String,
    pub nodes: Vec<Node>,
    /// The client's certificate, if the nodes use mutual TLS.
    tls: Option<Tls>,
    /// The local fleet that the cell belongs to, if it is on this machine.
    cluster: Option<Cluster>,
    /// The accounts that the run has created.
    made: Mutex<Vec<Made>>,
    /// Every account that was tried. The cell takes a second one with the same id for a repetition, and both would write to one bucket.
    tried: Mutex<BTreeSet<AccountId>>,
    /// Chunks that each node held or had freed when the run began. Garbage of an earlier run may be freed during this one.
    held: Mutex<BTreeMap<NodeId, u64>>,
}

/// An account that the run has created.
#[derive(Debug, Clone)]
pub struct Made {
    pub id: AccountId,
    key: AccessKeyId,
    pub target: Arc<Target>,
    pub bucket: String,
}

impl Made {
    /// The account in the form that the load engine needs.
    pub fn account(&self) -> Account {
        Account { target: self.target.clone(), bucket: self.bucket.clone() }
    }
}

/// How to reach a cell that is not in a local fleet.
#[derive(Debug, Clone)]
pub struct Elsewhere {
    pub cell: CellId,
    /// S3 and admin address of each node.
    pub nodes: Vec<(SocketAddr, SocketAddr)>,
    pub admin_token_file: PathBuf,
    /// For nodes that use mutual TLS.
    pub tls: Option<TlsFiles>,
    pub blueprint: PathBuf,
}

impl CellUnderTest {
    /// Connects to a cell of a local fleet.
    ///
    /// # Errors
    /// When the cell's processes or files cannot be found, or a node does not answer.
    pub async fn local(cluster: &Cluster, cell: &CellId) -> anyhow::Result<Self> {
        let rows = cluster.of(Role::Cell, Some(cell)).await?;
        let first = rows.first().with_context(|| format!("there is no cell {cell} in {}", cluster.data().display()))?;
        let config = first.config()?;
        let token = std::fs::read_to_string(path(&config, "admin_token_file")?)?;
        let blueprint = Blueprint::parse(&std::fs::read_to_string(path(&config, "blueprint")?)?)?;
        let places =
            rows.iter().map(|row| anyhow::Ok((row.address("s3")?, row.address("admin")?, Some(row.name.clone()))));
        let places = places.collect::<anyhow::Result<Vec<_>>>()?;
        Self::of(cell, blueprint, places, (&token, first.tls()?), Some(cluster.clone())).await
    }

    /// Connects to a cell by the addresses of its nodes.
    ///
    /// # Errors
    /// When a file cannot be read, or a node does not answer.
    pub async fn elsewhere(at: &Elsewhere) -> anyhow::Result<Self> {
        let read =
            |file: &PathBuf| std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()));
        let token = read(&at.admin_token_file)?;
        let blueprint = Blueprint::parse(&read(&at.blueprint)?)?;
        let tls = at.tls.as_ref().map(Tls::open).transpose()?;
        let places = at.nodes.iter().map(|(s3, admin)| (*s3, *admin, None)).collect();
        Self::of(&at.cell, blueprint, places, (&token, tls), None).await
    }

    async fn of(
        cell: &CellId,
        blueprint: Blueprint,
        places: Vec<(SocketAddr, SocketAddr, Option<String>)>,
        (token, tls): (&str, Option<Tls>),
        cluster: Option<Cluster>,
    ) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        let mut build = None;
        for (s3, admin, name) in places {
            let admin = Admin::new(admin, bulkhead_model::text::without_bom(token), tls.clone());
            let status = admin.status().await?;
            anyhow::ensure!(status.cell == *cell, "{} is a node of cell {}, not of {cell}", admin.address, status.cell);
            let hash = &status.blueprint_hash;
            let declared = blueprint.hash();
            anyhow::ensure!(
                *hash == declared,
                "node {} was stamped from blueprint {hash}, not from {declared}",
                status.node
            );
            let build = build.get_or_insert_with(|| status.build.clone());
            anyhow::ensure!(*build == status.build, "nodes run different builds, {build} and {}", status.build);
            nodes.push(Node { id: status.node, az: status.az, s3, admin, name });
        }
        let expected = blueprint.nodes() as usize;
        anyhow::ensure!(nodes.len() == expected, "{} nodes are given, but the blueprint has {expected}", nodes.len());
        let build = build.context("a cell has nodes")?;
        Ok(Self {
            cell: cell.clone(),
            blueprint,
            build,
            nodes,
            tls,
            cluster,
            made: Mutex::default(),
            tried: Mutex::default(),
            held: Mutex::default(),
        })
    }

    /// Whether the cell runs on this machine.
    pub fn is_local(&self) -> bool {
        self.cluster.is_some()
    }

    /// Marks every node for certification, for `lasts` and some slack, and removes what an earlier run that was killed has left.
    ///
    /// # Errors
    /// When a node refuses the mark, as it does if the cell has a tenant's bucket.
    pub async fn mark(&self, lasts: Duration) -> anyhow::Result<()> {
        let mark = Mark { purpose: Purpose::Certify, seconds: lasts.as_secs() + MARK_SLACK_SECONDS };
        for node in &self.nodes {
            let marked = node.admin.mark(&mark).await;
            marked.with_context(|| format!("node {} must not be certified", node.id))?;
        }
        self.clear().await?;
        let held = self.storage().await?.iter().map(|node| (node.node, node.chunks + node.freed_chunks)).collect();
        *self.held.lock() = held;
        Ok(())
    }

    /// Chunks that a node has received since the run began.
    pub fn grown(&self, node: &NodeStorage) -> u64 {
        (node.chunks + node.freed_chunks).saturating_sub(self.held.lock().get(&node.node).copied().unwrap_or(0))
    }

    /// Removes the faults, ballast and accounts that an earlier run has left.
    async fn clear(&self) -> anyhow::Result<()> {
        self.mend().await;
        self.any(async |admin| admin.ballast(Ballast::default()).await).await?;
        let left = self.any(async |admin| admin.left().await).await?;
        if left.is_empty() {
            return Ok(());
        }
        for Left { account, bucket } in left {
            let made = self.key_of(account, bucket).await?;
            self.made.lock().push(made);
        }
        self.remove_made().await?;
        // Waits for copies that were still being made when the earlier run was killed: they must not count against the cell.
        let is_whole = clock::wait_until(VERIFY_TIMEOUT, async || {
            let statuses = self.statuses().await;
            statuses.len() == self.nodes.len() && statuses.iter().all(|(_, status)| status.missing_copies == Some(0))
        });
        anyhow::ensure!(
            is_whole.await,
            "copies are still missing {VERIFY_TIMEOUT:?} after the leftovers of an earlier run were removed"
        );
        Ok(())
    }

    /// Creates an account with a bucket.
    ///
    /// # Errors
    /// When the cell refuses the account or the bucket.
    pub async fn account(&self, name: &str) -> anyhow::Result<Made> {
        let id = self.put_account(name).await?;
        let made = self.key_of(id, format!("certify-{name}-{}", id.value() - AccountId::RESERVED)).await?;
        self.made.lock().push(made.clone());
        first_bucket(&made.target, &made.bucket).await?;
        Ok(made)
    }

    /// Creates a key for an account, and removes its limits: the test measures the cell, not the limits of an account.
    async fn key_of(&self, id: AccountId, bucket: String) -> anyhow::Result<Made> {
        let credentials = Credentials {
            access_key_id: random_key(),
            secret_access_key: hex::encode(dice().random::<[u8; 20]>()),
            region: REGION.into(),
        };
        let key: AccessKeyId = credentials.access_key_id.parse().context("twenty characters")?;
        self.limit(id, Limits::none().into()).await?;
        let secret = PutKey { secret_access_key: credentials.secret_access_key.clone() };
        self.any(async |admin| admin.put_key(id, &key, &secret).await).await.context("giving an account its key")?;
        let addresses: Vec<SocketAddr> = self.nodes.iter().map(|node| node.s3).collect();
        let target = Arc::new(Target::of_nodes(&addresses, credentials)?.over(self.tls.clone()));
        Ok(Made { id, key, target, bucket })
    }

    async fn put_account(&self, name: &str) -> anyhow::Result<AccountId> {
        let mut last = None;
        for _ in 0..ACCOUNTS_TRIED {
            let id = AccountId::new(dice().random_range(AccountId::RESERVED..AccountId::PROBE.value()))?;
            if !self.tried.lock().insert(id) {
                continue;
            }
            let put = PutAccount {
                display_name: format!("certify {name}"),
                email: format!("certify-{id}@invalid"),
                epoch: Epoch(1),
            };
            match self.any(async |admin| admin.put_account(id, &put).await).await {
                Ok(()) => return Ok(id),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no account was tried")?.context("making an account"))
    }

    /// Sets the limits of an account.
    ///
    /// # Errors
    /// When the cell refuses them.
    pub async fn limit(&self, account: AccountId, limits: AccountLimits) -> anyhow::Result<()> {
        let put = PutLimits { limits, version: clock::stamp() };
        self.any(async |admin| admin.put_limits(account, &put).await).await
    }

    /// Repeats a call on one node after the other until one succeeds, for at most [`VERIFY_TIMEOUT`].
    ///
    /// # Errors
    /// The last error, or at once one that repeating cannot change.
    pub async fn any<T>(&self, call: impl AsyncFn(&Admin) -> Result<T, CallError>) -> anyhow::Result<T> {
        let deadline = clock::now() + VERIFY_TIMEOUT;
        loop {
            let mut last = None;
            for node in &self.nodes {
                match call(&node.admin).await {
                    Ok(value) => return Ok(value),
                    Err(CallError::Refused(error)) if error.code == "conflict" || error.code == "invalid" => {
                        return Err(CallError::Refused(error).into());
                    }
                    Err(error) => last = Some(error),
                }
            }
            if clock::now() >= deadline {
                return Err(last.context("the cell has no node")?.into());
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// The status of every node that answers.
    pub async fn statuses(&self) -> Vec<(Node, NodeStatus)> {
        let mut found = Vec::new();
        for node in &self.nodes {
            if let Ok(status) = node.admin.status().await {
                found.push((node.clone(), status));
            }
        }
        found
    }

    /// The state of the chunks on every node.
    ///
    /// # Errors
    /// When a node does not answer.
    pub async fn storage(&self) -> anyhow::Result<Vec<NodeStorage>> {
        let mut found = Vec::new();
        for node in &self.nodes {
            found.push(node.admin.storage().await?);
        }
        Ok(found)
    }

    /// The leader of the cell.
    ///
    /// # Errors
    /// When there is none within [`VERIFY_TIMEOUT`].
    pub async fn leader(&self) -> anyhow::Result<Node> {
        let found = clock::retry(VERIFY_TIMEOUT, async || {
            self.statuses().await.into_iter().find(|(node, status)| status.leader == Some(node.id)).ok_or(())
        });
        found.await.ok().map(|(node, _)| node).with_context(|| format!("cell {} has no leader", self.cell))
    }

    /// Injects a fault into a marked node.
    ///
    /// The node itself checks its mark. A local process is killed from outside instead, so that the control plane does not restart it at once;
    /// then the mark is checked here.
    ///
    /// # Errors
    /// When the node is not marked, or does not answer.
    pub async fn fault(&self, node: &Node, fault: &Fault) -> anyhow::Result<()> {
        let what = || format!("node {}: {fault:?}", node.id);
        match (&self.cluster, &node.name, fault) {
            (Some(cluster), Some(name), Fault::Kill) => {
                let marked = node.admin.fault_status().await.with_context(what)?;
                anyhow::ensure!(marked.purpose.is_some(), "node {} is not marked: refusing to kill it", node.id);
                cluster.kill(&[name]).await.with_context(what)
            }
            _ => node.admin.fault(fault).await.with_context(what),
        }
    }

    /// Starts a killed node if it is local, and waits until it is ready.
    ///
    /// # Errors
    /// When the node is not ready within [`RESTART_TIMEOUT`].
    pub async fn revive(&self, node: &Node) -> anyhow::Result<()> {
        if let (Some(cluster), Some(name)) = (&self.cluster, &node.name) {
            cluster.start(name).await?;
        }
        node.admin.ready(RESTART_TIMEOUT).await
    }

    /// Starts a killed node if it is local, and waits until it has a leader and has applied what the others had applied before.
    ///
    /// # Errors
    /// When the node has not caught up within [`RESTART_TIMEOUT`].
    pub async fn rejoin(&self, node: &Node) -> anyhow::Result<()> {
        let others = self.statuses().await;
        let wanted = others.iter().filter(|(other, _)| other.id != node.id).map(|(_, status)| status.applied).max();
        if let (Some(cluster), Some(name)) = (&self.cluster, &node.name) {
            cluster.start(name).await?;
        }
        let joined = clock::wait_until(RESTART_TIMEOUT, async || {
            let status = node.admin.status().await;
            status.is_ok_and(|status| status.leader.is_some() && Some(status.applied) >= wanted)
        });
        anyhow::ensure!(joined.await, "node {} has not caught up after {RESTART_TIMEOUT:?}", node.id);
        Ok(())
    }

    /// Removes the faults, accounts, objects and marks of the run.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub async fn clean(&self) -> anyhow::Result<()> {
        self.mend().await;
        self.remove_made().await?;
        for node in &self.nodes {
            node.admin.unmark().await.with_context(|| format!("ending the mark of node {}", node.id))?;
        }
        let usage = self.any(async |admin| admin.status().await).await?.usage;
        anyhow::ensure!(usage.objects == 0 && usage.buckets == 0, "the cell is not empty after the run: {usage:?}");
        Ok(())
    }

    /// Ends every fault.
    async fn mend(&self) {
        for node in &self.nodes {
            // A node that does not run has no fault, and its mark expires.
            let _mended = self.fault(node, &Fault::Mend).await;
        }
    }

    /// Removes the accounts of the run with their buckets and objects.
    async fn remove_made(&self) -> anyhow::Result<()> {
        let made: Vec<Made> = self.made.lock().clone();
        for made in &made {
            remove(made).await.with_context(|| format!("removing bucket {}", made.bucket))?;
            self.any(async |admin| admin.delete_key(made.id, &made.key).await).await?;
            self.any(async |admin| admin.delete_account(made.id).await).await?;
        }
        self.made.lock().clear();
        Ok(())
    }
}

/// Deletes a bucket and its objects.
async fn remove(made: &Made) -> anyhow::Result<()> {
    let mut session = Session::new(made.target.clone(), PayloadHash::Unsigned);
    let mut deadline = clock::now() + VERIFY_TIMEOUT;
    loop {
        let query = ListQuery { bucket: &made.bucket, ..ListQuery::default() };
        let page = match session.list_page(&query, None).await {
            Outcome::Refused(refusal) if refusal.code == "NoSuchBucket" => return Ok(()),
            listed => listed.required("listing what is left")?,
        };
        if page.objects.is_empty() {
            return session.delete_bucket(&made.bucket).await.required("deleting the bucket");
        }
        let keys: Vec<String> = page.objects.into_iter().map(|found| found.key).collect();
        match session.delete_all(&made.bucket, &keys).await.required("deleting") {
            Ok(0) => deadline = clock::now() + VERIFY_TIMEOUT,
            Ok(left) if clock::now() >= deadline => anyhow::bail!("{left} objects cannot be deleted"),
            Err(error) if clock::now() >= deadline => return Err(error),
            Ok(_) | Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

fn random_key() -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let mut dice = dice();
    let tail = (0..16).map(|_| char::from(LETTERS[dice.random_range(0..LETTERS.len())]));
    format!("AKIA{}", tail.collect::<String>())
}

fn path(config: &toml::Table, name: &str) -> anyhow::Result<PathBuf> {
    let value = config.get(name).and_then(toml::Value::as_str);
    value.map(PathBuf::from).with_context(|| format!("the node's configuration has no {name}"))
}
