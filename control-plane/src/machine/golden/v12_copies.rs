//! Golden bytes of the standby commands that version 12 added.

use super::{GoldenLines, cell};
use crate::{directory::command::Envelope, transfers::standbys::command::StandbyCommand};
use bulkhead_api::SyncPoint;
use bulkhead_model::{AccountId, Epoch, Timestamp, api::control_plane::Stats};

#[test]
fn standby_command_encodings_match_release() {
    let mut lines = GoldenLines::default();
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let command = StandbyCommand::FailOverToCopy { account, to: cell(), is_stale: true };
    lines.add("Command.FailOverToCopy", &Envelope { time: Timestamp(300), command, caller: None });

    let zero = Stats::default();
    let sync_point = SyncPoint { position: 3, at: Timestamp(4) };
    let command = StandbyCommand::AddCheckedStandby { account, cell: cell(), observed_load: zero, stored_usage: zero };
    lines.add("Command.AddCheckedStandby", &Envelope { time: Timestamp(300), command, caller: None });

    let command = StandbyCommand::NoteInSync { standbys: vec![((account, cell()), (Epoch(2), sync_point))] };
    lines.add("Command.NoteInSync", &Envelope { time: Timestamp(300), command, caller: None });
    lines.assert_matches(include_str!("v12_copies.txt"));
}
