//! Golden-test samples of the records and commands for account moves, which format 11 added.

use super::{GoldenLines, account, blob};
use crate::{
    bookkeeping::{BucketState, CellState, DeletedBucket},
    command::{Command, Envelope, Outcome, Rejection},
    feed::RowChange,
    move_state::{
        AccountSecret, BucketHead, BucketPage, CopyPosition, ImportPage, MoveCommand, MoveState, ScanProgress,
    },
    record::{Bucket, BucketId, Usage},
};
use bulkhead_model::{ClaimId, Epoch, Timestamp};
use bulkhead_transfer::{Order, Presence, call::OrderParams};
use bytes::Bytes;

const KEY: Bytes = Bytes::from_static(b"k");

pub(super) fn add(lines: &mut GoldenLines) {
    lines.add("CellState.withheld", &CellState { withheld_accounts: 3, ..CellState::default() });
    let last_deleted_object = Some(vec![1]);
    let last_deleted_version = Some(vec![2]);
    lines.add(
        "Dropped.objects",
        &DeletedBucket { has_objects: true, last_deleted_object, last_deleted_version, ..Default::default() },
    );

    let state = BucketState {
        owner: account(),
        name: "b".into(),
        usage: Usage::default(),
        uploads: 0,
        mode: Default::default(),
        last_version: 0,
        last_lifecycle: 0,
        metered: Default::default(),
        has_default_key: false,
        metered_as: Some(BucketId(300)),
    };

    lines.add("BucketState.metered_as", &state);
    lines.add("AccountSecret", &AccountSecret(vec![1, 2]));
    let epoch = Epoch(3);
    for (name, presence, scan) in [
        ("Absent", Presence::Absent { after: epoch }, ScanProgress::NotStarted),
        ("Serving", Presence::Serving { epoch }, ScanProgress::Done),
        ("Fenced", Presence::Fenced { epoch }, ScanProgress::Account { after: KEY }),
        ("Copy", Presence::Copy { start_epoch: epoch }, ScanProgress::AccessKeys { after: KEY }),
    ] {
        let position = CopyPosition { feed: Some((300, 1)), scan };
        let metered_since = Some(Timestamp(6));
        let move_state =
            MoveState { presence, step: 2, position, fenced_claims: ClaimId(4), served_from: 5, metered_since };
        lines.add(&format!("Residence.{name}"), &move_state);
    }

    lines.add("Outcome.Standing", &Outcome::Err(Rejection::Presence(Presence::Fenced { epoch })));
    lines.add("Outcome.ClockBehind", &Outcome::Err(Rejection::ClockBehind));
    for (name, command) in commands() {
        let command = Command::Move(command);
        lines.add(
            &format!("Command.Move.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
        );
    }
}

fn commands() -> Vec<(&'static str, MoveCommand)> {
    let account = account();
    let first_epoch = Epoch(3);
    let epoch = Epoch(4);
    let parameters = || OrderParams { feed_consumer: "f".into(), last_claim_id: ClaimId(5), first_served_entry: 6 };
    let order = |order| MoveCommand::Order { account, order, parameters: parameters() };

    vec![
        ("Prepare", order(Order::Prepare { start_epoch: first_epoch, kept_copy: Some(Epoch(2)) })),
        ("Fence", order(Order::Fence { epoch })),
        ("Resume", order(Order::Resume { epoch })),
        ("Activate", order(Order::Activate { start_epoch: first_epoch, epoch })),
        ("Keep", order(Order::Keep { epoch })),
        ("Discard", order(Order::Discard { start_epoch: first_epoch })),
        ("Follow", MoveCommand::Follow { account, follower: "f".into() }),
        ("Import", MoveCommand::Import { account, first_epoch, step: 300, page: Box::new(page()) }),
        ("Sweep", MoveCommand::Sweep),
    ]
}

fn page() -> ImportPage {
    let rows = || vec![RowChange { family: 3, key: KEY, value: Some(vec![1, 2].into()) }];
    let bucket = Bucket {
        id: BucketId(1),
        owner: account(),
        created: Timestamp(2),
        claim: ClaimId(3),
        location: None,
        mode: Default::default(),
        encryption: Default::default(),
    };

    let metered_as = BucketId(6);
    let metered_usage = (1 << 70, Timestamp(7));
    let head = Some(BucketHead { bucket, last_version: 4, last_lifecycle: 5, metered_as, metered_usage });
    ImportPage {
        position: CopyPosition { feed: None, scan: ScanProgress::Bucket { name: "b".into(), after: Some((3, KEY)) } },
        time: Timestamp(1),
        metered_since: Timestamp(2),
        last_bucket: 3,
        rows: rows(),
        buckets: vec![BucketPage { name: "b".into(), head, rows: rows() }],
        bodies: vec![(blob(), KEY)],
    }
}
