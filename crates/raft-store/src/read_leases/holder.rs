//! The leases that this node holds, and the task that requests them.

use super::{LeaseError, LeaseRequest, LeaseResponse, ReadScope};
use crate::{
    limits::{LEASED_SCOPES_MAX, READ_LEASE_DURATION, READ_LEASE_REQUEST_INTERVAL, READS_PER_LEASE_REQUEST_MIN},
    network::path,
    propose::{Leader, Proposer, current_leader},
    read_index::FollowerVote,
};
use bulkhead_model::Timestamp;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

/// The end of a lease on both clocks. The monotonic clock stops while the machine is suspended, and the other can jump.
#[derive(Clone, Copy)]
struct Expiry(Instant, Timestamp);

impl Expiry {
    fn starting_now(clock: &Clock) -> Self {
        Self(clock.now() + READ_LEASE_DURATION, clock.machine_time().plus(READ_LEASE_DURATION))
    }

    fn has_passed(self, clock: &Clock) -> bool {
        clock.now() >= self.0 || clock.machine_time() >= self.1
    }
}

struct Lease {
    position: u64,
    expiry: Expiry,
}

#[derive(Default)]
struct State {
    leases: BTreeMap<ReadScope, Lease>,
    /// The reads of each scope since the last request.
    read_counts: BTreeMap<ReadScope, u32>,
    revocation_count: u64,
}

#[derive(Default)]
pub(crate) struct HeldLeases {
    state: Mutex<State>,
    first_read: Notify,
}

impl HeldLeases {
    /// Counts a read, and returns whether a view that has `applied_position` entries is current for the scope.
    pub fn allows_read(&self, scope: ReadScope, applied_position: u64, clock: &Clock) -> bool {
        let mut state = self.state.lock();
        if state.read_counts.is_empty() {
            self.first_read.notify_one();
        }
        if state.read_counts.len() < LEASED_SCOPES_MAX || state.read_counts.contains_key(&scope) {
            let count = state.read_counts.entry(scope).or_default();
            *count = count.saturating_add(1);
        }

        state
            .leases
            .get(&scope)
            .is_some_and(|lease| lease.position <= applied_position && !lease.expiry.has_passed(clock))
    }

    pub fn revoke(&self, scopes: &[Option<ReadScope>]) {
        let mut state = self.state.lock();
        state.revocation_count += 1;
        state.leases.retain(|scope, _| !scopes.contains(&None) && !scopes.contains(&Some(*scope)));
    }

    /// Returns the scopes that are worth a lease, and the number of revocations so far.
    fn take_busy_scopes(&self) -> (Vec<ReadScope>, u64) {
        let mut state = self.state.lock();
        let counts = std::mem::take(&mut state.read_counts).into_iter();
        let scopes = counts.filter(|(_, count)| *count >= READS_PER_LEASE_REQUEST_MIN).map(|(scope, _)| scope);
        (scopes.collect(), state.revocation_count)
    }

    fn store(&self, response: LeaseResponse, expiry: Expiry, revocation_count: u64, clock: &Clock) {
        let mut state = self.state.lock();
        // A revocation may have overtaken the response.
        if state.revocation_count != revocation_count {
            return;
        }

        state.leases.retain(|_, lease| !lease.expiry.has_passed(clock));
        for scope in response.scopes {
            // A renewal keeps the earlier position, because the scope has not changed since.
            state.leases.entry(scope).or_insert(Lease { position: response.position, expiry }).expiry = expiry;
        }
    }
}

/// Requests leases for the scopes that this node reads often, until the task is cancelled. Reads never wait for it.
pub(crate) async fn renew_leases(proposer: Arc<Proposer>) {
    let held_leases = &proposer.leader_ops.held_leases;
    let clock = &proposer.leader_ops.env.clock;
    loop {
        held_leases.first_read.notified().await;
        sleep(READ_LEASE_REQUEST_INTERVAL).await;
        let (scopes, revocation_count) = held_leases.take_busy_scopes();
        if scopes.is_empty() {
            continue;
        }

        let expiry = Expiry::starting_now(clock);
        match timeout(READ_LEASE_DURATION, request_leases(&proposer, scopes)).await {
            Ok(Ok(response)) => held_leases.store(response, expiry, revocation_count, clock),
            Ok(Err(error)) => tracing::debug!(%error, "cannot get read leases"),
            Err(_) => tracing::debug!("cannot get read leases in time"),
        }
    }
}

async fn request_leases(proposer: &Proposer, scopes: Vec<ReadScope>) -> Result<LeaseResponse, LeaseError> {
    let raft = &proposer.leader_ops.raft;
    let vote = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(Box::new)?;
    let request = LeaseRequest { holder: FollowerVote { node: proposer.node_id, vote }, scopes };

    match current_leader(raft, proposer.node_id) {
        Leader::ThisNode => proposer.leader_ops.grant_leases(request, proposer.local_read_index()).await,
        Leader::Other(id, peer) => {
            let call = proposer.peer_rpc.send_message(id, &peer, path::REQUEST_LEASES, &request, READ_LEASE_DURATION);
            call.await.map_err(|source| LeaseError::Call { leader: id, source })
        }
        Leader::Unknown => Err(LeaseError::NoLeader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn response(position: u64) -> LeaseResponse {
        LeaseResponse { scopes: vec![1, 2], position }
    }

    #[tokio::test(start_paused = true)]
    async fn lease_needs_its_position_and_ends_with_either_clock() {
        for is_suspended in [false, true] {
            let clock = &Clock::manual(Timestamp(1_000));
            let held = HeldLeases::default();
            held.store(response(5), Expiry::starting_now(clock), 0, clock);
            assert!(held.allows_read(1, 5, clock));
            assert!(!held.allows_read(1, 4, clock) && !held.allows_read(3, 5, clock));

            match is_suspended {
                true => clock.set_manual_time(Timestamp(1_000).plus(Duration::from_secs(60))),
                false => tokio::time::advance(READ_LEASE_DURATION).await,
            }
            assert!(!held.allows_read(1, 5, clock));

            held.store(response(9), Expiry::starting_now(clock), 0, clock);
            assert!(!held.allows_read(1, 5, clock), "the scope may have changed between the two leases");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn revocation_also_cancels_a_response_that_it_has_overtaken() {
        let clock = &Clock::manual(Timestamp(1_000));
        let held = HeldLeases::default();
        held.store(response(5), Expiry::starting_now(clock), 0, clock);

        let (_, revocation_count) = held.take_busy_scopes();
        held.revoke(&[Some(1)]);
        held.store(response(5), Expiry::starting_now(clock), revocation_count, clock);

        assert!(!held.allows_read(1, 5, clock) && held.allows_read(2, 5, clock));
    }
}
