//! `/v1/host-config`: shows and changes the configuration that all hosts share.

use crate::{
    context::Context,
    directory::command::host_config::ConfigureHosts,
    hosts::api::require_host_provisioner,
    http::{
        error::{ApiResult, HttpError},
        extract::JsonBody,
        routes::Routes,
    },
    limits::hosts::HOST_CONFIG_BYTES_MAX,
    provision::hosts::HostProvisioner,
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::host_config::{self as endpoints, HostConfigSummary, SetHostConfig, file_digest};
use bulkhead_hosting::host_config::{DIR_NAME, DistributedConfig, earlier_key_digests, with_local_paths};
use bulkhead_model::text::format_bytes;
use std::sync::Arc;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::SHOW, show).add(endpoints::SET, set)
}

/// Returns the configuration in the directory. Fails if the directory has lost a newer one that it is about to restore,
/// because a change that is based on the older one would take settings and keys away from the hosts.
async fn current_config(
    cx: &Context,
    host_provisioner: &HostProvisioner,
) -> Result<Option<Arc<DistributedConfig>>, HttpError> {
    let index = host_provisioner.index()?;
    let reports = index.control_plane_hosts.iter().filter_map(|(name, _)| host_provisioner.reports.get(name));
    let newest_on_hosts = reports.filter_map(|report| report.config_changed_at).max();
    let newest_on_hosts = newest_on_hosts.max(host_provisioner.local_host_config()?.map(|local| local.changed_at));

    let current = host_provisioner.host_config(&cx.directory.linearizable_view().await?)?;
    if newest_on_hosts > current.as_ref().map(|current| current.changed_at) {
        return Err(HttpError::unavailable(
            "the directory has lost the hosts' configuration and is restoring it; see `bulkhead health`, and try again",
        ));
    }
    Ok(current)
}

async fn show(State(cx): State<Context>) -> ApiResult<HostConfigSummary> {
    let host_provisioner = require_host_provisioner(&cx)?;
    let current = current_config(&cx, host_provisioner).await?;
    let config = current.as_ref().map(|current| current.config.clone()).unwrap_or_default();

    let files_dir = host_provisioner.config.dir.join(DIR_NAME);
    let overrides = config.overrides.iter().map(|(name, text)| (name.clone(), with_local_paths(text, &files_dir)));
    Ok(Json(HostConfigSummary {
        changed_at: current.map(|current| current.changed_at),
        earlier_key_digests: config
            .files
            .iter()
            .filter_map(|(name, file)| Some((name.clone(), earlier_key_digests(file)?)))
            .collect(),
        file_digests: config.files.iter().map(|(name, file)| (name.clone(), file_digest(file))).collect(),
        overrides: overrides.collect(),
        files_dir,
    }))
}

async fn set(State(cx): State<Context>, JsonBody(request): JsonBody<SetHostConfig>) -> ApiResult<HostConfigSummary> {
    let SetHostConfig { expected_changed_at, mut config } = request;
    let host_provisioner = require_host_provisioner(&cx)?;
    config.validate().map_err(HttpError::bad_request)?;
    cx.require_directory_verified().await?;

    let current = current_config(&cx, host_provisioner).await?;
    current.iter().for_each(|current| config.keep_files_of(&current.config));

    let encrypted_config = host_provisioner.encrypt_host_config(&config, &cx.env.rng)?;
    if encrypted_config.len() > HOST_CONFIG_BYTES_MAX {
        let limit = format_bytes(HOST_CONFIG_BYTES_MAX as u64);
        return Err(HttpError::bad_request(format!("the configuration and its files are limited to {limit}")));
    }

    cx.directory.propose(ConfigureHosts { expected_changed_at, encrypted_config, original_changed_at: None }).await?;
    show(State(cx)).await
}
