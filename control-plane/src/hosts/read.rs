//! Reads the directory for a machine that joins or a host that gets a role: invitations, and unused node ids.

use super::record::Invitation;
use crate::directory::{
    keys,
    read::{get, hosts, parse_text_id, scan_prefix},
    record::hosts::{HostRecord, HostReplacement},
};
use bulkhead_model::{HostName, NodeId};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn invitation(view: &dyn StateReader, digest: &str) -> Result<Option<Invitation>, StoreError> {
    get(view, keys::META, &keys::invitation(digest))
}

/// Returns all invitations, each with the digest of its token.
pub fn invitations(view: &dyn StateReader) -> Result<Vec<(String, Invitation)>, StoreError> {
    scan_prefix(view, keys::INVITATION_PREFIX, |key_suffix| parse_text_id("an invitation", key_suffix))
}

/// Returns the hosts from which the machine with this invitation takes over. The first is the host for which the
/// invitation was created. Any others are hosts that the first had not finished replacing.
pub fn predecessors(view: &dyn StateReader, digest: &str) -> Result<Vec<(HostName, HostRecord)>, StoreError> {
    let replacements = hosts::replacements(view)?;
    let invited = HostReplacement::Invited { invitation_digest: digest.into() };
    let Some((first, _)) = replacements.iter().find(|(_, replacement)| *replacement == invited) else {
        return Ok(Vec::new());
    };

    let joined = HostReplacement::Joined { successor: first.clone() };
    let others = replacements.iter().filter(|(_, replacement)| *replacement == joined).map(|(name, _)| name);

    let mut predecessors = Vec::new();
    for name in [first].into_iter().chain(others) {
        predecessors.extend(hosts::host(view, name)?.map(|record| (name.clone(), record)));
    }
    Ok(predecessors)
}

/// Returns an id that no control plane node has had. `highest_member_id` is the highest id in the Raft group.
pub fn unused_node_id(view: &dyn StateReader, highest_member_id: NodeId) -> Result<NodeId, StoreError> {
    let recorded_ids = hosts::hosts(view)?.into_iter().filter_map(|(_, host)| host.control_plane_node_id);
    let highest_id = recorded_ids.chain(hosts::highest_retired_node_id(view)?).fold(highest_member_id, Ord::max);
    Ok(NodeId(highest_id.0.saturating_add(1)))
}
