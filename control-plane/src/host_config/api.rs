//! `/v1/host-config`: shows and changes the configuration that all hosts share.

use super::{
    command::ConfigureHosts,
    endpoints::{self, HostConfigSummary, SetHostConfig, file_digest},
};
use crate::{
    context::Context,
    directory::format::V13,
    hosts::api::require_host_provisioner,
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
        routes::Routes,
    },
    limits::hosts::HOST_CONFIG_BYTES_MAX,
};
use axum::{Json, extract::State};
use bulkhead_hosting::host_config::DIR_NAME;
use bulkhead_model::text::format_bytes;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::SHOW, show).add(endpoints::SET, set)
}

async fn show(State(cx): State<Context>) -> ApiResult<HostConfigSummary> {
    let host_provisioner = require_host_provisioner(&cx)?;
    let current = host_provisioner.host_config(&cx.directory.linearizable_view().await?)?;
    let config = current.as_ref().map(|current| current.config.clone()).unwrap_or_default();

    Ok(Json(HostConfigSummary {
        changed_at: current.map(|current| current.changed_at),
        files_dir: host_provisioner.config.dir.join(DIR_NAME),
        file_digests: config.files.iter().map(|(name, file)| (name.clone(), file_digest(file))).collect(),
        overrides: config.overrides,
    }))
}

async fn set(State(cx): State<Context>, JsonBody(request): JsonBody<SetHostConfig>) -> ApiResult<HostConfigSummary> {
    let SetHostConfig { expected_changed_at, mut config } = request;
    let host_provisioner = require_host_provisioner(&cx)?;
    config.validate().map_err(HttpError::bad_request)?;
    cx.require_directory_verified().await?;
    if cx.directory.raft_replica().format_version() < V13 {
        return Err(HttpError::conflict(
            "configuring hosts requires a finished upgrade; see `bulkhead rollout status`",
        ));
    }

    let current = host_provisioner.host_config(&cx.directory.linearizable_view().await?)?;
    for (name, file) in current.iter().flat_map(|current| &current.config.files) {
        config.files.entry(name.clone()).or_insert_with(|| file.clone());
    }

    let encrypted_config = host_provisioner.encrypt_host_config(&config, &cx.env.rng)?;
    if encrypted_config.len() > HOST_CONFIG_BYTES_MAX {
        let limit = format_bytes(HOST_CONFIG_BYTES_MAX as u64);
        return Err(HttpError::bad_request(format!("the configuration and its files are limited to {limit}")));
    }

    cx.directory.propose(ConfigureHosts { expected_changed_at, encrypted_config }).await?;
    show(State(cx)).await
}
