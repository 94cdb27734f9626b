//! Restores a new server from its backups, before it has a root account or serves clients.

use crate::{environment::Environment, root_account};
use bulkhead_cli::{GlobalOptions, server::ServerOptions};
use bulkhead_hosting::{
    host_dir::{self, HostDir},
    server_state::ServerState,
};
use std::fs;

/// Does nothing unless a restore is pending.
pub async fn run(
    options: &ServerOptions,
    environment: &Environment,
    host_dir: &HostDir,
    state: &mut ServerState,
) -> anyhow::Result<()> {
    let restore = &options.restore;
    if !restore.is_pending(host_dir)? {
        return Ok(());
    }

    let client_options = GlobalOptions::for_data_dir(host_dir.dir.clone());
    if !Box::pin(restore.begin(&client_options, options.file.as_deref())).await? {
        tracing::warn!("nothing was restored, because this server is in use. --restore needs an empty directory");
        return Ok(());
    }

    // From now on, a start keeps the databases, so that an interrupted restore continues.
    state.is_set_up = true;
    state.save(host_dir)?;

    tracing::info!("Restoring from the backups. Clients are served once that has finished.");
    let summary = Box::pin(restore.run(&client_options, options.file.as_deref())).await?;
    summary.lines().filter(|line| !line.is_empty()).for_each(|line| tracing::info!("{line}"));

    let api = client_options.connect()?;
    if root_account::find(&api).await?.is_some() {
        // The restored account keeps its credentials, unless the variables replace them.
        host_dir::not_found_as_none(fs::remove_file(root_account::generated_credentials_file(host_dir)))?;
    } else {
        root_account::set_up(&api, host_dir, environment.root_credentials.as_ref()).await?;
    }

    // The server now has data to serve, even if its fleet file cannot be applied.
    state.is_first_start = false;
    state.save(host_dir)?;
    Ok(restore.record(host_dir, true)?)
}
