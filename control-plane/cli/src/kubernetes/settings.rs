//! The values of the release that the controller needs. They come from a mounted file, so that changing them restarts
//! no pod.

use super::Pod;
use crate::{
    CliError,
    host::init::{InitOptions, InitPlan},
};
use bulkhead_hosting::host_dir;
use bulkhead_model::HostName;
use serde::Deserialize;
use std::net::IpAddr;

#[derive(Debug, Deserialize)]
pub struct Settings {
    /// The region, and the blueprint of the first cell.
    init: InitOptions,
    pub accept_measured_rates: bool,
    pub stamp_cells: bool,
    pub rollout: RolloutSettings,
}

#[derive(Debug, Deserialize)]
pub struct RolloutSettings {
    pub bake_seconds: u64,
    pub requests: u64,
    pub trial_cell: bool,
}

impl Settings {
    pub fn read(pod: &Pod) -> Result<Self, CliError> {
        let file = pod.files_dir.join("values/settings.json");
        host_dir::read_json(&file)?.ok_or_else(|| CliError::Failed(format!("file {} not found", file.display())))
    }

    /// Returns the plan with which `bulkhead init` would create the fleet on this host.
    pub fn init_plan(&self, name: HostName, address: IpAddr) -> Result<InitPlan, CliError> {
        self.init.clone().on_host(name, address).into_plan(None)
    }
}
