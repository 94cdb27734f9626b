//! The cell under test: its nodes, the accounts that load it, and the temporary permission to inject faults (a
//! [`FaultPermit`]).
//!
//! Load goes directly to the nodes, so that a cell can be tested before routers know it. The test accounts have
//! reserved ids that the control plane never assigns. Afterwards the cell is clean: it has no accounts, buckets, faults
//! or fault injection permission.

use super::signing_key::secure_rng;
use crate::{
    admin::{AdminClient, CallError},
    client::{Credentials, ListQuery, Outcome, PayloadSigning, S3Target, Session, create_first_bucket},
    clock,
    fleet::{LocalCluster, ProcessRole},
    limits::{ACCOUNT_CREATION_ATTEMPTS_MAX, AVAILABILITY_TIMEOUT, POLL_INTERVAL, RESTART_TIMEOUT},
    load::LoadAccount,
    tls::{TlsClient, TlsFiles},
};
use anyhow::Context as _;
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, Az, Blueprint, CellId, EffectiveLimits, NodeId,
    api::{
        cell::{
            ALLOW_FAULTS, AccountDocument, AccountVersions, DELETE_ACCOUNT, DELETE_KEY, DISALLOW_FAULTS, FAULT_STATUS,
            LEFTOVER_BUCKETS, NODE_STORAGE, NodeStatus, NodeStorage, PUT_ACCOUNT, PUT_KEY, PlaintextSecretKey,
            SET_SIMULATED_USAGE,
        },
        control_plane::AccountState,
        faults::{Fault, FaultPermit, FaultPermitPurpose, LeftoverBucket, SimulatedUsage},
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

/// The time by which the fault injection permit outlasts the certification run. The permit expires by itself if this
/// program cannot revoke it.
const FAULT_PERMIT_SLACK_SECONDS: u64 = 600;
/// The AWS region with which S3 requests are signed.
const REGION: &str = "us-east-1";

/// A node of the cell.
#[derive(Debug, Clone)]
pub struct Node {
    pub id: NodeId,
    pub az: Az,
    pub s3_address: SocketAddr,
    pub admin_client: AdminClient,
    /// The process name for `bulkhead node start`. It is `None` for a node on another machine, because such a node is
    /// restarted automatically.
    pub process_name: Option<String>,
}

/// The cell under test.
#[derive(Debug)]
pub struct CellUnderTest {
    pub cell: CellId,
    pub blueprint: Blueprint,
    pub build: String,
    pub nodes: Vec<Node>,
    /// The TLS client configuration, if the nodes use mutual TLS.
    tls: Option<TlsClient>,
    /// Controls the processes of the cell's fleet, if they run on this machine.
    local_cluster: Option<LocalCluster>,
    /// The accounts that the run has created.
    created_accounts: Mutex<Vec<TestAccount>>,
    /// Every account id that the run has tried to create. Ids are never reused: the cell would treat a second creation
    /// with the same id as a retry, and two test accounts would then share one bucket.
    attempted_ids: Mutex<BTreeSet<AccountId>>,
    /// The number of chunks that each node held or had freed when the run started. Freed chunks are included, because
    /// garbage from an earlier run may be freed during this one.
    baseline_chunks: Mutex<BTreeMap<NodeId, u64>>,
}

/// An account that the run has created.
#[derive(Debug, Clone)]
pub struct TestAccount {
    pub id: AccountId,
    access_key_id: AccessKeyId,
    pub target: Arc<S3Target>,
    pub bucket: String,
}

impl TestAccount {
    /// The account in the form that the load engine needs.
    pub fn to_load_account(&self) -> LoadAccount {
        LoadAccount { target: self.target.clone(), bucket: self.bucket.clone() }
    }
}

/// How to reach a cell that is not in a local fleet.
#[derive(Debug, Clone)]
pub struct RemoteCell {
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
    /// Fails if the cell's processes or files cannot be found, or a node does not respond.
    pub async fn connect_local(local_cluster: &LocalCluster, cell: &CellId) -> anyhow::Result<Self> {
        let processes = local_cluster.processes_with_role(ProcessRole::Cell, Some(cell)).await?;
        let first_node = processes
            .first()
            .with_context(|| format!("there is no cell {cell} in {}", local_cluster.data_dir().display()))?;
        let config = first_node.config()?;
        let token = std::fs::read_to_string(config_path(&config, "admin_token_file")?)?;
        let blueprint = Blueprint::parse(&std::fs::read_to_string(config_path(&config, "blueprint")?)?)?;
        let addresses = processes
            .iter()
            .map(|process| anyhow::Ok((process.address("s3")?, process.address("admin")?, Some(process.name.clone()))));
        let addresses = addresses.collect::<anyhow::Result<Vec<_>>>()?;
        Self::connect(cell, blueprint, addresses, (&token, first_node.tls_client()?), Some(local_cluster.clone())).await
    }

    /// Connects to a cell by the addresses of its nodes.
    ///
    /// # Errors
    /// Fails if a file cannot be read, or a node does not respond.
    pub async fn connect_remote(remote_cell: &RemoteCell) -> anyhow::Result<Self> {
        let read =
            |file: &PathBuf| std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()));
        let token = read(&remote_cell.admin_token_file)?;
        let blueprint = Blueprint::parse(&read(&remote_cell.blueprint)?)?;
        let tls = remote_cell.tls.as_ref().map(TlsClient::load).transpose()?;
        let addresses = remote_cell.nodes.iter().map(|(s3, admin)| (*s3, *admin, None)).collect();
        Self::connect(&remote_cell.cell, blueprint, addresses, (&token, tls), None).await
    }

    async fn connect(
        cell: &CellId,
        blueprint: Blueprint,
        addresses: Vec<(SocketAddr, SocketAddr, Option<String>)>,
        (token, tls): (&str, Option<TlsClient>),
        local_cluster: Option<LocalCluster>,
    ) -> anyhow::Result<Self> {
        let mut nodes = Vec::new();
        let mut build = None;
        for (s3, admin, process_name) in addresses {
            let admin = AdminClient::new(admin, bulkhead_model::text::without_bom(token), tls.clone());
            let status = admin.status().await?;
            anyhow::ensure!(status.cell == *cell, "{} is a node of cell {}, not of {cell}", admin.address, status.cell);

            let hash = &status.blueprint_hash;
            let expected_hash = blueprint.hash();
            anyhow::ensure!(
                *hash == expected_hash,
                "node {} was stamped from blueprint {hash}, not from {expected_hash}",
                status.node
            );

            let build = build.get_or_insert_with(|| status.build.clone());
            anyhow::ensure!(*build == status.build, "nodes run different builds, {build} and {}", status.build);
            nodes.push(Node { id: status.node, az: status.az, s3_address: s3, admin_client: admin, process_name });
        }

        let expected_node_count = blueprint.node_count() as usize;
        anyhow::ensure!(
            nodes.len() == expected_node_count,
            "{} nodes are given, but the blueprint has {expected_node_count}",
            nodes.len()
        );
        let build = build.context("a cell has nodes")?;
        Ok(Self {
            cell: cell.clone(),
            blueprint,
            build,
            nodes,
            tls,
            local_cluster,
            created_accounts: Mutex::default(),
            attempted_ids: Mutex::default(),
            baseline_chunks: Mutex::default(),
        })
    }

    /// Whether the cell runs on this machine.
    pub fn is_local(&self) -> bool {
        self.local_cluster.is_some()
    }

    /// Allows fault injection on every node for `duration` plus some slack, and removes the leftovers of an earlier run
    /// that was killed.
    ///
    /// # Errors
    /// Fails if a node rejects the permission, which it does if the cell holds a tenant's bucket.
    pub async fn allow_faults(&self, duration: Duration) -> anyhow::Result<()> {
        let permit = FaultPermit {
            purpose: FaultPermitPurpose::Certify,
            seconds: duration.as_secs() + FAULT_PERMIT_SLACK_SECONDS,
        };
        for node in &self.nodes {
            let result = node.admin_client.call(ALLOW_FAULTS, &permit).await;
            result.with_context(|| format!("node {} must not be certified", node.id))?;
        }

        self.remove_leftovers().await?;
        let baseline_chunks =
            self.storage_reports().await?.iter().map(|node| (node.node, node.chunks + node.freed_chunks)).collect();
        *self.baseline_chunks.lock() = baseline_chunks;
        Ok(())
    }

    /// Returns the number of chunks that a node has received since the run began.
    pub fn chunks_received(&self, storage: &NodeStorage) -> u64 {
        (storage.chunks + storage.freed_chunks)
            .saturating_sub(self.baseline_chunks.lock().get(&storage.node).copied().unwrap_or(0))
    }

    /// Removes the faults, simulated usage and accounts that an earlier run has left.
    async fn remove_leftovers(&self) -> anyhow::Result<()> {
        self.clear_faults().await;
        self.call_any_node(async |admin| admin.call(SET_SIMULATED_USAGE, &SimulatedUsage::default()).await).await?;
        let leftovers = self.call_any_node(async |admin| admin.get(LEFTOVER_BUCKETS).await).await?;
        if leftovers.is_empty() {
            return Ok(());
        }

        for LeftoverBucket { account, bucket } in leftovers {
            let test_account = self.set_up_test_account(account, bucket).await?;
            self.created_accounts.lock().push(test_account);
        }

        self.remove_test_accounts().await?;
        // Wait for copies that were still being made when the earlier run was killed, so that this run does not count
        // them as missing.
        let copies_restored = clock::wait_until(AVAILABILITY_TIMEOUT, async || {
            let statuses = self.statuses().await;
            statuses.len() == self.nodes.len() && statuses.iter().all(|(_, status)| status.missing_copies == Some(0))
        });

        anyhow::ensure!(
            copies_restored.await,
            "copies are still missing {AVAILABILITY_TIMEOUT:?} after the leftovers of an earlier run were removed"
        );
        Ok(())
    }

    /// Creates an account with a bucket.
    ///
    /// # Errors
    /// Fails if the cell rejects the account or the bucket.
    pub async fn create_account(&self, name: &str) -> anyhow::Result<TestAccount> {
        let id = self.create_account_with_random_id().await?;
        let test_account = self
            .set_up_test_account(id, format!("certify-{name}-{}", id.value() - AccountId::FIRST_RESERVED_FOR_TESTING))
            .await?;
        self.created_accounts.lock().push(test_account.clone());
        create_first_bucket(&test_account.target, &test_account.bucket).await?;
        Ok(test_account)
    }

    /// Creates an access key for an existing account, and removes its limits: the test measures the cell, not the
    /// limits of an account.
    async fn set_up_test_account(&self, id: AccountId, bucket: String) -> anyhow::Result<TestAccount> {
        let credentials = Credentials {
            access_key_id: random_access_key_id(),
            secret_access_key: hex::encode(secure_rng().random::<[u8; 20]>()),
            region: REGION.into(),
        };

        let access_key_id: AccessKeyId = credentials.access_key_id.parse().context("twenty characters")?;
        self.set_limits(id, EffectiveLimits::unlimited().into()).await?;
        let secret_key = PlaintextSecretKey { secret_access_key: credentials.secret_access_key.clone() };
        self.call_any_node(async |admin| admin.call(PUT_KEY.with_ids(&id, &access_key_id), &secret_key).await)
            .await
            .context("giving an account its key")?;

        let addresses: Vec<SocketAddr> = self.nodes.iter().map(|node| node.s3_address).collect();
        let target = Arc::new(S3Target::for_nodes(&addresses, credentials)?.with_tls(self.tls.clone()));
        Ok(TestAccount { id, access_key_id, target, bucket })
    }

    async fn create_account_with_random_id(&self) -> anyhow::Result<AccountId> {
        let mut last_error = None;
        for _ in 0..ACCOUNT_CREATION_ATTEMPTS_MAX {
            let id = AccountId::new(
                secure_rng().random_range(AccountId::FIRST_RESERVED_FOR_TESTING..AccountId::PROBE.value()),
            )?;
            if !self.attempted_ids.lock().insert(id) {
                continue;
            }

            let document = test_account_document(id);
            match self.call_any_node(async |admin| admin.call(PUT_ACCOUNT.with_ids(&id), &document).await).await {
                Ok(()) => return Ok(id),
                Err(error) => last_error = Some(error),
            }
        }

        Err(last_error.context("no account was tried")?.context("making an account"))
    }

    /// Sets the limits of an account.
    ///
    /// # Errors
    /// Fails if the cell rejects the limits.
    pub async fn set_limits(&self, account: AccountId, limits: AccountLimits) -> anyhow::Result<()> {
        let version = AccountVersions { limits: clock::unix_millis(), settings: 0 };
        let document =
            AccountDocument { version, state: AccountState::Active, limits, ..test_account_document(account) };
        self.call_any_node(async |admin| admin.call(PUT_ACCOUNT.with_ids(&account), &document).await).await
    }

    /// Retries a call on one node after another until it succeeds, for at most [`AVAILABILITY_TIMEOUT`].
    ///
    /// # Errors
    /// Returns the last error after the timeout. An error that a retry cannot fix is returned immediately.
    pub async fn call_any_node<T>(
        &self,
        call: impl AsyncFn(&AdminClient) -> Result<T, CallError>,
    ) -> anyhow::Result<T> {
        let deadline = clock::now() + AVAILABILITY_TIMEOUT;
        loop {
            let mut last_error = None;
            for node in &self.nodes {
                match call(&node.admin_client).await {
                    Ok(value) => return Ok(value),
                    Err(CallError::Rejected(error)) if error.code == "conflict" || error.code == "invalid" => {
                        return Err(CallError::Rejected(error).into());
                    }
                    Err(error) => last_error = Some(error),
                }
            }

            if clock::now() >= deadline {
                return Err(last_error.context("the cell has no node")?.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the status of every node that responds.
    pub async fn statuses(&self) -> Vec<(Node, NodeStatus)> {
        let mut statuses = Vec::new();
        for node in &self.nodes {
            if let Ok(status) = node.admin_client.status().await {
                statuses.push((node.clone(), status));
            }
        }
        statuses
    }

    /// Returns the state of the chunks on every node.
    ///
    /// # Errors
    /// Fails if a node does not respond.
    pub async fn storage_reports(&self) -> anyhow::Result<Vec<NodeStorage>> {
        let mut reports = Vec::new();
        for node in &self.nodes {
            reports.push(node.admin_client.get(NODE_STORAGE).await?);
        }
        Ok(reports)
    }

    /// Returns the leader of the cell.
    ///
    /// # Errors
    /// Fails if there is no leader within [`AVAILABILITY_TIMEOUT`].
    pub async fn leader(&self) -> anyhow::Result<Node> {
        let leader = clock::retry(AVAILABILITY_TIMEOUT, async || {
            self.statuses().await.into_iter().find(|(node, status)| status.leader == Some(node.id)).ok_or(())
        });
        leader.await.ok().map(|(node, _)| node).with_context(|| format!("cell {} has no leader", self.cell))
    }

    /// Injects a fault into a node that allows fault injection.
    ///
    /// Normally the node checks the permission itself. A local process is killed from outside instead, so that the
    /// control plane does not restart it immediately. In that case the permission is checked here.
    ///
    /// # Errors
    /// Fails if the node does not allow fault injection, or does not respond.
    pub async fn inject_fault(&self, node: &Node, fault: &Fault) -> anyhow::Result<()> {
        let context = || format!("node {}: {fault:?}", node.id);
        match (&self.local_cluster, &node.process_name, fault) {
            (Some(local_cluster), Some(name), Fault::Kill) => {
                let fault_status = node.admin_client.get(FAULT_STATUS).await.with_context(context)?;
                anyhow::ensure!(fault_status.purpose.is_some(), "node {} is not marked: refusing to kill it", node.id);
                local_cluster.kill(&[name]).await.with_context(context)
            }
            _ => node.admin_client.inject_fault(fault).await.with_context(context),
        }
    }

    /// Starts a killed node if it is local, and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the node is not ready within [`RESTART_TIMEOUT`].
    pub async fn restart(&self, node: &Node) -> anyhow::Result<()> {
        if let (Some(local_cluster), Some(name)) = (&self.local_cluster, &node.process_name) {
            local_cluster.start(name).await?;
        }
        node.admin_client.wait_until_ready(RESTART_TIMEOUT).await
    }

    /// Starts a killed node if it is local, and waits until it has a leader and has caught up with the log entries that
    /// the other nodes had applied.
    ///
    /// # Errors
    /// Fails if the node has not caught up within [`RESTART_TIMEOUT`].
    pub async fn restart_and_catch_up(&self, node: &Node) -> anyhow::Result<()> {
        let statuses = self.statuses().await;
        let applied_index_to_reach =
            statuses.iter().filter(|(other, _)| other.id != node.id).map(|(_, status)| status.applied_index).max();
        if let (Some(local_cluster), Some(name)) = (&self.local_cluster, &node.process_name) {
            local_cluster.start(name).await?;
        }

        let caught_up = clock::wait_until(RESTART_TIMEOUT, async || {
            let status = node.admin_client.status().await;
            status.is_ok_and(|status| status.leader.is_some() && Some(status.applied_index) >= applied_index_to_reach)
        });

        anyhow::ensure!(caught_up.await, "node {} has not caught up after {RESTART_TIMEOUT:?}", node.id);
        Ok(())
    }

    /// Removes the faults, accounts, objects and fault injection permissions of the run.
    ///
    /// # Errors
    /// Fails if any of them cannot be removed.
    pub async fn clean_up(&self) -> anyhow::Result<()> {
        self.clear_faults().await;
        self.remove_test_accounts().await?;
        for node in &self.nodes {
            node.admin_client
                .call(DISALLOW_FAULTS, &())
                .await
                .with_context(|| format!("ending the mark of node {}", node.id))?;
        }
        let usage = self.call_any_node(async |admin| admin.status().await).await?.usage;
        anyhow::ensure!(usage.objects == 0 && usage.buckets == 0, "the cell is not empty after the run: {usage:?}");
        Ok(())
    }

    /// Clears all faults.
    async fn clear_faults(&self) {
        for node in &self.nodes {
            // A node that is not running has no faults, and its permission expires by itself.
            let _result = self.inject_fault(node, &Fault::ClearAll).await;
        }
    }

    /// Removes the accounts that the run has created, with their buckets and objects.
    async fn remove_test_accounts(&self) -> anyhow::Result<()> {
        let test_accounts: Vec<TestAccount> = self.created_accounts.lock().clone();
        for test_account in &test_accounts {
            remove_bucket(test_account).await.with_context(|| format!("removing bucket {}", test_account.bucket))?;
            self.call_any_node(async |admin| {
                admin.call(DELETE_KEY.with_ids(&test_account.id, &test_account.access_key_id), &()).await
            })
            .await?;
            self.call_any_node(async |admin| admin.call(DELETE_ACCOUNT.with_ids(&test_account.id), &()).await).await?;
        }
        self.created_accounts.lock().clear();
        Ok(())
    }
}

/// Deletes a bucket and its objects. Failed requests are retried until nothing has been deleted for
/// [`AVAILABILITY_TIMEOUT`], because a node that was just restarted responds with `503` until its index is current.
async fn remove_bucket(test_account: &TestAccount) -> anyhow::Result<()> {
    let mut session = Session::new(test_account.target.clone(), PayloadSigning::Unsigned);
    loop {
        let attempt = async || delete_page_or_bucket(&mut session, &test_account.bucket).await;
        let is_removed = clock::retry(AVAILABILITY_TIMEOUT, attempt).await?;
        if is_removed {
            return Ok(());
        }
    }
}

/// Deletes one page of objects, or the bucket if it is empty. Returns whether the bucket no longer exists.
async fn delete_page_or_bucket(session: &mut Session, bucket: &str) -> anyhow::Result<bool> {
    let query = ListQuery { bucket, ..ListQuery::default() };
    let page = match session.list_page(&query, None).await {
        Outcome::Rejected(rejection) if rejection.code == "NoSuchBucket" => return Ok(true),
        outcome => outcome.require_ok("listing what is left")?,
    };

    if page.objects.is_empty() {
        session.delete_bucket(bucket).await.require_ok("deleting the bucket")?;
        return Ok(true);
    }

    let keys: Vec<String> = page.objects.into_iter().map(|object| object.key).collect();
    let remaining = session.delete_objects(bucket, &keys).await.require_ok("deleting")?;
    anyhow::ensure!(remaining == 0, "{remaining} objects cannot be deleted");
    Ok(false)
}

fn test_account_document(id: AccountId) -> AccountDocument {
    AccountDocument::for_new_account(format!("certify {id}"), format!("certify-{id}@invalid"))
}

fn random_access_key_id() -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    let mut rng = secure_rng();
    let suffix = (0..16).map(|_| char::from(LETTERS[rng.random_range(0..LETTERS.len())]));
    format!("AKIA{}", suffix.collect::<String>())
}

fn config_path(config: &toml::Table, name: &str) -> anyhow::Result<PathBuf> {
    let value = config.get(name).and_then(toml::Value::as_str);
    value.map(PathBuf::from).with_context(|| format!("the node's configuration has no {name}"))
}
