//! Clients that speak TLS only, without a proxy in front of the router.

use crate::{
    clients::sync_tools,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
        tool::tool,
    },
};
use anyhow::Context;
use bulkhead_loadtest::{faults::Role, scenario::first_bucket};
use futures::FutureExt;

pub const CASES: &[Case] = &[
    ("pgbackrest_backs_up_and_restores_over_tls", |fleet| pgbackrest(fleet).boxed_local()),
    ("rclone_uploads_parts_with_every_kind_of_encryption", |fleet| rclone(fleet).boxed_local()),
];

const PGBACKREST: &str = include_str!("clients/pgbackrest.sh");

async fn pgbackrest(fleet: &Fleet) -> anyhow::Result<Verdict> {
    tool!("pgbackrest", fleet);
    let bash = tool!("bash", fleet);
    if !std::path::Path::new("/usr/lib/postgresql").exists() {
        return Ok(Verdict::Skipped("postgresql is not installed".into()));
    }
    first_bucket(fleet.target(), "pgbackrest").await?;
    let (port, ca) = port_and_ca(fleet).await?;
    bash.run(&["-c", PGBACKREST, "pgbackrest", &port, &ca, "pgbackrest"]).await?;
    Ok(Verdict::Passed)
}

async fn rclone(fleet: &Fleet) -> anyhow::Result<Verdict> {
    let (port, ca) = port_and_ca(fleet).await?;
    sync_tools::rclone_encrypted(fleet, &port, &ca).await
}

/// The router's port for TLS, and the file with the CA of its certificate.
async fn port_and_ca(fleet: &Fleet) -> anyhow::Result<(String, String)> {
    let cluster = fleet.cluster();
    let router = cluster.of(Role::Router, None).await?.into_iter().next().context("there is a router")?;
    let ca = cluster.data().join("tls/s3-ca.crt");
    Ok((router.address("s3-tls")?.port().to_string(), ca.to_string_lossy().into_owned()))
}
