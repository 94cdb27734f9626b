//! `/v1/backup`, `/v1/recovery` and `/v1/nodes`: directory snapshots, recovery status and control plane membership.

pub mod write_off;

use super::{
    endpoints,
    snapshot::{self, SnapshotError},
};
use crate::{
    accounts::command::MergeRestrictions,
    context::Context,
    directory::{
        command::{Command, RecoveryStep},
        read,
        record::fleet::Recovery as Stage,
    },
    http::{
        error::{Failure, Reply},
        extract,
        routes::Routes,
    },
    limits::{FINISH_WAIT, NAMED_NODES_MAX, POLL_PAUSE},
};
use axum::{
    Json,
    body::Body,
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_api::Recovery;
use bulkhead_hosting::bootstrap::CellAt;
use bulkhead_model::{ClaimId, restrictions::Subject};
use bulkhead_replica::View;
use bulkhead_service::build;
use bytes::Bytes;
use futures::executor::block_on;
use http::header;
use std::io::{self, Write};
use tokio::sync::mpsc;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::AT_STAKE, write_off::at_stake)
        .add(endpoints::WRITE_OFF, write_off::begin)
        .add(endpoints::DISCARD_WRITES, write_off::discard_writes)
        .add(endpoints::WRITTEN_OFF, write_off::list)
        .add(endpoints::SNAPSHOT, backup)
        .add(endpoints::SHOW, show)
        .add(endpoints::FINISH, finish)
        .add(endpoints::ADD_NODE, add_node)
}

/// How many pieces of a snapshot are buffered for a slow client.
const PIECES: usize = 4;
const PIECE_BYTES: usize = 256 << 10;

/// Streams a consistent snapshot of the directory. Clients detect an interrupted download by its missing trailer.
pub async fn backup(State(cx): State<Context>) -> Result<Response, Failure> {
    let view = cx.directory.view().await?;
    read::fleet(&view)?.ok_or_else(|| Failure::unavailable(SnapshotError::NoFleet))?;
    let (sender, mut pieces) = mpsc::channel::<io::Result<Bytes>>(PIECES);
    let now = cx.env.clock.wall();
    let write = move || {
        let mut to = io::BufWriter::with_capacity(PIECE_BYTES, Sending(sender.clone()));
        if let Err(error) = snapshot::write(&view, build::own(), now, &mut to) {
            tracing::warn!(%error, "the download of a directory snapshot was interrupted");
            // This fails if the client has disconnected.
            drop(block_on(sender.send(Err(io::Error::other(error.to_string())))));
        }
    };
    let tasks = cx.env.tasks.clone();
    cx.env.tasks.spawn("send a snapshot of the directory", async move { drop(tasks.blocking(write).await) });
    let body = Body::from_stream(futures::stream::poll_fn(move |context| pieces.poll_recv(context)));
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response())
}

/// Passes what is written on to the response.
struct Sending(mpsc::Sender<io::Result<Bytes>>);

impl Write for Sending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // `blocking_send` would panic in a simulation, where blocking work runs inside a task.
        let sent = block_on(self.0.send(Ok(Bytes::copy_from_slice(bytes))));
        sent.map(|()| bytes.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reports the status of the recovery.
pub async fn show(State(cx): State<Context>) -> Reply<Recovery> {
    let view = cx.directory.view().await?;
    let fleet = read::fleet(&view)?;
    let is_on_hold = read::is_on_hold(&view)?;
    let publishes = fleet.as_ref().is_none_or(|fleet| fleet.recovery == Stage::Done) && cx.trust.is_compared();
    let hold = read::hold(&view)?;
    let mut waits_for = cx.trust.waits_including(hold.iter().flat_map(|hold| &hold.unheard));
    if hold.is_some() && !publishes {
        waits_for.push("to allow failovers without waiting, publish the routing table with `bulkhead control-plane recovery --finish`".into());
    }
    Ok(Json(Recovery {
        fleet: fleet.map(|fleet| fleet.id),
        whole: publishes && !is_on_hold,
        waits_for,
        conflicts: cx.trust.conflicts(&view)?,
        unheard: hold.into_iter().flat_map(|hold| hold.unheard).collect(),
        publishes,
    }))
}

/// Publishes the routing table although some cells did not answer. The directory stays on hold until they do, or are written off.
/// Once all cells have been heard, this ends the reports of revoked tokens.
pub async fn finish(State(cx): State<Context>) -> Reply<Recovery> {
    let deadline = cx.env.clock.now() + FINISH_WAIT;
    // The hold is recorded after all reachable cells have been imported.
    let is_comparing = |view: View| Ok::<_, Failure>(read::is_on_hold(&view)? && read::hold(&view)?.is_none());
    while is_comparing(cx.directory.view().await?)? {
        if cx.env.clock.now() >= deadline {
            let waits = cx.trust.waits().join("; ");
            return Err(Failure::unavailable(format!(
                "the directory is still being compared with the reachable cells; try again shortly. {waits}"
            )));
        }
        tokio::time::sleep(POLL_PAUSE).await;
    }

    let hold = read::hold(&cx.directory.view().await?)?;
    let is_published = cx.trust.doubt(&cx.directory)?.is_none();
    if hold.is_some_and(|hold| !hold.unheard.is_empty() || !is_published) {
        cx.directory.propose(Command::Recover(RecoveryStep::Trust { last_claim: ClaimId(0) })).await?;
    } else {
        dismiss_misused_tokens(&cx).await?;
    }
    show(State(cx)).await
}

async fn dismiss_misused_tokens(cx: &Context) -> Result<(), Failure> {
    let reported = read::restrictions(&cx.directory.view().await?, None)?
        .filter(|subject, entry| matches!(subject, Subject::MisusedToken(_)) && !entry.is_lifted);
    if !reported.is_empty() {
        let mut restrictions = reported.clone();
        reported.imposed().for_each(|subject| restrictions.lift(subject.clone()));
        cx.directory.propose(MergeRestrictions { account: None, restrictions, needs_delivery: false }).await?;
    }
    Ok(())
}

/// Has the recovery ask a node that no provisioner knows.
pub async fn add_node(State(cx): State<Context>, extract::Body(node): extract::Body<CellAt>) -> Reply<Recovery> {
    let view = cx.directory.view().await?;
    if read::fleet(&view)?.is_some() && !read::is_on_hold(&view)? {
        return Err(Failure::conflict("cannot add a node address, because no recovery is running"));
    }
    drop(view);
    if !cx.trust.name(node) {
        return Err(Failure::invalid(format!("a recovery accepts at most {NAMED_NODES_MAX} node addresses")));
    }
    show(State(cx)).await
}
