//! Adapts a fleet file to a rehearsal or a test copy, so that the production file changes nothing in production.

use super::{
    host_files::CurrentHosts,
    schema::FleetFile,
    source::Source,
    tables::{get, remove, set},
};
use crate::{CliError, Connection, GlobalOptions, endpoints::backups};
use std::path::Path;
use toml::{Table, Value};

const ACME: &str = "router.s3_tls.acme";
const ACME_PAUSED: &str = "router.s3_tls.acme.paused";

/// Returns whether the fleet is detached from its backup target.
pub async fn is_test_copy(api: &Connection) -> Result<bool, CliError> {
    Ok(api.call(backups::OVERVIEW).await?.is_detached)
}

/// Reads a fleet file. A test copy ignores `[backups]`, because it would claim production's next target.
pub async fn read_file(options: &GlobalOptions, path: &Path) -> Result<(Source, FleetFile), CliError> {
    let (source, mut file) = Source::read(path)?;
    if file.backups.is_some() && is_test_copy(&options.connect()?).await? {
        file.backups = None;
    }
    Ok((source, file))
}

/// Pauses ACME in a test copy, and resumes it in any other fleet. An order counts against production's rate limits.
pub fn set_acme_pause(overrides: &mut Table, hosts: &CurrentHosts) {
    if !hosts.is_test_copy {
        remove(overrides, ACME_PAUSED);
    } else if get(overrides, ACME).is_some() {
        set(overrides, ACME_PAUSED, Value::Boolean(true));
    }
}

/// Returns whether [`set_acme_pause`] would change the hosts' configuration.
pub fn is_acme_pause_outdated(hosts: &CurrentHosts) -> bool {
    get(&hosts.overrides, ACME).is_some() && get(&hosts.overrides, ACME_PAUSED).is_some() != hosts.is_test_copy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acme_is_paused_only_while_the_fleet_is_a_test_copy() {
        let production: Table = "router.s3_tls.acme.names = ['s3.example.org']".parse().expect("valid");
        let mut hosts = CurrentHosts { overrides: production.clone(), ..CurrentHosts::unconfigured() };

        for is_test_copy in [true, false] {
            hosts.is_test_copy = is_test_copy;
            assert!(is_acme_pause_outdated(&hosts));

            let mut overrides = hosts.overrides.clone();
            set_acme_pause(&mut overrides, &hosts);
            assert_eq!(overrides == production, !is_test_copy);

            hosts.overrides = overrides;
            assert!(!is_acme_pause_outdated(&hosts));
        }
    }
}
