//! Sets up the simulated cell before clients start: the Raft group, an account with its key and a bucket, and the
//! routing table.

use crate::{
    client::{BUCKET, SECRET_ACCESS_KEY, access_key, test_account_id},
    faults::{AZ_COUNT, PROFILE_CYCLE},
    host::{CELL_NAMES, NodeHandles, cell_key},
    sharing::{DEDUPLICATING_BUCKET, DataSharingMode},
    world::CellSimulation,
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, SetAccount},
    index::RequestMetadata,
    record::Account,
    undo::UndoCommand,
};
use bulkhead_cell_ops::OpError;
use bulkhead_model::{ClaimId, Epoch, RequestId, RoutingTable};
use bulkhead_service::env::Rng;
use futures::{FutureExt as _, future::BoxFuture};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of one attempt on a node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(4);
const ATTEMPTS_MAX: usize = 100;
/// The longest delay before a router gets a new routing table.
const ROUTING_TABLE_DELAY_MAX_MS: u64 = 3_000;

/// The versioning configuration of a run's bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketKind {
    /// The bucket keeps only the last object of each key.
    Unversioned,
    /// The bucket keeps all versions.
    Versioned,
    /// The bucket keeps all versions, and has object lock enabled.
    ObjectLockEnabled,
}

impl BucketKind {
    /// Half of the seeds have an unversioned bucket. Within 64 consecutive seeds, each entry of [`PROFILE_CYCLE`] is
    /// combined with every kind.
    pub fn for_seed(seed: u64) -> Self {
        match (seed + seed / PROFILE_CYCLE.len() as u64) % 4 {
            1 => Self::Versioned,
            3 => Self::ObjectLockEnabled,
            _ => Self::Unversioned,
        }
    }

    /// The changes that make a new bucket one of this kind.
    fn initial_bucket_changes(self) -> &'static [BucketChange] {
        static CHANGES: [BucketChange; 2] =
            [BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default_retention: None }];
        match self {
            Self::Unversioned => &[],
            Self::Versioned => &CHANGES[..1],
            Self::ObjectLockEnabled => &CHANGES,
        }
    }
}

impl CellSimulation {
    /// Forms the Raft group of each cell.
    pub fn form_raft_groups(&mut self) -> Result<(), String> {
        self.run_until("the nodes do not open", |simulation| {
            simulation
                .hosts
                .iter()
                .all(|host| host.machine.as_ref().is_some_and(|machine| machine.handles.get().is_some()))
        })?;

        for (cell_index, name) in CELL_NAMES.iter().enumerate().take(self.fault_profile.total_azs().div_ceil(AZ_COUNT))
        {
            let machine = self.hosts[cell_index * AZ_COUNT].machine.as_ref().ok_or("a first node is down")?;
            let handles = machine.handles.get().cloned().ok_or("a first node is not open")?;
            let members: Vec<_> =
                self.nodes_in_cell(name).into_iter().map(|id| self.hosts[id - 1].raft_member()).collect();
            let voter_count = self.layout.voter_count;
            let task = machine.runtime.spawn(async move {
                match voter_count {
                    Some(voter_count) => handles.replica.form_group_with_voters(&members, voter_count).await,
                    None => handles.replica.form_group(&members).await,
                }
            });

            self.run_until_finished(task, "the forming")?.map_err(|error| error.to_string())?;
        }

        Ok(())
    }

    /// Creates an account, its access key and its buckets.
    pub fn create_account(&mut self) -> Result<(), String> {
        let account = test_account_id();
        let key = access_key();
        let record = Account { display_name: "sim".into(), email: "sim@example.org".into(), epoch: Epoch(1) };
        let credential = cell_key(0).encrypt_secret(&Rng::from_seed(self.rng.u64()), account, &key, SECRET_ACCESS_KEY);
        let create = |name: &&str| Command::CreateBucket {
            name: (*name).into(),
            owner: account,
            claim: ClaimId(1),
            location: None,
            changes: Vec::new(),
        };

        let mut commands = vec![SetAccount::new(account, record).into(), Command::PutCredential { key, credential }];
        commands.extend([BUCKET].iter().chain(self.sharing_mode.buckets()).map(create));
        if self.sharing_mode == DataSharingMode::WithUndoLog {
            commands.push(Command::Undo(UndoCommand::SetDays { account, days: Some(1) }));
        }

        for command in commands {
            let request_metadata =
                RequestMetadata { request_id: Some(RequestId(self.rng.u64().into())), routed_account_and_epoch: None };
            let is_accepted = self.retry_on_any_node("an account, its key or a bucket", |handles, deadline| {
                let command = command.clone();
                async move { Ok(handles.context.index.execute(request_metadata, command, deadline).await?.is_ok()) }
                    .boxed()
            })?;
            if !is_accepted {
                return Err("an account, its key or a bucket is refused".into());
            }
        }

        // Wait until the cell encrypts objects. This bucket change has no effect, but the cell accepts it only once
        // encryption is available.
        self.change_bucket(BUCKET, &BucketChange::Encryption { default: None, allows_customer_keys: None })?;
        if self.sharing_mode != DataSharingMode::Off {
            self.change_bucket(DEDUPLICATING_BUCKET, &BucketChange::Deduplication { enabled: true })?;
        }
        self.bucket_kind.initial_bucket_changes().iter().try_for_each(|change| self.change_bucket(BUCKET, change))
    }

    /// Changes a bucket, with retries, because the change is rejected until every node is known to support the index
    /// format that it needs.
    fn change_bucket(&mut self, name: &'static str, change: &'static BucketChange) -> Result<(), String> {
        let result = self.retry_on_any_node("a change of the bucket", |handles, deadline| {
            async move {
                let bucket = handles.context.index.linearizable_view(deadline).await?.bucket(name)?;
                let bucket = bucket.ok_or_else(|| OpError::Internal("the bucket is gone".into()))?.id;
                let command = Command::ChangeBucket { bucket, change: change.clone() };
                Ok(handles.context.index.execute(RequestMetadata::default(), command, deadline).await?)
            }
            .boxed()
        })?;

        result.map(drop).map_err(|rejection| format!("{change:?} is refused: {rejection}"))
    }

    /// Tries the nodes of the account's cell one after the other until `work` succeeds.
    pub fn retry_on_any_node<T: Send + 'static>(
        &mut self,
        description: &str,
        work: impl Fn(NodeHandles, Instant) -> BoxFuture<'static, Result<T, OpError>>,
    ) -> Result<T, String> {
        for attempt in 0..ATTEMPTS_MAX {
            let ids = self.nodes_in_cell(self.account_route.cell.as_str());
            let host = &self.hosts[ids[attempt % ids.len()] - 1];
            if let (Some(machine), Some(handles)) = (&host.machine, host.node_handles()) {
                let deadline = machine.runtime.block_on(async { machine.env.clock.now() }) + ATTEMPT_TIMEOUT;
                let task = machine.runtime.spawn(work(handles.clone(), deadline));
                // A node that stops in the meantime counts as a failed attempt.
                if let Ok(Ok(value)) = self.run_until_finished(task, description) {
                    return Ok(value);
                }
            }

            for _ in 0..100 {
                self.step();
            }
        }

        Err(format!("{description}: no node has done it in {ATTEMPTS_MAX} tries"))
    }

    /// The current routing table.
    pub fn routing_table(&self) -> RoutingTable {
        let mut table = RoutingTable { version: self.routing_table_version, ..RoutingTable::default() };
        table.accounts.insert(test_account_id(), self.account_route.clone());
        for name in [BUCKET].iter().chain(self.sharing_mode.buckets()) {
            table.buckets.insert((*name).into(), test_account_id());
        }

        table.keys.insert(access_key(), test_account_id());
        for host in self.hosts.iter().filter(|host| !host.is_retired) {
            table
                .cells
                .entry(CELL_NAMES[host.cell_index()].parse().expect("a valid name"))
                .or_default()
                .push(host.route());
        }
        table
    }

    /// Sends a new version of the routing table to all routers, each after its own delay.
    pub fn publish_routing_table(&mut self) {
        self.routing_table_version += 1;
        for router_index in 0..self.routers.len() {
            self.send_routing_table(router_index);
        }
    }

    /// Sends the current table to one router.
    pub fn send_routing_table(&self, router_index: usize) {
        self.routers[router_index].send_table(
            self.routing_table(),
            1 + self.rng.below(ROUTING_TABLE_DELAY_MAX_MS),
            &self.network,
        );
    }
}
