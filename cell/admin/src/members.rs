//! Admin calls that change the membership of the cell's Raft group by adding nodes and replacing voters. These calls
//! run on the leader, and the control plane decides when to make them.

use super::{AdminState, error::AdminError};
use bulkhead_model::api::cell::{Member, ScrubProgress, ScrubRequest, SetMembers};
use std::collections::BTreeSet;

pub(super) async fn add(admin: AdminState, member: Member) -> Result<(), AdminError> {
    reject_if_standalone(&admin)?;
    admin.await_membership_change(admin.index.replica().add_learner(&member)).await?;
    Ok(())
}

/// Rejects a call that would add nodes or disks to a standalone cell. It keeps one copy of each chunk, so it could not
/// move its chunks to them or survive their removal.
pub(super) fn reject_if_standalone(admin: &AdminState) -> Result<(), AdminError> {
    if !admin.chunk_store.is_standalone() {
        return Ok(());
    }
    let message = "a standalone cell has exactly one node and one disk; enlarge its file system, or move its accounts \
        to an ordinary cell with `bulkhead cell replace`";
    Err(AdminError::InvalidRequest(message.into()))
}

/// Requests a full-speed scrub of this node before another node is replaced, and reports
/// whether it has finished. Unlike the other calls in this file, it may be sent to any node.
pub(super) async fn request_scrub(
    admin: AdminState,
    ScrubRequest { new_node }: ScrubRequest,
) -> Result<ScrubProgress, AdminError> {
    Ok(ScrubProgress { finished: admin.job_state.request_scrub(new_node) })
}

pub(super) async fn set_voters(
    admin: AdminState,
    SetMembers { members: voters }: SetMembers,
) -> Result<(), AdminError> {
    if admin.properties.erasure_scheme.is_some() {
        let replica_status = admin.index.replica().status();
        let members_after = replica_status
            .members
            .iter()
            .chain(&replica_status.learners)
            .filter(|member| voters.contains(&member.node));

        let azs_before: BTreeSet<_> = replica_status.members.iter().map(|member| &member.az).collect();
        let azs_after: BTreeSet<_> = members_after.map(|member| &member.az).collect();
        if azs_before != azs_after {
            let message = "cannot change the AZs of an erasure-coded cell, because they determine where its shards \
                are; replace each node with one in the same AZ";
            return Err(AdminError::InvalidRequest(message.into()));
        }
    }

    admin.await_membership_change(admin.index.replica().set_members(&voters)).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestNode;
    use bulkhead_model::{Blueprint, NodeId, api::cell::FormRaftGroup, erasure::ErasureScheme};

    #[tokio::test]
    async fn standalone_cell_accepts_no_further_nodes_or_disks() {
        let node = TestNode::start_with_raft_group().await;
        node.admin.chunk_store.configure(&Blueprint::standalone());
        let admin = || node.admin.clone();
        let member: Member = serde_json::from_str(r#"{"node":2,"az":"az-b","peer":"127.0.0.1:1"}"#).expect("a member");
        let disk = serde_json::from_str(r#"{"path":"/no/such/disk"}"#).expect("a request");

        for result in [
            add(admin(), member.clone()).await,
            crate::cell::form_raft_group(admin(), FormRaftGroup { members: vec![member; 2] }).await,
            crate::disks::add(admin(), disk).await.map(drop),
        ] {
            let message = result.expect_err("the call is rejected").to_string();
            assert!(message.contains("a standalone cell"), "{message}");
        }
    }

    #[tokio::test]
    async fn azs_of_erasure_coded_cell_cannot_change() {
        let mut node = TestNode::start_with_raft_group().await;
        node.admin.properties.erasure_scheme = Some(ErasureScheme::FivePlusFour);
        let set_voters_to = |voter| set_voters(node.admin.clone(), SetMembers { members: vec![NodeId(voter)] });
        // Replacing node 1 would remove its AZ from the cell, because it is the only member there.
        let result = set_voters_to(2).await;
        assert!(matches!(result, Err(AdminError::InvalidRequest(_))), "{result:?}");
        set_voters_to(1).await.expect("keeping the same AZs is allowed");
    }
}
