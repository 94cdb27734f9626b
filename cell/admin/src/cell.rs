//! Admin calls for the cell as a whole: forming its Raft group, reporting its status, and resolving claims. A claim is
//! an account's reservation of a bucket name, and resolving it determines whether the bucket was created.

use super::{AdminState, error::AdminError, members::reject_if_standalone};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    index::RequestMetadata,
    move_state,
};
use bulkhead_model::api::cell::{
    CellUsage, ClaimOutcome, FormRaftGroup, IndexFormatAndDigests, MemberRole, NodeStatus, ResolveClaim,
};
use bulkhead_transfer::AccountPresence;

pub(super) async fn form_raft_group(
    admin: AdminState,
    FormRaftGroup { members }: FormRaftGroup,
) -> Result<(), AdminError> {
    if members.len() > 1 {
        reject_if_standalone(&admin)?;
    }
    admin.index.replica().form_group_with_voters(&members, admin.properties.voter_count).await?;
    Ok(())
}

/// This node's local view of the cell, without contacting its peers.
pub(super) async fn status(admin: AdminState) -> Result<NodeStatus, AdminError> {
    let replica = admin.index.replica();
    let replica_status = replica.status();
    let readiness_blockers = (admin.readiness_check)();
    let missing_copies = missing_copy_count(&admin);
    let usage = admin.index.local_view().cell_usage()?;
    let replication_overhead = admin.index.local_view().replication_overhead(admin.node_context.raw_space_budget)?;
    let usage =
        CellUsage { reserved_unused: admin.reserved_capacity.unused(&admin).await, replication_overhead, ..usage };
    let fleet = admin.index.local_view().fleet_id()?;
    let properties = admin.properties;

    let roles = replica_status.slots.iter().map(|(node, slot)| MemberRole {
        node: *node,
        slot: slot.number(),
        is_voter: replica_status.voters.contains(node),
    });

    Ok(NodeStatus {
        cell: properties.cell,
        node: properties.node,
        az: properties.az,
        blueprint_hash: properties.blueprint_hash,
        build: properties.build,
        ready: readiness_blockers.is_empty(),
        is_serving: replica_status.is_ready && !replica_status.must_be_replaced && !replica.is_quorum_lost(),
        readiness_blockers,
        leader: replica_status.leader,
        term: replica_status.term,
        applied_index: replica_status.applied_entries,
        members: replica_status.members,
        learners: replica_status.learners,
        roles: roles.collect(),
        must_be_replaced: replica_status.must_be_replaced,
        missing_copies,
        usage,
        fleet,
        region: Some(properties.region),
        s3_address: Some(properties.s3_address),
    })
}

pub(super) async fn replica_status(admin: AdminState) -> Result<IndexFormatAndDigests, AdminError> {
    let replica = admin.index.replica();
    Ok(IndexFormatAndDigests { format: replica.format_version(), digests: replica.mutation_digests() })
}

/// Returns the number of chunk copies that this node should have but is missing. Returns `None` until a census (a
/// comparison of the node's chunks with the index) has completed under the current topology, because a node that has
/// just joined does not yet know which copies it is missing.
pub(super) fn missing_copy_count(admin: &AdminState) -> Option<u64> {
    let topology = admin.chunk_store.topology()?;
    let has_slot = topology.members().any(|member| member.node == admin.chunk_store.node());
    admin
        .job_state
        .total_missing_count(&admin.chunk_store)
        .filter(|_| has_slot && !admin.disk_changes.is_adoption_pending())
}

pub(super) async fn resolve_claim(
    admin: AdminState,
    ResolveClaim { bucket, account, claim }: ResolveClaim,
) -> Result<ClaimOutcome, AdminError> {
    // Reject the call if this cell has fenced the account for a move, or has only a copy of it. Only the cell that
    // serves the account knows whether the bucket exists.
    let routed_account_and_epoch =
        match move_state::load(admin.index.linearizable_view(admin.deadline()).await?.reader(), account)?.presence {
            AccountPresence::Serving { epoch } => Some((account, epoch)),
            AccountPresence::Absent { .. } => None,
            presence @ (AccountPresence::Fenced { .. } | AccountPresence::Copy { .. }) => {
                return Err(Rejection::UnexpectedAccountState(presence).into());
            }
        };

    let command = Command::ResolveClaim { name: bucket, claim };
    match admin
        .index
        .execute(RequestMetadata { request_id: None, routed_account_and_epoch }, command, admin.deadline())
        .await??
    {
        CommandResponse::ClaimResolved { bucket_exists: true } => Ok(ClaimOutcome::BucketExists),
        CommandResponse::ClaimResolved { bucket_exists: false } => Ok(ClaimOutcome::BucketAbsent),
        CommandResponse::Ok
        | CommandResponse::UploadEpochOpened { .. }
        | CommandResponse::BucketCreated { .. }
        | CommandResponse::BucketDeleted
        | CommandResponse::ObjectPut { .. }
        | CommandResponse::ObjectsDeleted(_)
        | CommandResponse::UploadCreated { .. }
        | CommandResponse::PartPut { .. }
        | CommandResponse::UploadCompleted { .. }
        | CommandResponse::Versioned { .. }
        | CommandResponse::ImportedVersionChanged(_)
        | CommandResponse::VersionsDeleted(_)
        | CommandResponse::LifecycleActionsApplied(_)
        | CommandResponse::FeedConsumerAdded { .. }
        | CommandResponse::ScanProgress { .. }
        | CommandResponse::Queue(_)
        | CommandResponse::MeteringCleanupProgress { .. } => Err(AdminError::UnexpectedOutcome),
    }
}
