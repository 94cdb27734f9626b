//! Simulates power cuts: each process of a private (temporary) cluster has its own volume, a FUSE file system that
//! loses unsynced writes when its power is cut.

use crate::powercut::{Mount, PowerCutLosses, Volume};
use anyhow::Context;
use std::{collections::BTreeMap, fs, path::Path};

/// The mounted volumes, by process name.
#[derive(Debug)]
pub struct PowerCutVolumes {
    mounts: BTreeMap<String, Mount>,
}

/// Returns the name of each process of a local fleet, and its data directory relative to the fleet's directory.
fn process_data_dirs() -> impl Iterator<Item = (String, String)> {
    let nodes = ["c1", "c2"].into_iter().flat_map(|cell| (1..=3).map(move |node| (cell, node)));
    let node_dirs = nodes.map(|(cell, node)| (format!("{cell}-{node}"), format!("cells/{cell}/{node}/data")));
    let other_dirs = [("control-plane-1", "control-plane"), ("router-1", "router-1")];
    node_dirs.chain(other_dirs.map(|(name, relative_dir)| (name.to_owned(), relative_dir.to_owned())))
}

impl PowerCutVolumes {
    /// Mounts an empty volume for each process, at the path below `fleet_dir` that will become its data directory.
    /// `seed` determines which writes survive a power cut.
    ///
    /// # Errors
    /// Fails if a volume cannot be mounted.
    pub fn mount_all(fleet_dir: &Path, seed: u64) -> anyhow::Result<Self> {
        let mut mounts = BTreeMap::new();
        for ((name, relative_dir), number) in process_data_dirs().zip(0_u64..) {
            let backing_dir = fleet_dir.join("volumes").join(&name);
            let mount_point = fleet_dir.join(&relative_dir);
            for directory in [&backing_dir, &mount_point] {
                fs::create_dir_all(directory).with_context(|| format!("creating {}", directory.display()))?;
            }

            let volume = Volume::new(&backing_dir, seed.wrapping_mul(31).wrapping_add(number));
            let mount =
                Mount::new(volume, &mount_point).with_context(|| format!("mounting {}", mount_point.display()))?;
            mounts.insert(name, mount);
        }

        Ok(Self { mounts })
    }

    /// Cuts and restores the power of processes that have already been killed.
    ///
    /// # Errors
    /// Fails if a process is still running or has no volume, or its volume cannot be mounted again.
    pub async fn cut_power(&mut self, process_names: &[&str]) -> anyhow::Result<PowerCutLosses> {
        let mut losses = PowerCutLosses::default();
        for name in process_names {
            let mount = self.mounts.get_mut(*name).with_context(|| format!("{name} has no volume"))?;
            losses += mount.cut_power().await.with_context(|| format!("cutting the power of {name}"))?;
        }
        Ok(losses)
    }

    /// Checks that the data directory of a process is on its volume.
    ///
    /// # Errors
    /// Fails if it is not, because a power cut would then have no effect.
    pub fn check_on_volume(&self, process_name: &str, data_dir: &Path) -> anyhow::Result<()> {
        let mount_point = self.mounts.get(process_name).map(Mount::mount_point);
        anyhow::ensure!(
            mount_point == Some(data_dir),
            "{process_name} keeps its data in {}, not on its volume {mount_point:?}",
            data_dir.display()
        );
        Ok(())
    }
}
