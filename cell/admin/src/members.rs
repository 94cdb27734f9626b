//! Membership of the cell's Raft group: adds nodes and replaces voters, on the leader. The control plane decides when.

use super::{Admin, accounts::json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_model::api::cell::{Member, ScrubProgress, ScrubRequest, Voters};
use http::StatusCode;
use std::collections::BTreeSet;

/// `POST /admin/v1/members`
pub(super) async fn add(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let member: Member = json(&body)?;
    admin.in_time(admin.index.replica().add_learner(&member)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /admin/v1/scrub`, on any node.
pub(super) async fn scrub(State(admin): State<Admin>, body: Bytes) -> Result<Json<ScrubProgress>, AdminError> {
    let ScrubRequest { new_node } = json(&body)?;
    Ok(Json(ScrubProgress { finished: admin.figures.request_scrub(new_node) }))
}

/// `PUT /admin/v1/voters`
pub(super) async fn set_voters(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let Voters { voters } = json(&body)?;
    if admin.identity.scheme.is_some() {
        let group = admin.index.replica().status();
        let staying = group.members.iter().chain(&group.learners).filter(|member| voters.contains(&member.node));
        let before: BTreeSet<_> = group.members.iter().map(|member| &member.az).collect();
        let after: BTreeSet<_> = staying.map(|member| &member.az).collect();
        if before != after {
            let why = "cannot change the AZs of an erasure-coded cell, because they determine where its shards are; \
                       replace each node with one in the same AZ";
            return Err(AdminError::Invalid(why.into()));
        }
    }
    admin.in_time(admin.index.replica().set_voters(&voters)).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Node;
    use bulkhead_model::erasure::Scheme;

    #[tokio::test]
    async fn the_azs_of_a_coded_cell_cannot_change() {
        let mut node = Node::formed().await;
        node.admin.identity.scheme = Some(Scheme::FivePlusFour);
        let set = |voters: &str| set_voters(State(node.admin.clone()), format!(r#"{{"voters":{voters}}}"#).into());
        // Node 1 is the only member in its AZ.
        let refused = set("[2]").await;
        assert!(matches!(refused, Err(AdminError::Invalid(_))), "{refused:?}");
        set("[1]").await.expect("the same AZs");
    }
}
