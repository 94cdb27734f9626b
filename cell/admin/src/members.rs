//! Admin calls that change the membership of the cell's Raft group by adding nodes and replacing voters. These calls
//! run on the leader, and the control plane decides when to make them.

use super::{AdminState, accounts::parse_json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_model::api::cell::{Member, ScrubProgress, ScrubRequest, SetMembers};
use http::StatusCode;
use std::collections::BTreeSet;

/// `POST /admin/v1/members`
pub(super) async fn add(State(admin): State<AdminState>, body: Bytes) -> Result<StatusCode, AdminError> {
    let member: Member = parse_json(&body)?;
    admin.await_membership_change(admin.index.replica().add_learner(&member)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /admin/v1/scrub`: requests a full-speed scrub of this node before another node is replaced, and reports
/// whether it has finished. Unlike the other calls in this file, it may be sent to any node.
pub(super) async fn request_scrub(
    State(admin): State<AdminState>,
    body: Bytes,
) -> Result<Json<ScrubProgress>, AdminError> {
    let ScrubRequest { new_node } = parse_json(&body)?;
    Ok(Json(ScrubProgress { finished: admin.job_state.request_scrub(new_node) }))
}

/// `PUT /admin/v1/voters`
pub(super) async fn set_voters(State(admin): State<AdminState>, body: Bytes) -> Result<StatusCode, AdminError> {
    let SetMembers { members: voters } = parse_json(&body)?;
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
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::TestNode;
    use bulkhead_model::erasure::ErasureScheme;

    #[tokio::test]
    async fn azs_of_erasure_coded_cell_cannot_change() {
        let mut node = TestNode::start_with_raft_group().await;
        node.admin.properties.erasure_scheme = Some(ErasureScheme::FivePlusFour);
        let set_voters_to =
            |voters: &str| set_voters(State(node.admin.clone()), format!(r#"{{"voters":{voters}}}"#).into());
        // Replacing node 1 would remove its AZ from the cell, because it is the only member there.
        let result = set_voters_to("[2]").await;
        assert!(matches!(result, Err(AdminError::InvalidRequest(_))), "{result:?}");
        set_voters_to("[1]").await.expect("keeping the same AZs is allowed");
    }
}
