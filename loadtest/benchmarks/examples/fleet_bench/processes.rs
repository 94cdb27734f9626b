//! Configures and runs the real programs of the fleet benchmark: the control plane, one router and the CLI.

use crate::{LOOPBACK_IP, MACHINE_TOKEN, TIMEOUT, cells::MockFleet, records};
use anyhow::{Context as _, Result, ensure};
use bulkhead_loadtest::machine;
use bulkhead_model::api::endpoint::{CellRoutes, ROUTE_LOOKUP_PATH, RouteLookup};
use bulkhead_service::{auth::Token, client::Client};
use http::Method;
use serde::de::DeserializeOwned;
use std::{
    fs,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;
use tokio::process::{Child, Command};

const ADMIN_TOKEN: &str = "the-token-of-the-operator-in-a-benchmark";

pub struct Processes {
    bin_dir: PathBuf,
    /// The running processes. The first is the control plane.
    children: Vec<Child>,
    pub dir: TempDir,
    pub api_address: SocketAddr,
    router_admin_address: SocketAddr,
    pub admin_client: Client,
    machine_token_client: Client,
}

impl Processes {
    /// Writes the configuration files, and starts a recovery of the control plane's database from the mock cells.
    /// `node_arguments` are the `--node` arguments that list their nodes.
    pub async fn prepare(bin_dir: &Path, fleet: &MockFleet, node_arguments: &[String]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let port_reservations = [(); 4].map(|()| TcpListener::bind(SocketAddr::from((LOOPBACK_IP, 0))));
        let [api_address, peer_address, s3_address, router_admin_address] =
            port_reservations.map(|listener| listener?.local_addr());
        let api_address = api_address?;
        let peer_address = peer_address?;
        let s3_address = s3_address?;
        let router_admin_address = router_admin_address?;
        let base_dir = dir.path().display();

        // The Terraform provisioner is configured because it does not try to start or stop the mock nodes. Terraform
        // itself is never run.
        let control_plane_config = format!(
            "node = 1
            data = '{base_dir}/control-plane'
            api = '{api_address}'
            peer = '{peer_address}'
            token_file = '{base_dir}/admin.token'
            machine_token_file = '{base_dir}/machine.token'
            blueprints = '{base_dir}/blueprints'
            certification.key_file = '{base_dir}/certification.key'
            [provision.terraform]
            dir = '{base_dir}/cells'
            region = 'us-east-1'
            admin_token = ['echo', '{MACHINE_TOKEN}']
            binaries = '{base_dir}/none'
            modules = '{base_dir}/none'
            program = '{base_dir}/none'
            supervisor_dir = '{base_dir}/none'"
        );

        let router_config = format!(
            "data = '{base_dir}/router'
            s3 = '{s3_address}'
            admin = '{router_admin_address}'
            control_plane = ['{api_address}']
            control_plane_token_file = '{base_dir}/machine.token'"
        );

        let write = |name: &str, text: &str| {
            let file = dir.path().join(name);
            fs::create_dir_all(file.parent().unwrap_or(dir.path())).and_then(|()| fs::write(file, text))
        };

        write("control-plane.toml", &control_plane_config)?;
        write("router.toml", &router_config)?;
        write("admin.token", ADMIN_TOKEN)?;
        write("machine.token", MACHINE_TOKEN)?;
        write("certification.key", &hex::encode(records::SIGNING_KEY_SEED))?;
        write("blueprints/dev.toml", &fleet.blueprint)?;
        for cell in &fleet.cells {
            write(&format!("cells/{}/certification/1/certificate.json", cell.id), &records::certificate(fleet, cell))?;
        }

        let config_argument = format!("--config={base_dir}/control-plane.toml");
        let client = |token| Token::new(token).map(|token| Client::new(Some(&token), None));
        let admin_client = client(ADMIN_TOKEN)?;
        let machine_token_client = client(MACHINE_TOKEN)?;
        let processes = Self {
            bin_dir: bin_dir.into(),
            children: Vec::new(),
            dir,
            api_address,
            router_admin_address,
            admin_client,
            machine_token_client,
        };

        let mut restore_args = vec!["control-plane", "recover", "--from-cells", &config_argument];
        restore_args.extend(node_arguments.iter().map(String::as_str));
        processes.run_cli(&restore_args).await?;
        Ok(processes)
    }

    pub fn start(&mut self, program: &str) -> Result<()> {
        let log = fs::File::create(self.dir.path().join(format!("{program}.log")))?;
        let mut command = Command::new(self.bin_dir.join(format!("bulkhead-{program}")));
        command.arg("--config").arg(self.dir.path().join(format!("{program}.toml")));
        self.children.push(command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?);
        Ok(())
    }

    pub async fn stop(mut self) -> Result<()> {
        for child in &mut self.children {
            child.kill().await?;
        }
        Ok(())
    }

    pub fn disable_dir_cleanup(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    /// Runs the CLI and returns its output. A non-zero exit status is an error, except for `health`, which uses it to
    /// report problems in the fleet.
    pub async fn run_cli(&self, arguments: &[&str]) -> Result<String> {
        let mut command = Command::new(self.bin_dir.join("bulkhead"));
        command
            .env_clear()
            .env("BULKHEAD_DATA", self.dir.path())
            .env("BULKHEAD_ENDPOINT", self.api_address.to_string());
        let output = command.args(arguments).output().await?;
        ensure!(output.status.success() || arguments[0] == "health", "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    pub async fn get<A: DeserializeOwned>(&self, path: &str) -> Result<A> {
        Ok(self.admin_client.call_json(Method::GET, self.api_address, path, None::<&()>, TIMEOUT).await?)
    }

    /// Returns the version of the real router's table. Fails if that table is not current.
    pub async fn router_table_version(&self, fleet: &MockFleet) -> Result<u64> {
        let cell = fleet.cells.last().context("there are no cells")?;
        let lookup = RouteLookup { cell: cell.id.clone(), accounts: cell.accounts[..1].to_vec() };
        let routes: CellRoutes = self
            .machine_token_client
            .call_json(Method::POST, self.router_admin_address, ROUTE_LOOKUP_PATH, Some(&lookup), TIMEOUT)
            .await?;
        ensure!(routes.is_current && routes.accounts_not_routed_here.is_empty(), "the router's table is not current");
        Ok(routes.version)
    }

    /// Reads a statistic of the control plane's process with a function of [`machine`].
    pub fn control_plane_stat<T>(&self, read: fn(u32) -> Option<T>) -> Result<T> {
        self.children.first().and_then(Child::id).and_then(read).context("the control plane is not running")
    }

    /// User and system time of the control plane.
    pub fn control_plane_cpu_time(&self) -> Result<Duration> {
        Ok(Duration::from_millis(self.control_plane_stat(machine::process_stats)?.cpu_millis))
    }
}
