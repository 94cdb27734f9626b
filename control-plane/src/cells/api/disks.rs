//! `/v1/cells/{cell}/nodes/{node}/disks`: adds, replaces and removes disks.
//!
//! The node checks the new disk and stores the change.
//! The control plane, which sees all nodes, checks that the old disk holds no last copy.

use crate::{
    accounts::api::identities::{audit, refused},
    cell_client::CellError,
    cells::{
        plan::copies,
        rules::disks::{is_within_margin, may_give_up},
    },
    context::Context,
    http::{
        error::{Failure, Reply},
        extract::{self, Body},
    },
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId,
    api::cell::{AddDisk, NodeDisk, NodeDiskState, RemoveDisk, ReplaceDisk},
};

type NodePath = Path<(String, u64)>;

pub async fn add(State(cx): State<Context>, path: NodePath, Body(wanted): Body<AddDisk>) -> Reply<NodeDisk> {
    let owner = Owner::find(cx, path).await?;
    let added = owner.cx.cells.add_disk(&owner.cell, owner.node.admin, &wanted).await;
    owner.record("AddDisk", &wanted.path, added).await.map(Json)
}

pub async fn replace(State(cx): State<Context>, path: NodePath, Body(wanted): Body<ReplaceDisk>) -> Reply<NodeDisk> {
    Owner::find(cx, path).await?.replace(&wanted, false).await.map(Json)
}

pub async fn replace_lost(
    State(cx): State<Context>,
    path: NodePath,
    Body(wanted): Body<ReplaceDisk>,
) -> Reply<NodeDisk> {
    Owner::find(cx, path).await?.replace(&wanted, true).await.map(Json)
}

pub async fn remove(State(cx): State<Context>, path: NodePath, Body(wanted): Body<RemoveDisk>) -> Reply<NodeDisk> {
    Owner::find(cx, path).await?.remove(&wanted, false).await.map(Json)
}

pub async fn remove_lost(State(cx): State<Context>, path: NodePath, Body(wanted): Body<RemoveDisk>) -> Reply<NodeDisk> {
    Owner::find(cx, path).await?.remove(&wanted, true).await.map(Json)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Replacement,
    Removal,
}

/// The node whose disks change.
struct Owner {
    cx: Context,
    cell: CellId,
    node: CellNode,
    name: String,
    /// All nodes of the cell.
    nodes: Vec<CellNode>,
}

impl Owner {
    async fn find(cx: Context, Path((cell, node)): NodePath) -> Result<Self, Failure> {
        let cell: CellId = extract::id(&cell)?;
        let nodes = super::record(&cx, &cell).await?.nodes;
        let name = format!("{cell}-{node}");
        let unknown = || Failure::not_found(format!("there is no node {name}; run `bulkhead disk list {cell}`"));
        let node = nodes.iter().find(|one| one.node.0 == node).cloned().ok_or_else(unknown)?;
        Ok(Self { cx, cell, node, name, nodes })
    }

    async fn replace(&self, wanted: &ReplaceDisk, is_lost: bool) -> Result<NodeDisk, Failure> {
        let call = || self.cx.cells.replace_disk(&self.cell, self.node.admin, wanted);
        let result = self.give_up(&wanted.disk, Change::Replacement, is_lost, call).await?;
        let disks = format!("{} with {}", wanted.disk, wanted.with.as_deref().unwrap_or("a new disk"));
        self.record(if is_lost { "ReplaceLostDisk" } else { "ReplaceDisk" }, &disks, result).await
    }

    async fn remove(&self, wanted: &RemoveDisk, is_lost: bool) -> Result<NodeDisk, Failure> {
        let call = || self.cx.cells.remove_disk(&self.cell, self.node.admin, wanted);
        let result = self.give_up(&wanted.disk, Change::Removal, is_lost, call).await?;
        self.record(if is_lost { "RemoveLostDisk" } else { "RemoveDisk" }, &wanted.disk, result).await
    }

    /// A disk in service takes two calls, and the first only takes it offline. Concurrent changes on other nodes
    /// therefore see each other before any disk is given up. Returns the result of the last call.
    async fn give_up<F: Future<Output = Result<NodeDisk, CellError>>>(
        &self,
        disk: &str,
        change: Change,
        is_lost: bool,
        call: impl Fn() -> F,
    ) -> Result<F::Output, Failure> {
        for _ in 0..2 {
            if !is_lost {
                self.check_copies(disk, change).await?;
            }
            match call().await {
                Ok(old) if old.state == NodeDiskState::Offline => self.record("TakeDiskOffline", disk, Ok(old)).await?,
                result => return Ok(result),
            };
        }
        Err(Failure::conflict(format!("disk {disk} returned to service meanwhile; retry")))
    }

    async fn check_copies(&self, disk: &str, change: Change) -> Result<(), Failure> {
        let Self { cx, cell, name, nodes, .. } = self;
        let all = copies(&cx.cells, cell, nodes).await?;
        let silent = || Failure::unavailable(format!("node {name} does not answer; start it and retry"));
        let owner = all.iter().find(|one| one.node == self.node.node && one.disks.is_some()).ok_or_else(silent)?;
        let paths = [disk.into(), std::path::Path::new(disk).join(name)];
        let mut out = owner.disks.iter().flatten().filter(|one| !one.state.is_in_service());
        let outage = out.find(|one| paths.contains(&one.path.as_str().into())).map(|one| one.state);
        // An offline disk can be returned to service, so its replacement can wait.
        if change == Change::Replacement
            && owner.disks_short > 0
            && outage.is_some_and(|state| state != NodeDiskState::Offline)
        {
            let record = super::record(cx, cell).await?;
            let erasure = cx.provisioner.blueprint(cell, &record)?.erasure();
            if erasure.is_some_and(|erasure| is_within_margin(erasure.scheme, &all)) {
                return Ok(());
            }
        }
        may_give_up(cell, owner, outage.is_none(), &all).map_err(|why| {
            Failure::conflict(format!(
                "disk {disk} is still needed, because it may hold the last copy of some data: {why}. Keep the disk, \
                 check `bulkhead health` and retry. If its data is permanently lost, add --lost"
            ))
        })
    }

    /// Adds an audit entry for a change that was made, or may have been.
    async fn record(&self, what: &str, disk: &str, answer: Result<NodeDisk, CellError>) -> Result<NodeDisk, Failure> {
        let name = &self.name;
        match answer {
            Ok(changed) => {
                audit(&self.cx, what, format!("disk {disk} on node {name}")).await;
                Ok(changed)
            }
            Err(CellError::Unknown { why, .. }) => {
                audit(&self.cx, what, format!("disk {disk} on node {name} (unconfirmed)")).await;
                Err(Failure::failed(format!(
                    "node {name} did not confirm the change: {why}. Check `bulkhead disk list {name}` before you retry"
                )))
            }
            Err(error) => Err(refused(error)),
        }
    }
}
