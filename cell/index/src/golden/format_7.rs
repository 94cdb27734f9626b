//! Golden-test samples of the records and commands that format 7 added: the cell's fleet and account reservations.

use super::{GoldenLines, account, settings};
use crate::{
    bookkeeping::StoredFleetId,
    command::{Command, Envelope, Outcome, Rejection},
    record::Settings,
};
use bulkhead_model::{FleetId, Timestamp, api::control_plane::Stats};

pub(super) fn add(lines: &mut GoldenLines) {
    let fleet = FleetId(0xAB);
    lines.add("Fleet", &StoredFleetId(fleet));
    let reserved = Some(Stats { accounts: 0, bytes: 300, objects: 2, requests: 5 });
    let settings = Settings { reserved, ..settings() };
    lines.add("Settings.reserved", &settings);

    let put = Command::PutSettings { account: account(), settings };
    for (name, command) in [("JoinFleet", Command::JoinFleet { fleet }), ("PutSettings.reserved", put)] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
        );
    }

    lines.add("Outcome.OtherFleet", &Outcome::Err(Rejection::OtherFleet { fleet }));
}
