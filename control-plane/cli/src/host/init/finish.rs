//! The last steps of `bulkhead init`: restores backups, applies the fleet file, and saves the recovery file.

use super::{options::InitPlan, save_options};
use crate::{
    CliError, Connection, GlobalOptions, Output,
    endpoints::host_config,
    fleet_file,
    host::{describe_progress, hosts_output, poll_hosts_until},
    limits::INIT_CONFIGURATION_WAIT_SECONDS,
    operation::WaitOption,
    recovery_file,
    restore::RestoreOptions,
};
use bulkhead_agent::overrides::Overrides;
use bulkhead_hosting::{
    host_dir::{self, HostDir},
    protocol::{Host, HostReport, ROUTER_PROCESS, ports},
};
use serde::Serialize;
use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};
use toml::Table;

const LOCAL_OVERRIDES_DIR: &str = "/etc/bulkhead/host.d";

/// The JSON output if a fleet file was applied. Otherwise the output is only the list of hosts.
#[derive(Serialize)]
struct AppliedFleet {
    hosts: Vec<Host>,
    applied: serde_json::Value,
}

pub async fn run(
    options: &GlobalOptions,
    host_dir: &HostDir,
    plan: &InitPlan,
    restore: &RestoreOptions,
    wait: WaitOption,
) -> Result<Output, CliError> {
    // Save the keys first, so that they are saved even if a later step fails or is interrupted.
    let api = options.connect()?;
    let recovery_path = plan.recovery_path();
    let mut recovery_note = recovery_file::save(options, &recovery_path).await?;
    let with_note = |error: CliError, note: &str| CliError::Failed(format!("{error}\n{note}"));

    let hosts = poll_hosts_until(&api, wait, |hosts| {
        let is_ready = |host: &Host| {
            host.report.as_ref().and_then(|report| report.process(ROUTER_PROCESS)).is_some_and(|router| router.is_ready)
        };
        let unready_host = hosts.iter().find(|host| host.roles.router && !is_ready(host))?;
        Some(format!("the router is not ready yet: {}", describe_progress(unready_host)))
    });
    let hosts = hosts.await.map_err(|error| with_note(error, &recovery_note))?;

    if restore.is_pending(host_dir)? {
        if !Box::pin(restore.begin(options, plan.file.as_deref())).await? {
            return Err(CliError::Failed(
                "nothing was restored, because this fleet is in use; see `bulkhead backup restore --help`".into(),
            ));
        }

        eprintln!("{}", Box::pin(restore.run(options, plan.file.as_deref())).await?.trim_end());
        restore.record(host_dir, true)?;
        recovery_note = recovery_file::save(options, &recovery_path).await?;
    }

    let Some(file) = &plan.file else {
        let text = format!("\nThe fleet is ready.\n{}", closing_text(host_dir, plan, &hosts, &recovery_note)?);
        return Ok(hosts_output(&hosts).append_text(&text));
    };

    let applied = fleet_file::apply_to_new_fleet(options, file, wait_until_configured(&api, wait)).await;

    // Even an application that failed may have set a backup target.
    let saved = recovery_file::save(options, &recovery_path).await.map(|note| recovery_note = note);
    let applied = applied.map_err(|error| {
        let outdated_note = saved.as_ref().err().map(|error| format!("\nIt may lack the backup key: {error}"));
        let note = format!(
            "The fleet is running, but {} was not fully applied. Run this command again to retry.\n{recovery_note}{}",
            file.display(),
            outdated_note.unwrap_or_default()
        );
        with_note(error, &note)
    })?;

    // From here on, errors must not suppress the output, which has the only copy of the new accounts' keys.
    let is_applied = match applied.exit_status {
        0 => Ok(()),
        _ => Err(CliError::Failed(format!("{} was not fully applied", file.display()))),
    };
    let result = is_applied
        .and(saved)
        .and_then(|()| save_options(host_dir, &InitPlan { file: None, ..plan.clone() }))
        .and_then(|()| closing_text(host_dir, plan, &hosts, &recovery_note));
    let (closing, exit_status) = match result {
        Ok(text) => (format!("The fleet is ready.\n{text}"), 0),
        Err(error) => {
            eprintln!("bulkhead: {error}");
            ("The setup is not complete. Keep any keys shown above, and run this command again.\n".to_owned(), 1)
        }
    };

    let text = format!("{}\n{}\n{closing}", hosts_output(&hosts).render(false), applied.render(false));
    let applied = serde_json::from_str(&applied.render(true)).unwrap_or_default();
    Ok(Output::new(text, &AppliedFleet { hosts, applied }).with_exit_status(exit_status))
}

/// Waits until every host has the shared configuration, and has restarted its processes with it.
async fn wait_until_configured(api: &Connection, wait: WaitOption) -> Result<(), CliError> {
    let changed_at = api.call(host_config::SHOW).await?.changed_at;
    let is_configured = |report: &HostReport| {
        report.config_changed_at >= changed_at
            && report.processes.iter().all(|process| process.is_ready && !process.is_outdated)
    };

    let wait = WaitOption { wait: wait.wait.min(INIT_CONFIGURATION_WAIT_SECONDS) };
    let hosts = poll_hosts_until(api, wait, |hosts| {
        let pending_host = hosts.iter().find(|host| !host.report.as_ref().is_some_and(is_configured))?;
        Some(format!("applying the configuration: {}", describe_progress(pending_host)))
    });
    hosts.await.map(drop)
}

fn closing_text(host_dir: &HostDir, plan: &InitPlan, hosts: &[Host], recovery_note: &str) -> Result<String, CliError> {
    let router_settings = Overrides::new(host_dir, LOCAL_OVERRIDES_DIR.into()).read_or_empty("router.toml")?;
    let routers: Vec<_> = hosts.iter().filter(|host| host.roles.router).map(|host| host.address).collect();
    let command_prefix = if host_dir.dir == Path::new(host_dir::DEFAULT_DIR) {
        "sudo bulkhead".into()
    } else {
        format!("bulkhead --data {}", host_dir.dir.display())
    };

    Ok(format!(
        "{}\n{recovery_note}\n\nNext: {command_prefix} health\nTo add an account: {command_prefix} account create \
         --name NAME --email ADDRESS\n",
        describe_urls(&router_settings, &plan.domains, &routers)
    ))
}

/// Describes where clients reach S3 and the console, given the overrides of the routers' configuration.
fn describe_urls(router_settings: &Table, domains: &[String], routers: &[IpAddr]) -> String {
    let tls = router_settings.get("s3_tls");
    let console = router_settings.get("console");
    let acme_names = tls.and_then(|tls| tls.get("acme")?.get("names"));
    let name = [acme_names, router_settings.get("domains")]
        .into_iter()
        .find_map(|names| names?.as_array()?.first()?.as_str())
        .or(domains.first().map(String::as_str));

    let port_of = |section: &toml::Value| Some(section.get("listen")?.as_str()?.parse::<SocketAddr>().ok()?.port());
    let urls = |is_https: bool, port: u16| {
        let scheme = if is_https { "https" } else { "http" };
        let url_of = |address: &IpAddr| format!("{scheme}://{}", SocketAddr::new(*address, port));
        match name {
            Some(name) if is_https && port == 443 => format!("https://{name}"),
            Some(name) => format!("{scheme}://{name}:{port}"),
            None => routers.iter().map(url_of).collect::<Vec<_>>().join(", "),
        }
    };

    let tls_port = tls.and_then(port_of);
    let mut text = format!("S3 endpoint: {}\n", urls(tls_port.is_some(), tls_port.unwrap_or(ports::ROUTER_S3)));
    if let Some(port) = console.and_then(port_of) {
        let is_https = console.and_then(|console| console.get("tls")?.as_bool()).unwrap_or(false);
        text.push_str(&format!("Console: {}\n", urls(is_https, port)));
    }

    if let Some(name) = name {
        let addresses: Vec<_> = routers.iter().map(ToString::to_string).collect();
        text.push_str(&format!("In DNS, give {name} these addresses: {}\n", addresses.join(", ")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_follow_the_routers_settings() {
        let routers = [IpAddr::from([192, 0, 2, 1])];
        assert_eq!(describe_urls(&Table::new(), &[], &routers), "S3 endpoint: http://192.0.2.1:9000\n");

        let settings = "s3_tls = { listen = '0.0.0.0:443' }\nconsole = { listen = '0.0.0.0:9009', tls = true }";
        assert_eq!(
            describe_urls(&settings.parse().expect("valid"), &["s3.example.org".into()], &routers),
            "S3 endpoint: https://s3.example.org\nConsole: https://s3.example.org:9009\n\
             In DNS, give s3.example.org these addresses: 192.0.2.1\n"
        );
    }
}
