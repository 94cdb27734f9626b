//! Golden bytes of the failover to a copy, which version 12 added.

use super::{Lines, cell};
use crate::{directory::command::Envelope, transfers::standbys::command::StandbyCommand};
use bulkhead_model::{AccountId, Timestamp};

#[test]
fn a_failover_to_a_copy_has_the_bytes_it_was_released_with() {
    let (mut lines, account) = (Lines::default(), AccountId::new(AccountId::FIRST).expect("in range"));
    let command = StandbyCommand::FailOverToCopy { account, to: cell(), is_stale: true };
    lines.add("Command.FailOverToCopy", &Envelope { time: Timestamp(300), command, who: None });
    lines.assert_pinned(include_str!("v12_copies.txt"));
}
