//! Admin calls for fault injection. Faults are allowed only on a node to which an operator has given a temporary
//! permit. These calls grant the permit, inject faults, and set the cell's simulated usage, which makes the cell appear
//! full without storing data. [`bulkhead_cell_ops::faults`] decides whether a fault is allowed.

use super::{AdminState, error::AdminError};
use bulkhead_cell_chunks::DiskChangeError;
use bulkhead_cell_index::{command::Command, record::Usage};
use bulkhead_cell_ops::faults::FaultError;
use bulkhead_model::api::faults::{Fault, FaultPermit, FaultStatus, LeftoverBucket, SimulatedUsage};
use std::path::PathBuf;

pub(super) async fn enable_faults(admin: AdminState, permit: FaultPermit) -> Result<(), AdminError> {
    admin.fault_injector.grant_permit(permit, count_tenant_buckets(&admin).await?)?;
    Ok(())
}

async fn count_tenant_buckets(admin: &AdminState) -> Result<u64, AdminError> {
    // The read is linearizable, so it includes a bucket that a tenant has just created through another node.
    let view = admin.index.linearizable_view(admin.deadline()).await?;
    let internal_bucket_count = view.internal_account_buckets()?.len() as u64;
    Ok(view.cell_usage()?.buckets.saturating_sub(internal_bucket_count))
}

/// Lists the buckets that an interrupted certification left behind.
pub(super) async fn list_leftover_buckets(admin: AdminState) -> Result<Vec<LeftoverBucket>, AdminError> {
    let leftover_buckets = admin.index.linearizable_view(admin.deadline()).await?.internal_account_buckets()?;
    Ok(leftover_buckets.into_iter().map(|(account, bucket)| LeftoverBucket { account, bucket }).collect())
}

pub(super) async fn status(admin: AdminState) -> Result<FaultStatus, AdminError> {
    Ok(admin.fault_injector.status())
}

/// Ends fault injection and removes the simulated usage. This is allowed even after the
/// node's permit has expired, because the simulated usage may still be set.
pub(super) async fn disable_faults(admin: AdminState) -> Result<(), AdminError> {
    let was_certifying = admin.fault_injector.is_certifying();
    admin.fault_injector.revoke_permit();
    admin.chunk_store.local_store().reset_latencies();
    if admin.index.linearizable_view(admin.deadline()).await?.simulated_usage()? != Usage::default() {
        admin.execute(Command::SetSimulatedUsage { simulated_usage: Usage::default() }).await?;
    }

    if was_certifying {
        // Rotate the upload epoch twice to free the space of the certification's deleted test objects. Blobs are freed
        // only after their epoch is closed, and the second rotation closes it.
        for _ in 0..2 {
            admin.index.rotate_upload_epoch(admin.deadline()).await?;
        }
    }

    Ok(())
}

pub(super) async fn inject_fault(admin: AdminState, fault: Fault) -> Result<(), AdminError> {
    let replica_status = admin.index.replica().status();
    let members: Vec<_> = replica_status
        .members
        .iter()
        .chain(&replica_status.learners)
        .map(|member| (member.node, member.peer_address))
        .collect();

    admin.fault_injector.inject(&fault, &members)?;
    if let Fault::LoseDisk { path } = fault {
        simulate_disk_loss(&admin, path).await?;
    }
    Ok(())
}

/// Simulates the loss of a disk, changing only the node's memory. The disk returns when the fault ends, the permit
/// expires or the node restarts.
async fn simulate_disk_loss(admin: &AdminState, path: PathBuf) -> Result<(), AdminError> {
    let faults_cleared = admin.fault_injector.wait_until_faults_cleared();
    // Check again that the cell has no tenants. Since this node received its permit, a tenant may have created a bucket
    // through another node or been moved here.
    let bucket_count = count_tenant_buckets(admin).await?;
    if bucket_count > 0 {
        return Err(FaultError::HasBuckets { buckets: bucket_count }.into());
    }

    let local_store = admin.chunk_store.local_store();
    let disks = local_store.disks();
    if !disks.iter().any(|disk| disk.path() == path && disk.is_in_service()) {
        return Err(AdminError::InvalidRequest(format!("this node has no disk in service at {}", path.display())));
    }

    let chunk_store = admin.chunk_store.clone();
    let stop_token = admin.env.tasks.stop_token();
    let to_invalid_request = |error: DiskChangeError| AdminError::InvalidRequest(error.to_string());
    if !disks.iter().any(|disk| disk.path() != path && disk.is_preferred_for_writes()) {
        let undo_chunk_loss = local_store.simulate_chunk_loss(&path).map_err(to_invalid_request)?;
        admin.env.tasks.spawn("restore-lost-chunks", async move {
            stop_token.run_until_cancelled(faults_cleared).await;
            undo_chunk_loss();
        });
        return Ok(());
    }

    let outage = bulkhead_cell_chunks::DiskOutage::Failed("certification is testing the loss of this disk".into());
    local_store.take_out_of_service(&path, outage).map_err(to_invalid_request)?;
    admin.env.tasks.spawn("return-lost-disk", async move {
        let replace_result = stop_token.run_until_cancelled(async {
            faults_cleared.await;
            chunk_store.local_store().replace_disk(&path, &path).await
        });
        if let Some(Err(error)) = replace_result.await {
            tracing::error!(disk = %path.display(), %error, "could not return a disk to service; restart the node");
        }
    });

    Ok(())
}

/// Sets the simulated usage.
pub(super) async fn set_simulated_usage(
    admin: AdminState,
    SimulatedUsage { bytes, objects }: SimulatedUsage,
) -> Result<(), AdminError> {
    if !admin.fault_injector.is_certifying() {
        return Err(FaultError::NotCertifying.into());
    }
    admin.execute(Command::SetSimulatedUsage { simulated_usage: Usage { bytes, objects } }).await?;
    Ok(())
}
