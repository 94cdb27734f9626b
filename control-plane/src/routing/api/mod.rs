//! `/v1/routing`: the published routing table and the list of its recent changes. Called by routers.
//!
//! Routers request the binary form, which is streamed. JSON is meant for manual inspection and for small tables.

pub mod dns;

use crate::{
    context::Context,
    directory::{
        command::{Command, RecoveryStep},
        read,
        rules::cell,
    },
    http::{
        error::{ApiResult, HttpError},
        extract::{self, QueryParams},
        routes::Routes,
    },
    limits::{JSON_TABLE_ENTRIES_MAX, PROCESS_DOWN_AFTER, RECONCILE_INTERVAL, ROUTING_VERSION_GAP_MAX},
    routing::publisher::RoutingPublisher,
};
use axum::{
    Extension, Json,
    body::Body,
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_api::endpoints::routing as endpoints;
use bulkhead_model::{
    Timestamp,
    api::{
        control_plane::{FleetProcess, RoutingChanges},
        endpoint::{CellRoutes, FreshnessMarkerLookup, RouteLookup},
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
        .add(endpoints::FRESHNESS_MARKER, freshness_marker)
}

pub async fn table(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    headers: HeaderMap,
) -> Result<Response, HttpError> {
    cx.require_directory_verified().await?;
    publisher.ensure_generation_started(&cx.directory).await?;
    publisher.sync_with_leader(&cx.directory).await?;

    let table = publisher.table();
    let is_binary = |value: &http::HeaderValue| value.as_bytes() == binary::CONTENT_TYPE.as_bytes();
    if headers.get_all(header::ACCEPT).iter().any(is_binary) {
        let frames = binary::encode(&table).map(|frame| Ok::<_, Infallible>(Bytes::from(frame)));
        let body = Body::from_stream(futures::stream::iter(frames));
        return Ok(([(header::CONTENT_TYPE, binary::CONTENT_TYPE)], body).into_response());
    }

    if table.len() > JSON_TABLE_ENTRIES_MAX {
        let entries = table.len();
        let accept = binary::CONTENT_TYPE;
        return Err(HttpError::bad_request(format!(
            "the table has {entries} entries, but JSON is limited to {JSON_TABLE_ENTRIES_MAX}; send `Accept: {accept}`"
        )));
    }

    Ok(Json(table).into_response())
}

/// Returns the cell's last recorded freshness marker. This is a timestamp that the control plane periodically writes to
/// the cell's index, and that a node's copy of the index must have reached before the node serves requests. Unlike the
/// other handlers, this one also responds while the directory is being compared with the cells. That is safe, because
/// an outdated directory can only return an older marker.
async fn freshness_marker(
    State(cx): State<Context>,
    extract::JsonBody(lookup): extract::JsonBody<FreshnessMarkerLookup>,
) -> ApiResult<Timestamp> {
    crate::http::machines::require_cell(&lookup.cell)?;
    let view = cx.directory.linearizable_view().await?;
    let is_in_service = read::cell(&view, &lookup.cell)?.is_some_and(|record| cell::is_routed(&record.state))
        && !read::restrictions(&view, None)?.is_expelled(&lookup.cell, lookup.node);
    Ok(Json(if is_in_service { read::last_freshness_marker_at(&view, &lookup.cell)? } else { Timestamp::default() }))
}

/// Looks up routes for a cell endpoint (a node's listener for direct client connections), which has no routing table of
/// its own.
async fn look_up(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    extract::JsonBody(lookup): extract::JsonBody<RouteLookup>,
) -> ApiResult<CellRoutes> {
    crate::http::machines::require_cell(&lookup.cell)?;
    cx.require_directory_verified().await?;
    publisher.ensure_generation_started(&cx.directory).await?;
    publisher.sync_with_leader(&cx.directory).await?;
    if cx.directory.local_cells()?.get(&lookup.cell).is_some_and(|cell| cell.state == bulkhead_api::CellState::Retired)
    {
        cx.health.retired_cell_contacts.lock().insert(lookup.cell.clone(), cx.env.clock.now());
    }

    let cutoff = cx.env.clock.wall_time().minus(PROCESS_DOWN_AFTER);
    let routers =
        cx.process_reports.last_report_times().into_iter().filter_map(|(process, reported_at)| match process {
            FleetProcess::Router { admin_address } => (reported_at >= cutoff).then_some(admin_address),
            FleetProcess::Node { .. } | FleetProcess::ControlPlane { .. } => None,
        });

    Ok(Json(CellRoutes { routers: routers.collect(), ..lookup.look_up_in(&publisher.table(), true) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VersionQuery {
    after: u64,
}

async fn digest(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    QueryParams(VersionQuery { after }): QueryParams<VersionQuery>,
) -> ApiResult<TableDigest> {
    cx.require_directory_verified().await?;
    publisher.ensure_generation_started(&cx.directory).await?;
    Ok(Json(publisher.digest(&cx.directory, after).await?))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangesQuery {
    after: u64,
    /// Whether the last response to this router had `is_partial` set, which means that the directory was on hold and
    /// the table may lack routes.
    #[serde(default)]
    partial: bool,
}

pub async fn changes(
    State(cx): State<Context>,
    Extension(publisher): Extension<Arc<RoutingPublisher>>,
    QueryParams(ChangesQuery { after, partial }): QueryParams<ChangesQuery>,
) -> ApiResult<RoutingChanges> {
    cx.require_directory_verified().await?;
    publisher.ensure_generation_started(&cx.directory).await?;
    advance_version_past_router(&cx, after).await?;

    // End the long poll early if this process is stopping, or periodically during a recovery so that the router notices
    // when the recovery finishes. The router then gets no changes, and polls again.
    let stopping = cx.env.tasks.stop_token();
    let was_on_hold = partial || read::is_on_hold(&cx.directory.local_view())?;
    let changes = tokio::select! {
        biased;
        changes = publisher.changes_after(&cx.directory, after) => changes?,
        () = stopping.cancelled() => RoutingChanges::default(),
        () = cx.env.clock.sleep_coarse(RECONCILE_INTERVAL), if was_on_hold => RoutingChanges::default(),
    };

    Ok(Json(RoutingChanges { is_partial: read::is_on_hold(&cx.directory.local_view())?, ..changes }))
}

/// Raises the table's version above `router_version` if the router is ahead, because the router would reject an older
/// table. Normally the version is already higher, because each start of the control plane begins a new generation
/// (range) of version numbers based on the clock. This function is needed after a recovery if the clock is behind.
async fn advance_version_past_router(cx: &Context, router_version: u64) -> Result<(), HttpError> {
    let current_version = read::meta(&cx.directory.linearizable_view().await?)?.routing_version;
    if router_version <= current_version {
        return Ok(());
    }

    if router_version - current_version > ROUTING_VERSION_GAP_MAX {
        return Err(HttpError::bad_request(format!(
            "version {router_version} does not belong to this fleet's routing table, which is at version \
             {current_version}"
        )));
    }

    tracing::warn!(
        router = router_version,
        own = current_version,
        "a router has a newer routing table version; continuing from that version"
    );

    let step = RecoveryStep::AdvanceRoutingVersion { to: router_version + 1 };
    cx.directory.propose(Command::Recover(step)).await?;
    Ok(())
}
