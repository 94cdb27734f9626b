//! Golden bytes of what version 13 added.

use super::{Lines, account, cell};
use crate::{
    accounts::command::MergeRestrictions,
    cell_recovery::command::{RecordCheckpoint, RecordExpelledWrites},
    directory::record::{
        backups::{ScheduleChanged, TargetChanged},
        expelled::{ExpelledNode, ExpelledWrites},
        gone::{LastCheckpoint, Rescue, ReservedName, StoredRestrictions, WrittenOffCell},
    },
    transfers::{backups::command::BackupCommand, standbys::command::StandbyCommand},
};
use bulkhead_model::{
    ClaimId, Epoch, Timestamp,
    restrictions::{Restrictions, Subject},
};

#[test]
fn version_13_has_the_bytes_it_was_released_with() {
    let mut restrictions = Restrictions::default();
    restrictions.lift(Subject::Region("r".into()));
    restrictions.impose(Subject::Token("t".into()), Timestamp(3));

    let mut lines = Lines::default();
    lines.add("Restrictions", &StoredRestrictions(restrictions.clone()));
    lines.add("ReservedName", &ReservedName(account()));
    lines.command("MergeRestrictions", MergeRestrictions { account: None, restrictions, needs_delivery: true });
    lines.add("WrittenOffCell", &WrittenOffCell { nodes: Vec::new(), rescue: Rescue::Running("a".into()) });
    lines.command("ReserveName", StandbyCommand::ReserveName { bucket: "b".into(), claim: ClaimId(2) });
    lines.command("NoteRescue", StandbyCommand::NoteRescue { cell: cell(), rescue: Rescue::Ended });
    lines.command(
        "AddStandbyOfWrittenOff",
        StandbyCommand::AddStandbyOfWrittenOff { account: account(), cell: cell(), began: Epoch(4) },
    );

    let mut losses = Restrictions::default();
    losses.impose(Subject::LostReplicas(Timestamp(2)), Timestamp(3));
    losses.impose(Subject::LostChanges { cell: Some(cell()), position: 5 }, Timestamp(3));
    lines.add("Losses", &StoredRestrictions(losses));

    let mut deletion = Restrictions::default();
    deletion.impose(Subject::Deletion, Timestamp(3));
    lines.add("Deletion", &StoredRestrictions(deletion));

    let mut misuse = Restrictions::default();
    misuse.impose(Subject::MisusedToken("a".into()), Timestamp(3));
    lines.add("MisusedToken", &StoredRestrictions(misuse));

    let mut expulsion = Restrictions::default();
    expulsion.impose(Subject::ExpelledNode { cell: cell(), node: bulkhead_model::NodeId(2) }, Timestamp(3));
    lines.add("ExpelledNode", &StoredRestrictions(expulsion));
    lines.add("TargetChanged", &TargetChanged(Timestamp(3)));
    lines.add("ScheduleChanged", &ScheduleChanged(Timestamp(3)));
    lines.command("ReserveNames", BackupCommand::ReserveNames { account: account(), names: vec!["b".into()] });
    lines.add("LastCheckpoint", &LastCheckpoint { created: Timestamp(2), at: Timestamp(3) });
    lines.command("RecordCheckpoint", RecordCheckpoint { cell: cell(), created: Timestamp(2), at: Timestamp(3) });

    let writes = ExpelledWrites::Failed { accounts: Some(vec![account()]), why: "a".into() };
    lines.add("ExpelledWrites", &ExpelledNode { cell_created: Timestamp(2), writes });
    let record = ExpelledNode { cell_created: Timestamp(2), writes: ExpelledWrites::Saved };
    let node = bulkhead_model::NodeId(3);
    lines.command("RecordExpelledWrites", RecordExpelledWrites { cell: cell(), node, record });
    lines.assert_pinned(include_str!("v13.txt"));
}
