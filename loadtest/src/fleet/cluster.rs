//! Controls a local cluster, that is, all processes of a fleet that runs on this machine, through the `bulkhead`
//! command line.

use crate::{
    clock,
    limits::COMMAND_TIMEOUT,
    tls::{self, TlsClient, TlsFiles},
};
use anyhow::Context;
use bulkhead_api::{Cell, CellStorage, health::HealthReport};
use bulkhead_model::{AccountId, Az, CellId, NodeId, headers};
use serde::{Deserialize, de::DeserializeOwned};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::PathBuf,
    process::{Output, Stdio},
    time::Duration,
};
use tokio::{io::AsyncReadExt, io::AsyncWriteExt, process::Command, time::timeout};

/// The environment variable that makes a server abort at a fail point: `POINT:COUNT`.
const FAIL_POINT_VARIABLE: &str = "BULKHEAD_FAIL_POINT";

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProcessRole {
    ControlPlane,
    Router,
    Dns,
    Worker,
    Cell,
}

/// One row of `bulkhead node list --json`.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ProcessInfo {
    /// The name for `bulkhead node start`.
    pub name: String,
    pub role: ProcessRole,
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
pub struct CellDetails {
    #[serde(flatten)]
    pub cell: Cell,
    pub storage: CellStorage,
}

/// A handle that controls the processes of a fleet on this machine.
#[derive(Debug, Clone)]
pub struct LocalCluster {
    program: PathBuf,
    data_dir: PathBuf,
}

impl ProcessInfo {
    /// Returns the address of a listener.
    ///
    /// # Errors
    /// Fails if the process has no such listener.
    pub fn address(&self, listener: &str) -> anyhow::Result<SocketAddr> {
        self.addresses.get(listener).copied().with_context(|| format!("{} has no {listener} address", self.name))
    }

    /// Returns the data directory in the process's configuration.
    ///
    /// # Errors
    /// Fails if the configuration cannot be read.
    pub fn data_dir(&self) -> anyhow::Result<PathBuf> {
        let config = self.config()?;
        let data = config.get("data").and_then(toml::Value::as_str);
        data.map(PathBuf::from).with_context(|| format!("{} has no data directory configured", self.name))
    }

    /// Returns a TLS client for connecting to the process's listeners. It authenticates with the process's own
    /// certificate. Returns `None` if the process does not use mutual TLS.
    ///
    /// # Errors
    /// Fails if the configuration or a certificate file cannot be read.
    pub fn tls_client(&self) -> anyhow::Result<Option<TlsClient>> {
        self.tls_files()?.as_ref().map(TlsClient::load).transpose()
    }

    /// Returns the process's certificate files, if it uses mutual TLS.
    ///
    /// # Errors
    /// Fails if the configuration cannot be read.
    pub fn tls_files(&self) -> anyhow::Result<Option<TlsFiles>> {
        Ok(self.config()?.remove("tls").map(toml::Value::try_into).transpose()?)
    }

    /// Returns the address of a listener, with a TLS client if the listener requires mutual TLS.
    ///
    /// # Errors
    /// Fails if the process has no such listener, or its configuration cannot be read.
    pub fn listener(&self, name: &str) -> anyhow::Result<Listener> {
        // The listeners that serve tenants never use mutual TLS, because tenants have no client certificates.
        let is_public =
            matches!((self.role, name), (ProcessRole::Router, "s3" | "console") | (ProcessRole::Cell, "endpoint"));
        let tls = if is_public { None } else { self.tls_client()? };
        Ok(Listener { address: self.address(name)?, tls })
    }

    /// The parsed configuration file.
    pub fn config(&self) -> anyhow::Result<toml::Table> {
        let file = self.argv.last().with_context(|| format!("{} has no arguments", self.name))?;
        Ok(std::fs::read_to_string(file).with_context(|| format!("reading {file}"))?.parse()?)
    }
}

impl LocalCluster {
    /// Creates a handle for the cluster in `data_dir`, controlled by the `bulkhead` binary `program`.
    pub fn new(program: PathBuf, data_dir: PathBuf) -> Self {
        Self { program, data_dir }
    }

    /// The data directory of the cluster.
    pub fn data_dir(&self) -> &std::path::Path {
        &self.data_dir
    }

    /// Lists all processes, running or not.
    ///
    /// # Errors
    /// Fails if the command fails or its output cannot be parsed.
    pub async fn all_processes(&self) -> anyhow::Result<Vec<ProcessInfo>> {
        self.run_cli_json(&["node", "list"]).await
    }

    /// Lists the nodes of a cell, or all processes of another role.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalCluster::all_processes`].
    pub async fn processes_with_role(
        &self,
        role: ProcessRole,
        cell: Option<&CellId>,
    ) -> anyhow::Result<Vec<ProcessInfo>> {
        let mut processes = self.all_processes().await?;
        processes.retain(|process| process.role == role && (cell.is_none() || process.cell.as_ref() == cell));
        Ok(processes)
    }

    /// Kills processes with SIGKILL. They stay stopped until they are started.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn kill(&self, names: &[&str]) -> anyhow::Result<()> {
        self.run_cli(&[&["node", "kill"], names].concat()).await.map(|_| ())
    }

    /// Stops a process after its requests in flight have finished. It stays stopped until it is started.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn stop(&self, name: &str) -> anyhow::Result<()> {
        self.run_cli(&["node", "stop", name]).await.map(|_| ())
    }

    /// Starts a process that is not running.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn start(&self, name: &str) -> anyhow::Result<()> {
        self.start_all(&[name]).await
    }

    /// Starts several processes that are not running.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn start_all(&self, names: &[&str]) -> anyhow::Result<()> {
        self.run_cli(&[&["node", "start", "--wait=0"], names].concat()).await.map(|_| ())
    }

    /// Starts a process that aborts when it reaches the fail point `point` for the `count`th time.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn start_with_fail_point(&self, name: &str, point: &str, count: u64) -> anyhow::Result<()> {
        let environment = [(FAIL_POINT_VARIABLE, format!("{point}:{count}"))];
        self.run_cli_with_timeout(COMMAND_TIMEOUT, &["node", "start", "--wait=0", name], &environment).await.map(|_| ())
    }

    /// Returns a cell, its nodes, and the state of their chunks.
    ///
    /// # Errors
    /// Fails if the command fails or its output cannot be parsed.
    pub async fn cell_details(&self, cell: &CellId) -> anyhow::Result<CellDetails> {
        self.run_cli_json(&["cell", "show", cell.as_str()]).await
    }

    /// Replaces a node, and waits until the new node holds all its chunks.
    ///
    /// # Errors
    /// Fails if the command fails, or the replacement takes longer than `timeout`.
    pub async fn replace_node(&self, cell: &CellId, node: NodeId, timeout: Duration) -> anyhow::Result<()> {
        let node = node.to_string();
        let wait = timeout.as_secs().to_string();
        let arguments = ["node", "replace", "--cell", cell.as_str(), "--node", &node, "--wait", &wait, "--json"];
        let text = self.run_cli_with_timeout(timeout + COMMAND_TIMEOUT, &arguments, &[]).await?;
        let cell: Cell =
            serde_json::from_str(&text).context("`bulkhead node replace --json` printed something else")?;
        anyhow::ensure!(cell.replacement.is_none(), "not replaced after {timeout:?}: {:?}", cell.replacement);
        Ok(())
    }

    /// Creates an account without quotas for bytes and objects. Returns it with its first access key.
    ///
    /// # Errors
    /// Fails if the command fails or its output cannot be parsed.
    pub async fn create_account(&self, name: &str) -> anyhow::Result<bulkhead_api::CreatedAccount> {
        let email = format!("{name}@example.com");
        let identity_args = ["--name", name, "--email", &email];
        let quota = ["--bytes", "none", "--objects", "none"];
        self.run_cli_json(&[&["account", "create"][..], &identity_args, &quota].concat()).await
    }

    /// Changes the limits of an account with options of `bulkhead account limits`.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub async fn set_account_limits(&self, account: AccountId, options: &[&str]) -> anyhow::Result<()> {
        let account = account.to_string();
        self.run_cli(&[&["account", "limits", &account], options].concat()).await.map(|_| ())
    }

    /// Returns the leader of `cell`, if a node reports that it is the leader.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalCluster::all_processes`].
    pub async fn leader(&self, cell: &CellId) -> anyhow::Result<Option<ProcessInfo>> {
        for process in
            self.processes_with_role(ProcessRole::Cell, Some(cell)).await?.into_iter().filter(|process| process.alive)
        {
            if reports_leadership(&process.listener("s3")?).await {
                return Ok(Some(process));
            }
        }
        Ok(None)
    }

    /// Waits until `cell` has a leader.
    ///
    /// # Errors
    /// Fails if there is no leader after `timeout`.
    pub async fn wait_for_leader(&self, cell: &CellId, timeout: Duration) -> anyhow::Result<ProcessInfo> {
        let leader = clock::retry(timeout, async || self.leader(cell).await.ok().flatten().ok_or(())).await;
        leader.ok().with_context(|| format!("cell {cell} has no leader"))
    }

    /// Waits until every process is ready.
    ///
    /// # Errors
    /// Fails with `error_prefix` and the names of the processes that are not ready after `timeout`.
    pub async fn wait_until_ready(&self, timeout: Duration, error_prefix: &str) -> anyhow::Result<()> {
        let unready = self.wait_and_list_unready(timeout).await?;
        anyhow::ensure!(unready.is_empty(), "{error_prefix}: {}", unready.join(", "));
        Ok(())
    }

    /// Waits at most `timeout` until every process is ready. Returns the names of those that are not.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalCluster::all_processes`].
    pub async fn wait_and_list_unready(&self, timeout: Duration) -> anyhow::Result<Vec<String>> {
        let deadline = clock::now() + timeout;
        loop {
            let mut unready = Vec::new();
            for process in self.all_processes().await? {
                let health_listener = ["admin", "api"].into_iter().find(|name| process.addresses.contains_key(*name));
                let is_ready = match health_listener {
                    Some(name) if process.alive => {
                        process.listener(name)?.get("/readyz").await.is_some_and(|text| has_status_200(&text))
                    }
                    Some(_) | None => process.alive,
                };

                if !is_ready {
                    unready.push(process.name);
                }
            }

            if unready.is_empty() || clock::now() >= deadline {
                return Ok(unready);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Returns the result of `bulkhead health`.
    ///
    /// # Errors
    /// Fails if the control plane does not respond.
    pub async fn health(&self) -> anyhow::Result<HealthReport> {
        let arguments = ["health", "--json"];
        let output = self.cli_output_with_timeout(COMMAND_TIMEOUT, &arguments, &[]).await?;
        // The exit status is ignored, because it only reflects the severity of the findings.
        let stderr = String::from_utf8_lossy(&output.stderr);
        serde_json::from_slice(&output.stdout).with_context(|| format!("`bulkhead health`: {}", stderr.trim()))
    }

    /// Runs a `bulkhead` command on this cluster and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails. The error includes its standard error output.
    pub async fn run_cli(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.run_cli_with_timeout(COMMAND_TIMEOUT, arguments, &[]).await
    }

    /// Like [`Self::run_cli`], but adds `--json` and parses the output.
    pub async fn run_cli_json<T: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<T> {
        let text = self.run_cli(&[arguments, &["--json"]].concat()).await?;
        serde_json::from_str(&text)
            .with_context(|| format!("cannot parse the output of `bulkhead {}`", arguments.join(" ")))
    }

    /// Like [`Self::run_cli`], with another time limit and more environment variables.
    pub async fn run_cli_with_timeout(
        &self,
        time_limit: Duration,
        arguments: &[&str],
        environment: &[(&str, String)],
    ) -> anyhow::Result<String> {
        let output = self.cli_output_with_timeout(time_limit, arguments, environment).await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        anyhow::ensure!(
            output.status.success(),
            "`bulkhead {}` failed with {}: {}",
            arguments.join(" "),
            output.status,
            stderr.trim()
        );

        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    async fn cli_output_with_timeout(
        &self,
        time_limit: Duration,
        arguments: &[&str],
        environment: &[(&str, String)],
    ) -> anyhow::Result<Output> {
        let output_future = Command::new(&self.program)
            .args(arguments)
            .envs(environment.iter().map(|(name, value)| (*name, value)))
            .arg("--data")
            .arg(&self.data_dir)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();

        let output = timeout(time_limit, output_future).await;
        Ok(output.with_context(|| format!("`bulkhead {}` took too long", arguments.join(" ")))??)
    }
}

/// Whether a node is the leader. Every response reports this in a header, even the response to an unsigned request.
async fn reports_leadership(node: &Listener) -> bool {
    let Some(response) = node.get("/").await else { return false };
    response.lines().take_while(|line| !line.is_empty()).any(|line| {
        line.split_once(':').is_some_and(|(name, value)| {
            name.eq_ignore_ascii_case(headers::NODE) && value.split_ascii_whitespace().any(|word| word == "leader")
        })
    })
}

fn has_status_200(response: &str) -> bool {
    response.split_ascii_whitespace().nth(1) == Some("200")
}

/// A listener of a process: address and, if needed, TLS client.
#[derive(Debug, Clone)]
pub struct Listener {
    pub address: SocketAddr,
    pub tls: Option<TlsClient>,
}

impl Listener {
    /// Sends one GET on a new connection. Returns the whole response with its headers, or `None` if it took longer than
    /// 2 s.
    pub async fn get(&self, path: &str) -> Option<String> {
        let exchange = async {
            let mut stream = tls::connect(self.address, self.tls.as_ref()).await?;
            let request = format!("GET {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.address);
            stream.write_all(request.as_bytes()).await?;
            let mut response = Vec::new();
            stream.take(crate::limits::RESPONSE_BYTES_MAX as u64).read_to_end(&mut response).await?;
            std::io::Result::Ok(String::from_utf8_lossy(&response).into_owned())
        };

        timeout(Duration::from_secs(2), exchange).await.ok()?.ok()
    }
}
