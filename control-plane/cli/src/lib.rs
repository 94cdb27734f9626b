//! The commands of `bulkhead`. Each calls the control plane's API, or works on this machine's run files, and returns an [`Output`].
//!
//! Commands never read the directory (the control plane's database) themselves: they show what the API answers.

mod access;
mod account;
pub mod account_limits;
mod amount;
mod audit;
mod backup;
mod backup_selection;
mod blueprint;
mod cell;
mod connection;
mod control_plane;
mod damage;
mod dev;
mod dns;
mod endpoints;
mod error;
mod fleet;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod health;
mod host;
mod jobs;
mod key;
mod lifecycle;
mod limits;
mod load;
pub mod local_fleet;
mod moves;
mod node;
mod operation;
mod output;
mod quarantine;
mod question;
mod replace;
pub mod rewind;
pub(crate) mod rollout;
mod setting;
mod slo;
mod standby;
mod status;
mod storage;
mod timers;
mod tls;
mod token;
mod unsent;
mod usage;
mod user;
mod who;
mod write_off;

#[cfg(test)]
mod tests;

pub use connection::{Connection, Settings};
pub use error::CliError;
pub use fleet::certificate;
pub use operation::{Wait, watch};
pub use output::Output;

use bulkhead_service::{env::Clock, shutdown};
use clap::{Parser, Subcommand};
use futures::{FutureExt as _, future::BoxFuture};
use std::process::ExitCode;

/// Manage Bulkhead, an S3-compatible object store made of independent cells.
///
/// Examples:
///   bulkhead dev up                     start a fleet on this machine
///   bulkhead init                       begin a fleet on servers of your own
///   bulkhead fleet                      show its cells and how full they are
///   bulkhead account create --name Ada --email ada@example.com
///   bulkhead node list                  list the fleet's processes on this machine
#[derive(Debug, Parser)]
#[command(name = "bulkhead", version, verbatim_doc_comment, max_term_width = 120)]
pub struct Arguments {
    #[command(flatten)]
    settings: Settings,
    /// Print JSON instead of text.
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    command: Command,
}

impl Arguments {
    /// The exit status if the command fails.
    pub fn failure_status(&self) -> u8 {
        if matches!(self.command, Command::Health) { health::CRITICAL } else { 1 }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Manage accounts: the tenants of the fleet.
    #[command(subcommand, after_help = "Example: bulkhead account list")]
    Account(Box<account::Command>),
    /// Manage the access keys of an account.
    #[command(subcommand, after_help = "Example: bulkhead key list 123456789012")]
    Key(key::Command),
    /// Manage the users of an account and their access keys.
    #[command(subcommand, after_help = "Example: bulkhead user list 123456789012")]
    User(user::Command),
    /// Explain what the users of an account may do.
    #[command(
        subcommand,
        after_help = "Example: bulkhead access explain --account 123456789012 --action s3:ListBucket --resource backups"
    )]
    Access(access::Command),
    /// Create, inspect, close and remove cells.
    #[command(subcommand, after_help = "Example: bulkhead cell list")]
    Cell(cell::Command),
    /// Begin a fleet on servers of your own, with this machine as the first: control plane, routers and a certified cell. Shows what it will do, and may be
    /// repeated.
    #[command(after_help = "Example: bulkhead init --hosts 3 --domain s3.example.org")]
    Init(Box<host::init::Init>),
    /// Add, check, drain and remove the machines of such a fleet.
    #[command(subcommand, after_help = "Example: bulkhead host list")]
    Host(Box<host::Command>),
    /// Upgrade the fleet in waves, and go back.
    #[command(subcommand, after_help = "Example: bulkhead rollout status")]
    Rollout(rollout::Command),
    /// Back up accounts to a directory or another S3 store, and restore them.
    #[command(subcommand, after_help = "Example: bulkhead backup start --all")]
    Backup(Box<backup::Command>),
    /// Back up the control plane's directory, recover it, list its jobs, and replace its nodes.
    #[command(subcommand, after_help = "Example: bulkhead control-plane backup directory.copy")]
    ControlPlane(control_plane::Command),
    /// Show every problem of the fleet, the worst first: what tenants notice, since when, and the command that helps. The exit status is 0 without problems, 1
    /// with warnings, and 2 if requests of tenants fail or the control plane cannot be asked.
    #[command(after_help = "Example: bulkhead health --json")]
    Health,
    /// Show each cell's state, certificate, build, ready nodes and usage, and what the control plane does next.
    #[command(after_help = "Example: bulkhead fleet")]
    Fleet,
    /// Print a DNS zone file with each account's name and the addresses of its routers.
    #[command(after_help = "Example: bulkhead dns")]
    Dns,
    /// Follow long-running operations: cells created or removed, nodes replaced, accounts purged.
    #[command(subcommand, after_help = "Example: bulkhead operation list")]
    Operation(operation::Command),
    /// Show the audit log: who changed what, and when.
    #[command(after_help = "Example: bulkhead audit --bucket photos --object 2026/a.jpg --what delete")]
    Audit(audit::Audit),
    /// Show what accounts have used: bytes over time, requests and traffic, by the hour, day or month.
    #[command(after_help = "Example: bulkhead usage --from 2026-12-01 --top bytes-out")]
    Usage(usage::Usage),
    /// Show how much of their error budgets cells have left over 28 days, and each breach with its time and cause.
    #[command(after_help = "Example: bulkhead slo ada@example.com")]
    Slo {
        /// Show this account's own requests, and its cell.
        account: Option<who::Who>,
    },
    /// Show and change settings of running routers and cells.
    #[command(subcommand, after_help = "Example: bulkhead setting list")]
    Setting(setting::Command),
    /// Manage the tokens of the control plane's API.
    #[command(subcommand, after_help = "Example: bulkhead token list")]
    Token(token::Command),
    /// List, start, stop and kill the fleet's processes on this machine, and replace nodes. Only `replace` needs the control plane.
    #[command(subcommand, after_help = "Example: bulkhead node list --json")]
    Node(node::Command),
    /// Check the blueprint of a cell, or make one for your hosts. Only `fit` needs the control plane.
    #[command(subcommand, after_help = "Example: bulkhead blueprint show blueprints/dev.toml")]
    Blueprint(blueprint::Command),
    /// Issue certificates for mutual TLS. Works without a control plane.
    #[command(subcommand, after_help = "Example: bulkhead tls authority --out fleet-ca")]
    Tls(tls::Command),
    /// Show the control plane's build, its leader, how many cells, accounts and buckets there are, and TLS certificates that expire soon.
    #[command(after_help = "Example: bulkhead status")]
    Status,
    /// Start or stop a whole fleet on this machine.
    #[command(subcommand, after_help = "Example: bulkhead dev up --port 9000")]
    Dev(dev::Command),
}

/// Runs the command that the arguments of this process name.
#[tokio::main]
pub async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (json, failure_status) = (arguments.json, arguments.failure_status());
    let outcome = match run(arguments).await {
        Ok(output) => match output.print(json, &mut std::io::stdout()) {
            Ok(()) if output.status > 0 => return ExitCode::from(output.status),
            printed => printed.map_err(|error| format!("the result cannot be printed: {error}")),
        },
        Err(error) => Err(error.to_string()),
    };
    let has_failed = outcome.is_err();
    let status = shutdown::exit_code("bulkhead", outcome);
    if has_failed { ExitCode::from(failure_status) } else { status }
}

/// Runs one command.
///
/// # Errors
/// [`CliError`] gives the cause and what to do next.
pub fn run(arguments: Arguments) -> BoxFuture<'static, Result<Output, CliError>> {
    execute(arguments).boxed()
}

async fn execute(arguments: Arguments) -> Result<Output, CliError> {
    let settings = &match &arguments.command {
        Command::Dev(_) => arguments.settings,
        Command::Init(_) => arguments.settings.on_host(true),
        Command::Host(command) => arguments.settings.on_host(command.is_for_new_machines()),
        _ => arguments.settings.on_host(false),
    };
    match arguments.command {
        Command::Init(init) => init.run(settings).await,
        Command::Host(command) => command.run(settings).await,
        Command::Account(command) => command.run(&settings.connect()?).await,
        Command::Key(command) => command.run(&settings.connect()?).await,
        Command::User(command) => command.run(&settings.connect()?).await,
        Command::Access(command) => command.run(&settings.connect()?).await,
        Command::Cell(command) => command.run(&settings.connect()?).await,
        Command::Node(node::Command::Replace(replace)) => replace.run(&settings.connect()?).await,
        Command::Node(command) => command.run(settings).await,
        Command::Blueprint(command) => command.run(settings).await,
        Command::Tls(command) => command.run(&Clock::system()),
        Command::ControlPlane(command) => command.run(settings).await,
        Command::Rollout(command) => command.run(&settings.connect()?).await,
        Command::Backup(command) => command.run(&settings.connect()?).await,
        Command::Fleet => fleet::show(&settings.connect()?).await,
        Command::Dns => dns::zone(&settings.connect()?).await,
        Command::Operation(command) => command.run(&settings.connect()?).await,
        Command::Audit(audit) => audit.run(&settings.connect()?).await,
        Command::Health => health::show(&settings.connect()?).await,
        Command::Slo { account } => slo::show(&settings.connect()?, account).await,
        Command::Usage(usage) => usage.run(&settings.connect()?).await,
        Command::Setting(command) => command.run(&settings.connect()?).await,
        Command::Token(command) => command.run(&settings.connect()?).await,
        Command::Status => status::show(&settings.connect()?, &Clock::system()).await,
        Command::Dev(command) => command.run(settings).await,
    }
}
