//! Lets a server program check a configuration without starting it.

use crate::{configs::ConfigGenerator, overrides::Overrides};
use bulkhead_hosting::{
    error::{HostError, io_error_at},
    files::write_atomically,
    host_config::{DIR_NAME, HostConfig},
    host_dir::{HostDir, sorted_dir_entries},
    limits::CONFIG_CHECK_TIMEOUT,
    process::path_to_string,
    protocol::NodeAction,
};
use std::{fs, io, path::Path, process::Stdio};

/// Returns the errors that a server finds in `config_file`, or `None` if there are none. `server` is the name under
/// which `program` is started, which selects its role.
pub(super) async fn run_check(program: &Path, server: &str, config_file: &Path) -> Result<Option<String>, HostError> {
    let mut command = tokio::process::Command::new(program);
    command.arg0(server).arg("--config").arg(config_file).arg("--check").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CONFIG_CHECK_TIMEOUT, command.output()).await;
    let output = output.map_err(io::Error::other).flatten().map_err(io_error_at(program))?;

    let errors = String::from_utf8_lossy(&output.stderr);
    let has_heading_line = errors.trim().contains('\n');
    let errors = errors.lines().skip(has_heading_line.into()).map(str::trim).collect::<Vec<_>>().join("; ");
    Ok((!output.status.success()).then_some(errors))
}

/// Checks a new configuration for all hosts before it is distributed. `scratch_dir` must be an empty private
/// directory. Returns the name of the first invalid override file with its errors.
///
/// The running program does the check, because root must not execute the builds that the agent's user has installed.
///
/// # Errors
/// Fails if the check cannot be run.
pub async fn check_host_config(
    host_dir: &HostDir,
    config: &HostConfig,
    scratch_dir: &Path,
) -> Result<Option<(String, String)>, HostError> {
    let (Some(identity), Some(desired_state)) = (host_dir.load_identity()?, host_dir.load_desired_state()?) else {
        return Ok(None);
    };

    // The overrides refer to files at their final paths, where the new files do not exist yet.
    let overrides = Overrides { fleet_dir: scratch_dir.join(DIR_NAME), local_dir: scratch_dir.join("host.d") };
    let final_dir = host_dir.file_path(DIR_NAME);
    let [final_path, scratch_path] = [&final_dir, &overrides.fleet_dir].map(|dir| path_to_string(dir));
    let mut config = config.clone();
    config.overrides.values_mut().for_each(|text| *text = text.replace(&final_path, &scratch_path));
    overrides.write_files(&config)?;
    for file in sorted_dir_entries(&final_dir)?.iter().filter(|file| file.extension() != Some("toml".as_ref())) {
        let link = overrides.fleet_dir.join(file.file_name().unwrap_or_default());
        if fs::symlink_metadata(&link).is_err() {
            std::os::unix::fs::symlink(file, &link).map_err(io_error_at(&link))?;
        }
    }

    let generator =
        ConfigGenerator { host_dir, identity: &identity, desired_state: &desired_state, overrides: &overrides };
    let node = desired_state.nodes.iter().find_map(|desired_node| match &desired_node.action {
        NodeAction::Run(setup) => Some(generator.node(&desired_node.node, &setup.region)),
        NodeAction::Stop | NodeAction::Remove => None,
    });
    let processes = [
        ("router.toml", Some(generator.router())),
        ("control-plane.toml", desired_state.control_plane_node_id.map(|node| generator.control_plane(node))),
        ("worker.toml", desired_state.worker.as_ref().map(|setup| generator.worker(setup))),
        ("cell.toml", node),
    ];

    for (name, process) in processes.into_iter().filter(|(name, _)| config.overrides.contains_key(*name)) {
        let Some(process) = process.transpose()? else { continue };
        let config_file = scratch_dir.join(name);
        write_atomically(&config_file, &process.config)?;
        if let Some(errors) = run_check(Path::new("/proc/self/exe"), &process.spec.argv[0], &config_file).await? {
            return Ok(Some((name.into(), errors.replace(&scratch_path, &final_path))));
        }
    }

    Ok(None)
}
