//! Applies the registration of a standalone server, which creates or updates its host and its cell together.
//!
//! A registration never converts an ordinary host or cell, and never brings back one that was removed.

use super::rejection;
use crate::{
    cells,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{
            CommandResult,
            standalone::{RegisterStandaloneServer, StandaloneCell},
        },
        read,
        record::{
            Cell, CertificateStatus,
            hosts::{DesiredState, HostRecord, PlacedNode},
        },
        rules::cell,
    },
    hosts::rules::standalone::identity_rejection_reason,
};
use bulkhead_api::CellState;
use bulkhead_hosting::protocol::{NodeRef, standalone_cell};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::StateReader;

const SERVER_REMOVED_MESSAGE: &str =
    "this server was removed from its fleet and cannot return; to start a new server, use an empty directory";

/// The records that a registration changes. A record that stays the same is `None`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ChangedRecords {
    host: Option<HostRecord>,
    cell: Option<Cell>,
}

pub fn register(changes: &mut ChangeSet<'_>, command: RegisterStandaloneServer) -> ApplyResult {
    let ChangedRecords { host, cell: changed_cell } = changed_records(changes.view, &command, changes.command_time())?;
    if let Some(host) = host {
        changes.put_host(&command.name, &host)?;
    }

    let Some((record, reported)) = changed_cell.zip(command.cell) else { return Ok(CommandResult::Ok) };
    let id = standalone_cell();
    changes.put_blueprint(&reported.blueprint_hash, reported.blueprint_text);
    if read::cell(changes.view, &id)?.is_some() {
        // The ports change at every start, and the host's audit entry already shows them.
        changes.put_cell_without_audit(&id, &record);
    } else {
        changes.put_cell(&id, &record)?;
        changes.meta.cell_count += 1;
    }

    if cell::is_routed(&record.state) {
        cells::apply::publish_to_routers(changes, id, record.nodes)?;
    }
    Ok(CommandResult::Ok)
}

/// Computes the effect of a registration at the time `now`, or rejects the registration.
pub fn changed_records(
    view: &dyn StateReader,
    command: &RegisterStandaloneServer,
    now: Timestamp,
) -> ApplyResult<ChangedRecords> {
    if read::hosts::is_revoked(view, &command.host.token_digest)? {
        return Err(rejection(SERVER_REMOVED_MESSAGE.into()));
    }

    let all_hosts = read::hosts::hosts(view)?;
    if let Some(reason) = identity_rejection_reason(&all_hosts, &command.name, &command.host) {
        return Err(rejection(reason));
    }

    let old_cell = read::cell(view, &standalone_cell())?;
    let is_fleet_empty = all_hosts.is_empty() && read::meta(view)?.cell_count == 0 && !read::is_on_hold(view)?;
    let mut new_cell = match (&old_cell, &command.cell) {
        (Some(old), _) => {
            check_existing_cell(old, command.is_new)?;
            old.clone()
        }
        (None, Some(reported)) if command.is_new && is_fleet_empty => Cell {
            region: reported.region.clone(),
            certificate: CertificateStatus::Standalone,
            ..Cell::new(String::new(), String::new(), CellState::Active, 0, now)
        },
        (None, _) => {
            return Err(rejection(
                "the control plane has no record of this server's cell. Stop the server, move its folder \
                 control-plane away, run `bulkhead control-plane recover --from-cells`, and start the server again"
                    .into(),
            ));
        }
    };

    let old_host = all_hosts.into_iter().find(|(name, _)| *name == command.name).map(|(_, record)| record);
    if old_host.is_none() && !cell::should_run(&new_cell.state) {
        return Err(rejection(SERVER_REMOVED_MESSAGE.into()));
    }

    let mut new_host = HostRecord::clone(&command.host);
    if let Some(old) = &old_host {
        new_host.nodes.clone_from(&old.nodes);
        new_host.version = old.version;
    }
    if let Some(reported) = command.cell.as_ref().filter(|_| new_cell.state != CellState::Retired) {
        update_cell_and_node(&mut new_cell, &mut new_host, reported);
    }

    let has_host_changed = old_host.as_ref() != Some(&new_host);
    new_host.version += u64::from(old_host.is_some());
    Ok(ChangedRecords {
        host: has_host_changed.then_some(new_host),
        cell: (old_cell.as_ref() != Some(&new_cell)).then_some(new_cell),
    })
}

fn check_existing_cell(record: &Cell, is_node_new: bool) -> ApplyResult<()> {
    if !record.is_standalone() {
        return Err(rejection("cell standalone is an ordinary cell, so a standalone server cannot run it".into()));
    }
    if is_node_new && record.account_count > 0 {
        return Err(rejection(
            "the server's node is empty, but the control plane lists accounts on it. Put the server's folder nodes \
             back, or start a new server in an empty directory and restore the backups there"
                .into(),
        ));
    }
    Ok(())
}

fn update_cell_and_node(record: &mut Cell, host: &mut HostRecord, reported: &StandaloneCell) {
    record.blueprint.clone_from(&reported.blueprint);
    record.blueprint_hash.clone_from(&reported.blueprint_hash);
    record.accounts_max = reported.capacity.accounts;
    record.declared_capacity = reported.capacity;
    record.nodes = vec![reported.node.clone()];
    record.last_node_id = record.last_node_id.max(reported.node.node);

    // A node that was told to stop or was removed stays that way.
    let current = host.nodes.first().map(|placed_node| placed_node.desired);
    let desired = current.or(cell::should_run(&record.state).then_some(DesiredState::Run));
    let node_ref = NodeRef { cell: standalone_cell(), cell_created_at: record.created, node: reported.node.clone() };
    host.nodes = desired.map(|desired| PlacedNode { node_ref, desired }).into_iter().collect();
}
