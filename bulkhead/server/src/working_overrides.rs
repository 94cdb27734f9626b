//! Keeps a copy of the fleet's overrides with which the server has last started.
//!
//! A fleet file can store a configuration that the server cannot use, such as a port that is taken. The running server
//! then keeps its old configuration and reports the new one. The copy lets it do the same after a restart.

use crate::configs::{Configs, Layout};
use bulkhead_agent::overrides::Overrides;
use bulkhead_hosting::{
    files::{create_private_dir, write_if_changed},
    host_config::OVERRIDE_FILES,
    host_dir,
};

const DIR_NAME: &str = "fleet.working.d";

/// The text of each of the fleet's override files. That of a missing file is empty.
pub struct FleetOverrides(Vec<(&'static str, String)>);

/// Returns the configurations to start with, and the overrides to save if that start succeeds.
pub fn choose_configs(layout: &Layout, has_node: bool) -> anyhow::Result<(Configs, Option<FleetOverrides>)> {
    let overrides = layout.overrides();
    let mut texts = Vec::new();
    for name in OVERRIDE_FILES {
        texts.push((name, host_dir::read_text(&overrides.fleet_dir.join(name))?.unwrap_or_default()));
    }

    let current = layout.generate_configs();
    let fleet_dir = layout.host_dir.file_path(DIR_NAME);
    let is_usable = |configs: &Configs| configs.check(has_node, &[]).is_ok();
    if fleet_dir.try_exists()?
        && let Ok(earlier) = layout.generate_configs_with(&Overrides { fleet_dir, ..overrides })
        && !current.as_ref().is_ok_and(|current| *current == earlier || is_usable(current))
        && is_usable(&earlier)
    {
        tracing::warn!("starting with the previous configuration, because the new one cannot be used");
        return Ok((earlier, None));
    }
    Ok((current?, Some(FleetOverrides(texts))))
}

impl FleetOverrides {
    pub fn save(&self, layout: &Layout) -> anyhow::Result<()> {
        let dir = layout.host_dir.file_path(DIR_NAME);
        create_private_dir(&dir)?;
        for (name, text) in &self.0 {
            write_if_changed(&dir.join(name), text)?;
        }
        Ok(())
    }
}
