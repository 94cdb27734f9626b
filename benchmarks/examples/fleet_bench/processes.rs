//! The real programs: the control plane, one router and the CLI.

use crate::{LOOPBACK, TIMEOUT, TOKEN, cells::StandIns, records};
use anyhow::{Context as _, Result, ensure};
use bulkhead_model::api::endpoint::{CellRoutes, LOOKUP_PATH, RouteLookup};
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
    bin: PathBuf,
    /// The control plane comes first.
    children: Vec<Child>,
    pub dir: TempDir,
    pub api: SocketAddr,
    router: SocketAddr,
    pub admin: Client,
    machine: Client,
}

impl Processes {
    /// Configures a control plane that recovers its directory from the stand-ins. `nodes` are the `--node` arguments.
    pub async fn prepare(bin: &Path, fleet: &StandIns, nodes: &[String]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let free = [(); 4].map(|()| TcpListener::bind(SocketAddr::from((LOOPBACK, 0))));
        let [api, peer, s3, router] = free.map(|listener| listener?.local_addr());
        let api = api?;
        let peer = peer?;
        let s3 = s3?;
        let router = router?;
        let home = dir.path().display();
        // This provisioner leaves running nodes alone. Terraform itself is never started.
        let control_plane = format!(
            "node = 1
            data = '{home}/control-plane'
            api = '{api}'
            peer = '{peer}'
            token_file = '{home}/admin.token'
            machine_token_file = '{home}/machine.token'
            blueprints = '{home}/blueprints'
            certification.key_file = '{home}/certification.key'
            [provision.terraform]
            dir = '{home}/cells'
            region = 'us-east-1'
            admin_token = ['echo', '{TOKEN}']
            binaries = '{home}/none'
            modules = '{home}/none'
            program = '{home}/none'
            supervisor_dir = '{home}/none'"
        );
        let router_config = format!(
            "data = '{home}/router'
            s3 = '{s3}'
            admin = '{router}'
            control_plane = ['{api}']
            control_plane_token_file = '{home}/machine.token'"
        );
        let write = |name: &str, text: &str| {
            let file = dir.path().join(name);
            fs::create_dir_all(file.parent().unwrap_or(dir.path())).and_then(|()| fs::write(file, text))
        };
        write("control-plane.toml", &control_plane)?;
        write("router.toml", &router_config)?;
        write("admin.token", ADMIN_TOKEN)?;
        write("machine.token", TOKEN)?;
        write("certification.key", &hex::encode(records::SEED))?;
        write("blueprints/dev.toml", &fleet.blueprint)?;
        for cell in &fleet.cells {
            write(&format!("cells/{}/certification/1/certificate.json", cell.id), &records::certificate(fleet, cell))?;
        }
        let config = format!("--config={home}/control-plane.toml");
        let client = |token| Token::new(token).map(|token| Client::new(Some(&token), None));
        let admin = client(ADMIN_TOKEN)?;
        let machine = client(TOKEN)?;
        let this = Self { bin: bin.into(), children: Vec::new(), dir, api, router, admin, machine };
        let mut restore = vec!["control-plane", "restore", "--from-cells", &config];
        restore.extend(nodes.iter().map(String::as_str));
        this.command(&restore).await?;
        Ok(this)
    }

    pub fn start(&mut self, role: &str) -> Result<()> {
        let log = fs::File::create(self.dir.path().join(format!("{role}.log")))?;
        let mut command = Command::new(self.bin.join(format!("bulkhead-{role}")));
        command.arg("--config").arg(self.dir.path().join(format!("{role}.toml")));
        self.children.push(command.stdout(log.try_clone()?).stderr(log).kill_on_drop(true).spawn()?);
        Ok(())
    }

    pub async fn stop(mut self) -> Result<()> {
        for child in &mut self.children {
            child.kill().await?;
        }
        Ok(())
    }

    pub fn keep(&mut self) -> &Path {
        self.dir.disable_cleanup(true);
        self.dir.path()
    }

    /// Runs the CLI and returns its output. The exit status of `health` is its result, and not an error.
    pub async fn command(&self, words: &[&str]) -> Result<String> {
        let mut command = Command::new(self.bin.join("bulkhead"));
        command.env_clear().env("BULKHEAD_DATA", self.dir.path()).env("BULKHEAD_ENDPOINT", self.api.to_string());
        let output = command.args(words).output().await?;
        ensure!(output.status.success() || words[0] == "health", "{}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    pub async fn get<A: DeserializeOwned>(&self, path: &str) -> Result<A> {
        Ok(self.admin.json(Method::GET, self.api, path, None::<&()>, TIMEOUT).await?)
    }

    /// The version of the real router's table, once that table is current.
    pub async fn router_version(&self, fleet: &StandIns) -> Result<u64> {
        let cell = fleet.cells.last().context("there are no cells")?;
        let lookup = RouteLookup { cell: cell.id.clone(), accounts: cell.accounts[..1].to_vec() };
        let routes: CellRoutes =
            self.machine.json(Method::POST, self.router, LOOKUP_PATH, Some(&lookup), TIMEOUT).await?;
        ensure!(routes.is_current && routes.elsewhere.is_empty(), "the router's table is not current");
        Ok(routes.version)
    }

    fn proc_file(&self, name: &str) -> Result<String> {
        let pid = self.children.first().and_then(Child::id).context("the control plane is not running")?;
        Ok(fs::read_to_string(format!("/proc/{pid}/{name}"))?)
    }

    /// User and system time of the control plane. Linux reports both in hundredths of a second.
    pub fn cpu_time(&self) -> Result<Duration> {
        let stat = self.proc_file("stat")?;
        let ticks: Result<u64, _> = stat.split(' ').skip(13).take(2).map(str::parse::<u64>).sum();
        Ok(Duration::from_millis(10 * ticks?))
    }

    pub fn memory_mib(&self, field: &str) -> Result<u64> {
        let status = self.proc_file("status")?;
        let kib = status.split_whitespace().skip_while(|word| *word != field).nth(1);
        Ok(kib.context("the control plane has exited")?.parse::<u64>()? >> 10)
    }
}
