//! Tests the replacement of a node and a rollout in a cell that Terraform created, with the real command line, control plane, Terraform and nodes.
//!
//! Only the machines are simulated: each is a local process with the configuration that Terraform gives to a machine, and with mutual TLS.

use crate::{
    rollouts,
    support::{
        fleet::Fleet,
        suite::{Case, Verdict},
    },
};
use anyhow::{Context, ensure};
use bulkhead_loadtest::{
    client::{Condition, PayloadHash, Put, Session, Target},
    clock,
    faults::{Cluster, Role, binaries},
    scenario::first_bucket,
    settings::Site,
    workload::Content,
};
use bulkhead_model::{CellId, NodeId};
use futures::FutureExt;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

pub const CASES: &[Case] =
    &[("a_cell_that_terraform_made_gets_another_node_and_another_build", |fleet| replaced(fleet).boxed_local())];

const MODULE: &str = include_str!("machines.tf");
const CONFIG: &str = concat!(
    include_str!("../../../terraform/modules/cell/config.toml.tftpl"),
    include_str!("../../../terraform/modules/machine/tls.toml")
);
const CELL: &str = "t1";
const BUCKET: &str = "terraformed";
/// The number of objects. Each is larger than 16 KiB, so it is stored as chunks, which must be copied to the new node.
const OBJECTS: u64 = 30;
const TIMEOUT: Duration = Duration::from_secs(120);

async fn replaced(fleet: &Fleet) -> anyhow::Result<Verdict> {
    if let Err(why) = Command::new("terraform").arg("version").output() {
        return Ok(Verdict::Skipped(format!("terraform cannot be started: {why}")));
    }
    let machines = Machines(fleet.cluster().data().join("machines"));
    scene(&fleet.site, &machines).await.with_context(|| machines.logs())?;
    rollouts::run(fleet, "supervised").await.with_context(|| machines.logs())
}

async fn scene(site: &Site, machines: &Machines) -> anyhow::Result<()> {
    let (cluster, cell): (_, CellId) = (&site.cluster, CELL.parse()?);
    let control_planes = cluster.of(Role::ControlPlane, None).await?;
    let control_plane = &control_planes.first().context("there is a control plane")?.name;
    cluster.stop(control_plane).await?;
    provision_by_terraform(cluster, machines).await?;
    start(cluster, control_plane).await?;
    cluster.command(&["cell", "stamp", "--name", CELL, "--wait", "50"]).await?;
    for other in ["c1", "c2"] {
        cluster.command(&["cell", "close", other]).await?;
    }
    let (target, placed) = site.new_account("terraformed").await?;
    ensure!(placed == cell && machines.names()? == ["t1-1", "t1-2", "t1-3"], "{placed}, {:?}", machines.names()?);
    first_bucket(&target, BUCKET).await?;
    write(&target).await?;

    // The control plane is killed while Terraform creates the new machine.
    cluster.command(&["cell", "replace-node", "--cell", CELL, "--node", "1", "--wait", "0"]).await?;
    let made = clock::wait_until(TIMEOUT, async || machines.0.join("t1-4").exists()).await;
    ensure!(made, "there is no fourth machine");
    cluster.kill(&[control_plane]).await?;
    start(cluster, control_plane).await?;
    cluster.replace(&cell, NodeId(1), TIMEOUT).await?;

    let mut nodes: Vec<u64> = cluster.show(&cell).await?.cell.nodes.iter().map(|node| node.node.0).collect();
    nodes.sort_unstable();
    ensure!(nodes == [2, 3, 4], "its nodes are {nodes:?}");
    ensure!(machines.names()? == ["t1-2", "t1-3", "t1-4"], "its machines are {:?}", machines.names()?);
    read(&target).await
}

/// Starts the control plane, and waits until all processes are ready.
async fn start(cluster: &Cluster, control_plane: &str) -> anyhow::Result<()> {
    cluster.start(control_plane).await?;
    cluster.expect_ready(TIMEOUT, "not ready").await
}

/// Configures the stopped control plane to create further cells with Terraform.
async fn provision_by_terraform(cluster: &Cluster, machines: &Machines) -> anyhow::Result<()> {
    let at = |name: &str| cluster.data().join(name);
    for dir in ["modules", "secrets", "tokens", "machines"] {
        fs::create_dir(at(dir))?;
    }
    fs::write(at("modules/main.tf"), MODULE)?;
    fs::write(at("modules/config.toml.tftpl"), CONFIG)?;
    for name in ["admin.token", "peer.token", "cell.key"] {
        fs::copy(at("cells/c1").join(name), at("secrets").join(name))?;
    }
    fs::copy(at("machine.token"), at("secrets/machine.token"))?;
    fs::copy(at("tls/ca.crt"), at("secrets/ca.pem"))?;
    let identity = [fs::read(at("tls/fleet.crt"))?, fs::read(at("tls/fleet.key"))?].concat();
    fs::write(at("secrets/tls.pem"), identity)?;
    for (cell, of) in [("c1", "c1"), ("c2", "c2"), (CELL, "c1"), ("trial-1", "c1")] {
        fs::copy(at("cells").join(of).join("admin.token"), at("tokens").join(cell))?;
    }

    let file = at("control-plane.toml");
    let mut config: toml::Table = fs::read_to_string(&file)?.parse()?;
    let processes = cluster.of(Role::Cell, None).await?;
    let ports = processes.iter().flat_map(|row| row.addresses.values()).map(SocketAddr::port);
    let fleet = format!(
        "{{ \"fleet\": {{ \"control_plane\": {}, \"program\": {:?}, \"machines\": {:?}, \"secrets\": {:?}, \"port\": {} }} }}",
        config["apis"],
        binaries()?.join("bulkhead-host"),
        machines.0,
        at("secrets"),
        ports.max().context("there are processes")?,
    );
    fs::write(at("fleet.json"), fleet)?;
    let local = &config["provision"]["local"];
    let terraform = format!(
        "[terraform]\ndir = {}\nbinaries = {}\nregion = {}\nmodules = {:?}\nvariables = {:?}\nadmin_token = [\"cat\", {:?}]\nsupervisor_dir = {:?}\n",
        local["dir"],
        local["binaries"],
        local["region"],
        at("modules"),
        at("fleet.json"),
        at("tokens/{cell}"),
        at("supervisor-control-plane-1"),
    );
    config.insert("provision".into(), toml::Value::Table(terraform.parse()?));
    Ok(fs::write(&file, toml::to_string(&config)?)?)
}

fn content(key: &str) -> Content {
    Content::of(key, 1, 100_000)
}

async fn write(target: &Arc<Target>) -> anyhow::Result<()> {
    let mut session = Session::new(target.clone(), PayloadHash::Signed);
    for number in 0..OBJECTS {
        let key = &format!("o{number}");
        let put = Put { bucket: BUCKET, key, version: 1, content: content(key), condition: Condition::Always };
        session.put(&put).await.required("a write")?;
    }
    Ok(())
}

async fn read(target: &Arc<Target>) -> anyhow::Result<()> {
    let mut session = Session::new(target.clone(), PayloadHash::Signed);
    for number in 0..OBJECTS {
        let key = format!("o{number}");
        session.get_verified(BUCKET, &key, content(&key)).await.required("a read")??;
    }
    Ok(())
}

/// A directory that has one for each simulated machine. Dropping it stops their supervisors, and so their nodes.
struct Machines(PathBuf);

impl Machines {
    fn names(&self) -> anyhow::Result<Vec<String>> {
        let entries = fs::read_dir(&self.0)?.collect::<Result<Vec<_>, _>>()?;
        let mut names: Vec<_> = entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        Ok(names)
    }

    /// The last lines of each machine's log.
    fn logs(&self) -> String {
        let last = |name: String| {
            let log = fs::read_to_string(self.0.join(&name).join("node.log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("--- {name}\n{}\n", lines[lines.len().saturating_sub(15)..].join("\n"))
        };
        self.names().unwrap_or_default().into_iter().map(last).collect()
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for name in self.names().unwrap_or_default() {
            let home = self.0.join(name);
            let pid = fs::read_to_string(home.join("pid")).unwrap_or_default().trim().to_owned();
            // The pid may have been reused.
            let line = fs::read(Path::new("/proc").join(&pid).join("cmdline")).unwrap_or_default();
            if !pid.is_empty() && String::from_utf8_lossy(&line).contains(&home.display().to_string()) {
                let killed = Command::new("kill").arg(&pid).status();
                if !killed.is_ok_and(|status| status.success()) {
                    eprintln!("process {pid} could not be ended");
                }
            }
        }
    }
}
