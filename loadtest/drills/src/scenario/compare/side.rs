//! Connects to one of the two compared services.

use crate::settings::dev_env;
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Credentials, Target, first_bucket},
    clock,
    compare::Side,
    fleet::{Cluster, binaries},
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The command-line options of a side.
#[derive(Debug, Clone, Default)]
pub struct SideOptions {
    /// `http://HOST:PORT`, or the data directory of a fleet on this machine.
    pub at: String,
    pub name: Option<String>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<String>,
    pub region: Option<String>,
    pub pids: Vec<u32>,
    pub data: Option<PathBuf>,
}

/// Connects to the service and creates its bucket.
///
/// # Errors
/// When options are missing, or the service cannot be used.
pub async fn open(options: SideOptions, letter: char) -> anyhow::Result<Side> {
    let name = options.name.clone().unwrap_or_else(|| letter.to_string());
    let (target, pids, data) = if options.at.contains("://") {
        let needed = |value: &Option<String>, what: &str| {
            value.clone().with_context(|| format!("side {letter} needs --{}-{what}", letter.to_ascii_lowercase()))
        };
        let credentials = Credentials {
            access_key_id: needed(&options.access_key_id, "access-key-id")?,
            secret_access_key: needed(&options.secret_access_key, "secret-access-key")?,
            region: options.region.clone().unwrap_or_else(|| "us-east-1".to_owned()),
        };
        (Arc::new(Target::new(&options.at, credentials)?), options.pids, options.data)
    } else {
        fleet(Path::new(&options.at), options.pids).await.with_context(|| format!("side {letter}"))?
    };
    let bucket = format!("compare-{}-{}", letter.to_ascii_lowercase(), clock::stamp());
    first_bucket(&target, &bucket).await.with_context(|| format!("side {letter}, {}", target.endpoint()))?;
    Ok(Side { name, target, bucket, pids, data })
}

type Found = (Arc<Target>, Vec<u32>, Option<PathBuf>);

/// Reads credentials and processes of a fleet from its data directory.
async fn fleet(data: &Path, pids: Vec<u32>) -> anyhow::Result<Found> {
    let target = dev_env(&data.join("dev.env"))?;
    let processes = Cluster::new(binaries()?.join("bulkhead"), data.to_owned()).list().await?;
    let running = processes.iter().filter(|row| row.alive).filter_map(|row| row.pid).collect();
    Ok((target, if pids.is_empty() { running } else { pids }, Some(data.to_owned())))
}
