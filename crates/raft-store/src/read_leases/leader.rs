//! Grants leases, and revokes them before a write.

use super::{LeaseError, LeaseRequest, LeaseResponse, ReadScope};
use crate::{
    limits::{
        LEASE_PAUSE_AFTER_SLOW_REVOCATION, LEASE_PAUSE_AFTER_WRITE, LEASE_REVOCATION_SLOW_AFTER, LEASED_SCOPES_MAX,
        READ_LEASE_WAIT, WRITE_COUNTER_SLOTS,
    },
    network::path,
    propose::LeaderOps,
    read_batching::ReadIndexResult,
    types::{Vote, position_after},
};
use bulkhead_service::env::Clock;
use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The writes to one scope. Several scopes share a counter, which can only prevent leases.
#[derive(Default)]
struct WriteCounter {
    running: usize,
    last_finished_at: Option<Instant>,
}

#[derive(Default)]
struct Holder {
    /// When each lease has certainly expired.
    leases: BTreeMap<Option<ReadScope>, Instant>,
    refused_until: Option<Instant>,
}

#[derive(Default)]
struct State {
    /// The leadership for which `holders` includes the leases of earlier leaders.
    vote: Option<Vote>,
    holders: BTreeMap<u64, Holder>,
    write_counters: BTreeMap<Option<u64>, WriteCounter>,
}

fn counter_slot(scope: Option<ReadScope>) -> Option<u64> {
    scope.map(|scope| scope % WRITE_COUNTER_SLOTS)
}

impl State {
    fn is_being_written(&self, scope: Option<ReadScope>) -> bool {
        self.write_counters.get(&counter_slot(scope)).is_some_and(|counter| counter.running > 0)
    }

    fn is_quiet(&self, scope: Option<ReadScope>, now: Instant) -> bool {
        self.write_counters.get(&counter_slot(scope)).is_none_or(|counter| {
            counter.running == 0 && counter.last_finished_at.is_none_or(|time| time + LEASE_PAUSE_AFTER_WRITE <= now)
        })
    }

    fn has_lease_on(&self, scope: Option<ReadScope>) -> bool {
        self.holders.values().any(|Holder { leases, .. }| match scope {
            Some(_) => leases.contains_key(&scope) || leases.contains_key(&None),
            None => !leases.is_empty(),
        })
    }

    fn remove_expired(&mut self, now: Instant) {
        self.holders.retain(|_, holder| {
            holder.leases.retain(|_, expires_at| now < *expires_at);
            !holder.leases.is_empty() || holder.refused_until > Some(now)
        });
    }

    /// Returns each holder with the leases that a running write conflicts with, and the time when they have expired.
    fn conflicting_leases(&self) -> Vec<(u64, Vec<Option<ReadScope>>, Instant)> {
        let is_conflict =
            |scope: Option<ReadScope>| scope.is_none() || self.is_being_written(None) || self.is_being_written(scope);
        let of_holder = |(node, holder): (&u64, &Holder)| {
            let leases = holder.leases.iter().filter(|(scope, _)| is_conflict(**scope));
            let expires_at = leases.clone().map(|(_, expires_at)| *expires_at).max()?;
            Some((*node, leases.map(|(scope, _)| *scope).collect(), expires_at))
        };
        self.holders.iter().filter_map(of_holder).collect()
    }
}

#[derive(Default)]
pub(crate) struct GrantedLeases {
    state: Mutex<State>,
    /// One write revokes leases for all that are waiting.
    revocation_lock: tokio::sync::Mutex<()>,
}

/// No lease on its scope is granted while this exists.
pub(crate) struct RunningWrite<'l> {
    granted_leases: &'l GrantedLeases,
    scope: Option<ReadScope>,
    clock: &'l Clock,
    /// The write must not be appended under another leadership than this.
    pub vote: Vote,
}

impl Drop for RunningWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.granted_leases.state.lock();
        let counter = state.write_counters.entry(counter_slot(self.scope)).or_default();
        counter.running -= 1;
        counter.last_finished_at = Some(self.clock.now());
    }
}

impl LeaderOps {
    /// Waits until no node can use a lease on `scope`. This takes at most [`READ_LEASE_WAIT`].
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn begin_write(&self, scope: Option<ReadScope>) -> Result<RunningWrite<'_>, LeaseError> {
        let (write, is_leased) = self.register_write(scope)?;
        if is_leased {
            let _lock = self.granted_leases.revocation_lock.lock().await;
            let conflicts = {
                let mut state = self.granted_leases.state.lock();
                state.remove_expired(self.env.clock.now());
                if state.has_lease_on(scope) { state.conflicting_leases() } else { Vec::new() }
            };
            join_all(conflicts.into_iter().map(|(node, scopes, expires_at)| self.revoke(node, scopes, expires_at)))
                .await;
        }
        Ok(write)
    }

    /// Also returns whether a lease may conflict with the write.
    fn register_write(&self, scope: Option<ReadScope>) -> Result<(RunningWrite<'_>, bool), LeaseError> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let vote = metrics.vote;
        if !vote.is_committed() || vote.leader_id.node_id != metrics.id {
            return Err(LeaseError::NotLeader);
        }

        let mut state = self.granted_leases.state.lock();
        if state.vote.replace(vote) != Some(vote) && self.format_gate.machine.uses_read_leases() {
            let expires_at = self.env.clock.now() + READ_LEASE_WAIT;
            for (node, _) in metrics.membership_config.membership().nodes() {
                state.holders.entry(*node).or_default().leases.insert(None, expires_at);
            }
        }

        state.write_counters.entry(counter_slot(scope)).or_default().running += 1;
        let write = RunningWrite { granted_leases: &self.granted_leases, scope, clock: &self.env.clock, vote };
        Ok((write, state.has_lease_on(scope)))
    }

    /// Revokes leases, or waits until they have expired if their holder does not confirm that.
    async fn revoke(&self, node: u64, scopes: Vec<Option<ReadScope>>, expires_at: Instant) {
        let started_at = self.env.clock.now();
        let peer = self.raft.metrics().borrow_watched().membership_config.membership().get_node(&node).cloned();
        let mut is_confirmed = node == *self.raft.node_id();
        if is_confirmed {
            self.held_leases.revoke(&scopes);
        } else if let Some(peer) = peer {
            let call = self.peer_rpc.send_message(node, &peer, path::REVOKE_LEASES, &scopes, READ_LEASE_WAIT);
            is_confirmed = matches!(timeout_at(expires_at, call).await, Ok(Ok(())));
        }
        if !is_confirmed {
            sleep_until(expires_at).await;
        }

        let now = self.env.clock.now();
        let mut state = self.granted_leases.state.lock();
        let holder = state.holders.entry(node).or_default();
        // A lease that expires later was granted or assumed after this call began.
        holder.leases.retain(|scope, lease_expires_at| !scopes.contains(scope) || *lease_expires_at > expires_at);
        if now > started_at + LEASE_REVOCATION_SLOW_AFTER {
            holder.refused_until = Some(now + LEASE_PAUSE_AFTER_SLOW_REVOCATION);
        }
    }

    pub async fn grant_leases_to_peer(&self, request: LeaseRequest) -> Result<LeaseResponse, LeaseError> {
        let confirmation = self.read_index(Some(request.holder.clone()));
        self.grant_leases(request, confirmation).await
    }

    /// Grants leases on those scopes that are not being written. `confirmation` confirms this node's leadership.
    pub(super) async fn grant_leases(
        &self,
        LeaseRequest { holder, mut scopes }: LeaseRequest,
        confirmation: impl Future<Output = ReadIndexResult>,
    ) -> Result<LeaseResponse, LeaseError> {
        let vote = self.raft.metrics().borrow_watched().vote;
        scopes.truncate(LEASED_SCOPES_MAX);
        let scopes = self.register_leases(holder.node, scopes);
        if scopes.is_empty() {
            return Ok(LeaseResponse::default());
        }

        confirmation.await.map_err(LeaseError::LeadershipUnconfirmed)?;

        // The last entry is used instead of the last committed one, because a write that has timed out may still
        // commit. Entries of earlier leaders that this log lacks cannot commit once an entry of this leader has.
        let this_node = *self.raft.node_id();
        let position = self.raft.with_raft_state(move |state| {
            let has_led_throughout = *state.vote_ref() == vote && vote.leader_id.node_id == this_node;
            let has_committed = state.local_committed().is_some_and(|committed| committed.leader_id == vote.leader_id);
            let is_member = state.membership_state.effective().membership().get_node(&holder.node).is_some();
            (has_led_throughout && has_committed && is_member).then(|| position_after(state.log_ids.last()))
        });

        let position = position.await.map_err(Box::new)?;
        Ok(position.map(|position| LeaseResponse { scopes, position }).unwrap_or_default())
    }

    fn register_leases(&self, node: u64, mut scopes: Vec<ReadScope>) -> Vec<ReadScope> {
        let now = self.env.clock.now();
        let mut state = self.granted_leases.state.lock();
        state.remove_expired(now);

        let is_allowed = self.format_gate.machine.uses_read_leases()
            && self.format_gate.has_floor_format()
            && state.holders.get(&node).is_none_or(|holder| holder.refused_until <= Some(now))
            && state.is_quiet(None, now);
        scopes.retain(|scope| is_allowed && state.is_quiet(Some(*scope), now));

        let leases = &mut state.holders.entry(node).or_default().leases;
        leases.extend(scopes.iter().map(|scope| (Some(*scope), now + READ_LEASE_WAIT)));
        scopes
    }
}
