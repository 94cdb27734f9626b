//! Connects to one of the two S3 services ("sides") that `compare` measures.

use crate::service_under_test::read_dev_env;
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Credentials, S3Target, TargetError, create_first_bucket},
    clock,
    compare::ComparedService,
    fleet::{LocalCluster, binaries_dir},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The command-line options of a side.
#[derive(Debug, Clone, Default)]
pub struct SideOptions {
    /// One or more of `http://HOST:PORT`, or the data directory of a fleet on this machine.
    pub location: String,
    pub name: Option<String>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<String>,
    pub region: Option<String>,
    pub pids: Vec<u32>,
    pub data_dir: Option<PathBuf>,
}

/// Connects to the service and creates its bucket.
///
/// # Errors
/// Fails if options are missing, or the service cannot be used.
pub async fn connect(options: SideOptions, side_letter: char) -> anyhow::Result<ComparedService> {
    let name = options.name.clone().unwrap_or_else(|| side_letter.to_string());
    let (target, pids, data_dir) = if options.location.contains("://") {
        let require_option = |value: &Option<String>, flag: &str| {
            value
                .clone()
                .with_context(|| format!("side {side_letter} needs --{}-{flag}", side_letter.to_ascii_lowercase()))
        };
        let credentials = Credentials {
            access_key_id: require_option(&options.access_key_id, "access-key-id")?,
            secret_access_key: require_option(&options.secret_access_key, "secret-access-key")?,
            region: options.region.clone().unwrap_or_else(|| "us-east-1".to_owned()),
        };

        (Arc::new(target_for_endpoints(&options.location, credentials)?), options.pids, options.data_dir)
    } else {
        connect_to_local_fleet(Path::new(&options.location), options.pids)
            .await
            .with_context(|| format!("side {side_letter}"))?
    };

    let bucket = format!("compare-{}-{}", side_letter.to_ascii_lowercase(), clock::unix_millis());
    create_first_bucket(&target, &bucket)
        .await
        .with_context(|| format!("side {side_letter}, {}", target.endpoint()))?;
    Ok(ComparedService { name, target, bucket, server_pids: pids, data_dir })
}

/// Returns a target that spreads its clients over the endpoints, which are separated by commas.
fn target_for_endpoints(endpoints: &str, credentials: Credentials) -> Result<S3Target, TargetError> {
    if !endpoints.contains(',') {
        return S3Target::new(endpoints, credentials);
    }

    let resolve = |endpoint| S3Target::new(endpoint, credentials.clone()).map(|target| target.address());
    let addresses: Vec<_> = endpoints.split(',').map(resolve).collect::<Result<_, _>>()?;
    S3Target::for_nodes(&addresses, credentials)
}

type TargetPidsAndDataDir = (Arc<S3Target>, Vec<u32>, Option<PathBuf>);

/// Reads credentials and processes of a fleet from its data directory.
async fn connect_to_local_fleet(data_dir: &Path, pids: Vec<u32>) -> anyhow::Result<TargetPidsAndDataDir> {
    let target = read_dev_env(&data_dir.join("dev.env"))?;
    let processes = LocalCluster::new(binaries_dir()?.join("bulkhead"), data_dir.to_owned()).all_processes().await?;
    let running_pids = processes.iter().filter(|process| process.alive).filter_map(|process| process.pid).collect();
    Ok((target, if pids.is_empty() { running_pids } else { pids }, Some(data_dir.to_owned())))
}
