//! Golden-test samples of the records and commands that format 7 added: the cell's fleet and the capacity reservations
//! of accounts.

use super::{GoldenLines, account, settings};
use crate::{
    bookkeeping::StoredFleetId,
    command::{Command, CommandEnvelope, Outcome, Rejection},
    legacy,
    record::AccountSettingsRecord,
};
use bulkhead_model::{FleetId, Timestamp, api::control_plane::ResourceAmounts};

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let fleet = FleetId(0xAB);
    lines.add("Fleet", &StoredFleetId(fleet));
    let reserved_capacity = Some(ResourceAmounts { accounts: 0, bytes: 300, objects: 2, requests: 5 });
    let settings = AccountSettingsRecord { reserved_capacity, ..settings() };
    lines.add("Settings.reserved", &settings);

    let put_settings = Command::PutSettingsV2(legacy::PutSettings { account: account(), settings });
    for (name, command) in [("JoinFleet", Command::JoinFleet { fleet }), ("PutSettings.reserved", put_settings)] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }

    lines.add("Outcome.OtherFleet", &Outcome::Err(Rejection::BelongsToOtherFleet { fleet }));
}
