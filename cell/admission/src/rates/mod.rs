//! Rate and concurrency limits per account, enforced by all nodes of the cell together. The limits are in the index. Each node
//! has a share of them, which follows the account's traffic.
//!
//! A request is refused before its body is read. Bytes are charged as they flow and a stream is never cut: an account that used
//! too many owes them, and its next request waits. A large upload is slowed to the account's rate. Memory is bounded by the
//! number of active accounts. Must not know HTTP, nor where the limits are stored.

mod account;
mod bucket;
pub mod exchange;
mod pace;
mod share;

pub use account::Over;
pub use share::Dimension;

use account::Account;
use bulkhead_cell_limits::{ACCOUNTS_ACTIVE_MAX, DEMAND_BYTES, DEMANDS_PER_REPORT, LIMITS_LOOK, LOAN_LENT};
use bulkhead_model::{AccountId, Limits, NodeId};
use bulkhead_service::env::Clock;
use pace::UploadPacer;
use parking_lot::Mutex;
use share::{DIMENSIONS, PerDimension, WHOLE};
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Reads an account's current limits.
pub type Source = Arc<dyn Fn(AccountId) -> Limits + Send + Sync>;

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitError {
    Over(Over),
    /// This node already tracks the maximum number of active accounts.
    TooManyAccounts,
}

/// The limits of all active accounts on this node. Cheap to clone.
#[derive(Clone)]
pub struct Limiter(Arc<Shared>);

struct Shared {
    clock: Clock,
    source: Source,
    started: Instant,
    /// Number of nodes in the cell.
    nodes: AtomicU32,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    accounts: HashMap<AccountId, Account>,
    /// The last demand reported by each peer, and when.
    heard: HashMap<NodeId, (Instant, HashMap<AccountId, PerDimension>)>,
    closed: Option<Instant>,
}

impl Limiter {
    /// Starts without accounts. `source` is read again every [`LIMITS_LOOK`] for an active account.
    pub fn new(source: Source, clock: Clock) -> Self {
        let started = clock.now();
        Self(Arc::new(Shared { clock, source, started, nodes: AtomicU32::new(1), table: Mutex::default() }))
    }

    /// The limits of an account in the whole cell.
    pub fn limits(&self, account: AccountId) -> Limits {
        (self.0.source)(account)
    }

    /// Admits a request within its account's limits. Dropping the permit ends it. A write is charged `body`, its stated length,
    /// at once.
    ///
    /// # Errors
    /// When the account is over a limit.
    pub fn enter(&self, account: AccountId, class: Dimension, body: u64) -> Result<Permit, LimitError> {
        self.enter_as(account, class, body, Account::enter)
    }

    /// Refuses what [`Limiter::enter`] would refuse, without charging anything: for requests whose signature is not verified
    /// yet.
    ///
    /// # Errors
    /// When the account is over a limit.
    pub fn reject_early(&self, account: AccountId, class: Dimension) -> Result<(), LimitError> {
        // An account that is not in the table has sent nothing lately.
        if !self.0.table.lock().accounts.contains_key(&account) {
            return Ok(());
        }
        // Reads the limits first: they may have been raised.
        self.look_up(account)?;
        let now = self.0.clock.now();
        let nodes = self.nodes();
        let mut table = self.0.table.lock();
        let Some(entry) = table.accounts.get_mut(&account) else { return Ok(()) };
        entry.reject_early(class, nodes, now).map_err(LimitError::Over)
    }

    /// Counts refusals of [`Limiter::reject_early`], once a verified request was refused too. Nodes lend each other shares by this
    /// demand.
    pub fn count_early_rejections(&self, account: AccountId, class: Dimension, requests: u64) {
        if let Some(entry) = self.0.table.lock().accounts.get_mut(&account) {
            entry.count_early_rejections(class, requests);
        }
    }

    /// Charges the further items of an admitted batch as requests.
    ///
    /// # Errors
    /// When the account still owes an earlier batch.
    pub fn add_items(
        &self,
        account: AccountId,
        class: Dimension,
        items: u64,
        is_retry: bool,
    ) -> Result<(), LimitError> {
        let now = self.0.clock.now();
        let nodes = self.nodes();
        let mut table = self.0.table.lock();
        let entry = table.accounts.get_mut(&account).ok_or(LimitError::TooManyAccounts)?;
        entry.add_items(class, items, is_retry, nodes, now).map_err(LimitError::Over)
    }

    /// Admits a retry of a request that may have been executed, even over the limit, so that its client learns the outcome. The
    /// account owes what the retry uses.
    ///
    /// # Errors
    /// When the node already tracks the maximum number of active accounts.
    pub fn admit_retry(&self, account: AccountId, class: Dimension, body: u64) -> Result<Permit, LimitError> {
        self.enter_as(account, class, body, |account, class, nodes, now| {
            account.admit_retry(class, nodes, now);
            Ok(())
        })
    }

    fn enter_as(
        &self,
        account: AccountId,
        class: Dimension,
        body: u64,
        enter: impl Fn(&mut Account, Dimension, u32, Instant) -> Result<(), Over>,
    ) -> Result<Permit, LimitError> {
        for _ in 0..2 {
            self.look_up(account)?;
            let now = self.0.clock.now();
            let nodes = self.nodes();
            let mut table = self.0.table.lock();
            // A round that ended meanwhile may have removed the account as idle.
            let Some(entry) = table.accounts.get_mut(&account) else { continue };
            enter(entry, class, nodes, now).map_err(LimitError::Over)?;
            let prepaid = if class == Dimension::Writes { body } else { 0 };
            if prepaid > 0 {
                entry.prepay(prepaid, nodes, now);
            }
            let weight = entry.limits.weight;
            let flowing = Mutex::new(Flowing { prepaid, pace: UploadPacer::begin(now) });
            return Ok(Permit { limiter: self.clone(), account, weight, flowing, is_parked: AtomicBool::new(false) });
        }
        Err(LimitError::TooManyAccounts)
    }

    /// Whether every loan that this node may have given before its restart has ended.
    pub fn is_settled(&self) -> bool {
        self.0.clock.now() >= self.0.started + LOAN_LENT
    }

    /// The number of accounts tracked.
    pub fn active(&self) -> usize {
        self.0.table.lock().accounts.len()
    }

    fn nodes(&self) -> u32 {
        self.0.nodes.load(Ordering::Relaxed)
    }

    /// Ensures that the account is in the table with recent limits.
    fn look_up(&self, account: AccountId) -> Result<(), LimitError> {
        let now = self.0.clock.now();
        let mut is_new = false;
        {
            let mut table = self.0.table.lock();
            match table.accounts.get_mut(&account) {
                Some(known) if now < known.looked_up + LIMITS_LOOK => return Ok(()),
                // Other requests use the known limits while this one reads them.
                Some(known) => known.looked_up = now,
                None => is_new = true,
            }
            if is_new && table.accounts.len() >= ACCOUNTS_ACTIVE_MAX {
                return Err(LimitError::TooManyAccounts);
            }
        }
        let limits = (self.0.source)(account);
        let mut table = self.0.table.lock();
        self.insert(&mut table, account, limits, now);
        Ok(())
    }

    fn insert<'t>(&self, table: &'t mut Table, account: AccountId, limits: Limits, now: Instant) -> &'t mut Account {
        match table.accounts.entry(account) {
            Entry::Occupied(known) => {
                let known = known.into_mut();
                known.limits = limits;
                known.looked_up = now;
                known
            }
            Entry::Vacant(vacant) => {
                let nodes = self.nodes();
                let fresh = vacant.insert(Account::new(limits, nodes, now));
                // After a restart the node does not know its loans, so it starts with the part that it never lends.
                if nodes > 1 && now < self.0.started + LOAN_LENT {
                    let all = [WHOLE; DIMENSIONS];
                    fresh.ledger.lend(NodeId(0), all, nodes, self.0.started);
                }
                fresh
            }
        }
    }

    /// Ends a round. Returns the demand of the accounts closest to a limit, and forgets idle accounts.
    fn close_round(&self) -> Vec<(AccountId, PerDimension)> {
        let now = self.0.clock.now();
        let nodes = self.nodes();
        let mut table = self.0.table.lock();
        let time = table.closed.map_or(Duration::from_secs(1), |closed| now.saturating_duration_since(closed));
        table.closed = Some(now);
        table.heard.retain(|_, (at, _)| now < *at + LOAN_LENT);
        let mut demands = Vec::new();
        table.accounts.retain(|account, entry| {
            entry.close_round(time);
            if *entry.demand() != [0; DIMENSIONS] {
                demands.push((std::cmp::Reverse(pressure(entry)), *account, *entry.demand()));
            }
            !entry.is_idle(nodes, now)
        });
        demands.sort_unstable();
        demands.truncate(DEMANDS_PER_REPORT);
        demands.into_iter().map(|(_, account, demand)| (account, demand)).collect()
    }

    /// Handles the demand that a peer reports. Returns the part of this node's share that the peer may use, per account.
    fn lend(&self, peer: NodeId, demands: Vec<(AccountId, PerDimension)>) -> Vec<(AccountId, PerDimension)> {
        let now = self.0.clock.now();
        let nodes = self.nodes();
        let mut loans = Vec::new();
        for (account, demand) in &demands {
            // An account without requests here is tracked as long as its share is lent.
            if self.look_up(*account).is_err() {
                continue;
            }
            let mut table = self.0.table.lock();
            let wanted = wanted(&table, *account, (peer, demand), nodes, now);
            let Some(entry) = table.accounts.get_mut(account) else { continue };
            let lent = entry.ledger.lend(peer, wanted, nodes, now);
            if lent != [0; DIMENSIONS] {
                loans.push((*account, lent));
            }
        }
        self.0.table.lock().heard.insert(peer, (now, demands.into_iter().collect()));
        loans
    }

    /// Records what a peer lent in answer to a request sent at `asked`.
    fn borrow(&self, peer: NodeId, loans: Vec<(AccountId, PerDimension)>, asked: Instant) {
        let mut table = self.0.table.lock();
        for (account, amounts) in loans {
            if let Some(entry) = table.accounts.get_mut(&account) {
                entry.ledger.borrow(peer, amounts, asked);
            }
        }
    }
}

/// What this node should lend a peer for one account, given all reported demand.
fn wanted(
    table: &Table,
    account: AccountId,
    (peer, demand): (NodeId, &PerDimension),
    nodes: u32,
    now: Instant,
) -> PerDimension {
    let Some(entry) = table.accounts.get(&account) else { return [0; DIMENSIONS] };
    let own = entry.wants();
    let fresh = table.heard.iter().filter(|(other, (at, _))| **other != peer && now < *at + LOAN_LENT);
    let others: Vec<PerDimension> = fresh.filter_map(|(_, (_, demands))| demands.get(&account).copied()).collect();
    let mut wanted = [0; DIMENSIONS];
    for dimension in Dimension::ALL {
        let at = dimension.index();
        let demands: Vec<u32> = std::iter::once(demand[at]).chain(others.iter().map(|other| other[at])).collect();
        let limit = entry.limits.get(dimension.limit()) / unit(dimension);
        wanted[at] = share::lend(nodes, own[at], &demands, limit).first().copied().unwrap_or(0);
    }
    wanted
}

/// The account's highest demand relative to a limit, in millionths. An account far below its limits needs no loans.
fn pressure(entry: &Account) -> u64 {
    let of = |dimension: Dimension| {
        let limit = entry.limits.get(dimension.limit()) / unit(dimension);
        u64::from(entry.demand()[dimension.index()]) * u64::from(WHOLE) / limit.max(1)
    };
    Dimension::ALL.map(of).into_iter().max().unwrap_or_default()
}

/// How much of a limit one unit of demand is.
fn unit(dimension: Dimension) -> u64 {
    match dimension {
        Dimension::BytesIn | Dimension::BytesOut => DEMAND_BYTES,
        Dimension::Reads | Dimension::Writes | Dimension::Lists | Dimension::Deletes | Dimension::Concurrent => 1,
    }
}

/// An admitted request. Dropping it ends the request.
pub struct Permit {
    limiter: Limiter,
    account: AccountId,
    weight: u64,
    flowing: Mutex<Flowing>,
    is_parked: AtomicBool,
}

/// The upload in progress.
struct Flowing {
    /// Bytes that are charged but have not arrived.
    prepaid: u64,
    pace: UploadPacer,
}

impl Permit {
    /// The account's weight in the admission queue, relative to other accounts.
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// Charges received bytes. Returns how long to wait before reading more, so that a large body stays within the account's
    /// rate.
    #[must_use]
    pub fn came(&self, bytes: u64) -> Duration {
        let mut flowing = self.flowing.lock();
        let prepaid = bytes.min(flowing.prepaid);
        flowing.prepaid -= prepaid;
        match self.charge(Dimension::BytesIn, bytes, prepaid) {
            Some(per_second) => flowing.pace.came(bytes, per_second, self.limiter.0.clock.now()),
            None => Duration::ZERO,
        }
    }

    /// Stops counting the request as concurrent, because it waits for messages. Waiting requests have a limit of their own.
    pub fn park(&self) {
        if !self.is_parked.swap(true, Ordering::Relaxed)
            && let Some(entry) = self.limiter.0.table.lock().accounts.get_mut(&self.account)
        {
            entry.leave();
        }
    }

    /// Charges sent bytes.
    pub fn went(&self, bytes: u64) {
        self.charge(Dimension::BytesOut, bytes, 0);
    }

    /// Returns how many bytes per second the account may use on this node.
    fn charge(&self, dimension: Dimension, bytes: u64, prepaid: u64) -> Option<u64> {
        let now = self.limiter.0.clock.now();
        let nodes = self.limiter.nodes();
        let mut table = self.limiter.0.table.lock();
        let entry = table.accounts.get_mut(&self.account)?;
        Some(entry.charge(dimension, bytes, prepaid, nodes, now))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let left = std::mem::take(&mut self.flowing.get_mut().prepaid);
        let now = self.limiter.0.clock.now();
        let nodes = self.limiter.nodes();
        if let Some(entry) = self.limiter.0.table.lock().accounts.get_mut(&self.account) {
            if !*self.is_parked.get_mut() {
                entry.leave();
            }
            if left > 0 {
                entry.refund(left, nodes, now);
            }
        }
    }
}

#[cfg(test)]
mod tests;
