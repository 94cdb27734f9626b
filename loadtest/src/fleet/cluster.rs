//! Controls the processes of a local cluster through the `bulkhead` command line.

use crate::{
    clock,
    limits::COMMAND_TIMEOUT,
    tls::{self, Tls, TlsFiles},
};
use anyhow::Context;
use bulkhead_api::{Cell, CellStorage, health::Health};
use bulkhead_model::{AccountId, Az, CellId, NodeId, headers};
use serde::Deserialize;
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    process::{Output, Stdio},
    time::Duration,
};
use tokio::{io::AsyncReadExt, io::AsyncWriteExt, process::Command, time::timeout};

/// The environment variable that makes a server abort at a fail point: `POINT:COUNT`.
const FAIL_POINT: &str = "BULKHEAD_FAIL_POINT";

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    ControlPlane,
    Router,
    Dns,
    Worker,
    Cell,
}

/// One row of `bulkhead node list --json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ListedProcess {
    /// The name for `bulkhead node start`.
    pub name: String,
    pub role: Role,
    pub cell: Option<CellId>,
    pub az: Option<Az>,
    pub node: Option<NodeId>,
    pub pid: Option<u32>,
    pub alive: bool,
    /// Addresses by listener: `s3`, `admin`, `peer`, `api`.
    pub addresses: BTreeMap<String, SocketAddr>,
    #[serde(default)]
    pub argv: Vec<String>,
}

/// The output of `bulkhead cell show --json`.
#[derive(Debug, Clone, Deserialize)]
pub struct ShownCell {
    #[serde(flatten)]
    pub cell: Cell,
    pub storage: CellStorage,
}

/// A local cluster.
#[derive(Debug, Clone)]
pub struct Cluster {
    program: PathBuf,
    data: PathBuf,
}

impl ListedProcess {
    /// The address of a listener.
    ///
    /// # Errors
    /// When the process has no such listener.
    pub fn address(&self, listener: &str) -> anyhow::Result<SocketAddr> {
        self.addresses.get(listener).copied().with_context(|| format!("{} has no {listener} address", self.name))
    }

    /// The data directory in the process's configuration.
    ///
    /// # Errors
    /// When the configuration cannot be read.
    pub fn data(&self) -> anyhow::Result<PathBuf> {
        let config = self.config()?;
        let data = config.get("data").and_then(toml::Value::as_str);
        data.map(PathBuf::from).with_context(|| format!("{} has no data directory configured", self.name))
    }

    /// The TLS client for the process's listeners, with the process's own certificate. `None` if it does not use mutual TLS.
    ///
    /// # Errors
    /// When the configuration or a certificate file cannot be read.
    pub fn tls(&self) -> anyhow::Result<Option<Tls>> {
        self.tls_files()?.as_ref().map(Tls::open).transpose()
    }

    /// The process's certificate files, if it uses mutual TLS.
    ///
    /// # Errors
    /// When the configuration cannot be read.
    pub fn tls_files(&self) -> anyhow::Result<Option<TlsFiles>> {
        Ok(self.config()?.remove("tls").map(toml::Value::try_into).transpose()?)
    }

    /// A listener, with TLS if other processes of the fleet connect to it with TLS.
    ///
    /// # Errors
    /// When the process has no such listener, or its configuration cannot be read.
    pub fn listener(&self, name: &str) -> anyhow::Result<Listener> {
        // Tenants have no certificates: the listeners that serve them never use mutual TLS.
        let is_public = matches!((self.role, name), (Role::Router, "s3" | "console") | (Role::Cell, "endpoint"));
        let tls = if is_public { None } else { self.tls()? };
        Ok(Listener { address: self.address(name)?, tls })
    }

    /// The parsed configuration file.
    pub fn config(&self) -> anyhow::Result<toml::Table> {
        let file = self.argv.last().with_context(|| format!("{} has no arguments", self.name))?;
        Ok(std::fs::read_to_string(file).with_context(|| format!("reading {file}"))?.parse()?)
    }
}

impl Cluster {
    /// The cluster with the data directory `data`, controlled by the `bulkhead` binary `program`.
    pub fn new(program: PathBuf, data: PathBuf) -> Self {
        Self { program, data }
    }

    /// The data directory of the cluster.
    pub fn data(&self) -> &std::path::Path {
        &self.data
    }

    /// All processes, running or not.
    ///
    /// # Errors
    /// When the command fails or answers something else.
    pub async fn list(&self) -> anyhow::Result<Vec<ListedProcess>> {
        let text = self.command(&["node", "list", "--json"]).await?;
        serde_json::from_str(&text).with_context(|| format!("`bulkhead node list --json` answered {text:?}"))
    }

    /// The nodes of a cell, or all processes of another role.
    ///
    /// # Errors
    /// As [`Cluster::list`].
    pub async fn of(&self, role: Role, cell: Option<&CellId>) -> anyhow::Result<Vec<ListedProcess>> {
        let mut rows = self.list().await?;
        rows.retain(|row| row.role == role && (cell.is_none() || row.cell.as_ref() == cell));
        Ok(rows)
    }

    /// Kills processes with SIGKILL. They stay stopped until they are started.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn kill(&self, names: &[&str]) -> anyhow::Result<()> {
        self.command(&[&["node", "kill"], names].concat()).await.map(|_| ())
    }

    /// Stops a process after its requests in flight. It stays stopped until it is started.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn stop(&self, name: &str) -> anyhow::Result<()> {
        self.command(&["node", "stop", name]).await.map(|_| ())
    }

    /// Starts a process that is not running.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn start(&self, name: &str) -> anyhow::Result<()> {
        self.start_all(&[name]).await
    }

    /// Starts several processes that are not running.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn start_all(&self, names: &[&str]) -> anyhow::Result<()> {
        self.command(&[&["node", "start", "--wait=0"], names].concat()).await.map(|_| ())
    }

    /// Starts a process that aborts when it reaches the fail point `point` for the `count`th time.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn start_to_fail(&self, name: &str, point: &str, count: u64) -> anyhow::Result<()> {
        let environment = [(FAIL_POINT, format!("{point}:{count}"))];
        self.command_within(COMMAND_TIMEOUT, &["node", "start", "--wait=0", name], &environment).await.map(|_| ())
    }

    /// A cell, its nodes, and the state of their chunks.
    ///
    /// # Errors
    /// When the command fails or answers something else.
    pub async fn show(&self, cell: &CellId) -> anyhow::Result<ShownCell> {
        let text = self.command(&["cell", "show", cell.as_str(), "--json"]).await?;
        serde_json::from_str(&text).context("`bulkhead cell show --json` printed something else")
    }

    /// Replaces a node, and waits until the new node holds all its chunks.
    ///
    /// # Errors
    /// When the command fails, or the replacement takes longer than `patience`.
    pub async fn replace(&self, cell: &CellId, node: NodeId, patience: Duration) -> anyhow::Result<()> {
        let node = node.to_string();
        let wait = patience.as_secs().to_string();
        let arguments = ["node", "replace", "--cell", cell.as_str(), "--node", &node, "--wait", &wait, "--json"];
        let text = self.command_within(patience + COMMAND_TIMEOUT, &arguments, &[]).await?;
        let cell: Cell =
            serde_json::from_str(&text).context("`bulkhead node replace --json` printed something else")?;
        anyhow::ensure!(cell.replacement.is_none(), "not replaced after {patience:?}: {:?}", cell.replacement);
        Ok(())
    }

    /// Creates an account without quotas for bytes and objects. Returns it with its first key.
    ///
    /// # Errors
    /// When the command fails or answers something else.
    pub async fn create_account(&self, name: &str) -> anyhow::Result<bulkhead_api::CreatedAccount> {
        let email = format!("{name}@example.com");
        let who = ["--name", name, "--email", &email];
        let quota = ["--bytes", "none", "--objects", "none"];
        let text = self.command(&[&["account", "create", "--json"][..], &who[..], &quota[..]].concat()).await?;
        serde_json::from_str(&text).context("`bulkhead account create --json` printed something else")
    }

    /// Changes the limits of an account with options of `bulkhead account limits`.
    ///
    /// # Errors
    /// When the command fails.
    pub async fn limit_account(&self, account: AccountId, options: &[&str]) -> anyhow::Result<()> {
        let account = account.to_string();
        self.command(&[&["account", "limits", &account], options].concat()).await.map(|_| ())
    }

    /// The leader of `cell`, if a node reports that it leads.
    ///
    /// # Errors
    /// As [`Cluster::list`].
    pub async fn leader(&self, cell: &CellId) -> anyhow::Result<Option<ListedProcess>> {
        for row in self.of(Role::Cell, Some(cell)).await?.into_iter().filter(|row| row.alive) {
            if says_it_leads(&row.listener("s3")?).await {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }

    /// Waits until `cell` has a leader.
    ///
    /// # Errors
    /// When there is none after `patience`.
    pub async fn wait_for_leader(&self, cell: &CellId, patience: Duration) -> anyhow::Result<ListedProcess> {
        let leader = clock::retry(patience, async || self.leader(cell).await.ok().flatten().ok_or(())).await;
        leader.ok().with_context(|| format!("cell {cell} has no leader"))
    }

    /// Waits until every process is ready.
    ///
    /// # Errors
    /// `message` and the processes that are not ready after `patience`.
    pub async fn expect_ready(&self, patience: Duration, message: &str) -> anyhow::Result<()> {
        let missing = self.missing_after(patience).await?;
        anyhow::ensure!(missing.is_empty(), "{message}: {}", missing.join(", "));
        Ok(())
    }

    /// Waits at most `patience` until every process is ready. Returns the names of those that are not.
    ///
    /// # Errors
    /// As [`Cluster::list`].
    pub async fn missing_after(&self, patience: Duration) -> anyhow::Result<Vec<String>> {
        let deadline = clock::now() + patience;
        loop {
            let mut missing = Vec::new();
            for row in self.list().await? {
                let health = ["admin", "api"].into_iter().find(|name| row.addresses.contains_key(*name));
                let ready = match health {
                    Some(name) if row.alive => {
                        row.listener(name)?.get("/readyz").await.is_some_and(|text| is_ok(&text))
                    }
                    Some(_) | None => row.alive,
                };
                if !ready {
                    missing.push(row.name);
                }
            }
            if missing.is_empty() || clock::now() >= deadline {
                return Ok(missing);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// What `bulkhead health` says.
    ///
    /// # Errors
    /// When the control plane does not answer.
    pub async fn health(&self) -> anyhow::Result<Health> {
        let arguments = ["health", "--json"];
        let output = self.output_within(COMMAND_TIMEOUT, &arguments, &[]).await?;
        // The exit status tells how bad it is.
        let complaint = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).with_context(|| format!("`bulkhead health`: {}", complaint.trim()))
    }

    /// Runs a `bulkhead` command on this cluster. Returns its output.
    ///
    /// # Errors
    /// When the command fails. The error has its error output.
    pub async fn command(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.command_within(COMMAND_TIMEOUT, arguments, &[]).await
    }

    async fn command_within(
        &self,
        patience: Duration,
        arguments: &[&str],
        environment: &[(&str, String)],
    ) -> anyhow::Result<String> {
        let output = self.output_within(patience, arguments, environment).await?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(
            output.status.success(),
            "`bulkhead {}` failed with {}: {}",
            arguments.join(" "),
            output.status,
            complaint.trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn output_within(
        &self,
        patience: Duration,
        arguments: &[&str],
        environment: &[(&str, String)],
    ) -> anyhow::Result<Output> {
        let child = Command::new(&self.program)
            .args(arguments)
            .envs(environment.iter().map(|(name, value)| (*name, value)))
            .arg("--data")
            .arg(&self.data)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = timeout(patience, child).await;
        Ok(output.with_context(|| format!("`bulkhead {}` took too long", arguments.join(" ")))??)
    }
}

/// Whether a node leads: every answer says so in a header, even one to an unsigned request.
async fn says_it_leads(node: &Listener) -> bool {
    let Some(answer) = node.get("/").await else { return false };
    answer.lines().take_while(|line| !line.is_empty()).any(|line| {
        line.split_once(':').is_some_and(|(name, value)| {
            name.eq_ignore_ascii_case(headers::NODE) && value.split_ascii_whitespace().any(|word| word == "leader")
        })
    })
}

fn is_ok(answer: &str) -> bool {
    answer.split_ascii_whitespace().nth(1) == Some("200")
}

/// A listener of a process: address and, if needed, TLS client.
#[derive(Debug, Clone)]
pub struct Listener {
    pub address: SocketAddr,
    pub tls: Option<Tls>,
}

impl Listener {
    /// Sends one GET on a new connection. Returns the whole response with its headers, or `None` if it took longer than 2 s.
    pub async fn get(&self, path: &str) -> Option<String> {
        let exchange = async {
            let mut stream = tls::connect(self.address, self.tls.as_ref()).await?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.address);
            stream.write_all(request.as_bytes()).await?;
            let mut answer = Vec::new();
            stream.take(crate::limits::ANSWER_BYTES_MAX as u64).read_to_end(&mut answer).await?;
            std::io::Result::Ok(String::from_utf8_lossy(&answer).into_owned())
        };
        timeout(Duration::from_secs(2), exchange).await.ok()?.ok()
    }
}
