//! The cell as a whole: forming its Raft group, its status, and the claims on its bucket names.

use super::{Admin, accounts::json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    index::Origin,
    residence,
};
use bulkhead_model::api::cell::{CellUsage, ClaimSettled, Form, MemberRole, NodeReplica, NodeStatus, SettleClaim};
use bulkhead_moves::Presence;
use http::StatusCode;

/// `POST /admin/v1/form`
pub(super) async fn form(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let Form { members } = json(&body)?;
    admin.index.replica().form_with_voters(&members, admin.identity.voters).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// `GET /admin/v1/status`: what this node knows without asking its peers.
pub(super) async fn status(State(admin): State<Admin>) -> Result<Json<NodeStatus>, AdminError> {
    let replica = admin.index.replica();
    let known = replica.status();
    let waits_for = (admin.waits)();
    let missing_copies = missing_copies(&admin);
    let usage = admin.index.local().cell_usage()?;
    let replication_overhead = admin.index.local().replication_overhead(admin.calls.raw_budget)?;
    let usage = CellUsage { reserved_unused: admin.reserved.unused(&admin).await, replication_overhead, ..usage };
    let fleet = admin.index.local().fleet()?;
    let identity = admin.identity;
    let roles = known.slots.iter().map(|(node, slot)| MemberRole {
        node: *node,
        slot: slot.number(),
        votes: known.voters.contains(node),
    });
    Ok(Json(NodeStatus {
        cell: identity.cell,
        node: identity.node,
        az: identity.az,
        blueprint_hash: identity.blueprint_hash,
        build: identity.build,
        ready: waits_for.is_empty(),
        serves: Some(known.ready && !known.wiped && !replica.lacks_quorum()),
        waits_for,
        leader: known.leader,
        term: known.term,
        applied: known.applied,
        members: known.members,
        learners: known.learners,
        roles: roles.collect(),
        wiped: known.wiped,
        missing_copies,
        usage,
        fleet,
        region: Some(identity.region),
        s3: Some(identity.s3),
    }))
}

/// `GET /admin/v1/replica`
pub(super) async fn replica(State(admin): State<Admin>) -> Json<NodeReplica> {
    let replica = admin.index.replica();
    Json(NodeReplica { format: replica.version(), digests: replica.digests() })
}

/// Number of copies that this node should have and lacks. `None` before a complete census under the current topology: a node that has just
/// joined does not know yet what it lacks.
pub(super) fn missing_copies(admin: &Admin) -> Option<u64> {
    let topology = admin.chunks.topology()?;
    let has_slot = topology.members().any(|member| member.node == admin.chunks.node());
    admin.figures.missing_copies(&admin.chunks).filter(|_| has_slot && !admin.disks.is_adopting())
}

/// `POST /admin/v1/claims/settle`
pub(super) async fn settle_claim(State(admin): State<Admin>, body: Bytes) -> Result<Json<ClaimSettled>, AdminError> {
    let SettleClaim { bucket, account, claim } = json(&body)?;
    // Only the cell that serves the account knows whether the bucket exists.
    let routed = match residence::of(admin.index.read(admin.deadline()).await?.reader(), account)?.presence {
        Presence::Serving { epoch } => Some((account, epoch)),
        Presence::Absent { .. } => None,
        withheld @ (Presence::Fenced { .. } | Presence::Copy { .. }) => return Err(Refusal::Presence(withheld).into()),
    };
    let command = Command::SettleClaim { name: bucket, claim };
    match admin.index.execute(Origin { request: None, routed }, command, admin.deadline()).await?? {
        Done::ClaimSettled { exists: true } => Ok(Json(ClaimSettled::Exists)),
        Done::ClaimSettled { exists: false } => Ok(Json(ClaimSettled::Absent)),
        Done::Ok
        | Done::EpochOpened { .. }
        | Done::BucketCreated { .. }
        | Done::BucketDeleted
        | Done::ObjectPut { .. }
        | Done::ObjectsDeleted(_)
        | Done::UploadCreated { .. }
        | Done::PartPut { .. }
        | Done::UploadCompleted { .. }
        | Done::Versioned { .. }
        | Done::VersionsDeleted(_)
        | Done::Expired(_)
        | Done::Following { .. }
        | Done::Summed { .. }
        | Done::Queue(_)
        | Done::Expiring { .. } => Err(AdminError::Unexpected),
    }
}
