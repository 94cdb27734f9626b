//! `bulkhead kubernetes`: the commands that the pods of the Helm chart run besides the servers.
//!
//! Each pod of a fleet is an ordinary host. Its init container runs [`join`], and its main container runs the host
//! agent. A sidecar runs the [`controller`], which does with the ordinary API what an operator would do by hand.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

mod api;
mod cells;
mod controller;
mod invitations;
mod join;
mod keys;
mod lease;
mod settings;
mod state;
mod upgrade;

use crate::{CliError, GlobalOptions, Output};
use api::KubernetesApi;
use bulkhead_hosting::host_dir::HostDir;
use bulkhead_model::{Az, HostName};
use clap::{Args, Subcommand};
use std::path::PathBuf;

/// The hosts that run the control plane. The first of them founds the fleet.
const CONTROL_PLANE_HOSTS: [&str; 3] = ["a-0", "b-0", "c-0"];

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check this pod's volume, and make a new pod of a fleet a host.
    #[command(after_help = "Example: bulkhead kubernetes join --release bulkhead --pod bulkhead-a-0")]
    Join(PodOptions),
    /// Keep the fleet or the standalone server consistent with the release's values.
    #[command(after_help = "Example: bulkhead kubernetes controller --release bulkhead --pod bulkhead-a-0")]
    Controller(PodOptions),
}

#[derive(Debug, Args)]
pub struct PodOptions {
    /// Prefix of the names of the release's resources.
    #[arg(long, value_name = "NAME")]
    release: String,
    /// Name of this pod.
    #[arg(long, value_name = "NAME")]
    pod: String,
    /// Directory in which the chart mounts its values and Secrets.
    #[arg(long, value_name = "DIR", default_value = "/release")]
    files: PathBuf,
}

/// This pod and its release.
struct Pod {
    kubernetes: KubernetesApi,
    options: GlobalOptions,
    host_dir: HostDir,
    release: String,
    name: String,
    files_dir: PathBuf,
    /// Held while keys are generated or copied into the Secret.
    keys_lock: tokio::sync::Mutex<()>,
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        match self {
            Self::Join(pod_options) => join::run(&Pod::new(pod_options, options)?).await.map(Output::message),
            Self::Controller(pod_options) => {
                controller::run(&Pod::new(pod_options, options)?).await?;
                Ok(Output::message("The controller has stopped."))
            }
        }
    }
}

impl Pod {
    fn new(pod_options: PodOptions, options: &GlobalOptions) -> Result<Self, CliError> {
        let PodOptions { release, pod, files } = pod_options;
        Ok(Self {
            kubernetes: KubernetesApi::from_service_account()?,
            options: options.clone(),
            host_dir: HostDir::new(&options.data)?,
            release,
            name: pod,
            files_dir: files,
            keys_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the name of the host that a pod of the release runs, such as `a-0`.
    fn host_of(&self, pod: &str) -> Option<HostName> {
        pod.strip_prefix(&self.release)?.strip_prefix('-')?.parse().ok().filter(|host| az_of(host).is_some())
    }

    /// Exists from the time that the pod joins until it has taken over from the host that it replaces. The pod is not
    /// ready meanwhile, so the disruption budget protects the other AZs.
    fn joining_marker(&self) -> PathBuf {
        self.host_dir.file_path("joining")
    }
}

fn az_of(host: &HostName) -> Option<Az> {
    let (letter, ordinal) = host.as_str().split_once('-')?;
    let is_valid = ["a", "b", "c"].contains(&letter) && ordinal.parse::<u32>().is_ok();
    format!("az-{letter}").parse().ok().filter(|_| is_valid)
}

/// Prints a message unless it is the same as the previous one, so that a loop can report what it is waiting for.
#[derive(Default)]
struct StatusLog {
    last_message: String,
}

impl StatusLog {
    fn report(&mut self, message: String) {
        if message != self.last_message && !message.is_empty() {
            eprintln!("{message}");
        }
        self.last_message = message;
    }
}
