//! Plans the change to the hosts' configuration, and checks it with this host's programs.

use super::{
    host_files::HostFiles,
    plan::{Action, Plan},
    schema::FleetFile,
    tables::flatten,
};
use crate::{CliError, endpoints::host_config::SetHostConfig};
use bulkhead_agent::config_check::check_host_config;
use bulkhead_hosting::{
    files::{create_private_dir, to_toml},
    host_config::HostConfig,
    protocol::Host,
};
use toml::Table;

/// Adds the change that gives the hosts these overrides and files.
pub async fn plan(
    file: &FleetFile,
    overrides: Table,
    files: HostFiles<'_>,
    all_hosts: &[Host],
    plan: &mut Plan,
) -> Result<(), CliError> {
    let source = files.source;
    let current = files.current;
    let first_key = file.first_host_key().unwrap_or("backups");
    let position = source.position(&[first_key]);

    let mut config = HostConfig { files: files.into_changed_files(), ..HostConfig::default() };
    for (process, table) in overrides.iter() {
        if let Some(table) = table.as_table().filter(|table| !table.is_empty()) {
            config.overrides.insert(format!("{process}.toml"), to_toml(table));
        }
    }

    let mut descriptions = describe_differences(&current.overrides, &overrides);
    if all_hosts.iter().any(Host::is_standalone) {
        for description in descriptions.iter_mut().filter(|text| text.contains(r#".listen = "0.0.0.0:"#)) {
            description.push_str(" (a standalone server uses only the IP address at which it serves S3)");
        }
    }
    for name in config.files.keys() {
        let verb = if current.summary.file_digests.contains_key(name) { "replace" } else { "store" };
        descriptions.push(format!("hosts: {verb} the file {name}"));
    }

    // This is possible only if all control plane hosts were lost, because the directory is restored from any of them.
    let mut reports = all_hosts.iter().flat_map(|host| &host.report);
    if reports.any(|report| report.config_changed_at > current.summary.changed_at) {
        descriptions.push("hosts: replace their configuration, which the directory has lost, with this one".into());
    }

    let disables_console = file.console.as_ref().is_some_and(|console| console.enabled == Some(false));
    if disables_console && all_hosts.iter().any(Host::is_standalone) {
        plan.warnings.push("a standalone server keeps its console, unless it runs with --console-address off".into());
    }

    if descriptions.is_empty() {
        plan.add(position, None, Action::WaitForHosts);
        return Ok(());
    }

    config.validate().map_err(|reason| source.error(&[first_key], reason))?;
    if let Some(host_dir) = &current.host_dir {
        let cannot_check = |error: std::io::Error| CliError::Failed(format!("cannot create a directory: {error}"));
        let temporary_dir = tempfile::tempdir().map_err(cannot_check)?;
        let scratch_dir = temporary_dir.path().join("check");
        create_private_dir(&scratch_dir)?;

        if let Some((name, reason)) = check_host_config(host_dir, &config, &scratch_dir).await? {
            let process = name.trim_end_matches(".toml");
            let keys = keys_that_configure(file, process);
            return Err(source.error(&keys, format!("the configuration of the {process} would be invalid: {reason}")));
        }
    }

    let request = SetHostConfig { expected_changed_at: current.summary.changed_at, config };
    plan.add(position, descriptions, Action::ConfigureHosts(request));
    Ok(())
}

/// Returns the section that is most likely to have caused an error in the configuration of a process.
fn keys_that_configure<'a>(file: &FleetFile, process: &'a str) -> Vec<&'a str> {
    if file.hosts.as_ref().is_some_and(|hosts| hosts.contains_key(process)) {
        vec!["hosts", process]
    } else if process == "control-plane" && file.sign_on.is_some() {
        vec!["sign_on"]
    } else {
        vec![file.first_host_key().unwrap_or("backups")]
    }
}

pub fn describe_differences(old: &Table, new: &Table) -> Vec<String> {
    let old = flatten(old);
    let new = flatten(new);
    let mut descriptions = Vec::new();
    for (path, value) in &new {
        match old.get(path) {
            None => descriptions.push(format!("hosts: set {path} = {value}")),
            Some(old_value) if old_value == value => {}
            Some(old_value) => descriptions.push(format!("hosts: set {path} = {value} (was {old_value})")),
        }
    }

    descriptions.extend(old.keys().filter(|path| !new.contains_key(*path)).map(|path| format!("hosts: remove {path}")));
    descriptions
}
