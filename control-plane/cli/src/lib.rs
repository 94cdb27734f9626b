//! The commands of `bulkhead`. Each one calls the control plane's API, calls S3, or manages this machine's processes,
//! and returns an [`Output`].
//!
//! Commands never read the directory (the control plane's database) directly. They only use the API.

// These two replace the standard macros in this crate, so that no message on standard error can bypass `wording`.
macro_rules! eprint {
    ($($argument:tt)*) => { std::eprint!("{}", $crate::wording::message(&format!($($argument)*))) };
}
macro_rules! eprintln {
    () => { std::eprintln!() };
    ($($argument:tt)*) => { std::eprintln!("{}", $crate::wording::message(&format!($($argument)*))) };
}

mod access;
mod account;
pub mod account_limits;
mod account_names;
mod account_ref;
mod amount;
mod archive;
mod audit;
mod backup;
mod backup_selection;
mod blueprint;
mod cell;
mod cell_load;
mod cell_recovery;
mod cell_storage;
mod clock;
mod connection;
mod control_plane;
mod custom_key;
mod damage;
pub mod declarations;
mod dedup;
mod deleted_amount;
mod dev;
mod disk;
mod dns;
mod erase_history;
mod error;
mod fleet;
mod fleet_file;
pub mod fleet_secrets;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod health;
mod help;
mod host;
mod import;
mod jobs;
mod key;
mod kubernetes;
mod lifecycle;
mod limits;
pub mod local_fleet;
mod login;
mod moves;
mod node;
mod operation;
mod output;
mod own_process;
mod paused_actions;
mod progress;
mod prompt;
mod quarantine;
mod recovery_file;
mod rekey;
mod replace_node;
pub mod restore;
mod restore_report;
pub mod rewind;
pub(crate) mod rollout;
mod s3_command;
mod secret;
pub mod server;
mod server_code;
mod setting;
mod slo;
mod standby;
mod status;
mod tls;
mod token;
mod unsent_writes;
mod upgrade;
mod usage;
mod usage_space;
mod user;
pub mod wording;
mod worker;
mod write_off;

#[cfg(test)]
mod tests;

pub use connection::{Connection, GlobalOptions};
pub use error::CliError;
pub use fleet::format_certificate;
pub use fleet_file::unattended;
pub use operation::{WaitOption, watch};
pub use output::Output;
pub use tls::renew_host_certificates;

use bulkhead_api::endpoints;
use bulkhead_hosting::server_state::ServerState;
use bulkhead_service::{build, env::Clock};
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, parser::ValueSource};
use futures::{FutureExt as _, future::BoxFuture};
use std::{ffi::OsString, process::ExitCode};
use wording::Wording;

/// The help heading of the options that every command accepts.
const GLOBAL_OPTIONS_HEADING: &str = "Global options";
/// The exit status for invalid arguments, as in clap.
const USAGE_EXIT_STATUS: u8 = 2;

/// Manage Bulkhead, an S3-compatible object store made of independent cells.
///
/// Examples:
///   bulkhead server DIR    Run a standalone server
///   bulkhead init          Set up a fleet on your own servers
///   bulkhead fleet         Show the cells and how full they are
///   bulkhead health        Check for problems
///   bulkhead account create --name team-a --email team-a@example.org
#[derive(Debug, Parser)]
#[command(name = "bulkhead", version, verbatim_doc_comment, max_term_width = 120)]
pub struct Arguments {
    #[command(flatten)]
    settings: GlobalOptions,
    /// Print JSON instead of text.
    ///
    /// If the command fails, the last line on standard error is a JSON object with the fields `error.code` and
    /// `error.message`.
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub json: bool,
    #[command(subcommand)]
    command: Command,
}

impl Arguments {
    fn from_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut arguments = Self::from_arg_matches(matches)?;

        // A variable that is set for another server must not redirect a command for the server in a directory.
        if matches.value_source("data") == Some(ValueSource::CommandLine)
            && matches.value_source("endpoint") == Some(ValueSource::EnvVariable)
            && ServerState::exists_at(&arguments.settings.data)
        {
            arguments.settings.endpoint = None;
        }
        Ok(arguments)
    }

    fn wording(&self) -> Wording {
        match self.command {
            Command::Archive(_) | Command::Dedup(_) | Command::Login(_) | Command::Logout(_) => Wording::default(),
            Command::Cell(_)
            | Command::Node(_)
            | Command::Host(_)
            | Command::Disk(_)
            | Command::Worker(_)
            | Command::Fleet => Wording::for_command(&self.settings, true),
            _ => Wording::for_command(&self.settings, false),
        }
    }

    /// The exit status if the command fails.
    pub fn failure_exit_status(&self) -> u8 {
        if matches!(self.command, Command::Health) { health::EXIT_STATUS_CRITICAL } else { 1 }
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Manage tenant accounts.
    #[command(subcommand, after_help = "Example: bulkhead account list")]
    Account(Box<account::Command>),
    /// Manage the access keys of an account.
    #[command(subcommand, after_help = "Example: bulkhead key list team-a")]
    Key(key::Command),
    /// Manage the users of an account and their access keys.
    #[command(subcommand, after_help = "Example: bulkhead user list team-a")]
    User(user::Command),
    /// Troubleshoot access policies.
    #[command(
        subcommand,
        after_help = "Example: bulkhead access explain --account team-a --action s3:ListBucket --resource backups"
    )]
    Access(access::Command),
    /// Create, inspect, close and remove cells.
    #[command(subcommand, after_help = "Example: bulkhead cell list")]
    Cell(cell::Command),
    /// Run a standalone server, which keeps one copy of its data.
    ///
    /// The root credentials are taken from BULKHEAD_ROOT_USER and BULKHEAD_ROOT_PASSWORD, or from the files in
    /// BULKHEAD_ROOT_USER_FILE and BULKHEAD_ROOT_PASSWORD_FILE. Otherwise they are generated, and saved in
    /// DIR/root.env. BULKHEAD_DEFAULT_BUCKETS lists buckets to create, such as `logs,photos:download`. These variables
    /// can also begin with MINIO_.
    #[command(after_help = "Example: bulkhead server /srv/bulkhead --address :9000")]
    Server(Box<server::ServerOptions>),
    /// Set up a fleet on your own servers.
    ///
    /// Run this command on the first host. It shows a plan, then sets up the control plane, the routers and a certified
    /// cell. If it is interrupted, run it again to continue.
    #[command(after_help = "Example: bulkhead init --hosts 3 --domain s3.example.org")]
    Init(Box<host::init::Init>),
    /// Make the fleet match a file.
    ///
    /// The file can describe TLS, domains, the console, sign-on, backups, settings, and accounts with their buckets and
    /// users. Leaving something out of the file never deletes data.
    #[command(after_help = "Example: bulkhead apply fleet.toml --dry-run")]
    Apply(fleet_file::Apply),
    /// Print the file that describes this fleet, for `bulkhead apply`.
    #[command(after_help = "Example: bulkhead export")]
    Export(fleet_file::Export),
    /// Save or use the file that holds the keys needed after a disaster.
    #[command(subcommand, after_help = "Example: bulkhead recovery-file save recovery.toml")]
    RecoveryFile(recovery_file::Command),
    /// Add, check, drain, replace and remove hosts.
    #[command(subcommand, after_help = "Example: bulkhead host list")]
    Host(Box<host::Command>),
    /// Upgrade the fleet, or roll back an upgrade.
    #[command(subcommand, after_help = "Example: bulkhead rollout status")]
    Rollout(rollout::Command),
    /// Back up and restore accounts.
    ///
    /// Backups are stored in a file system or in another S3 store.
    #[command(subcommand, after_help = "Example: bulkhead backup start --all")]
    Backup(Box<backup::Command>),
    /// Import buckets and users from MinIO or another S3 service.
    ///
    /// The source is only read, and can stay in use. Its access key is taken from BULKHEAD_SOURCE_ACCESS_KEY_ID and
    /// BULKHEAD_SOURCE_SECRET_ACCESS_KEY. The exit status is 1 after an error or a difference, and otherwise 3 if
    /// something cannot be imported.
    #[command(subcommand, after_help = "Example: bulkhead import plan http://minio.example.org:9000 --account team-a")]
    Import(Box<import::Command>),
    /// Back up, recover and maintain the control plane.
    #[command(subcommand, after_help = "Example: bulkhead control-plane backup directory.copy")]
    ControlPlane(control_plane::Command),
    /// Check the fleet for problems.
    ///
    /// Lists the most severe problems first, each with its start time, its impact on tenants and a suggested action.
    ///
    /// The exit status is 0 if there are no problems, 1 if there are warnings, and 2 if tenant requests are failing or
    /// the control plane cannot be reached.
    #[command(after_help = "Example: bulkhead health --json")]
    Health,
    /// Show the state and usage of every cell.
    ///
    /// Also shows the next automatic step for each cell, and the headroom: the free capacity, as a percentage of one
    /// cell. The control plane creates another cell when the headroom falls below the configured floor.
    #[command(after_help = "Example: bulkhead fleet")]
    Fleet,
    /// Print a DNS zone file that maps each account to its routers.
    #[command(after_help = "Example: bulkhead dns")]
    Dns,
    /// Monitor long-running operations.
    ///
    /// Operations include creating or removing a cell, replacing a node and purging an account.
    #[command(subcommand, after_help = "Example: bulkhead operation list")]
    Operation(operation::Command),
    /// Show who changed what, and when.
    ///
    /// By default, shows the changes made by operators, oldest first, up to 500 at a time. With --verify or
    /// --from-backup, the exit status is 1 if there is a gap or a sign of tampering.
    ///
    /// With --requests, --bucket or --object, shows the most recent changes made by tenants instead. The exit status is
    /// 1 if some nodes or cells could not be searched.
    #[command(after_help = "Example: bulkhead audit --bucket photos --object 2026/a.jpg --what delete")]
    Audit(audit::Audit),
    /// Report storage, requests and traffic by account.
    ///
    /// Byte-hours measure storage over time: 1 GiB stored for 2 hours is 2 GiB-hours. Stored bytes, objects, old
    /// versions and unfinished uploads are counted at the end of each period.
    #[command(after_help = "Example: bulkhead usage --from 2026-12-01 --top bytes-out")]
    Usage(usage::Usage),
    /// Show service level objectives and error budgets.
    ///
    /// The report covers the last 28 days and lists each breach with its time and cause.
    #[command(after_help = "Example: bulkhead slo team-a@example.org")]
    Slo {
        /// Report on this account and its cell (name, email address or id).
        account: Option<account_ref::AccountRef>,
    },
    /// Show and change settings of running routers and cells.
    #[command(subcommand, after_help = "Example: bulkhead setting list")]
    Setting(setting::Command),
    /// List and remove transfer workers.
    #[command(subcommand, after_help = "Example: bulkhead worker list")]
    Worker(worker::Command),
    /// Confirm the clock after a jump or a long shutdown.
    #[command(subcommand, after_help = "Example: bulkhead clock confirm")]
    Clock(clock::Command),
    /// Manage API tokens for the control plane.
    #[command(subcommand, after_help = "Example: bulkhead token list")]
    Token(token::Command),
    /// List and rotate the fleet's CA, keys and tokens.
    #[command(subcommand, after_help = "Example: bulkhead secret list")]
    Secret(secret::Command),
    /// Sign in through an identity provider, as a tenant or an operator.
    ///
    /// Opens a browser, and saves temporary credentials in ~/.local/state/bulkhead.
    #[command(after_help = "Example: bulkhead login --console https://console.example.org --account 123456789012")]
    Login(login::Login),
    /// Remove saved logins from this machine.
    ///
    /// Credentials that other programs have already received stay valid until they expire.
    #[command(after_help = "Example: bulkhead logout")]
    Logout(login::Logout),
    /// Manage the processes on this machine, and replace nodes.
    ///
    /// Only `replace` requires a running control plane.
    #[command(subcommand, after_help = "Example: bulkhead node list --json")]
    Node(node::Command),
    /// List, add and replace the disks of running nodes.
    #[command(subcommand, after_help = "Example: bulkhead disk list c1")]
    Disk(disk::Command),
    /// Inspect and generate cell blueprints.
    ///
    /// A blueprint defines the nodes, capacity and objectives of a cell. Only `fit` requires a running control plane.
    #[command(subcommand, after_help = "Example: bulkhead blueprint show blueprints/dev.toml")]
    Blueprint(blueprint::Command),
    /// Issue and renew certificates for mutual TLS.
    ///
    /// Only `request` and `revoke` need a running control plane.
    #[command(subcommand, after_help = "Example: bulkhead tls authority --out fleet-ca")]
    Tls(tls::TlsCommand),
    /// Show the status of the control plane.
    ///
    /// Shows the build, the leader, the number of cells, accounts and buckets, and any TLS certificates that expire
    /// soon.
    #[command(after_help = "Example: bulkhead status")]
    Status,
    /// Archive directories in a bucket, and restore them.
    ///
    /// These commands are for tenants. They use S3 credentials as the AWS CLI does, and need no API token.
    #[command(subcommand, after_help = "Example: bulkhead archive create /srv/site s3://backups/site/monday")]
    Archive(Box<archive::Command>),
    /// Enable deduplication for a bucket, and show the saving.
    ///
    /// These commands are for tenants. They use S3 credentials as the AWS CLI does, and need no API token.
    #[command(subcommand, after_help = "Example: bulkhead dedup status s3://backups")]
    Dedup(Box<dedup::Command>),
    /// Run the parts of a pod of the Helm chart.
    #[command(
        subcommand,
        hide = true,
        after_help = "Example: bulkhead kubernetes join --release bulkhead --pod bulkhead-a-0"
    )]
    Kubernetes(kubernetes::Command),
    /// Start or stop a development fleet on this machine.
    #[command(subcommand, after_help = "Example: bulkhead dev up --port 9000")]
    Dev(dev::Command),
}

/// Parses the process's arguments, runs the command and prints the result.
pub fn main(run_server: server::RunServer) -> ExitCode {
    let args: Vec<OsString> = std::env::args_os().collect();
    let version: &'static str = format_version(build::current_build()).leak();
    let matches = help::with_compact_help(Arguments::command()).version(version).try_get_matches_from(&args);
    let arguments = match matches.and_then(|matches| Arguments::from_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(error) => {
            let Some(json) = usage_error_json(&args, &error) else { error.exit() };
            std::eprintln!("{}", wording::encoded_message(&json));
            return ExitCode::from(USAGE_EXIT_STATUS);
        }
    };

    match arguments.command {
        Command::Server(options) => run_server(*options, arguments.json),
        _ => run_and_print(arguments),
    }
}

#[tokio::main]
async fn run_and_print(arguments: Arguments) -> ExitCode {
    let json = arguments.json;
    let failure_status = arguments.failure_exit_status();
    let options = arguments.settings.clone();
    arguments.wording().install();
    for word in std::env::args_os().skip(1).filter_map(|word| word.into_string().ok()) {
        wording::keep(
            word.strip_prefix("--").and_then(|option| option.split_once('=')).map_or(word.as_str(), |(_, value)| value),
        );
    }

    // These results are read by programs, or are evidence.
    let is_verbatim = matches!(arguments.command, Command::Export(_) | Command::Dns | Command::Audit(_));
    let adapt = |output: Output| if is_verbatim || json { output } else { output.reworded() };

    // The global options are needed to connect and look up the names of the accounts in an error message. Skip that
    // lookup for `login`, whose errors may refer to a fleet other than the one that the options select.
    let options = (!matches!(arguments.command, Command::Login(_))).then_some(options);
    let error = match run(arguments).await.map(adapt) {
        Ok(output) => match output.print(json, &mut std::io::stdout()) {
            Ok(()) => return ExitCode::from(output.exit_status),
            Err(error) => CliError::Failed(format!("cannot print the result: {error}")),
        },
        Err(error) => error,
    };

    std::eprintln!("{}", format_error_message(&error, options, json).await);
    ExitCode::from(failure_status)
}

/// Formats a build as `0.1.0 (build 078f2ff431dd)`. Packaging scripts rely on the version being a separate word.
fn format_version(build: &str) -> String {
    build.split_once('+').map_or_else(|| build.to_owned(), |(version, id)| format!("{version} (build {id})"))
}

/// Formats an argument error as JSON if `args` contains `--json`. Returns `None` otherwise, and for `--help` and
/// `--version`, which clap also reports as errors.
fn usage_error_json(args: &[OsString], error: &clap::Error) -> Option<String> {
    let wants_json = args.iter().take_while(|word| *word != "--").any(|word| word == "--json");
    let message = error.to_string();
    (wants_json && error.use_stderr())
        .then(|| error::format_json_error("usage", message.trim_start_matches("error: ").trim_end()))
}

/// Returns the text that a failed command prints on standard error.
async fn format_error_message(error: &CliError, options: Option<GlobalOptions>, json: bool) -> String {
    let mut message = wording::message(&error.to_string());
    if json {
        return error::format_json_error(error.code(), &message);
    }

    if matches!(error, CliError::Failed(_))
        && !account_names::mentioned_accounts(&message).is_empty()
        && let Some(options) = options
        && let Ok(api) = options.with_host_data_dir_default(false).connect()
    {
        message = api.add_account_names(&message).await;
    }

    format!("bulkhead: {message}")
}

/// Runs one command.
///
/// # Errors
/// Fails with a [`CliError`] that gives the cause and tells the user what to do.
pub fn run(arguments: Arguments) -> BoxFuture<'static, Result<Output, CliError>> {
    execute(arguments).boxed()
}

async fn execute(arguments: Arguments) -> Result<Output, CliError> {
    let options = &match &arguments.command {
        Command::Dev(_) => arguments.settings,
        Command::Init(_) => arguments.settings.with_host_data_dir_default(true),
        Command::Host(command) => arguments.settings.with_host_data_dir_default(command.is_for_new_machines()),
        _ => arguments.settings.with_host_data_dir_default(false),
    };

    if matches!(arguments.command, Command::Node(_) | Command::ControlPlane(_) | Command::Disk(_)) {
        own_process::refuse_copy(&options.data)?;
    }

    match arguments.command {
        Command::Server(_) => Err(CliError::Failed("a server can only be started by the `bulkhead` program".into())),
        Command::Init(init) => init.run(options).await,
        Command::Apply(apply) => apply.run(options).boxed().await,
        Command::Export(export) => export.run(options).boxed().await,
        Command::Secret(command) => command.run(options).await,
        Command::RecoveryFile(command) => command.run(options).await,
        Command::Host(command) => command.run(options).await,
        Command::Account(command) => command.run(&options.connect()?, arguments.json).await,
        Command::Clock(command) => command.run(&options.connect()?).await,
        Command::Key(command) => command.run(&options.connect()?).await,
        Command::User(command) => command.run(&options.connect()?).await,
        Command::Access(command) => command.run(&options.connect()?).await,
        Command::Cell(command) => command.run(&options.connect()?).await,
        Command::Node(node::Command::Replace(replace)) => replace.run(&options.connect()?).await,
        Command::Node(command) => command.run(options).await,
        Command::Disk(command) => command.run(options).await,
        Command::Blueprint(command) => command.run(options).await,
        Command::Tls(command) => command.run(options).await,
        Command::ControlPlane(command) => command.run(options).await,
        Command::Rollout(command) => command.run(&options.connect()?).await,
        Command::Backup(command) => command.run(&options.connect()?).await,
        Command::Import(command) => command.run(options.clone(), arguments.json).await,
        Command::Kubernetes(command) => command.run(options).boxed().await,
        Command::Fleet => fleet::show(&options.connect()?).await,
        Command::Dns => dns::zone(&options.connect()?).await,
        Command::Operation(command) => command.run(&options.connect()?).await,
        Command::Audit(audit) => audit.run(&options.connect()?, arguments.json).await,
        Command::Health => health::show(&options.connect()?).await,
        Command::Slo { account } => slo::show(&options.connect()?, account).await,
        Command::Usage(usage) => usage.run(&options.connect()?, arguments.json).await,
        Command::Setting(command) => command.run(&options.connect()?).await,
        Command::Worker(command) => command.run(&options.connect()?).await,
        Command::Token(command) => command.run(&options.connect()?).await,
        Command::Login(login) => login.run(options).await,
        Command::Logout(logout) => logout.run().await,
        Command::Status => status::show(&options.connect()?, &Clock::system()).await,
        Command::Archive(command) => command.run(arguments.json).await,
        Command::Dedup(command) => command.run().await,
        Command::Dev(command) => command.run(options).await,
    }
}
