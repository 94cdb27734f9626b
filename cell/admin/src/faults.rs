//! Marks the node for faults, injects them, and sets the cell's ballast. The guard is in [`bulkhead_cell_ops::faults`].

use super::{Admin, accounts::json, error::AdminError};
use axum::{Json, body::Bytes, extract::State};
use bulkhead_cell_chunks::DiskChangeError;
use bulkhead_cell_index::{command::Command, record::Usage};
use bulkhead_cell_ops::faults::FaultError;
use bulkhead_model::api::faults::{Ballast, Fault, FaultStatus, Left, Mark};
use http::StatusCode;
use std::path::PathBuf;

/// `PUT /admin/v1/drill`
pub(super) async fn mark(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let mark: Mark = json(&body)?;
    admin.injector.mark(mark, tenant_buckets(&admin).await?)?;
    Ok(StatusCode::NO_CONTENT)
}

async fn tenant_buckets(admin: &Admin) -> Result<u64, AdminError> {
    // A linearizable read: a bucket that a tenant has just created through another node counts.
    let view = admin.index.read(admin.deadline()).await?;
    let left = view.reserved_buckets()?.len() as u64;
    Ok(view.cell_usage()?.buckets.saturating_sub(left))
}

/// `GET /admin/v1/drill/left`
pub(super) async fn left(State(admin): State<Admin>) -> Result<Json<Vec<Left>>, AdminError> {
    let left = admin.index.read(admin.deadline()).await?.reserved_buckets()?;
    Ok(Json(left.into_iter().map(|(account, bucket)| Left { account, bucket }).collect()))
}

/// `GET /admin/v1/drill`
pub(super) async fn show(State(admin): State<Admin>) -> Json<FaultStatus> {
    Json(admin.injector.status())
}

/// `DELETE /admin/v1/drill`: works after the mark has expired too, since the ballast may be left.
pub(super) async fn end(State(admin): State<Admin>) -> Result<StatusCode, AdminError> {
    let was_certifying = admin.injector.is_certifying();
    admin.injector.end();
    admin.chunks.local().forget_latencies();
    if admin.index.read(admin.deadline()).await?.ballast()? != Usage::default() {
        admin.execute(Command::SetBallast { ballast: Usage::default() }).await?;
    }
    if was_certifying {
        // The deleted test objects are freed only after their epoch is closed, which the second rotation does.
        for _ in 0..2 {
            admin.index.rotate_epoch(admin.deadline()).await?;
        }
    }
    Ok(StatusCode::NO_CONTENT)
}

/// `POST /admin/v1/drill/fault`
pub(super) async fn fault(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let fault: Fault = json(&body)?;
    let known = admin.index.replica().status();
    let members: Vec<_> =
        known.members.iter().chain(&known.learners).map(|member| (member.node, member.peer)).collect();
    admin.injector.execute(&fault, &members)?;
    if let Fault::LoseDisk { path } = fault {
        lose_disk(&admin, path).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Changes only the node's memory. The disk returns when the fault ends, the mark expires or the node restarts.
async fn lose_disk(admin: &Admin, path: PathBuf) -> Result<(), AdminError> {
    let ended = admin.injector.ended();
    // A tenant may have arrived through an unmarked node, or by a move, since this node was marked.
    let buckets = tenant_buckets(admin).await?;
    if buckets > 0 {
        return Err(FaultError::HasBuckets { buckets }.into());
    }
    let local = admin.chunks.local();
    let disks = local.disks();
    if !disks.iter().any(|disk| disk.path() == path && disk.is_in_service()) {
        return Err(AdminError::Invalid(format!("this node has no disk in service at {}", path.display())));
    }
    let chunks = admin.chunks.clone();
    let stopping = admin.env.tasks.stopping();
    let refused = |error: DiskChangeError| AdminError::Invalid(error.to_string());
    if !disks.iter().any(|disk| disk.path() != path && disk.is_writable()) {
        let restore = local.forget_chunks(&path).map_err(refused)?;
        admin.env.tasks.spawn("restore-lost-chunks", async move {
            stopping.run_until_cancelled(ended).await;
            restore();
        });
        return Ok(());
    }
    let outage = bulkhead_cell_chunks::Outage::Failed("certification is testing the loss of this disk".into());
    local.take_out(&path, outage).map_err(refused)?;
    admin.env.tasks.spawn("return-lost-disk", async move {
        let returned = stopping.run_until_cancelled(async {
            ended.await;
            chunks.local().replace_disk(&path, &path).await
        });
        if let Some(Err(error)) = returned.await {
            tracing::error!(disk = %path.display(), %error, "could not return a disk to service; restart the node");
        }
    });
    Ok(())
}

/// `PUT /admin/v1/drill/ballast`
pub(super) async fn ballast(State(admin): State<Admin>, body: Bytes) -> Result<StatusCode, AdminError> {
    let Ballast { bytes, objects } = json(&body)?;
    if !admin.injector.is_certifying() {
        return Err(FaultError::NotCertifying.into());
    }
    admin.execute(Command::SetBallast { ballast: Usage { bytes, objects } }).await?;
    Ok(StatusCode::NO_CONTENT)
}
