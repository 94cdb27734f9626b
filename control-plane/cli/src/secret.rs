//! `bulkhead secret`: lists and rotates the fleet's secrets.

use crate::{
    CliError, GlobalOptions, Output,
    endpoints::rotation::{self, RotateSecrets, RotationStatus, SecretInfo, SecretName, Secrets, Step},
    operation::WaitOption,
    output::{format_time, render_table},
    progress::{Progress, ProgressAmount},
};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_service::env::Clock;
use clap::Subcommand;
use std::time::Duration;

/// How often in a row the operator's token may be rejected. Its file changes during a rotation.
const REJECTIONS_MAX: u32 = 20;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the fleet's secrets, and show a running rotation.
    #[command(after_help = "Example: bulkhead secret list")]
    List,
    /// Replace secrets while the fleet keeps serving.
    ///
    /// Run this on a control plane host. The rotation continues if the command is interrupted; run it again to keep
    /// waiting. Rotating the CA invalidates the certificates that you have issued yourself.
    #[command(after_help = "Example: bulkhead secret rotate --all")]
    Rotate {
        /// Secrets to replace, as shown by `bulkhead secret list`.
        #[arg(value_name = "NAME", required_unless_present = "all")]
        names: Vec<SecretName>,
        /// Replace all secrets that the fleet uses. Exits with status 1 if some must be replaced by hand.
        #[arg(long, conflicts_with = "names")]
        all: bool,
        #[command(flatten)]
        wait: WaitOption,
    },
}

impl Command {
    pub async fn run(self, options: &GlobalOptions) -> Result<Output, CliError> {
        let api = options.connect()?;
        let secrets = api.call(rotation::LIST).await?;
        let Self::Rotate { mut names, all, wait } = self else { return Ok(Output::formatted(format_list, &secrets)) };

        let (manual, automatic): (Vec<_>, Vec<_>) = secrets
            .secrets
            .into_iter()
            .filter(|secret| all && secret.is_in_use)
            .partition(|secret| secret.manual_procedure.is_some());
        names.extend(automatic.iter().map(|secret| secret.name));

        let mut secrets = api.call_with_body(rotation::ROTATE, &RotateSecrets { names: names.clone() }).await?;
        let mut text = if let Some(started) = secrets.rotation.as_ref().filter(|_| wait.wait == 0) {
            format!("{}. To follow it, run `bulkhead secret list`.\n", describe_progress(started))
        } else {
            let names = secrets.rotation.as_ref().map_or(names, |rotation| rotation.names.clone());
            secrets = wait_for_end(options, &secrets, wait).await?;
            describe_result(&names, &secrets)
        };

        for SecretInfo { name, manual_procedure, .. } in &manual {
            text += &format!("Not rotated: {name}; {}.\n", manual_procedure.as_deref().unwrap_or_default());
        }
        Ok(Output::new(text, &secrets).with_exit_status((!manual.is_empty()).into()))
    }
}

/// Waits for the end of the rotation in `started`, and fails unless it has finished.
async fn wait_for_end(options: &GlobalOptions, started: &Secrets, wait: WaitOption) -> Result<Secrets, CliError> {
    let Some(own) = &started.rotation else { return Ok(started.clone()) };
    let clock = Clock::system();
    let deadline = clock.now() + Duration::from_secs(wait.wait);
    let mut progress = Progress::start();
    let mut last_status = String::new();
    let mut rejection_count = 0;
    loop {
        // Connect anew, because the rotation replaces the token and the certificate of this command.
        let status = match async { options.connect()?.call(rotation::LIST).await }.await {
            Ok(Secrets { rotation: Some(rotation), .. }) if rotation.started_at == own.started_at => {
                rejection_count = 0;
                describe_progress(&rotation)
            }
            Ok(secrets) if has_finished(own, started, &secrets) => return Ok(secrets),
            Ok(_) => {
                return Err(CliError::Failed("a recovery has interrupted the rotation; run the command again".into()));
            }
            Err(CliError::Unauthorized { .. }) if rejection_count == REJECTIONS_MAX => {
                return Err(CliError::Failed(
                    "your token is no longer valid, but the rotation continues in the background. Sign in again or get \
                     the new token from a control plane host, and run `bulkhead secret list`"
                        .into(),
                ));
            }
            Err(error) => {
                rejection_count += u32::from(matches!(error, CliError::Unauthorized { .. }));
                error.to_string()
            }
        };

        if clock.now() >= deadline {
            return Err(wait.timeout_error(&format!("the rotation ({status})"), "bulkhead secret list"));
        }
        progress.update_bar_only(&status, ProgressAmount::Unknown);
        if status != last_status {
            progress.log(clock.machine_time(), &status);
            last_status = status;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn has_finished(rotation: &RotationStatus, before: &Secrets, after: &Secrets) -> bool {
    let mut rotated =
        before.secrets.iter().zip(&after.secrets).filter(|(secret, _)| rotation.names.contains(&secret.name));
    rotated.all(|(before, after)| after.rotated_at.is_some() && after.rotated_at != before.rotated_at)
}

fn describe_progress(rotation: &RotationStatus) -> String {
    let step = match rotation.step {
        Step::Accept => "Step 1 of 4: distributing the new secrets",
        Step::Use => "Step 2 of 4: switching to the new secrets",
        Step::Retire => "Step 3 of 4: retiring the old secrets",
        Step::Reencrypt => "Step 4 of 4: replacing the secrets inside the cells",
    };
    match rotation.waiting_for.is_empty() {
        true => step.to_owned(),
        false => format!("{step}; waiting for {}", rotation.waiting_for.join(", ")),
    }
}

fn describe_result(names: &[SecretName], secrets: &Secrets) -> String {
    let mut text = format!("Rotated {}.\n", names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "));
    if names.contains(&SecretName::Ca) {
        text += "Certificates that you issued yourself, such as those of Prometheus or a DNS server, must be issued again.\n";
    }
    if names.contains(&SecretName::BackupKey) {
        text += "The next backup of each account will be a full one. Older backups stay readable.\n";
    }
    if secrets.is_recovery_file_outdated {
        text += "Your recovery file is now outdated. Run `bulkhead recovery-file save FILE`, and keep the result outside \
                 the fleet.\n";
    }
    text
}

fn format_list(secrets: &Secrets) -> String {
    let rows = secrets.secrets.iter().filter(|secret| secret.is_in_use).map(|secret| {
        [
            secret.name.to_string(),
            secret.rotated_at.map_or_else(|| "-".into(), format_time),
            if secret.manual_procedure.is_some() { "by hand" } else { "bulkhead secret rotate" }.to_owned(),
            describe_purpose(secret.name).to_owned(),
        ]
    });

    let mut text = render_table(["NAME", "LAST ROTATED", "ROTATION", "PURPOSE"], rows, "");
    match &secrets.rotation {
        Some(rotation) => text += &format!("\nA rotation is running. {}.\n", describe_progress(rotation)),
        None if secrets.is_recovery_file_outdated || secrets.is_backup_key_unsaved => {
            text += "\nNo recovery file has the current secrets. Run `bulkhead recovery-file save FILE`.\n";
        }
        None => {}
    }
    text
}

fn describe_purpose(name: SecretName) -> &'static str {
    match name {
        SecretName::Ca => "signs the certificates of all processes",
        SecretName::FleetKey => "is the source of the cell keys and of the tokens of cells and workers",
        SecretName::CellKeys => "encrypt access keys and account keys",
        SecretName::InternalTokens => "authenticate calls to and within cells and the control plane",
        SecretName::TransferKeys => "protect secrets that move between cells",
        SecretName::AdminToken => "is the first token of operators",
        SecretName::MachineToken => "authenticates processes that have no role; rotating it retires it",
        SecretName::BackupKey => "encrypts backups",
    }
}
