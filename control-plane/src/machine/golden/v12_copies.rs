//! Golden bytes of the standby commands that directory format 12 added. The labels in the golden file never change, so
//! some are former names of types and variants.

use super::{GoldenLines, sample_cell_id};
use crate::{directory::command::CommandEnvelope, transfers::standbys::command::StandbyCommand};
use bulkhead_api::SyncPoint;
use bulkhead_model::{AccountId, Epoch, Timestamp, api::control_plane::ResourceAmounts};

#[test]
fn standby_command_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let command = StandbyCommand::FailOverToCopy { account, to: sample_cell_id(), is_stale: true };
    lines.add(
        "Command.FailOverToCopy",
        &CommandEnvelope { time: Timestamp(300), command, caller: None, expiry_time: None },
    );

    let zero = ResourceAmounts::default();
    let sync_point = SyncPoint { feed_position: 3, at: Timestamp(4) };
    let command =
        StandbyCommand::AddStandby { account, cell: sample_cell_id(), observed_load: zero, stored_usage: zero };
    lines.add(
        "Command.AddCheckedStandby",
        &CommandEnvelope { time: Timestamp(300), command, caller: None, expiry_time: None },
    );

    let command =
        StandbyCommand::RecordSyncPoints { standbys: vec![((account, sample_cell_id()), (Epoch(2), sync_point))] };
    lines
        .add("Command.NoteInSync", &CommandEnvelope { time: Timestamp(300), command, caller: None, expiry_time: None });
    lines.assert_matches(include_str!("v12_copies.txt"));
}
