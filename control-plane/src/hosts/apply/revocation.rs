//! Revokes a host that cannot be removed yet, because it still has nodes or roles.

use super::rejection;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, hosts::HostCommand},
    read,
    record::hosts::{HostRecord, HostRole},
};
use bulkhead_model::{HostName, NodeId};

pub(super) fn revoke(
    changes: &mut ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    name: &HostName,
    ready_voters: &[NodeId],
    voter_count: usize,
) -> ApplyResult {
    let record = changes.require_host(name)?;
    if read::hosts::is_revoked(changes.view, &record.token_digest)? {
        return Ok(CommandResult::Ok);
    }

    let mut remaining_voters = 0;
    for (other_name, other) in all_hosts {
        let is_ready = other.control_plane_node_id.is_some_and(|id| ready_voters.contains(&id));
        if is_ready && other_name != name && !read::hosts::is_revoked(changes.view, &other.token_digest)? {
            remaining_voters += 1;
        }
    }
    if remaining_voters <= voter_count / 2 {
        return Err(rejection(format!(
            "the control plane would have no majority without host {name}. First give it three working nodes: start those \
             that are down, or use `bulkhead host replace` or `bulkhead host add-role HOST control-plane`"
        )));
    }

    changes.revoke_host_token(&record);
    changes.put_host(name, &HostRecord { version: record.version + 1, ..record })?;
    Ok(CommandResult::Ok)
}

/// Rejects a command that takes a working node from the control plane while another node's host is revoked.
pub(super) fn check_keeps_working_voters(
    changes: &ChangeSet<'_>,
    all_hosts: &[(HostName, HostRecord)],
    command: &HostCommand,
) -> ApplyResult<()> {
    let (HostCommand::RemoveHost { name }
    | HostCommand::InviteReplacement { name, .. }
    | HostCommand::RemoveHostRole { name, role: HostRole::ControlPlane }) = command
    else {
        return Ok(());
    };

    let mut revoked_name = None;
    let mut is_working_voter = false;
    for (other_name, other) in all_hosts.iter().filter(|(_, other)| other.is_voter_candidate()) {
        if read::hosts::is_revoked(changes.view, &other.token_digest)? {
            revoked_name = Some(other_name);
        } else {
            is_working_voter |= other_name == name;
        }
    }

    match revoked_name.filter(|_| is_working_voter) {
        Some(revoked_name) => Err(rejection(format!(
            "the control plane needs host {name}, because {revoked_name} is revoked; first run `bulkhead host replace \
             {revoked_name}`"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        accounts::command::MergeRestrictions,
        certificate_authority::host_key_digest,
        directory::{command::hosts::HostCommand, format, keys, read, record::hosts::HostRecord},
        hosts::apply::tests::{host_name, host_record},
        machine::tests::DirectoryFixture,
    };
    use bulkhead_model::NodeId;
    use bulkhead_raft_store::Mutation;

    fn public_key(n: u8) -> String {
        hex::encode([n; 65])
    }

    /// Returns a directory with four hosts, of which the first three have the control plane role.
    fn fixture() -> DirectoryFixture {
        let mut fixture = DirectoryFixture::with_hosts(4);
        let put_host = |n: u8| {
            let control_plane_node_id = (n <= 3).then_some(NodeId(n.into()));
            let record = HostRecord { public_key: public_key(n), control_plane_node_id, ..host_record(n) };
            Mutation::Put { family: keys::META, key: keys::host(&host_name(n)), value: format::encode(&record) }
        };
        fixture.store.write((1..=4).map(put_host).collect::<Vec<_>>());
        fixture
    }

    fn revoke(fixture: &mut DirectoryFixture, n: u8, ready_count: u8) -> bool {
        let ready_voters = (1..=ready_count).map(|id| NodeId(id.into())).collect();
        fixture.try_apply(HostCommand::RevokeHost { name: host_name(n), ready_voters, voter_count: 3 }).is_ok()
    }

    /// Returns the numbers of the hosts whose keys are revoked.
    fn revoked_hosts(fixture: &DirectoryFixture) -> Vec<u8> {
        let revoked_keys = read::hosts::revoked_keys(&fixture.store).expect("readable");
        (1..=4).filter(|n| revoked_keys.contains(&host_key_digest(&public_key(*n)))).collect()
    }

    #[test]
    fn keys_of_revoked_and_removed_hosts_stay_revoked_after_a_recovery() {
        let mut current = fixture();
        assert!(revoke(&mut current, 2, 3));
        current.apply_ok(HostCommand::RemoveHost { name: host_name(4) });
        assert_eq!(revoked_hosts(&current), [2, 4]);

        for mut recovered in [fixture(), DirectoryFixture::with_hosts(0)] {
            let restrictions = read::restrictions(&current.store, None).expect("readable");
            recovered.apply_ok(MergeRestrictions { account: None, restrictions, must_send_to_cell: false });
            assert_eq!(revoked_hosts(&recovered), [2, 4]);
            assert!(read::hosts::is_revoked(&recovered.store, &host_record(2).token_digest).expect("readable"));
        }
    }

    #[test]
    fn revocation_leaves_the_control_plane_a_majority() {
        assert_eq!([1, 2, 3].map(|ready_count| revoke(&mut fixture(), 1, ready_count)), [false, false, true]);

        let mut fixture = fixture();
        assert_eq!([1, 1, 2, 4].map(|n| revoke(&mut fixture, n, 3)), [true, true, false, true]);
        assert_eq!(revoked_hosts(&fixture), [1, 4]);

        let mut remove = |n| fixture.try_apply(HostCommand::RemoveHost { name: host_name(n) });
        assert!(remove(2).is_err_and(|reason| reason.contains("h1 is revoked")));
        assert_eq!(remove(1), Ok(()));
    }

    #[test]
    fn revoked_host_can_still_be_replaced_after_restrictions_are_merged() {
        let mut fixture = fixture();
        assert!(revoke(&mut fixture, 4, 3));

        let restrictions = read::restrictions(&fixture.store, None).expect("readable");
        fixture.apply_ok(MergeRestrictions { account: None, restrictions, must_send_to_cell: false });

        let invitation_digest = "successor".into();
        fixture.apply_ok(HostCommand::InviteReplacement { invitation_digest, name: host_name(4), lifetime_seconds: 9 });
    }
}
