//! Model check of the claim protocol for one bucket name, in every state that races, crashes and delayed, lost or
//! duplicated messages can lead to.
//!
//! An account claims a name in the directory (the control plane's database) and then creates the bucket in its cell. A
//! controller resolves a pending claim by checking with the cell whether the bucket exists. A cell's *fence* is the
//! highest claim under which it will no longer create a bucket.
//!
//! The model uses the production code: [`crate::buckets::rules`] for the directory and [`bulkhead_model::fence`] for
//! cells. A message may arrive at any later time, any number of times, or never. A process that crashes between two
//! steps never sends its next message; a process that stalls sends it late.
//!
//! Each [`Bug`] is a plausible mistake in the protocol that the checker must find.

use super::{ClaimDecision, ClaimHolder};
use bulkhead_model::{AccountId, ClaimId, fence};
use stateright::{Checker as _, Model, Property};
use std::collections::BTreeSet;

/// The maximum number of claims in one execution of the model. Three are enough for a name to pass from one account to
/// the other and back.
const CLAIMS_MAX: u64 = 3;

fn account(account_index: usize) -> AccountId {
    AccountId::new(AccountId::FIRST + account_index as u64).expect("in range")
}

/// The directory's record of the name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct NameRecord {
    owner: usize,
    claim: ClaimId,
    committed: bool,
}

impl NameRecord {
    fn holder(self) -> ClaimHolder {
        ClaimHolder { account: account(self.owner), claim: self.claim }
    }
}

/// A cell's record of the name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Cell {
    bucket: Option<(usize, ClaimId)>,
    fence: Option<ClaimId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Message {
    /// `CreateBucket` on its way to the account's cell.
    Create(usize, ClaimId),
    /// The controller's query about a pending claim, on its way to the account's cell.
    ResolveClaim(usize, ClaimId),
    /// A release sent to the directory: after a bucket's deletion, by a `CreateBucket` request whose claim the cell
    /// rejected, or by the controller.
    Release(ClaimId),
    Commit(ClaimId),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct State {
    name_record: Option<NameRecord>,
    last_claim: ClaimId,
    cells: [Cell; 2],
    /// Every message ever sent.
    sent_messages: BTreeSet<Message>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    /// A `CreateBucket` request of this account claims the name in the directory.
    Claim(usize),
    /// The owner deletes its bucket.
    Delete(usize),
    /// The controller reads a pending claim.
    ReadPendingClaim,
    Deliver(Message),
}

/// A deliberate mistake in the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bug {
    /// A pending claim is released after a timeout, without asking the cell.
    ReleasesByTimeout,
    /// The cell reports that it has no bucket under a claim, but would still create one.
    ResolvesWithoutFence,
    /// The fence is set to the most recently fenced claim, even if that is lower than the current fence.
    LowersTheFence,
    /// The cell allows a bucket to be created under the claim that equals its fence.
    FenceOffByOne,
    /// Deleting a bucket does not fence its claim, so a retried creation restores the bucket.
    DeletesWithoutFence,
    /// The name is released before the bucket is deleted.
    ReleasesBeforeDeleting,
    /// A release frees the name even when a later claim holds it.
    ReleasesAnyClaim,
    /// A commit confirms any pending claim.
    CommitsAnyClaim,
    /// Another account gets a name whose claim is pending.
    GrantsPendingNameToOther,
    /// A claim id is reused once the name is free.
    ReusesIds,
    /// The cell has no bucket under a claim, but the claim is committed. The controller never checks a committed claim
    /// again.
    CommitsAbsentBucket,
}

const BUGS: [Bug; 11] = [
    Bug::ReleasesByTimeout,
    Bug::ResolvesWithoutFence,
    Bug::LowersTheFence,
    Bug::FenceOffByOne,
    Bug::DeletesWithoutFence,
    Bug::ReleasesBeforeDeleting,
    Bug::ReleasesAnyClaim,
    Bug::CommitsAnyClaim,
    Bug::GrantsPendingNameToOther,
    Bug::ReusesIds,
    Bug::CommitsAbsentBucket,
];

/// A model of two accounts that compete for the same name.
#[derive(Debug, Clone, Copy)]
struct ClaimModel {
    /// The cell of each account.
    cell_by_account: [usize; 2],
    bug: Option<Bug>,
}

impl ClaimModel {
    fn has_bug(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn claim(&self, state: &mut State, account_index: usize) {
        let takes_pending_name = self.has_bug(Bug::GrantsPendingNameToOther)
            && state
                .name_record
                .is_some_and(|name_record| !name_record.committed && name_record.owner != account_index);
        let holder = if takes_pending_name { None } else { state.name_record.map(NameRecord::holder) };
        let claim = match super::evaluate_claim(holder, account(account_index)) {
            ClaimDecision::Taken => return,
            ClaimDecision::AlreadyOwned(claim) => claim,
            ClaimDecision::Granted if state.last_claim.0 >= CLAIMS_MAX => return,
            ClaimDecision::Granted => {
                if !(self.has_bug(Bug::ReusesIds) && state.last_claim > ClaimId(0)) {
                    state.last_claim.0 += 1;
                }
                state.name_record =
                    Some(NameRecord { owner: account_index, claim: state.last_claim, committed: false });
                state.last_claim
            }
        };

        state.sent_messages.insert(Message::Create(account_index, claim));
    }

    fn create(&self, state: &mut State, account_index: usize, claim: ClaimId) {
        let cell = &mut state.cells[self.cell_by_account[account_index]];
        if cell.bucket.is_some() {
            return;
        }

        let allows_claim_equal_to_fence = self.has_bug(Bug::FenceOffByOne) && cell.fence == Some(claim);
        if fence::allows_claim(cell.fence, claim) || allows_claim_equal_to_fence {
            cell.bucket = Some((account_index, claim));
        } else {
            // The cell has rejected the claim, so the request releases it before claiming the name again.
            state.sent_messages.insert(Message::Release(claim));
        }
    }

    fn delete(&self, state: &mut State, account_index: usize) {
        let cell = &mut state.cells[self.cell_by_account[account_index]];
        let Some((_, claim)) = cell.bucket.filter(|(owner, _)| *owner == account_index) else { return };
        state.sent_messages.insert(Message::Release(claim));
        if self.has_bug(Bug::ReleasesBeforeDeleting) {
            return;
        }

        cell.bucket = None;
        if !self.has_bug(Bug::DeletesWithoutFence) {
            cell.fence = Some(claim);
        }
    }

    fn resolve_claim(&self, state: &mut State, account_index: usize, claim: ClaimId) {
        let cell = &mut state.cells[self.cell_by_account[account_index]];
        let exists = cell.bucket.is_some_and(|(_, bucket_claim)| bucket_claim == claim);
        if !exists && !self.has_bug(Bug::ResolvesWithoutFence) {
            let previous_fence = if self.has_bug(Bug::LowersTheFence) { None } else { cell.fence };
            cell.fence = Some(fence::raise(previous_fence, claim));
        }
        let should_commit = exists || self.has_bug(Bug::CommitsAbsentBucket);
        state.sent_messages.insert(if should_commit { Message::Commit(claim) } else { Message::Release(claim) });
    }

    fn deliver(&self, state: &mut State, message: Message) {
        let is_current_claim = |name_record: Option<NameRecord>, claim| {
            super::is_current_claim(name_record.map(NameRecord::holder), claim)
        };
        match message {
            Message::Create(account_index, claim) => self.create(state, account_index, claim),
            Message::ResolveClaim(account_index, claim) => self.resolve_claim(state, account_index, claim),
            Message::Release(claim) => {
                if is_current_claim(state.name_record, claim) || self.has_bug(Bug::ReleasesAnyClaim) {
                    state.name_record = None;
                }
            }
            Message::Commit(claim) => {
                if let Some(name_record) = state.name_record.as_mut()
                    && (super::is_current_claim(Some(name_record.holder()), claim)
                        || self.has_bug(Bug::CommitsAnyClaim))
                {
                    name_record.committed = true;
                }
            }
        }
    }

    /// Returns the state that results when all releases have been delivered and the controller has resolved any pending
    /// claim, with no new claims, creations or deletions.
    fn state_after_pending_work(&self, state: &State) -> State {
        let mut state = state.clone();
        // A cell resends a release until the directory responds.
        let releases = state.sent_messages.iter().copied().filter(|message| matches!(message, Message::Release(_)));
        for release in releases.collect::<Vec<_>>() {
            self.deliver(&mut state, release);
        }

        if let Some(pending) = state.name_record.filter(|name_record| !name_record.committed) {
            let previously_sent = state.sent_messages.clone();
            self.resolve_claim(&mut state, pending.owner, pending.claim);
            for response in state.sent_messages.difference(&previously_sent).copied().collect::<Vec<_>>() {
                self.deliver(&mut state, response);
            }

            // If the same response was sent before, it is not among the new messages above, so deliver it here.
            let exists = state.cells[self.cell_by_account[pending.owner]]
                .bucket
                .is_some_and(|(_, bucket_claim)| bucket_claim == pending.claim);
            let response = if exists { Message::Commit(pending.claim) } else { Message::Release(pending.claim) };
            if previously_sent.contains(&response) {
                self.deliver(&mut state, response);
            }
        }

        state
    }
}

/// Checks that the directory's record of the name matches the account and claim of every existing bucket.
fn every_bucket_matches_name_record(_: &ClaimModel, state: &State) -> bool {
    state.cells.iter().filter_map(|cell| cell.bucket).all(|(owner, claim)| {
        state.name_record.is_some_and(|name_record| name_record.owner == owner && name_record.claim == claim)
    })
}

fn bucket_claim_is_above_fence(_: &ClaimModel, state: &State) -> bool {
    state.cells.iter().all(|cell| cell.bucket.is_none_or(|(_, claim)| fence::allows_claim(cell.fence, claim)))
}

/// Checks that, once all pending work has finished, the name is committed if the bucket exists and free if it does not.
fn no_name_is_leaked(model: &ClaimModel, state: &State) -> bool {
    let final_state = model.state_after_pending_work(state);
    let exists = final_state.cells.iter().any(|cell| cell.bucket.is_some());
    final_state.name_record.map(|name_record| name_record.committed) == exists.then_some(true)
}

fn bucket_exists_after_name_changed_owner(_: &ClaimModel, state: &State) -> bool {
    let has_claimed = |account_index| {
        state
            .sent_messages
            .iter()
            .any(|message| matches!(message, Message::Create(creator, _) if *creator == account_index))
    };
    let bucket = state.cells.iter().find_map(|cell| cell.bucket);
    bucket.is_some_and(|(owner, _)| has_claimed(1 - owner)) && state.last_claim == ClaimId(CLAIMS_MAX)
}

fn some_bucket_is_committed(_: &ClaimModel, state: &State) -> bool {
    state.name_record.is_some_and(|name_record| name_record.committed)
        && state.cells.iter().any(|cell| cell.bucket.is_some())
}

impl Model for ClaimModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            name_record: None,
            last_claim: ClaimId(0),
            cells: [Cell::default(); 2],
            sent_messages: BTreeSet::new(),
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for account_index in 0..2 {
            actions.extend([Action::Claim(account_index), Action::Delete(account_index)]);
        }
        actions.push(Action::ReadPendingClaim);
        actions.extend(state.sent_messages.iter().copied().map(Action::Deliver));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Claim(account_index) => self.claim(&mut state, account_index),
            Action::Delete(account_index) => self.delete(&mut state, account_index),
            Action::ReadPendingClaim => {
                let pending = state.name_record.filter(|name_record| !name_record.committed)?;
                let NameRecord { owner, claim, .. } = pending;
                let releases_by_timeout = self.has_bug(Bug::ReleasesByTimeout);
                state.sent_messages.insert(if releases_by_timeout {
                    Message::Release(claim)
                } else {
                    Message::ResolveClaim(owner, claim)
                });
            }
            Action::Deliver(message) => self.deliver(&mut state, message),
        }

        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("every bucket has its name", every_bucket_matches_name_record),
            Property::always("a bucket is above its fence", bucket_claim_is_above_fence),
            Property::always("no name is lost", no_name_is_leaked),
            Property::sometimes("a bucket is confirmed", some_bucket_is_committed),
            Property::sometimes("both have had it", bucket_exists_after_name_changed_owner),
        ]
    }
}

/// The assignments of accounts to cells that are checked: separate cells, and one shared cell.
const PLACEMENTS: [[usize; 2]; 2] = [[0, 1], [0, 0]];

#[test]
fn no_interleaving_gives_a_name_two_owners_or_leaks_it() {
    for cell_by_account in PLACEMENTS {
        let checker = ClaimModel { cell_by_account, bug: None }.checker().spawn_bfs().join();
        assert!(
            checker.unique_state_count() > 1_000,
            "only {} states were explored, so the model is too small",
            checker.unique_state_count()
        );
        checker.assert_properties();
    }
}

#[test]
fn checker_finds_every_injected_bug() {
    for bug in BUGS {
        let is_found = PLACEMENTS.iter().any(|&cell_by_account| {
            let checker = ClaimModel { cell_by_account, bug: Some(bug) }.checker().spawn_bfs().join();
            let safety_properties = ["every bucket has its name", "a bucket is above its fence", "no name is lost"];
            safety_properties.into_iter().any(|property| checker.discovery(property).is_some())
        });
        assert!(is_found, "{bug:?} was not found");
    }
}
