//! Golden tests of every persisted record and command: they fail if an encoding changes without a new version of the
//! directory's format.
//!
//! Each line of a `golden/*.txt` file holds a label and the hex bytes. Lines are added for new records, and never
//! changed, so some labels are former names of types and variants. Rows are still written in the oldest format that can
//! represent them. Commands and outcomes are not, so such a line below the floor must only decode to its sample.

use crate::directory::{
    command::{Command, CommandEnvelope, CommandOutcome, CommandResult, CreateAccount, DirectoryCommand, Rejection},
    format::{Record, decode, encode},
    record::{AccessKeyRecord, Account, BucketRecord, Cell, DirectoryMeta, EmailOwner, KeyState, RoutingChangeRecord},
};
use bulkhead_api::{CellNode, CellState, NodeReplacement, ReplaceStep};
use bulkhead_model::{
    AccessKeyId, AccountId, AccountLimits, CellId, ClaimId, Epoch, NodeId, Timestamp,
    api::control_plane::AccountState,
    routing::{AccountRoute, NodeRoute, RoutingChange},
    upgrade_floor::DIRECTORY_FORMAT_FLOOR,
};
use std::{fmt::Debug, net::SocketAddr};

fn sample_account_id() -> AccountId {
    AccountId::new(123_456_789_012).expect("twelve digits")
}

fn sample_key_id() -> AccessKeyId {
    "BKAAAAAAAAAAAAAAAAAA".parse().expect("twenty characters")
}

fn sample_cell_id() -> CellId {
    "c1".parse().expect("a valid name")
}

fn sample_node() -> CellNode {
    let address = |port| SocketAddr::from(([127, 0, 0, 1], port));
    CellNode {
        node: NodeId(3),
        az: "az-a".parse().expect("a valid name"),
        s3: address(9_100),
        admin: address(9_101),
        peer: address(9_102),
    }
}

fn sample_replacement() -> NodeReplacement {
    let old = NodeId(1);
    let new = NodeId(4);
    let entered_at = Timestamp(300);
    NodeReplacement {
        old,
        new,
        planned_node: Some(sample_node()),
        step: ReplaceStep::Repairing,
        step_entered_at: entered_at,
    }
}

fn sample_limits() -> AccountLimits {
    AccountLimits { write_requests: Some(50), bytes_in: Some(1 << 20), ..AccountLimits::default() }
}

fn commands() -> Vec<(&'static str, Command)> {
    let account = sample_account_id();
    let key = sample_key_id();
    let cell = sample_cell_id();
    let claim = ClaimId(7);
    let bucket = || "abc".to_owned();

    let create = CreateAccount {
        account,
        display_name: "n".into(),
        email: "n@e".into(),
        candidates: vec![cell.clone()],
        key: key.clone(),
        limits: sample_limits(),
    };

    let stamp =
        Command::StampCell { cell: cell.clone(), blueprint: "dev".into(), blueprint_hash: "h".into(), capacity: 300 };
    vec![
        ("CreateAccount", Command::CreateAccount(create)),
        ("ActivateAccount", Command::ActivateAccount { account, key: key.clone() }),
        ("BeginDeleteAccount", Command::BeginDeleteAccount { account }),
        ("ForgetAccount", Command::RemoveAccountRecord { account }),
        ("CreateKey", Command::CreateKey { account, key: key.clone() }),
        ("ActivateKey", Command::ActivateKey { key: key.clone() }),
        ("BeginDeleteKey", Command::BeginDeleteKey { account, key: key.clone() }),
        ("ForgetKey", Command::RemoveKeyRecord { key }),
        ("StampCell", stamp),
        ("PlanCell", Command::SetCellNodes { cell: cell.clone(), nodes: vec![sample_node()] }),
        ("MoveCell", Command::SetCellState { cell: cell.clone(), to: CellState::Failed { reason: "w".into() } }),
        ("ClaimBucket", Command::ClaimBucket { bucket: bucket(), account }),
        ("CommitBucket", Command::CommitBucket { bucket: bucket(), claim }),
        ("ReleaseBucket", Command::ReleaseBucket { bucket: bucket(), claim }),
        ("ReplaceNode", Command::ReplaceNode { cell: cell.clone(), node: NodeId(1) }),
        ("PlanReplacement", Command::AssignReplacementAddresses { cell: cell.clone(), node: sample_node() }),
        (
            "MoveReplacement",
            Command::AdvanceReplacement { cell: cell.clone(), node: NodeId(4), to: ReplaceStep::TakingOver },
        ),
        ("FinishReplacement", Command::FinishReplacement { cell, node: NodeId(4) }),
        ("SetLimits", Command::SetLimits { account, limits: sample_limits() }),
        ("LimitsInForce", Command::ConfirmLimitsApplied { account, version: 3 }),
    ]
}

fn rejections() -> Vec<(&'static str, Rejection)> {
    let account = sample_account_id();
    let key = sample_key_id();
    let cell = sample_cell_id();
    let text = || "t".to_owned();
    let cell_exists = Rejection::CellExists { cell: cell.clone(), blueprint: text(), blueprint_hash: text() };
    let replacement_in_progress =
        Rejection::ReplacementInProgress { cell: cell.clone(), old: NodeId(1), new: NodeId(4) };

    vec![
        ("AccountIdTaken", Rejection::AccountIdTaken(account)),
        ("KeyIdTaken", Rejection::KeyIdTaken),
        ("EmailTaken", Rejection::EmailTaken { account, state: AccountState::Deleting }),
        ("NoRoom", Rejection::NoCellHasCapacity),
        ("NoSuchAccount", Rejection::NoSuchAccount(account)),
        ("AccountNotActive", Rejection::AccountNotActive { account, state: AccountState::Creating }),
        ("AccountNotDeleting", Rejection::AccountNotDeleting { account, state: AccountState::Active }),
        ("AccountNotEmpty", Rejection::AccountNotEmpty { account, buckets: 2 }),
        ("TooManyKeys", Rejection::TooManyKeys { account, keys: 2, max: 2 }),
        ("NoSuchKey", Rejection::NoSuchKey { account, key: key.clone() }),
        ("KeyGone", Rejection::KeyDeleted(key.clone())),
        ("KeyNotDeleting", Rejection::KeyNotDeleting(key)),
        ("NoSuchCell", Rejection::NoSuchCell(cell.clone())),
        ("CellExists", cell_exists),
        ("TooManyCells", Rejection::TooManyCells { cells: 2, max: 2 }),
        ("IllegalCellMove", Rejection::InvalidCellTransition { cell: cell.clone(), from: text(), to: text() }),
        ("CellPlanned", Rejection::CellAddressesAlreadyAssigned(cell.clone())),
        ("CellNotActive", Rejection::CellNotActive { cell: cell.clone(), state: text() }),
        ("NoSuchNode", Rejection::NoSuchNode { cell: cell.clone(), node: NodeId(9) }),
        ("ReplacementUnderWay", replacement_in_progress),
        ("NoSuchReplacement", Rejection::WrongReplacementStep { cell, node: NodeId(9) }),
        ("BucketTaken", Rejection::BucketTaken),
        ("TooManyBuckets", Rejection::TooManyBuckets { account, buckets: 2, max: 2 }),
    ]
}

fn routing_changes() -> Vec<(&'static str, RoutingChange)> {
    let account = sample_account_id();
    let key = sample_key_id();
    let cell = sample_cell_id();
    let bucket = || "abc".to_owned();
    let node = sample_node();
    let route = NodeRoute { node: node.node, az: node.az, s3_address: node.s3 };

    vec![
        ("Cell", RoutingChange::Cell { cell: cell.clone(), nodes: vec![route] }),
        ("CellGone", RoutingChange::CellRemoved { cell: cell.clone() }),
        ("Account", RoutingChange::Account { account, route: AccountRoute { cell, epoch: Epoch(1) } }),
        ("AccountGone", RoutingChange::AccountRemoved { account }),
        ("Bucket", RoutingChange::Bucket { bucket: bucket(), account }),
        ("BucketGone", RoutingChange::BucketRemoved { bucket: bucket() }),
        ("Key", RoutingChange::Key { key: key.clone(), account }),
        ("KeyGone", RoutingChange::KeyRemoved { key }),
    ]
}

struct SampleLine {
    text: String,
    /// [`reencode_old_value`] for the sample's type.
    reencode: fn(&[u8]) -> Option<Vec<u8>>,
}

impl SampleLine {
    /// Returns the sample's golden line as this build must write it.
    fn expected_text(&self, golden_line: &str) -> String {
        let (label, hex_bytes) = golden_line.rsplit_once(' ').expect("a label and bytes");
        let bytes = hex::decode(hex_bytes).expect("hex digits");
        format!("{label} {}", hex::encode((self.reencode)(&bytes).unwrap_or(bytes)))
    }
}

/// Decodes and encodes a command or outcome whose format is below the floor. Returns `None` for other values.
fn reencode_old_value<T: Record>(old_bytes: &[u8]) -> Option<Vec<u8>> {
    let is_row = ![CommandEnvelope::<Command>::TYPE_NAME, CommandOutcome::TYPE_NAME].contains(&T::TYPE_NAME);
    if is_row || old_bytes[0] >= DIRECTORY_FORMAT_FLOOR {
        return None;
    }

    let bytes = encode(&decode::<T>(old_bytes).expect("old formats stay readable"));
    assert!(bytes[0] <= DIRECTORY_FORMAT_FLOOR, "the floor's release must be able to read the value");
    Some(bytes)
}

/// The lines of a golden file, built from sample values. Adding a sample encodes it and checks that it decodes to the
/// same value.
#[derive(Default)]
struct GoldenLines(Vec<SampleLine>);

impl GoldenLines {
    fn add<T: Record + PartialEq + Debug>(&mut self, name: &str, sample: &T) {
        let bytes = encode(sample);
        assert_eq!(decode::<T>(&bytes).as_ref().ok(), Some(sample), "{name}");
        self.0.push(SampleLine { text: format!("{name} {}", hex::encode(bytes)), reencode: reencode_old_value::<T> });
    }

    /// Adds a command with a fixed time and caller.
    fn add_command(&mut self, name: &str, command: impl DirectoryCommand + PartialEq) {
        self.add(
            &format!("Command.{name}"),
            &CommandEnvelope { time: Timestamp(300), command, caller: Some("ci".into()), expiry_time: None },
        );
    }

    #[track_caller]
    fn assert_matches(&self, golden_lines: &str) {
        let actual: Vec<_> = self.0.iter().map(|sample| sample.text.as_str()).collect();
        let expected: Vec<_> =
            self.0.iter().zip(golden_lines.lines()).map(|(sample, line)| sample.expected_text(line)).collect();
        assert_eq!(actual, expected, "now:\n{}\n", actual.join("\n"));
        assert_eq!(actual.len(), golden_lines.lines().count(), "a golden line has no sample");
    }

    fn add_v1_records(&mut self) {
        let created = Timestamp(300);
        let entered_at = Timestamp(301);
        let record = Account {
            display_name: "n".into(),
            email: "n@e".into(),
            cell: sample_cell_id(),
            epoch: Epoch(4),
            state: AccountState::Active,
            created_at: created,
            state_entered_at: entered_at,
            bucket_count: 2,
            keys: vec![sample_key_id()],
            limits: sample_limits(),
            limits_version: 3,
            confirmed_limits_version: 2,
            ..Account::new(String::new(), String::new(), sample_cell_id(), created)
        };

        self.add("Account", &record);
        self.add("Email", &EmailOwner(sample_account_id()));
        self.add(
            "Key",
            &AccessKeyRecord {
                account: sample_account_id(),
                state: KeyState::Active,
                created_at: created,
                disabled: false,
            },
        );
        self.add(
            "Bucket",
            &BucketRecord { account: sample_account_id(), claim: ClaimId(7), committed: true, claimed_at: created },
        );

        let record = Cell {
            blueprint: "dev".into(),
            blueprint_hash: "h".into(),
            accounts_max: 300,
            account_count: 2,
            state: CellState::Active,
            nodes: vec![sample_node()],
            last_node_id: NodeId(4),
            replacement: Some(sample_replacement()),
            created,
            state_entered_at: entered_at,
            ..Cell::new(String::new(), String::new(), CellState::Active, 0, created)
        };

        self.add("Cell", &record);
        self.add("Unsettled", &());
        let last_claim = ClaimId(7);
        let time = created;
        self.add(
            "Meta",
            &DirectoryMeta {
                routing_version: 9,
                last_claim,
                last_command_at: time,
                account_count: 1,
                bucket_count: 2,
                cell_count: 3,
            },
        );
    }
}

#[test]
fn directory_format_1_encodings_match_release() {
    let mut lines = GoldenLines::default();
    lines.add_v1_records();
    for (name, change) in routing_changes() {
        lines.add(&format!("Change.{name}"), &RoutingChangeRecord(change));
    }
    for (name, command) in commands() {
        lines.add(
            &format!("Command.{name}"),
            &CommandEnvelope { time: Timestamp(300), command, caller: None, expiry_time: None },
        );
    }

    let placed = CommandResult::AccountPlaced { cell: sample_cell_id(), epoch: Epoch(1) };
    for (name, result) in [
        ("Ok", CommandResult::Ok),
        ("AccountPlaced", placed),
        ("Claimed", CommandResult::BucketClaimed { claim: ClaimId(7) }),
    ] {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Ok(result));
    }

    for (name, rejection) in rejections() {
        lines.add(&format!("Outcome.{name}"), &CommandOutcome::Err(rejection));
    }
    lines.assert_matches(include_str!("v1.txt"));
}

mod acme;
mod declarations;
mod generation;
mod lost_nodes;
mod recovery;
mod v10;
mod v11;
mod v12_backups;
mod v12_copies;
mod v13;
mod v13_hosts;
mod v14_backups;
mod v14_reasons;
mod v14_time;
mod v2;
mod v3;
mod v4;
mod v5;
mod v6;
mod v7;
mod v8;
mod v9;
mod workers;
