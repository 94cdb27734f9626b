//! Golden tests of every persisted format: a format that changes without a new version number fails here.
//!
//! Each line of a `golden/*.txt` file holds a name and the hex bytes. Lines are added for new records, and never
//! changed. Values that fit version 1 are still written in that version: see [`crate::directory::format`].

use crate::directory::{
    command::{Command, CommandResult, CommandSet, CreateAccount, Envelope, Outcome, Rejection},
    format::{Record, decode, encode},
    record::{Account, Bucket, Cell, EmailHolder, Key, KeyState, Meta, PublishedChange},
};
use bulkhead_api::{CellNode, CellState, ReplaceStep, Replacement};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::AccountState,
    routing::{AccountRoute, Change, NodeRoute},
};
use std::{fmt::Debug, net::SocketAddr};

fn account() -> AccountId {
    AccountId::new(123_456_789_012).expect("twelve digits")
}

fn key() -> AccessKeyId {
    "BKAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters")
}

fn cell() -> CellId {
    "c1".parse().expect("a label")
}

fn node() -> CellNode {
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    CellNode {
        node: NodeId(3),
        az: "az-a".parse().expect("a label"),
        s3: address(9_100),
        admin: address(9_101),
        peer: address(9_102),
    }
}

fn replacement() -> Replacement {
    let old = NodeId(1);
    let new = NodeId(4);
    let since = Timestamp(300);
    Replacement { old, new, planned: Some(node()), step: ReplaceStep::Repairing, since }
}

fn limits() -> AccountLimits {
    AccountLimits { write_requests: Some(50), bytes_in: Some(1 << 20), ..AccountLimits::default() }
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = account();
    let key = key();
    let cell = cell();
    let claim = ClaimId(7);
    let bucket = || "abc".to_owned();

    let create = CreateAccount {
        account,
        display_name: "n".into(),
        email: "n@e".into(),
        candidates: vec![cell.clone()],
        key: key.clone(),
        limits: limits(),
    };

    let stamp =
        Command::StampCell { cell: cell.clone(), blueprint: "dev".into(), blueprint_hash: "h".into(), capacity: 300 };
    vec![
        ("CreateAccount", Command::CreateAccount(create)),
        ("ActivateAccount", Command::ActivateAccount { account, key: key.clone() }),
        ("BeginDeleteAccount", Command::BeginDeleteAccount { account }),
        ("ForgetAccount", Command::ForgetAccount { account }),
        ("CreateKey", Command::CreateKey { account, key: key.clone() }),
        ("ActivateKey", Command::ActivateKey { key: key.clone() }),
        ("BeginDeleteKey", Command::BeginDeleteKey { account, key: key.clone() }),
        ("ForgetKey", Command::ForgetKey { key }),
        ("StampCell", stamp),
        ("PlanCell", Command::PlanCell { cell: cell.clone(), nodes: vec![node()] }),
        ("MoveCell", Command::MoveCell { cell: cell.clone(), to: CellState::Failed { why: "w".into() } }),
        ("ClaimBucket", Command::ClaimBucket { bucket: bucket(), account }),
        ("CommitBucket", Command::CommitBucket { bucket: bucket(), claim }),
        ("ReleaseBucket", Command::ReleaseBucket { bucket: bucket(), claim }),
        ("ReplaceNode", Command::ReplaceNode { cell: cell.clone(), node: NodeId(1) }),
        ("PlanReplacement", Command::PlanReplacement { cell: cell.clone(), node: node() }),
        (
            "MoveReplacement",
            Command::MoveReplacement { cell: cell.clone(), node: NodeId(4), to: ReplaceStep::Swapping },
        ),
        ("FinishReplacement", Command::FinishReplacement { cell, node: NodeId(4) }),
        ("SetLimits", Command::SetLimits { account, limits: limits() }),
        ("LimitsInForce", Command::LimitsInForce { account, version: 3 }),
    ]
}

fn rejections() -> Vec<(&'static str, Rejection)> {
    let account = account();
    let key = key();
    let cell = cell();
    let text = || "t".to_owned();
    let cell_exists = Rejection::CellExists { cell: cell.clone(), blueprint: text(), blueprint_hash: text() };
    let replacement_in_progress = Rejection::ReplacementUnderWay { cell: cell.clone(), old: NodeId(1), new: NodeId(4) };

    vec![
        ("AccountIdTaken", Rejection::AccountIdTaken(account)),
        ("KeyIdTaken", Rejection::KeyIdTaken),
        ("EmailTaken", Rejection::EmailTaken { account, state: AccountState::Deleting }),
        ("NoRoom", Rejection::NoRoom),
        ("NoSuchAccount", Rejection::NoSuchAccount(account)),
        ("AccountNotActive", Rejection::AccountNotActive { account, state: AccountState::Creating }),
        ("AccountNotDeleting", Rejection::AccountNotDeleting { account, state: AccountState::Active }),
        ("AccountNotEmpty", Rejection::AccountNotEmpty { account, buckets: 2 }),
        ("TooManyKeys", Rejection::TooManyKeys { account, keys: 2, max: 2 }),
        ("NoSuchKey", Rejection::NoSuchKey { account, key: key.clone() }),
        ("KeyGone", Rejection::KeyGone(key.clone())),
        ("KeyNotDeleting", Rejection::KeyNotDeleting(key)),
        ("NoSuchCell", Rejection::NoSuchCell(cell.clone())),
        ("CellExists", cell_exists),
        ("TooManyCells", Rejection::TooManyCells { cells: 2, max: 2 }),
        ("IllegalCellMove", Rejection::IllegalCellMove { cell: cell.clone(), from: text(), to: text() }),
        ("CellPlanned", Rejection::CellPlanned(cell.clone())),
        ("CellNotActive", Rejection::CellNotActive { cell: cell.clone(), state: text() }),
        ("NoSuchNode", Rejection::NoSuchNode { cell: cell.clone(), node: NodeId(9) }),
        ("ReplacementUnderWay", replacement_in_progress),
        ("NoSuchReplacement", Rejection::NoSuchReplacement { cell, node: NodeId(9) }),
        ("BucketTaken", Rejection::BucketTaken),
        ("TooManyBuckets", Rejection::TooManyBuckets { account, buckets: 2, max: 2 }),
    ]
}

fn changes() -> Vec<(&'static str, Change)> {
    let account = account();
    let key = key();
    let cell = cell();
    let bucket = || "abc".to_owned();
    let node = node();
    let route = NodeRoute { node: node.node, az: node.az, s3: node.s3 };

    vec![
        ("Cell", Change::Cell { cell: cell.clone(), nodes: vec![route] }),
        ("CellGone", Change::CellGone { cell: cell.clone() }),
        ("Account", Change::Account { account, home: AccountRoute { cell, epoch: Epoch(1) } }),
        ("AccountGone", Change::AccountGone { account }),
        ("Bucket", Change::Bucket { bucket: bucket(), account }),
        ("BucketGone", Change::BucketGone { bucket: bucket() }),
        ("Key", Change::Key { key: key.clone(), account }),
        ("KeyGone", Change::KeyGone { key }),
    ]
}

/// The lines of a golden file, built from sample values. Adding a sample encodes it and checks that it decodes to the
/// same value.
#[derive(Default)]
struct GoldenLines(Vec<String>);

impl GoldenLines {
    fn add<T: Record + PartialEq + Debug>(&mut self, name: &str, sample: &T) {
        let bytes = encode(sample);
        assert_eq!(decode::<T>(&bytes).as_ref().ok(), Some(sample), "{name}");
        self.0.push(format!("{name} {}", hex::encode(bytes)));
    }

    /// Adds a command with a fixed time and caller.
    fn add_command(&mut self, name: &str, command: impl CommandSet + PartialEq) {
        self.add(&format!("Command.{name}"), &Envelope { time: Timestamp(300), command, caller: Some("ci".into()) });
    }

    #[track_caller]
    fn assert_version(&self, version: u8) {
        let prefix = format!(" {version:02x}");
        assert!(self.0.iter().all(|line| line.contains(&prefix)), "every sample is written in version {version}");
    }

    #[track_caller]
    fn assert_matches(&self, expected: &str) {
        assert_eq!(self.0, expected.lines().collect::<Vec<_>>(), "now:\n{}\n", self.0.join("\n"));
    }

    fn add_v1_records(&mut self) {
        let created = Timestamp(300);
        let since = Timestamp(301);
        let record = Account {
            display_name: "n".into(),
            email: "n@e".into(),
            cell: cell(),
            epoch: Epoch(4),
            state: AccountState::Active,
            created,
            since,
            buckets: 2,
            keys: vec![key()],
            limits: limits(),
            limits_version: 3,
            limits_in_cell: 2,
            ..Account::new(String::new(), String::new(), cell(), created)
        };

        self.add("Account", &record);
        self.add("Email", &EmailHolder(account()));
        self.add("Key", &Key { account: account(), state: KeyState::Active, created, disabled: false });
        self.add("Bucket", &Bucket { account: account(), claim: ClaimId(7), committed: true, claimed_at: created });

        let record = Cell {
            blueprint: "dev".into(),
            blueprint_hash: "h".into(),
            capacity: 300,
            accounts: 2,
            state: CellState::Active,
            nodes: vec![node()],
            last_node: NodeId(4),
            replacement: Some(replacement()),
            created,
            since,
            ..Cell::new(String::new(), String::new(), CellState::Active, 0, created)
        };

        self.add("Cell", &record);
        self.add("Unsettled", &());
        let last_claim = ClaimId(7);
        let time = created;
        self.add("Meta", &Meta { routing_version: 9, last_claim, time, accounts: 1, buckets: 2, cells: 3 });
    }
}

#[test]
fn version_1_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add_v1_records();
    for (name, change) in changes() {
        lines.add(&format!("Change.{name}"), &PublishedChange(change));
    }
    for (name, command) in commands() {
        lines.add(&format!("Command.{name}"), &Envelope { time: Timestamp(300), command, caller: None });
    }

    let placed = CommandResult::AccountPlaced { cell: cell(), epoch: Epoch(1) };
    for (name, result) in [
        ("Ok", CommandResult::Ok),
        ("AccountPlaced", placed),
        ("Claimed", CommandResult::Claimed { claim: ClaimId(7) }),
    ] {
        lines.add(&format!("Outcome.{name}"), &Outcome::Ok(result));
    }

    for (name, rejection) in rejections() {
        lines.add(&format!("Outcome.{name}"), &Outcome::Err(rejection));
    }
    lines.assert_matches(include_str!("v1.txt"));
}

mod acme;
mod generation;
mod lost_nodes;
mod recovery;
mod v10;
mod v11;
mod v12_backups;
mod v12_copies;
mod v13;
mod v2;
mod v3;
mod v4;
mod v5;
mod v6;
mod v7;
mod v8;
mod v9;
mod workers;
