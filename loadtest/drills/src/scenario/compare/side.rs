//! Connects to an S3 service (a "side") that `compare`, `measure` or `fairness` measures.

use crate::service_under_test::read_dev_env;
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Credentials, Outcome, PayloadSigning, RawRequest, S3Target, Session, TargetError, create_first_bucket},
    clock,
    compare::ComparedService,
    fleet::{LocalCluster, binaries_dir},
    load::LoadAccount,
    resource_meter::ResourceMeter,
    tls::TlsClient,
};
use clap::Args;
use http::Method;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The command-line options of a side.
#[derive(Debug, Clone, Args)]
pub struct SideOptions {
    /// http://HOST:PORT of each node, separated by commas, or the data directory of a fleet on this machine
    #[arg(long = "endpoints", value_name = "ENDPOINTS")]
    pub location: String,
    #[arg(long, env = "AWS_ACCESS_KEY_ID")]
    pub access_key_id: Option<String>,
    #[arg(long, env = "AWS_SECRET_ACCESS_KEY", hide_env_values = true)]
    pub secret_access_key: Option<String>,
    #[arg(long, env = "AWS_REGION")]
    pub region: Option<String>,
    /// CA certificate file, for endpoints of the form https://IP:PORT
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Process IDs of the local servers, used to measure CPU time [default: the fleet's processes]
    #[arg(long, value_delimiter = ',')]
    pub pids: Vec<u32>,
    /// Data directory of the servers, used to count disk flushes
    #[arg(long = "data")]
    pub data_dir: Option<PathBuf>,
    /// The prefix of this side's flags, for error messages.
    #[arg(skip)]
    pub flag_prefix: &'static str,
}

/// Returns a bucket name that no earlier run has used.
pub fn unique_bucket(prefix: &str) -> String {
    format!("{prefix}-{}", clock::unix_millis())
}

/// Connects to the service, and creates the bucket unless the account has it.
///
/// # Errors
/// Fails if options are missing, or the service cannot be used.
pub async fn connect(options: SideOptions, name: &str, bucket: String) -> anyhow::Result<ComparedService> {
    let (target, meter) = if options.location.contains("://") {
        (Arc::new(options.target()?), ResourceMeter::for_pids(options.pids, options.data_dir.as_deref()))
    } else {
        connect_to_local_fleet(Path::new(&options.location), options.pids).await.with_context(|| name.to_owned())?
    };

    // SeaweedFS refuses to create a bucket again, even for its owner.
    let mut session = Session::new(target.clone(), PayloadSigning::Signed);
    if !matches!(session.send(RawRequest::new(Method::HEAD, &bucket, "")).await, Outcome::Ok(_)) {
        create_first_bucket(&target, &bucket).await.with_context(|| format!("{name} at {}", target.address()))?;
    }

    Ok(ComparedService { name: name.to_owned(), account: LoadAccount { target, bucket }, meter })
}

impl SideOptions {
    fn target(&self) -> anyhow::Result<S3Target> {
        let missing = |flag: &str| format!("{} needs --{}{flag}", self.location, self.flag_prefix);
        let credentials = Credentials {
            access_key_id: self.access_key_id.clone().with_context(|| missing("access-key-id"))?,
            secret_access_key: self.secret_access_key.clone().with_context(|| missing("secret-access-key"))?,
            region: self.region.clone().unwrap_or_else(|| "us-east-1".to_owned()),
        };

        if !self.location.contains("https://") {
            return Ok(target_for_endpoints(&self.location, credentials)?);
        }

        anyhow::ensure!(!self.location.contains("http://"), "the endpoints must all use HTTP or all use HTTPS");
        let tls = TlsClient::without_client_certificate(self.ca.as_deref().with_context(|| missing("ca"))?)?;
        Ok(target_for_endpoints(&self.location.replace("https://", "http://"), credentials)?.with_tls(Some(tls)))
    }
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

/// Reads credentials and processes of a fleet from its data directory.
async fn connect_to_local_fleet(data_dir: &Path, pids: Vec<u32>) -> anyhow::Result<(Arc<S3Target>, ResourceMeter)> {
    let target = read_dev_env(&data_dir.join("dev.env"))?;
    let processes = LocalCluster::new(binaries_dir()?.join("bulkhead"), data_dir.to_owned()).all_processes().await?;
    let meter = if pids.is_empty() {
        ResourceMeter::new(&processes, data_dir)
    } else {
        ResourceMeter::for_pids(pids, Some(data_dir))
    };
    Ok((target, meter))
}
