//! Golden-test samples of the records and commands for account moves, which format 11 added. The labels must match the
//! golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, blob};
use crate::{
    bookkeeping::{BucketState, CellState, DeletedBucket},
    command::{Command, CommandEnvelope, Outcome, Rejection},
    feed::RowChange,
    legacy,
    move_state::{
        AccountSecret, BucketMetadata, BucketPage, CopyPosition, CopyScanProgress, ImportPage, MoveCommand, MoveState,
    },
    record::{Bucket, BucketId},
};
use bulkhead_model::{ClaimId, Epoch, Timestamp};
use bulkhead_transfer::{AccountPresence, PresenceCommand, call::PresenceCommandParams};
use bytes::Bytes;

const KEY: Bytes = Bytes::from_static(b"k");

pub(super) fn add_samples(lines: &mut GoldenLines) {
    lines.add("CellState.withheld", &CellState { non_serving_account_count: 3, ..CellState::default() });
    let last_deleted_object = Some(vec![1]);
    let last_deleted_version = Some(vec![2]);
    lines.add(
        "Dropped.objects",
        &DeletedBucket {
            has_objects: true,
            last_deleted_object_key: last_deleted_object,
            last_deleted_version_key: last_deleted_version,
            ..Default::default()
        },
    );

    let state = BucketState { metering_bucket_id: Some(BucketId(300)), ..BucketState::new(account(), "b".into()) };

    lines.add("BucketState.metered_as", &state);
    lines.add("AccountSecret", &AccountSecret(vec![1, 2]));
    let epoch = Epoch(3);
    for (name, presence, scan) in [
        ("Absent", AccountPresence::Absent { last_epoch: epoch }, CopyScanProgress::NotStarted),
        ("Serving", AccountPresence::Serving { epoch }, CopyScanProgress::Done),
        ("Fenced", AccountPresence::Fenced { epoch }, CopyScanProgress::Account { after: KEY }),
        ("Copy", AccountPresence::Copy { start_epoch: epoch }, CopyScanProgress::AccessKeys { after: KEY }),
    ] {
        let position = CopyPosition { feed_position: Some((300, 1)), scan };
        let metered_since = Some(Timestamp(6));
        let move_state = MoveState {
            presence,
            import_step: 2,
            position,
            last_fenced_claim: ClaimId(4),
            first_served_feed_entry: 5,
            metered_since,
        };
        lines.add(&format!("Residence.{name}"), &move_state);
    }

    lines.add("Outcome.Standing", &Outcome::Err(Rejection::UnexpectedAccountState(AccountPresence::Fenced { epoch })));
    lines.add("Outcome.ClockBehind", &Outcome::Err(Rejection::ClockBehind));
    for (name, command) in commands() {
        let command = Command::Move(command);
        lines.add(&format!("Command.Move.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }
}

fn commands() -> Vec<(&'static str, MoveCommand)> {
    let account = account();
    let start_epoch = Epoch(3);
    let epoch = Epoch(4);
    let parameters =
        || PresenceCommandParams { feed_consumer: "f".into(), last_claim_id: ClaimId(5), first_feed_entry_as_owner: 6 };
    let change_presence = |presence_command| {
        MoveCommand::ChangePresenceV11(legacy::ChangePresence { account, presence_command, parameters: parameters() })
    };

    vec![
        ("Prepare", change_presence(PresenceCommand::Prepare { start_epoch, kept_copy_epoch: Some(Epoch(2)) })),
        ("Fence", change_presence(PresenceCommand::Fence { epoch })),
        ("Resume", change_presence(PresenceCommand::Resume { epoch })),
        ("Activate", change_presence(PresenceCommand::Activate { start_epoch, epoch })),
        ("Keep", change_presence(PresenceCommand::KeepAsCopy { epoch })),
        ("Discard", change_presence(PresenceCommand::Discard { start_epoch })),
        ("Follow", MoveCommand::AddFeedConsumer { account, feed_consumer: "f".into() }),
        (
            "Import",
            MoveCommand::ImportV11(legacy::Import {
                account,
                copy_start_epoch: start_epoch,
                import_step: 300,
                page: Box::new(page()),
            }),
        ),
        ("Sweep", MoveCommand::CleanUp),
    ]
}

fn page() -> ImportPage {
    let rows = || vec![RowChange { family_index: 3, key: KEY, value: Some(vec![1, 2].into()) }];
    let bucket = Bucket {
        id: BucketId(1),
        owner: account(),
        created_at: Timestamp(2),
        claim_id: ClaimId(3),
        location: None,
        mode: Default::default(),
        encryption: Default::default(),
    };

    let metering_bucket_id = BucketId(6);
    let metered_byte_ms = (1 << 70, Timestamp(7));
    let bucket_metadata = Some(BucketMetadata {
        bucket,
        version_counter: 4,
        last_lifecycle_revision: 5,
        metering_bucket_id,
        metered_byte_ms,
    });
    ImportPage {
        position: CopyPosition {
            feed_position: None,
            scan: CopyScanProgress::Bucket { name: "b".into(), after: Some((3, KEY)) },
        },
        source_time: Timestamp(1),
        metered_since: Timestamp(2),
        last_bucket_id: 3,
        rows: rows(),
        buckets: vec![BucketPage { name: "b".into(), bucket_metadata, rows: rows() }],
        inline_bodies: vec![(blob(), KEY)],
    }
}
