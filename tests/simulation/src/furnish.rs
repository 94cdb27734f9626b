//! Sets up the cell before clients start: the group, an account with its key and a bucket, and the routing table.

use crate::{
    client::{BUCKET, SECRET, access_key, account},
    faults::{SLOTS, YEAR},
    host::{CELLS, Parts, cell_key},
    sharing::{DEDUPLICATING, Sharing},
    world::World,
};
use bulkhead_cell_index::{
    command::{BucketChange, Command},
    index::Origin,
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
const TRY: Duration = Duration::from_secs(4);
const TRIES: usize = 100;
/// The longest delay before a router gets a new table, milliseconds.
const TABLE_LATE_MS: u64 = 3_000;

/// What the bucket of a run keeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketKind {
    /// The last object of each key.
    Plain,
    /// All versions.
    Versioned,
    /// All versions, with object lock.
    Locked,
}

impl BucketKind {
    /// Half of the seeds have a plain bucket. Within 64 seeds in a row each entry of [`YEAR`] meets every kind.
    pub fn of(seed: u64) -> Self {
        match (seed + seed / YEAR.len() as u64) % 4 {
            1 => Self::Versioned,
            3 => Self::Locked,
            _ => Self::Plain,
        }
    }

    /// The changes that make a new bucket one of this kind.
    fn changes(self) -> &'static [BucketChange] {
        static ALL: [BucketChange; 2] =
            [BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }];
        match self {
            Self::Plain => &[],
            Self::Versioned => &ALL[..1],
            Self::Locked => &ALL,
        }
    }
}

impl World {
    /// Forms the group of each cell.
    pub fn form(&mut self) -> Result<(), String> {
        self.until("the nodes do not open", |world| {
            world.hosts.iter().all(|host| host.up.as_ref().is_some_and(|up| up.parts.get().is_some()))
        })?;
        for (cell, name) in CELLS.iter().enumerate().take(self.weather.slots() / SLOTS) {
            let up = self.hosts[cell * SLOTS].up.as_ref().ok_or("a first node is down")?;
            let parts = up.parts.get().cloned().ok_or("a first node is not open")?;
            let members: Vec<_> = self.ids_in(name).into_iter().map(|id| self.hosts[id - 1].member()).collect();
            let voters = self.hardware.voters;
            let formed = up.runtime.spawn(async move {
                match voters {
                    Some(voters) => parts.replica.form_with_voters(&members, voters).await,
                    None => parts.replica.form(&members).await,
                }
            });
            self.wait(formed, "the forming")?.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Creates an account, its access key and its buckets.
    pub fn furnish(&mut self) -> Result<(), String> {
        let account = account();
        let key = access_key();
        let record = Account { display_name: "sim".into(), email: "sim@example.org".into(), epoch: Epoch(1) };
        let credential = cell_key(0).seal(&Rng::from_seed(self.rng.u64()), account, &key, SECRET);
        let create = |name: &&str| Command::CreateBucket {
            name: (*name).into(),
            owner: account,
            claim: ClaimId(1),
            location: None,
            changes: Vec::new(),
        };
        let mut commands = vec![Command::PutAccount { account, record }, Command::PutCredential { key, credential }];
        commands.extend([BUCKET].iter().chain(self.sharing.buckets()).map(create));
        if self.sharing == Sharing::WithUndoLog {
            commands.push(Command::Undo(UndoCommand::SetDays { account, days: Some(1) }));
        }
        for command in commands {
            let origin = Origin { request: Some(RequestId(self.rng.u64().into())), routed: None };
            let done = self.insist("an account, its key or a bucket", |parts, deadline| {
                let command = command.clone();
                async move { Ok(parts.cell.index.execute(origin, command, deadline).await?.is_ok()) }.boxed()
            })?;
            if !done {
                return Err("an account, its key or a bucket is refused".into());
            }
        }
        // Changes nothing, but succeeds only once the cell encrypts.
        self.change_bucket(BUCKET, &BucketChange::Encryption { default: None, allows_customer_keys: None })?;
        if self.sharing != Sharing::Off {
            self.change_bucket(DEDUPLICATING, &BucketChange::Deduplication { enabled: true })?;
        }
        self.bucket.changes().iter().try_for_each(|change| self.change_bucket(BUCKET, change))
    }

    /// Changes a bucket. Nodes refuse that until all of them are known to read the format of the change.
    fn change_bucket(&mut self, name: &'static str, change: &'static BucketChange) -> Result<(), String> {
        let done = self.insist("a change of the bucket", |parts, deadline| {
            async move {
                let bucket = parts.cell.index.read(deadline).await?.bucket(name)?;
                let bucket = bucket.ok_or_else(|| OpError::Internal("the bucket is gone".into()))?.id;
                let command = Command::ChangeBucket { bucket, change: change.clone() };
                Ok(parts.cell.index.execute(Origin::default(), command, deadline).await?)
            }
            .boxed()
        })?;
        done.map(drop).map_err(|refusal| format!("{change:?} is refused: {refusal}"))
    }

    /// Tries one node of the account's cell after the other until `work` succeeds.
    pub fn insist<T: Send + 'static>(
        &mut self,
        what: &str,
        work: impl Fn(Parts, Instant) -> BoxFuture<'static, Result<T, OpError>>,
    ) -> Result<T, String> {
        for attempt in 0..TRIES {
            let ids = self.ids_in(self.home.cell.as_str());
            let host = &self.hosts[ids[attempt % ids.len()] - 1];
            if let (Some(up), Some(parts)) = (&host.up, host.parts()) {
                let deadline = up.runtime.block_on(async { up.env.clock.now() }) + TRY;
                let done = up.runtime.spawn(work(parts.clone(), deadline));
                // A node that stops meanwhile counts as one that does not answer.
                if let Ok(Ok(done)) = self.wait(done, what) {
                    return Ok(done);
                }
            }
            for _ in 0..100 {
                self.step();
            }
        }
        Err(format!("{what}: no node has done it in {TRIES} tries"))
    }

    /// The current routing table.
    pub fn table(&self) -> RoutingTable {
        let mut table = RoutingTable { version: self.tables, ..RoutingTable::default() };
        table.accounts.insert(account(), self.home.clone());
        for name in [BUCKET].iter().chain(self.sharing.buckets()) {
            table.buckets.insert((*name).into(), account());
        }
        table.keys.insert(access_key(), account());
        for host in self.hosts.iter().filter(|host| !host.retired) {
            table.cells.entry(CELLS[host.cell()].parse().expect("a label")).or_default().push(host.route());
        }
        table
    }

    /// Sends the current nodes to all routers, each after its own delay.
    pub fn tell_routers(&mut self) {
        self.tables += 1;
        for at in 0..self.routers.len() {
            self.tell_router(at);
        }
    }

    /// Sends the current table to one router.
    pub fn tell_router(&self, at: usize) {
        self.routers[at].tell(self.table(), 1 + self.rng.below(TABLE_LATE_MS), &self.wires);
    }
}
