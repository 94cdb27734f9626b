//! Records the keys of machines that are not hosts, and decides which of them are revoked.
//!
//! A revoked machine still has the token of its role, so it is kept from enrolling another key by its address. The
//! address of a node must belong to its cell. Any other address is refused while the record of a revoked key has it.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, enrolled_keys::EnrolledKeyCommand},
        format, keys, read,
        record::{Cell, disaster_recovery::StoredRestrictions, enrolled_keys::EnrolledKey},
        rules::cell,
    },
    limits::hosts::{ENROLLED_KEYS_MAX, ENROLLED_KEYS_PER_ADDRESS_MAX},
};
use bulkhead_api::CellState;
use bulkhead_model::{CellId, restrictions::Restriction};
use bulkhead_raft_store::{Mutation, StoreError};
use std::net::IpAddr;

pub fn run(changes: &mut ChangeSet<'_>, command: EnrolledKeyCommand) -> ApplyResult {
    match command {
        EnrolledKeyCommand::EnrolKey { digest, key } => enrol(changes, &digest, &key),
        EnrolledKeyCommand::RevokeMachine { address } => revoke(changes, address),
    }
}

fn reject(reason: String) -> ApplyResult {
    Err(Rejection::Conflict { reason }.into())
}

fn enrol(changes: &mut ChangeSet<'_>, digest: &str, key: &EnrolledKey) -> ApplyResult {
    let address = key.address;
    if let Some(id) = &key.cell
        && !may_have_node_at(&changes.require_cell(id)?, address)
    {
        return reject(format!("cell {id} has no node at {address}"));
    }

    let now = changes.command_time();
    let (valid, expired): (Vec<_>, Vec<_>) =
        read::hosts::enrolled_keys(changes.view)?.into_iter().partition(|(_, other)| other.expires_at >= now);
    let at_address: Vec<_> = valid.iter().filter(|(_, other)| other.address == address).collect();
    let revoked = read::hosts::revoked_keys(changes.view)?;
    if revoked.iter().any(|revoked| revoked == digest || at_address.iter().any(|(other, _)| other == revoked)) {
        return reject(format!("the machine at {address} is revoked; replace it with one that has another address"));
    }

    match valid.iter().find(|(other, _)| other == digest) {
        Some((_, earlier)) if earlier.address != address || earlier.cell != key.cell => {
            return reject("the key has a certificate for another address or cell; delete tls.pem".into());
        }
        None if at_address.len() >= ENROLLED_KEYS_PER_ADDRESS_MAX || valid.len() >= ENROLLED_KEYS_MAX => {
            return reject(format!("{address} cannot get a certificate for a new key, because too many are valid"));
        }
        Some(_) | None => {}
    }

    for (expired_digest, _) in expired.iter().filter(|(other, _)| other != digest) {
        changes.delete(keys::META, keys::enrolled_key(expired_digest));
    }
    changes.put(keys::META, keys::enrolled_key(digest), key);
    Ok(CommandResult::Ok)
}

fn revoke(changes: &mut ChangeSet<'_>, address: IpAddr) -> ApplyResult {
    let mut enrolled = read::hosts::enrolled_keys(changes.view)?;
    enrolled.retain(|(_, key)| key.address == address);
    if enrolled.is_empty() {
        return reject(format!(
            "the directory has no certificate for {address}, so nothing was revoked; check the address. If the machine \
             signs its own certificates, as the control plane does, replace the CA"
        ));
    }

    let mut restrictions = read::restrictions(changes.view, None)?;
    for (digest, _) in enrolled {
        restrictions.impose(Restriction::RevokedHostKey(digest), changes.imposition_time(&restrictions));
    }
    changes.put(keys::META, keys::restrictions(None), &StoredRestrictions(restrictions));
    changes.audit_action("RevokeMachine".into(), format!("machine {address}"));
    Ok(CommandResult::Ok)
}

/// Machines start before their addresses are recorded, so any address may be that of a node until then.
///
/// A cell that is being removed keeps its nodes, because the control plane must still be able to ask them for accounts
/// and unsent writes.
fn may_have_node_at(cell: &Cell, address: IpAddr) -> bool {
    let planned_node = cell.replacement.as_ref().map(|replacement| replacement.planned_node.as_ref());
    let is_creating_machines = cell.nodes.is_empty() || matches!(planned_node, Some(None));
    let is_being_removed = matches!(cell.state, CellState::Lost | CellState::Dismantling { .. });
    let is_listed = cell.nodes.iter().chain(planned_node.flatten()).any(|node| cell::has_address(node, address));
    cell.state != CellState::Retired && (is_creating_machines || is_being_removed || is_listed)
}

/// Deletes the records of the nodes that the current command has taken out of their cells, because other machines may
/// get their addresses. Returns the digests of their keys, which the caller must revoke.
pub fn remove_departed_nodes(changes: &mut ChangeSet<'_>) -> Result<Vec<String>, StoreError> {
    let mut digests = Vec::new();
    for mutation in changes.mutations() {
        let (id, after): (CellId, Option<Cell>) = match mutation {
            Mutation::Put { family, key, value } if *family == keys::CELLS => {
                (read::parse_text_id("cell", key)?, Some(format::decode(value)?))
            }
            Mutation::Delete { family, key } if *family == keys::CELLS => (read::parse_text_id("cell", key)?, None),
            Mutation::Put { .. } | Mutation::Delete { .. } | Mutation::DeleteRange { .. } => continue,
        };
        let Some(before) = read::cell(changes.view, &id)? else { continue };
        if after.as_ref().is_some_and(|after| after.nodes == before.nodes && after.replacement == before.replacement) {
            continue;
        }

        for (digest, key) in read::hosts::enrolled_keys(changes.view)? {
            let remains = after.as_ref().is_some_and(|after| may_have_node_at(after, key.address));
            if key.cell.as_ref() == Some(&id) && !remains {
                digests.push(digest);
            }
        }
    }

    for digest in &digests {
        changes.delete(keys::META, keys::enrolled_key(digest));
    }
    Ok(digests)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        accounts::command::MergeRestrictions,
        directory::command::Command,
        machine::tests::{DirectoryFixture, c1},
    };
    use bulkhead_api::{CellNode, ReplaceStep};
    use bulkhead_model::{NodeId, Timestamp};

    fn address(number: u8) -> IpAddr {
        [10, 0, 0, number].into()
    }

    fn node(number: u8) -> CellNode {
        let socket = (address(number), 1).into();
        let az = format!("az-{number}").parse().expect("a valid name");
        CellNode { node: NodeId(number.into()), az, s3: socket, admin: socket, peer: socket }
    }

    fn enrols(fixture: &mut DirectoryFixture, digest: &str, number: u8, cell: Option<CellId>) -> bool {
        let key = EnrolledKey { address: address(number), cell, expires_at: Timestamp(u64::MAX) };
        fixture.apply(EnrolledKeyCommand::EnrolKey { digest: digest.into(), key }).is_ok()
    }

    fn revoked(fixture: &DirectoryFixture) -> String {
        read::hosts::revoked_keys(&fixture.store).expect("readable").join(" ")
    }

    /// Starts stamping a cell whose nodes have the keys `n1` to `n3`. A router has the key `r`.
    fn fixture() -> DirectoryFixture {
        let mut fixture = DirectoryFixture { time: Timestamp(5), ..DirectoryFixture::default() };
        fixture.apply_ok(Command::StampCell {
            cell: c1(),
            blueprint: "dev".into(),
            blueprint_hash: "h1".into(),
            capacity: 10,
        });
        for number in 1..=3 {
            assert!(enrols(&mut fixture, &format!("n{number}"), number, Some(c1())));
        }
        assert!(enrols(&mut fixture, "r", 9, None));
        fixture.apply_ok(Command::SetCellNodes { cell: c1(), nodes: (1..=3).map(node).collect() });
        fixture
    }

    fn activate(fixture: &mut DirectoryFixture) {
        for to in [CellState::Forming, CellState::Active] {
            fixture.apply_ok(Command::SetCellState { cell: c1(), to });
        }
    }

    #[test]
    fn replaced_node_is_revoked_and_cannot_enrol_again() {
        let mut fixture = fixture();
        activate(&mut fixture);
        assert!(!enrols(&mut fixture, "x", 8, Some(c1())), "the cell has no node there");

        fixture.apply_ok(Command::ReplaceNode { cell: c1(), node: NodeId(1) });
        assert!(enrols(&mut fixture, "n4", 4, Some(c1())) && enrols(&mut fixture, "x", 8, Some(c1())));
        fixture.apply_ok(Command::AssignReplacementAddresses { cell: c1(), node: node(4) });
        assert_eq!(revoked(&fixture), "x");

        for (to, expected) in [(ReplaceStep::TakingOver, "x"), (ReplaceStep::Repairing, "n1 x")] {
            fixture.apply_ok(Command::AdvanceReplacement { cell: c1(), node: NodeId(4), to });
            assert_eq!(revoked(&fixture), expected);
        }
        assert!(!enrols(&mut fixture, "y", 1, Some(c1())) && !enrols(&mut fixture, "n1", 2, Some(c1())));
        assert!(enrols(&mut fixture, "n4", 4, Some(c1())), "the other nodes can renew their certificates");
        assert!(enrols(&mut fixture, "z", 1, None), "another machine can have the address");
    }

    #[test]
    fn nodes_of_a_removed_cell_are_revoked() {
        let mut torn_down = fixture();
        torn_down.apply_ok(Command::DismantleCell { cell: c1(), delete_record: true });
        torn_down.apply_ok(Command::RemoveCellRecord { cell: c1() });

        let mut written_off = fixture();
        activate(&mut written_off);
        written_off.apply_ok(Command::WriteOffCell { cell: c1(), progress_message: String::new() });
        written_off.advance_cell_state("c1", CellState::Dismantling { release_name: false }).expect("allowed");
        assert_eq!(revoked(&written_off), "", "the nodes may have writes to save");
        written_off.advance_cell_state("c1", CellState::Retired).expect("allowed");

        for mut fixture in [torn_down, written_off] {
            assert_eq!(revoked(&fixture), "n1 n2 n3");
            assert!(!enrols(&mut fixture, "x", 1, Some(c1())));
        }
    }

    #[test]
    fn revoked_machine_cannot_enrol_again_even_after_a_recovery() {
        let mut current = fixture();
        assert!(enrols(&mut current, "r2", 9, None));
        assert!(!enrols(&mut current, "r", 8, None), "a key cannot move to another address");
        assert!(current.apply(EnrolledKeyCommand::RevokeMachine { address: address(8) }).is_err());
        current.apply_ok(EnrolledKeyCommand::RevokeMachine { address: address(9) });

        let mut recovered = fixture();
        let restrictions = read::restrictions(&current.store, None).expect("readable");
        recovered.apply_ok(MergeRestrictions { account: None, restrictions, must_send_to_cell: false });
        for mut fixture in [current, recovered] {
            assert_eq!(revoked(&fixture), "r r2");
            assert!(!enrols(&mut fixture, "x", 9, None) && enrols(&mut fixture, "x", 8, None));
        }
    }

    #[test]
    fn keys_of_an_address_are_limited_until_they_expire() {
        let mut fixture = fixture();
        let key = EnrolledKey { address: address(8), cell: None, expires_at: Timestamp(0) };
        fixture.apply_ok(EnrolledKeyCommand::EnrolKey { digest: "expired".into(), key });

        let accepted = (0..100).filter(|number| enrols(&mut fixture, &number.to_string(), 8, None)).count();
        assert_eq!(accepted, ENROLLED_KEYS_PER_ADDRESS_MAX);
        assert_eq!(read::hosts::enrolled_keys(&fixture.store).expect("readable").len(), 4 + accepted);
        assert!(enrols(&mut fixture, "0", 8, None), "a renewal needs no new key");
    }
}
