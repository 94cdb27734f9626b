//! Tests that apply commands to an in-memory directory (the control plane's database).

use super::DirectoryMachine;
use crate::{
    directory::{
        command::{Command, CommandOutcome, CommandResult, CreateAccount, Proposal, Rejection},
        format,
        keys::{self, PendingItem},
        read,
        record::{Cell, CertificateSummary},
    },
    limits::{ACCESS_KEYS_PER_ACCOUNT_MAX, BUCKET_CLAIMS_PER_ACCOUNT_MAX, ROUTING_CHANGES_KEPT},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, NodeId, Timestamp, api::control_plane::AccountState,
};
use bulkhead_raft_store::{MemoryStore, StateMachine as _};

/// A directory without consensus: commands are applied in order.
#[derive(Default)]
pub struct DirectoryFixture {
    pub store: MemoryStore,
    pub time: Timestamp,
    /// The name of the caller that is recorded with each command. It is `None` by default, as in commands of directory
    /// format 1.
    pub caller: Option<String>,
}

impl DirectoryFixture {
    /// Returns a directory with these active cells, each with capacity for `capacity` accounts.
    pub fn with_cells(names: &[&str], capacity: u64) -> Self {
        Self::default().add_cells(names, capacity)
    }

    /// Adds these active cells.
    pub fn add_cells(mut self, names: &[&str], capacity: u64) -> Self {
        for name in names {
            self.apply_ok(stamp_command(name, "h1", capacity));
            self.apply_ok(Command::SetCellNodes { cell: cell_id(name), nodes: vec![node()] });
            self.apply_ok(Command::SetCellState { cell: cell_id(name), to: CellState::Forming });
            self.apply_ok(Command::SetCellState { cell: cell_id(name), to: CellState::Active });
        }
        self
    }

    /// Adds the active account number `account_number`, with one access key.
    pub fn with_account(mut self, account_number: u64) -> Self {
        self.create_account(account_number, &["c1"]).expect("the cell has capacity");
        self.apply_ok(Command::ActivateAccount { account: account_id(account_number), key: key_id(account_number) });
        self
    }

    pub fn apply(&mut self, command: impl Into<Proposal>) -> CommandOutcome {
        let envelope = command.into().encode(self.time, self.caller.clone(), None);
        let apply_output = DirectoryMachine.apply(&self.store, &envelope).expect("a readable directory");
        let outcome: CommandOutcome = format::decode(&apply_output.outcome).expect("an outcome");
        assert!(outcome.is_ok() || apply_output.mutations.is_empty(), "a rejected command changes nothing");
        self.store.write(apply_output.mutations);
        outcome
    }

    /// Like [`Self::apply`], but returns only the message of a rejection.
    pub fn try_apply(&mut self, command: impl Into<Proposal>) -> Result<(), String> {
        self.apply(command).map(drop).map_err(|rejection| rejection.to_string())
    }

    #[track_caller]
    pub fn apply_ok(&mut self, command: impl Into<Proposal>) {
        let outcome = self.apply(command);
        assert!(outcome.is_ok(), "{outcome:?}");
    }

    pub fn create_account(&mut self, account_number: u64, candidates: &[&str]) -> CommandOutcome {
        self.apply(Command::CreateAccount(new_account(account_number, candidates)))
    }

    fn claim_bucket_name(&mut self, bucket: &str, account_number: u64) -> CommandOutcome {
        self.apply(Command::ClaimBucket { bucket: bucket.into(), account: account_id(account_number) })
    }

    fn account_state(&self, account_number: u64) -> Option<AccountState> {
        read::account(&self.store, account_id(account_number)).expect("readable").map(|record| record.state)
    }

    pub fn cell_record(&self, name: &str) -> Cell {
        read::cell(&self.store, &cell_id(name)).expect("readable").expect("the cell exists")
    }

    /// Changes a cell from its current state to the state `to`.
    pub fn advance_cell_state(&mut self, name: &str, to: CellState) -> CommandOutcome {
        let state_entered_at = self.cell_record(name).state_entered_at;
        self.apply(Command::AdvanceCellState {
            cell: cell_id(name),
            expected_state_entered_at: state_entered_at,
            to,
            progress_message: "n".into(),
        })
    }

    /// Records a certificate of a cell, as if it had passed verification.
    pub fn certify(
        &mut self,
        cell: CellId,
        blueprint_hash: &str,
        build: &str,
        expires_at: Timestamp,
    ) -> CommandOutcome {
        let certificate_summary = CertificateSummary {
            blueprint_hash: blueprint_hash.into(),
            build: build.into(),
            digest: "d".into(),
            issued_at: Timestamp(0),
            expires_at,
        };
        self.apply(Command::CertifyCell { cell, certificate_summary, document: "{}".into() })
    }

    fn pending_items(&self) -> Vec<PendingItem> {
        read::pending_items(&self.store, &[], 100).expect("readable")
    }
}

pub fn account_id(n: u64) -> AccountId {
    AccountId::new(AccountId::FIRST + n).expect("in range")
}

pub fn new_account(n: u64, candidates: &[&str]) -> CreateAccount {
    CreateAccount {
        account: account_id(n),
        display_name: format!("Account {n}"),
        email: format!("A{n}@example.com"),
        candidates: candidates.iter().map(|name| cell_id(name)).collect(),
        key: key_id(n),
        limits: AccountLimits::default(),
    }
}

pub fn key_id(n: u64) -> AccessKeyId {
    format!("BK{n:018}").parse().expect("20 characters")
}

pub fn cell_id(name: &str) -> CellId {
    name.parse().expect("a valid name")
}

pub fn c1() -> CellId {
    cell_id("c1")
}

pub fn node() -> CellNode {
    let address = "127.0.0.1:1".parse().expect("an address");
    CellNode { node: NodeId(1), az: "az-a".parse().expect("a valid name"), s3: address, admin: address, peer: address }
}

fn stamp_command(name: &str, blueprint_hash: &str, capacity: u64) -> Command {
    Command::StampCell { cell: cell_id(name), blueprint: "dev".into(), blueprint_hash: blueprint_hash.into(), capacity }
}

#[test]
fn account_is_placed_by_headroom_and_pending_until_activated() {
    let mut directory = DirectoryFixture::with_cells(&["c1", "c2"], 10);
    let placed = |name| Ok(CommandResult::AccountPlaced { cell: cell_id(name), epoch: Epoch(1) });
    assert_eq!(directory.create_account(1, &["c2", "c1"]), placed("c2"));
    assert_eq!(directory.create_account(2, &["c2", "c1"]), placed("c1"));
    assert_eq!(directory.account_state(1), Some(AccountState::Creating));
    assert_eq!(directory.pending_items(), [PendingItem::Account(account_id(1)), PendingItem::Account(account_id(2))]);
    directory.apply_ok(Command::ActivateAccount { account: account_id(1), key: key_id(1) });
    directory.apply_ok(Command::ActivateAccount { account: account_id(1), key: key_id(1) });
    assert_eq!(directory.account_state(1), Some(AccountState::Active));
    assert_eq!(directory.pending_items(), [PendingItem::Account(account_id(2))]);
}

#[test]
fn full_or_not_yet_active_cell_accepts_no_account() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 2);
    directory.apply_ok(stamp_command("c2", "h1", 100));
    assert!(directory.create_account(1, &["c1", "c2"]).is_ok());
    assert_eq!(directory.create_account(2, &["c1", "c2"]), Err(Rejection::NoCellHasCapacity));
}

#[test]
fn ids_and_emails_are_unique_ignoring_case() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1);
    let create = |n: u64, email: &str, key_number: u64| {
        Command::CreateAccount(CreateAccount {
            email: email.into(),
            key: key_id(key_number),
            ..new_account(n, &["c1"])
        })
    };
    let email_taken = Rejection::EmailTaken { account: account_id(1), state: AccountState::Active };
    assert_eq!(directory.apply(create(2, "a1@EXAMPLE.com", 2)), Err(email_taken));
    assert_eq!(directory.apply(create(1, "b@example.com", 2)), Err(Rejection::AccountIdTaken(account_id(1))));
    assert_eq!(directory.apply(create(2, "b@example.com", 1)), Err(Rejection::KeyIdTaken));
}

#[test]
fn deleted_account_leaves_no_records_and_frees_capacity_and_email() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100);
    let before = directory.store.clone();
    directory = directory.with_account(1);
    directory.apply_ok(Command::CreateKey { account: account_id(1), key: key_id(7) });
    directory.apply_ok(Command::BeginDeleteAccount { account: account_id(1) });
    assert_eq!(directory.account_state(1), Some(AccountState::Deleting));
    directory.apply_ok(Command::RemoveAccountRecord { account: account_id(1) });
    directory.apply_ok(Command::RemoveAccountRecord { account: account_id(1) });
    for column_family in [keys::ACCOUNTS, keys::EMAILS, keys::ACCESS_KEYS, keys::PENDING] {
        assert_eq!(directory.store.len(column_family), before.len(column_family), "{}", column_family.name);
    }

    assert_eq!(directory.cell_record("c1").account_count, 0);
    assert!(directory.create_account(2, &["c1"]).is_ok());
}

#[test]
fn buckets_block_account_deletion_and_deletion_blocks_claims() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1);
    assert_eq!(directory.claim_bucket_name("photos", 1), Ok(CommandResult::BucketClaimed { claim: ClaimId(1) }));
    let delete = Command::BeginDeleteAccount { account: account_id(1) };
    assert_eq!(directory.apply(delete.clone()), Err(Rejection::AccountNotEmpty { account: account_id(1), buckets: 1 }));
    directory.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(1) });
    directory.apply_ok(delete);
    let rejection = Rejection::AccountNotActive { account: account_id(1), state: AccountState::Deleting };
    assert_eq!(directory.claim_bucket_name("photos", 1), Err(rejection));
}

#[test]
fn removal_and_activation_are_rejected_in_wrong_account_state() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1);
    let remove_record = Command::RemoveAccountRecord { account: account_id(1) };
    let not_deleting = Rejection::AccountNotDeleting { account: account_id(1), state: AccountState::Active };
    assert_eq!(directory.apply(remove_record), Err(not_deleting));
    assert!(directory.create_account(2, &["c1"]).is_ok());
    directory.apply_ok(Command::BeginDeleteAccount { account: account_id(2) });

    let activation_while_deleting =
        directory.apply(Command::ActivateAccount { account: account_id(2), key: key_id(2) });
    assert_eq!(
        activation_while_deleting,
        Err(Rejection::AccountNotActive { account: account_id(2), state: AccountState::Deleting })
    );
}

#[test]
fn access_keys_are_limited_in_number_and_belong_to_one_account() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1).with_account(2);
    for n in 1..ACCESS_KEYS_PER_ACCOUNT_MAX as u64 {
        directory.apply_ok(Command::CreateKey { account: account_id(1), key: key_id(100 + n) });
    }

    let max = ACCESS_KEYS_PER_ACCOUNT_MAX as u64;
    let outcome = directory.apply(Command::CreateKey { account: account_id(1), key: key_id(200) });
    assert_eq!(outcome, Err(Rejection::TooManyKeys { account: account_id(1), keys: max, max }));

    let wrong_account_outcome = directory.apply(Command::BeginDeleteKey { account: account_id(2), key: key_id(101) });
    assert_eq!(wrong_account_outcome, Err(Rejection::NoSuchKey { account: account_id(2), key: key_id(101) }));
    directory.apply_ok(Command::BeginDeleteKey { account: account_id(1), key: key_id(101) });
    assert_eq!(directory.apply(Command::ActivateKey { key: key_id(101) }), Err(Rejection::KeyDeleted(key_id(101))));
    directory.apply_ok(Command::RemoveKeyRecord { key: key_id(101) });
    directory.apply_ok(Command::CreateKey { account: account_id(1), key: key_id(200) });
}

#[test]
fn bucket_claim_is_idempotent_exclusive_and_never_reuses_ids() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1).with_account(2);
    let claimed = |n| Ok(CommandResult::BucketClaimed { claim: ClaimId(n) });
    assert_eq!(directory.claim_bucket_name("photos", 1), claimed(1));
    assert_eq!(directory.claim_bucket_name("photos", 1), claimed(1));
    assert_eq!(directory.claim_bucket_name("photos", 2), Err(Rejection::BucketTaken));
    directory.apply_ok(Command::CommitBucket { bucket: "photos".into(), claim: ClaimId(1) });
    assert_eq!(directory.claim_bucket_name("photos", 1), claimed(1));
    assert!(directory.pending_items().is_empty());
    directory.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(1) });
    assert_eq!(directory.claim_bucket_name("photos", 2), claimed(2));
    directory.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim: ClaimId(1) });
    directory.apply_ok(Command::CommitBucket { bucket: "photos".into(), claim: ClaimId(1) });

    let record = read::bucket(&directory.store, "photos").expect("readable").expect("claimed");
    assert_eq!((record.account, record.claim, record.committed), (account_id(2), ClaimId(2), false));
}

#[test]
fn number_of_bucket_names_per_account_is_limited() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1);
    for n in 0..BUCKET_CLAIMS_PER_ACCOUNT_MAX {
        assert!(directory.claim_bucket_name(&format!("bucket-{n}"), 1).is_ok());
    }
    let max = BUCKET_CLAIMS_PER_ACCOUNT_MAX;
    assert_eq!(
        directory.claim_bucket_name("more", 1),
        Err(Rejection::TooManyBuckets { account: account_id(1), buckets: max, max })
    );
}

#[test]
fn cell_keeps_blueprint_and_addresses_and_failed_stamp_can_be_retried() {
    let mut directory = DirectoryFixture::default();
    directory.apply_ok(stamp_command("c1", "h1", 10));
    directory.apply_ok(stamp_command("c1", "h1", 10));
    assert!(matches!(directory.apply(stamp_command("c1", "h2", 10)), Err(Rejection::CellExists { .. })));
    directory.apply_ok(Command::SetCellNodes { cell: cell_id("c1"), nodes: vec![node()] });

    let other_node = CellNode { node: NodeId(2), ..node() };
    let reassign_outcome = directory.apply(Command::SetCellNodes { cell: cell_id("c1"), nodes: vec![other_node] });
    assert_eq!(reassign_outcome, Err(Rejection::CellAddressesAlreadyAssigned(cell_id("c1"))));
    directory
        .apply_ok(Command::SetCellState { cell: cell_id("c1"), to: CellState::Failed { reason: "no disk".into() } });
    assert!(directory.apply(Command::SetCellState { cell: cell_id("c1"), to: CellState::Active }).is_err());
    directory.apply_ok(stamp_command("c1", "h1", 10));

    let record = directory.cell_record("c1");
    assert_eq!((record.state, record.nodes), (CellState::Provisioning, vec![node()]));
}

#[test]
fn only_latest_routing_changes_are_kept() {
    let mut directory = DirectoryFixture::with_cells(&["c1"], 100).with_account(1);
    for n in 0..ROUTING_CHANGES_KEPT {
        let claim = ClaimId(n + 1);
        assert_eq!(directory.claim_bucket_name("photos", 1), Ok(CommandResult::BucketClaimed { claim }));
        directory.apply_ok(Command::ReleaseBucket { bucket: "photos".into(), claim });
    }
    assert_eq!(directory.store.len(keys::ROUTING_CHANGES) as u64, ROUTING_CHANGES_KEPT);
}

#[test]
fn command_time_never_decreases() {
    let mut directory = DirectoryFixture { time: Timestamp(1_000), ..DirectoryFixture::default() };
    directory.apply_ok(stamp_command("c1", "h1", 10));
    directory.time = Timestamp(10);
    directory.apply_ok(stamp_command("c2", "h1", 10));
    let second_cell = directory.cell_record("c2");
    assert_eq!(second_cell.created, Timestamp(1_000));
}
