//! `/v1/backup` and `/v1/recovery`: directory snapshots, and the status and control of a recovery. Also registers the
//! routes for write-offs.

pub mod write_off;

use super::snapshot::{self, SnapshotError};
use crate::{
    accounts::command::MergeRestrictions,
    context::Context,
    directory::{
        command::{Command, RecoveryStep},
        read,
        record::fleet::RecoveryState as RecoveryStage,
    },
    http::{
        error::{ApiResult, HttpError},
        extract,
        routes::Routes,
    },
    limits::{OPERATOR_SUPPLIED_NODES_MAX, POLL_INTERVAL, RECOVERY_FINISH_WAIT},
};
use axum::{
    Json,
    body::Body,
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_api::{RecoveryStatus, endpoints::recovery as endpoints};
use bulkhead_hosting::bootstrap::CellNodeAddress;
use bulkhead_model::{ClaimId, restrictions::Restriction};
use bulkhead_raft_store::View;
use bulkhead_service::build;
use bytes::Bytes;
use futures::executor::block_on;
use http::header;
use std::io::{self, Write};
use tokio::sync::mpsc;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::WRITE_OFF_IMPACT, write_off::impact)
        .add(endpoints::WRITE_OFF, write_off::start)
        .add(endpoints::DISCARD_UNSENT_WRITES, write_off::discard_unsent_writes)
        .add(endpoints::LIST_WRITTEN_OFF_ACCOUNTS, write_off::list)
        .add(endpoints::DOWNLOAD_SNAPSHOT, download_snapshot)
        .add(endpoints::SHOW, show)
        .add(endpoints::FINISH, publish_routing_or_record_review)
        .add(endpoints::ADD_NODE, add_node)
}

/// The number of frames (parts of the HTTP response body) of a snapshot that are buffered for a slow client.
const BUFFERED_FRAMES: usize = 4;
const FRAME_BYTES: usize = 256 << 10;

/// Streams a consistent snapshot of the directory. Clients detect an interrupted download by its missing trailer.
pub async fn download_snapshot(State(cx): State<Context>) -> Result<Response, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    read::fleet(&view)?.ok_or_else(|| HttpError::unavailable(SnapshotError::NoFleet))?;
    let (sender, mut frames) = mpsc::channel::<io::Result<Bytes>>(BUFFERED_FRAMES);
    let now = cx.env.clock.wall_time();
    let write_snapshot = move || {
        let mut writer = io::BufWriter::with_capacity(FRAME_BYTES, ChannelWriter(sender.clone()));
        if let Err(error) = snapshot::write(&view, build::current_build(), now, &mut writer) {
            tracing::warn!(%error, "the download of a directory snapshot was interrupted");
            // Ignore the result: sending fails only if the client has disconnected.
            drop(block_on(sender.send(Err(io::Error::other(error.to_string())))));
        }
    };

    let tasks = cx.env.tasks.clone();
    cx.env
        .tasks
        .spawn("send a snapshot of the directory", async move { drop(tasks.run_blocking_work(write_snapshot).await) });
    let body = Body::from_stream(futures::stream::poll_fn(move |context| frames.poll_recv(context)));
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response())
}

/// Forwards written bytes to the response body.
struct ChannelWriter(mpsc::Sender<io::Result<Bytes>>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // `blocking_send` would panic in a simulation, where blocking work runs inside a task.
        let result = block_on(self.0.send(Ok(Bytes::copy_from_slice(bytes))));
        result.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reports the status of the recovery.
pub async fn show(State(cx): State<Context>) -> ApiResult<RecoveryStatus> {
    let view = cx.directory.linearizable_view().await?;
    let fleet = read::fleet(&view)?;
    let is_on_hold = read::is_on_hold(&view)?;
    let is_routing_published = fleet.as_ref().is_none_or(|fleet| fleet.recovery == RecoveryStage::NotRecovering)
        && cx.directory_verification.has_finished_comparison();
    let hold = read::directory_hold(&view)?;
    let mut blockers =
        cx.directory_verification.wait_reasons_with_pending_cells(hold.iter().flat_map(|hold| &hold.awaited_cells));

    if hold.is_some() && !is_routing_published {
        blockers.push(
            "to allow failovers without waiting, publish the routing table with `bulkhead control-plane recovery \
             --finish`"
                .into(),
        );
    }

    Ok(Json(RecoveryStatus {
        fleet: fleet.map(|fleet| fleet.id),
        is_complete: is_routing_published && !is_on_hold,
        blockers,
        conflicts: cx.directory_verification.conflicts(&view)?,
        unresponsive_cells: hold.into_iter().flat_map(|hold| hold.awaited_cells).collect(),
        publishes_routes: is_routing_published,
    }))
}

/// Publishes the routing table although some cells have not responded. The directory stays on hold (nothing is deleted
/// or assigned) until they respond or are written off. Once all cells have responded, this call instead records that
/// the operator has reviewed the changes that were made with revoked tokens.
pub async fn publish_routing_or_record_review(State(cx): State<Context>) -> ApiResult<RecoveryStatus> {
    let deadline = cx.env.clock.now() + RECOVERY_FINISH_WAIT;
    // Wait until the directory records which cells it is still waiting for. That happens after all reachable cells have
    // been compared and imported.
    let is_comparing =
        |view: View| Ok::<_, HttpError>(read::is_on_hold(&view)? && read::directory_hold(&view)?.is_none());
    while is_comparing(cx.directory.linearizable_view().await?)? {
        if cx.env.clock.now() >= deadline {
            let wait_reasons = cx.directory_verification.wait_reasons().join("; ");
            return Err(HttpError::unavailable(format!(
                "the directory is still being compared with the reachable cells; try again shortly. {wait_reasons}"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    let hold = read::directory_hold(&cx.directory.linearizable_view().await?)?;
    let is_routing_published = cx.directory_verification.routing_blocker(&cx.directory)?.is_none();
    if hold.is_some_and(|hold| !hold.awaited_cells.is_empty() || !is_routing_published) {
        cx.directory.propose(Command::Recover(RecoveryStep::FinishComparison { last_claim: ClaimId(0) })).await?;
    } else {
        mark_token_misuse_reviewed(&cx).await?;
    }
    show(State(cx)).await
}

async fn mark_token_misuse_reviewed(cx: &Context) -> Result<(), HttpError> {
    let unreviewed_misuses = read::restrictions(&cx.directory.linearizable_view().await?, None)?
        .filter(|restriction, entry| matches!(restriction, Restriction::MisusedToken(_)) && !entry.is_lifted);
    if !unreviewed_misuses.is_empty() {
        let mut restrictions = unreviewed_misuses.clone();
        unreviewed_misuses.imposed().for_each(|restriction| restrictions.lift(restriction.clone()));
        cx.directory.propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false }).await?;
    }
    Ok(())
}

/// Adds the address of a node that no provisioner knows, so that the recovery queries it.
pub async fn add_node(
    State(cx): State<Context>,
    extract::JsonBody(node): extract::JsonBody<CellNodeAddress>,
) -> ApiResult<RecoveryStatus> {
    let view = cx.directory.linearizable_view().await?;
    if read::fleet(&view)?.is_some() && !read::is_on_hold(&view)? {
        return Err(HttpError::conflict("cannot add a node address, because no recovery is running"));
    }

    drop(view);
    if !cx.directory_verification.add_operator_supplied_node(node) {
        return Err(HttpError::bad_request(format!(
            "a recovery accepts at most {OPERATOR_SUPPLIED_NODES_MAX} node addresses"
        )));
    }
    show(State(cx)).await
}
