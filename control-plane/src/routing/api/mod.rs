//! `/v1/routing`: the published table and its feed. Called by routers.
//!
//! Routers ask for the binary form, which is streamed. JSON is for people, and for small tables.

pub mod dns;

use super::endpoints;
use crate::{
    context::Context,
    directory::{
        command::{Command, RecoveryStep},
        read,
        rules::cell,
    },
    http::{
        error::{Failure, Reply},
        extract::{self, Params},
        routes::Routes,
    },
    limits::{JSON_TABLE_ENTRIES_MAX, PRESENCE_LOST, RECONCILE_INTERVAL, ROUTING_JUMP_MAX},
    routing::publisher::Publisher,
};
use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_model::{
    Timestamp,
    api::{
        control_plane::{Changes, Process},
        endpoint::{CellRoutes, CheckpointLookup, RouteLookup},
    },
    routing::{TableDigest, binary},
};
use bytes::Bytes;
use http::{HeaderMap, header};
use serde::Deserialize;
use std::{convert::Infallible, sync::Arc};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::DNS, dns::list)
        .add(endpoints::DNS_ZONE, dns::zone)
        .add(endpoints::TABLE, table)
        .add(endpoints::DIGEST, digest)
        .add(endpoints::CHANGES, changes)
        .add(endpoints::LOOKUP, look_up)
        .add(endpoints::CHECKPOINT, checkpoint)
}

pub async fn table(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    headers: HeaderMap,
) -> Result<Response, Failure> {
    cx.relies_on_routing().await?;
    publisher.begin_generation(&cx.directory).await?;
    publisher.confirm(&cx.directory).await?;
    let table = publisher.table();
    let accepts = |accepted: &http::HeaderValue| accepted.as_bytes() == binary::CONTENT_TYPE.as_bytes();
    if headers.get_all(header::ACCEPT).iter().any(accepts) {
        let pieces = binary::pieces(&table).map(|piece| Ok::<_, Infallible>(Bytes::from(piece)));
        let body = Body::from_stream(futures::stream::iter(pieces));
        return Ok(([(header::CONTENT_TYPE, binary::CONTENT_TYPE)], body).into_response());
    }
    if table.len() > JSON_TABLE_ENTRIES_MAX {
        let entries = table.len();
        let accept = binary::CONTENT_TYPE;
        return Err(Failure::invalid(format!(
            "the table has {entries} entries, but JSON is limited to {JSON_TABLE_ENTRIES_MAX}; send `Accept: {accept}`"
        )));
    }
    Ok(Json(table).into_response())
}

/// Also answers while the directory is compared with the cells, because an older directory only has older checkpoints.
async fn checkpoint(
    State(cx): State<Context>,
    extract::Body(lookup): extract::Body<CheckpointLookup>,
) -> Reply<Timestamp> {
    let view = cx.directory.view().await?;
    let is_in_service = read::cell(&view, &lookup.cell)?.is_some_and(|record| cell::is_routed(&record.state))
        && !read::restrictions(&view, None)?.is_expelled(&lookup.cell, lookup.node);
    Ok(Json(if is_in_service { read::checkpoint(&view, &lookup.cell)? } else { Timestamp::default() }))
}

/// Called by cell endpoints, which have no routing table of their own.
async fn look_up(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    extract::Body(lookup): extract::Body<RouteLookup>,
) -> Reply<CellRoutes> {
    cx.relies_on_routing().await?;
    publisher.begin_generation(&cx.directory).await?;
    publisher.confirm(&cx.directory).await?;
    if cx.directory.local_cells()?.get(&lookup.cell).is_some_and(|cell| cell.state == bulkhead_api::CellState::Retired)
    {
        cx.health.returned_cells.lock().insert(lookup.cell.clone(), cx.env.clock.now());
    }
    let since = cx.env.clock.machine().minus(PRESENCE_LOST);
    let routers = cx.expiries.heard().into_iter().filter_map(|(process, reported)| match process {
        Process::Router { admin } => (reported >= since).then_some(admin),
        Process::Node { .. } | Process::ControlPlane { .. } => None,
    });
    Ok(Json(CellRoutes { routers: routers.collect(), ..lookup.run(&publisher.table(), true) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct After {
    after: u64,
}

async fn digest(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    Params(After { after }): Params<After>,
) -> Reply<TableDigest> {
    cx.relies_on_routing().await?;
    publisher.begin_generation(&cx.directory).await?;
    Ok(Json(publisher.digest(&cx.directory, after).await?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FeedQuery {
    after: u64,
    /// The last response to this router had `is_partial` set.
    #[serde(default)]
    partial: bool,
}

pub async fn changes(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<Publisher>>,
    Params(FeedQuery { after, partial }): Params<FeedQuery>,
) -> Reply<Changes> {
    cx.relies_on_routing().await?;
    publisher.begin_generation(&cx.directory).await?;
    catch_up(&cx, after).await?;

    // A waiting router must neither delay the end of this process nor miss that of a hold. It gets no changes, and
    // asks again.
    let stopping = cx.env.tasks.stopping();
    let was_on_hold = partial || read::is_on_hold(&cx.directory.local_view())?;
    let changes = tokio::select! {
        biased;
        changes = publisher.changes_after(&cx.directory, after) => changes?,
        () = stopping.cancelled() => Changes::default(),
        () = cx.env.clock.pause(RECONCILE_INTERVAL), if was_on_hold => Changes::default(),
    };
    Ok(Json(Changes { is_partial: read::is_on_hold(&cx.directory.local_view())?, ..changes }))
}

/// Raises the version of the table above that of a router that knows a later one, because the router would refuse an older table. A new
/// generation normally does that; this is for a recovery with a clock that is behind, or with a directory format that has no generations.
async fn catch_up(cx: &Context, router: u64) -> Result<(), Failure> {
    let own = read::meta(&cx.directory.view().await?)?.routing_version;
    if router <= own {
        return Ok(());
    }
    if router - own > ROUTING_JUMP_MAX {
        return Err(Failure::invalid(format!(
            "version {router} does not belong to this fleet's routing table, which is at version {own}"
        )));
    }
    tracing::warn!(router, own, "a router has a newer routing table version; continuing from that version");
    let step = RecoveryStep::SkipVersions { to: router + 1 };
    cx.directory.propose(Command::Recover(step)).await?;
    Ok(())
}
