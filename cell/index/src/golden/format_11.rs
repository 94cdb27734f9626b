//! The records and values of moves, which format 11 has brought.

use super::{Lines, account, blob};
use crate::{
    bookkeeping::{BucketState, CellState, DeletedBucket},
    command::{Command, Envelope, Outcome, Refusal},
    feed::RowChange,
    record::{Bucket, BucketId, Usage},
    residence::{AccountSecret, BucketHead, BucketPage, MoveCommand, Page, Position, Residence, Scan},
};
use bulkhead_model::{ClaimId, Epoch, Timestamp};
use bulkhead_moves::{Order, Presence, call::Terms};
use bytes::Bytes;

const KEY: Bytes = Bytes::from_static(b"k");

pub(super) fn add(lines: &mut Lines) {
    lines.add("CellState.withheld", &CellState { withheld: 3, ..CellState::default() });
    let objects_to = Some(vec![1]);
    let versions_to = Some(vec![2]);
    lines.add("Dropped.objects", &DeletedBucket { has_objects: true, objects_to, versions_to, ..Default::default() });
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
        ("Absent", Presence::Absent { after: epoch }, Scan::NotBegun),
        ("Serving", Presence::Serving { epoch }, Scan::Done),
        ("Fenced", Presence::Fenced { epoch }, Scan::Account { after: KEY }),
        ("Copy", Presence::Copy { began: epoch }, Scan::AccessKeys { after: KEY }),
    ] {
        let position = Position { feed: Some((300, 1)), scan };
        let metered_since = Some(Timestamp(6));
        let residence = Residence { presence, step: 2, position, claims: ClaimId(4), served_from: 5, metered_since };
        lines.add(&format!("Residence.{name}"), &residence);
    }
    lines.add("Outcome.Standing", &Outcome::Err(Refusal::Presence(Presence::Fenced { epoch })));
    lines.add("Outcome.ClockBehind", &Outcome::Err(Refusal::ClockBehind));
    for (name, command) in commands() {
        let command = Command::Move(command);
        lines.add(
            &format!("Command.Move.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed: None, cause: None, command },
        );
    }
}

fn commands() -> Vec<(&'static str, MoveCommand)> {
    let account = account();
    let began = Epoch(3);
    let epoch = Epoch(4);
    let terms = || Terms { follower: "f".into(), claims: ClaimId(5), served_from: 6 };
    let order = |order| MoveCommand::Order { account, order, terms: terms() };
    vec![
        ("Prepare", order(Order::Prepare { began, keeps: Some(Epoch(2)) })),
        ("Fence", order(Order::Fence { epoch })),
        ("Resume", order(Order::Resume { epoch })),
        ("Activate", order(Order::Activate { began, epoch })),
        ("Keep", order(Order::Keep { epoch })),
        ("Discard", order(Order::Discard { began })),
        ("Follow", MoveCommand::Follow { account, follower: "f".into() }),
        ("Import", MoveCommand::Import { account, began, step: 300, page: Box::new(page()) }),
        ("Sweep", MoveCommand::Sweep),
    ]
}

fn page() -> Page {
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
    let held = (1 << 70, Timestamp(7));
    let head = Some(BucketHead { bucket, last_version: 4, last_lifecycle: 5, metered_as, held });
    Page {
        position: Position { feed: None, scan: Scan::Bucket { name: "b".into(), after: Some((3, KEY)) } },
        time: Timestamp(1),
        metered_since: Timestamp(2),
        last_bucket: 3,
        rows: rows(),
        buckets: vec![BucketPage { name: "b".into(), head, rows: rows() }],
        bodies: vec![(blob(), KEY)],
    }
}
