//! `/v1/cells/{cell}/nodes/{node}/disks`: adds, replaces and removes disks.
//!
//! The node validates the new disk and stores the change. The control plane, which can query all nodes, checks that the
//! old disk does not hold the last copy of any chunk.

use crate::{
    accounts::api::identities::{cell_error_to_http, record_audit_entry},
    cell_client::CellError,
    cells::{
        plan::fetch_chunk_reports,
        rules::disks::{check_disk_removable, tolerates_failed_disks},
    },
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::{self, JsonBody},
        routes::Routes,
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::{CellNode, endpoints::cells as endpoints};
use bulkhead_model::{
    CellId,
    api::cell::{ADD_DISK, AddDisk, NodeDisk, NodeDiskState, REMOVE_DISK, REPLACE_DISK, RemoveDisk, ReplaceDisk},
};

type NodePath = Path<(String, u64)>;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::ADD_DISK, add)
        .add(endpoints::REPLACE_DISK, replace)
        .add(endpoints::REPLACE_LOST_DISK, replace_lost)
        .add(endpoints::REMOVE_DISK, remove)
        .add(endpoints::REMOVE_LOST_DISK, remove_lost)
}

async fn add(State(cx): State<Context>, path: NodePath, JsonBody(request): JsonBody<AddDisk>) -> ApiResult<NodeDisk> {
    let target_node = TargetNode::find(cx, path).await?;
    let result =
        target_node.cx.cell_admin.call_node(&target_node.cell, target_node.node.admin, ADD_DISK, &request).await;
    target_node.audit_and_convert_result("AddDisk", &request.path, result).await.map(Json)
}

async fn replace(
    State(cx): State<Context>,
    path: NodePath,
    JsonBody(request): JsonBody<ReplaceDisk>,
) -> ApiResult<NodeDisk> {
    TargetNode::find(cx, path).await?.replace(&request, false).await.map(Json)
}

async fn replace_lost(
    State(cx): State<Context>,
    path: NodePath,
    JsonBody(request): JsonBody<ReplaceDisk>,
) -> ApiResult<NodeDisk> {
    TargetNode::find(cx, path).await?.replace(&request, true).await.map(Json)
}

async fn remove(
    State(cx): State<Context>,
    path: NodePath,
    JsonBody(request): JsonBody<RemoveDisk>,
) -> ApiResult<NodeDisk> {
    TargetNode::find(cx, path).await?.remove(&request, false).await.map(Json)
}

async fn remove_lost(
    State(cx): State<Context>,
    path: NodePath,
    JsonBody(request): JsonBody<RemoveDisk>,
) -> ApiResult<NodeDisk> {
    TargetNode::find(cx, path).await?.remove(&request, true).await.map(Json)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DiskChange {
    Replacement,
    Removal,
}

/// The node whose disks change.
struct TargetNode {
    cx: Context,
    cell: CellId,
    node: CellNode,
    node_name: String,
    /// All nodes of the cell.
    nodes: Vec<CellNode>,
}

impl TargetNode {
    async fn find(cx: Context, Path((cell, node)): NodePath) -> Result<Self, HttpError> {
        let cell: CellId = extract::parse_id(&cell)?;
        let record = super::read_cell_record(&cx, &cell).await?;
        if record.is_standalone() {
            return Err(HttpError::conflict(
                "a standalone server keeps its data in one directory, so its disks cannot be changed. Enlarge that \
                 file system, or stop the server and copy the directory to a larger one",
            ));
        }

        let nodes = record.nodes;
        let name = format!("{cell}-{node}");
        let not_found_error =
            || HttpError::not_found(format!("there is no node {name}; run `bulkhead disk list {cell}`"));
        let node = nodes.iter().find(|entry| entry.node.0 == node).cloned().ok_or_else(not_found_error)?;
        Ok(Self { cx, cell, node, node_name: name, nodes })
    }

    async fn replace(&self, request: &ReplaceDisk, is_lost: bool) -> Result<NodeDisk, HttpError> {
        let send_request = || self.cx.cell_admin.call_node(&self.cell, self.node.admin, REPLACE_DISK, request);
        let result = self.take_disk_out_of_use(&request.disk, DiskChange::Replacement, is_lost, send_request).await?;
        let disk_description =
            format!("{} with {}", request.disk, request.new_mount_point.as_deref().unwrap_or("a new disk"));
        self.audit_and_convert_result(
            if is_lost { "ReplaceLostDisk" } else { "ReplaceDisk" },
            &disk_description,
            result,
        )
        .await
    }

    async fn remove(&self, request: &RemoveDisk, is_lost: bool) -> Result<NodeDisk, HttpError> {
        let send_request = || self.cx.cell_admin.call_node(&self.cell, self.node.admin, REMOVE_DISK, request);
        let result = self.take_disk_out_of_use(&request.disk, DiskChange::Removal, is_lost, send_request).await?;
        self.audit_and_convert_result(if is_lost { "RemoveLostDisk" } else { "RemoveDisk" }, &request.disk, result)
            .await
    }

    /// Takes a disk out of use by calling `send_request`, and returns the result of the last request.
    ///
    /// A disk that is in service needs two requests. The first only takes the disk offline, which can be undone, and
    /// [`Self::check_no_last_copy`] is then repeated. This way, the check sees concurrent disk changes on other nodes
    /// before any data is discarded.
    async fn take_disk_out_of_use<F: Future<Output = Result<NodeDisk, CellError>>>(
        &self,
        disk: &str,
        change: DiskChange,
        is_lost: bool,
        send_request: impl Fn() -> F,
    ) -> Result<F::Output, HttpError> {
        for _ in 0..2 {
            if !is_lost {
                self.check_no_last_copy(disk, change).await?;
            }

            match send_request().await {
                Ok(old_disk) if old_disk.state == NodeDiskState::Offline => {
                    self.audit_and_convert_result("TakeDiskOffline", disk, Ok(old_disk)).await?
                }
                result => return Ok(result),
            };
        }

        Err(HttpError::conflict(format!("disk {disk} returned to service meanwhile; retry")))
    }

    async fn check_no_last_copy(&self, disk: &str, change: DiskChange) -> Result<(), HttpError> {
        let Self { cx, cell, node_name: name, nodes, .. } = self;
        let chunk_reports = fetch_chunk_reports(&cx.cell_admin, cell, nodes).await?;
        let unreachable_error = || HttpError::unavailable(format!("node {name} does not answer; start it and retry"));
        let node_report = chunk_reports
            .iter()
            .find(|entry| entry.node == self.node.node && entry.disks.is_some())
            .ok_or_else(unreachable_error)?;

        let candidate_paths = [disk.into(), std::path::Path::new(disk).join(name)];
        let mut out_of_service_disks = node_report.disks.iter().flatten().filter(|entry| !entry.state.is_in_service());
        let out_of_service_state = out_of_service_disks
            .find(|entry| candidate_paths.contains(&entry.path.as_str().into()))
            .map(|entry| entry.state);

        // A node that has too few disks for its erasure-coded shards cannot finish repair until a failed disk is
        // replaced, so allow the replacement if enough shards remain. An offline disk gets no such exception, because
        // it can be returned to service.
        if change == DiskChange::Replacement
            && node_report.missing_disks > 0
            && out_of_service_state.is_some_and(|state| state != NodeDiskState::Offline)
        {
            let cell_record = super::read_cell_record(cx, cell).await?;
            let erasure = cx.provisioner.blueprint(cell, &cell_record)?.erasure_config();
            if erasure.is_some_and(|erasure| tolerates_failed_disks(erasure.scheme, &chunk_reports)) {
                return Ok(());
            }
        }

        check_disk_removable(cell, node_report, out_of_service_state.is_none(), &chunk_reports).map_err(|reason| {
            HttpError::conflict(format!(
                "disk {disk} is still needed, because it may hold the last copy of some data: {reason}. Keep the disk, \
                 check `bulkhead health` and retry. If its data is permanently lost, add --lost"
            ))
        })
    }

    /// Adds an audit entry if the node made the change or the outcome is unknown, and converts `result` to an API
    /// result.
    async fn audit_and_convert_result(
        &self,
        change_name: &str,
        disk: &str,
        result: Result<NodeDisk, CellError>,
    ) -> Result<NodeDisk, HttpError> {
        let name = &self.node_name;
        match result {
            Ok(changed_disk) => {
                record_audit_entry(&self.cx, change_name, format!("disk {disk} on node {name}")).await;
                Ok(changed_disk)
            }
            Err(CellError::OutcomeUnknown { reason, .. }) => {
                record_audit_entry(&self.cx, change_name, format!("disk {disk} on node {name} (unconfirmed)")).await;
                Err(HttpError::execution_failed(format!(
                    "node {name} did not confirm the change: {reason}. Check `bulkhead disk list {name}` before you \
                     retry"
                )))
            }
            Err(error) => Err(cell_error_to_http(error)),
        }
    }
}
