//! Admin calls for the cell as a whole: forming its Raft group, reporting its status, and settling claims. A claim is
//! an account's reservation of a bucket name, and settling it determines whether the bucket was created.

use super::{Admin, accounts::parse_json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    index::RequestOrigin,
    move_state,
};
use bulkhead_model::api::cell::{CellUsage, ClaimSettled, FormGroup, MemberRole, NodeReplica, NodeStatus, SettleClaim};
use bulkhead_transfer::Presence;
use http::StatusCode;

/// `POST /admin/v1/form`
pub(super) async fn form(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let FormGroup { members } = parse_json(&body)?;
    admin.index.replica().form_with_voters(&members, admin.identity.voters).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /admin/v1/status`: this node's local view of the cell, without contacting its peers.
pub(super) async fn status(State(admin): State<Admin>) -> Result<Json<NodeStatus>, AdminError> {
    let replica = admin.index.replica();
    let replica_status = replica.status();
    let waits_for = (admin.readiness_check)();
    let missing_copies = missing_copies(&admin);
    let usage = admin.index.local().cell_usage()?;
    let replication_overhead = admin.index.local().replication_overhead(admin.node_context.raw_budget)?;
    let usage =
        CellUsage { reserved_unused: admin.reserved_capacity.unused(&admin).await, replication_overhead, ..usage };
    let fleet = admin.index.local().fleet()?;
    let identity = admin.identity;

    let roles = replica_status.slots.iter().map(|(node, slot)| MemberRole {
        node: *node,
        slot: slot.number(),
        votes: replica_status.voters.contains(node),
    });

    Ok(Json(NodeStatus {
        cell: identity.cell,
        node: identity.node,
        az: identity.az,
        blueprint_hash: identity.blueprint_hash,
        build: identity.build,
        ready: waits_for.is_empty(),
        serves: Some(replica_status.ready && !replica_status.wiped && !replica.is_quorum_lost()),
        waits_for,
        leader: replica_status.leader,
        term: replica_status.term,
        applied: replica_status.applied,
        members: replica_status.members,
        learners: replica_status.learners,
        roles: roles.collect(),
        wiped: replica_status.wiped,
        missing_copies,
        usage,
        fleet,
        region: Some(identity.region),
        s3: Some(identity.s3_address),
    }))
}

/// `GET /admin/v1/replica`
pub(super) async fn replica(State(admin): State<Admin>) -> Json<NodeReplica> {
    let replica = admin.index.replica();
    Json(NodeReplica { format: replica.version(), digests: replica.digests() })
}

/// Returns the number of chunk copies that this node should have but is missing. Returns `None` until a census (a
/// comparison of the node's chunks with the index) has completed under the current topology, because a node that has
/// just joined does not yet know which copies it is missing.
pub(super) fn missing_copies(admin: &Admin) -> Option<u64> {
    let topology = admin.chunks.topology()?;
    let has_slot = topology.members().any(|member| member.node == admin.chunks.node());
    admin.job_stats.missing_copies(&admin.chunks).filter(|_| has_slot && !admin.disks.is_adopting())
}

/// `POST /admin/v1/claims/settle`
pub(super) async fn settle_claim(State(admin): State<Admin>, body: Bytes) -> Result<Json<ClaimSettled>, AdminError> {
    let SettleClaim { bucket, account, claim } = parse_json(&body)?;
    // Reject the call if the account is fenced here or is only a copy. Only the cell that serves the account knows
    // whether the bucket exists.
    let routed_epoch = match move_state::load(admin.index.read(admin.deadline()).await?.reader(), account)?.presence {
        Presence::Serving { epoch } => Some((account, epoch)),
        Presence::Absent { .. } => None,
        presence @ (Presence::Fenced { .. } | Presence::Copy { .. }) => {
            return Err(Rejection::Presence(presence).into());
        }
    };

    let command = Command::SettleClaim { name: bucket, claim };
    match admin.index.execute(RequestOrigin { request: None, routed_epoch }, command, admin.deadline()).await?? {
        CommandResponse::ClaimSettled { exists: true } => Ok(Json(ClaimSettled::Exists)),
        CommandResponse::ClaimSettled { exists: false } => Ok(Json(ClaimSettled::Absent)),
        CommandResponse::Ok
        | CommandResponse::EpochOpened { .. }
        | CommandResponse::BucketCreated { .. }
        | CommandResponse::BucketDeleted
        | CommandResponse::ObjectPut { .. }
        | CommandResponse::ObjectsDeleted(_)
        | CommandResponse::UploadCreated { .. }
        | CommandResponse::PartPut { .. }
        | CommandResponse::UploadCompleted { .. }
        | CommandResponse::Versioned { .. }
        | CommandResponse::VersionsDeleted(_)
        | CommandResponse::Expired(_)
        | CommandResponse::ConsumerAdded { .. }
        | CommandResponse::DigestProgress { .. }
        | CommandResponse::Queue(_)
        | CommandResponse::ExpiryProgress { .. } => Err(AdminError::Unexpected),
    }
}
