//! Golden bytes of the standby commands that version 12 added.

use super::{Lines, cell};
use crate::{directory::command::Envelope, transfers::standbys::command::StandbyCommand};
use bulkhead_api::InSync;
use bulkhead_model::{AccountId, Epoch, Timestamp, api::control_plane::Figures};

#[test]
fn standby_commands_have_the_bytes_they_were_released_with() {
    let mut lines = Lines::default();
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let command = StandbyCommand::FailOverToCopy { account, to: cell(), is_stale: true };
    lines.add("Command.FailOverToCopy", &Envelope { time: Timestamp(300), command, who: None });
    let none = Figures::default();
    let in_sync = InSync { position: 3, at: Timestamp(4) };
    let command = StandbyCommand::AddCheckedStandby { account, cell: cell(), seen: none, holds: none };
    lines.add("Command.AddCheckedStandby", &Envelope { time: Timestamp(300), command, who: None });
    let command = StandbyCommand::NoteInSync { standbys: vec![((account, cell()), (Epoch(2), in_sync))] };
    lines.add("Command.NoteInSync", &Envelope { time: Timestamp(300), command, who: None });
    lines.assert_pinned(include_str!("v12_copies.txt"));
}
