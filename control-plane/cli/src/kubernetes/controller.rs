//! The sidecar of each pod. Among the pods that run the control plane, the one that holds the lease does the work.
//!
//! Every task inspects the fleet anew and takes one step, so another pod can continue at any time. An error is logged
//! and the task is repeated, because a sidecar that exited would make its pod unready.

use super::{Pod, StatusLog, cells, invitations, keys, lease::Lease, upgrade};
use crate::{
    CliError,
    endpoints::cells::LIST as LIST_CELLS,
    limits::{
        CONTROLLER_RETRY_PAUSE_MAX, CONTROLLER_STOP_TIMEOUT, DECLARATION_CHECK_INTERVAL, KUBERNETES_POLL_INTERVAL,
        RECOVERY_FILE_SAVE_INTERVAL,
    },
};
use bulkhead_api::is_routed;
use bulkhead_hosting::{host_dir::HostIdentity, protocol::FleetSecret, server_state::ServerState};
use bulkhead_service::shutdown;
use futures::{FutureExt as _, TryFutureExt as _};
use std::{convert::Infallible, time::Duration};
use tokio::time::{sleep, timeout};

/// Runs until the process receives a shutdown signal.
pub async fn run(pod: &Pod) -> Result<(), CliError> {
    tokio::select! {
        result = wait_until_stopped(pod) => result,
        never = repeat(KUBERNETES_POLL_INTERVAL, || keys::publish_pending_keys(pod).map_ok(|()| String::new())) => match never {},
        never = repeat(KUBERNETES_POLL_INTERVAL, || finish_joining(pod)) => match never {},
        never = lead(pod).boxed() => match never {},
    }
}

/// After the signal, waits for a fleet file that is being applied, because a generated key would otherwise be lost.
async fn wait_until_stopped(pod: &Pod) -> Result<(), CliError> {
    shutdown::wait_for_signal().await.map_err(|error| CliError::Failed(error.to_string()))?;
    if timeout(CONTROLLER_STOP_TIMEOUT, pod.keys_lock.lock()).await.is_err() {
        eprintln!("The fleet file was applied only in part. The next controller will continue.");
    }
    Ok(())
}

/// Repeats a task, and logs each new status that it returns. The pause grows while the task fails.
async fn repeat<F>(interval: Duration, mut task: impl FnMut() -> F) -> Infallible
where
    F: Future<Output = Result<String, CliError>>,
{
    let mut log = StatusLog::default();
    let mut retry_pause = KUBERNETES_POLL_INTERVAL;
    loop {
        match Box::pin(task()).await {
            Ok(status) => {
                log.report(status);
                retry_pause = KUBERNETES_POLL_INTERVAL;
                sleep(interval).await;
            }
            Err(error) => {
                log.report(describe_error(&error));
                sleep(retry_pause).await;
                retry_pause = CONTROLLER_RETRY_PAUSE_MAX.min(retry_pause * 3 / 2);
            }
        }
    }
}

/// Leaves out the advice for users of the command line.
fn describe_error(error: &CliError) -> String {
    match error {
        CliError::Unreachable { addresses, reason } | CliError::OutcomeUnknown { addresses, reason } => {
            format!("Waiting for the control plane at {addresses} ({reason}).")
        }
        error => format!("Error, will retry: {error}"),
    }
}

async fn finish_joining(pod: &Pod) -> Result<String, CliError> {
    match pod.host_of(&pod.name) {
        Some(host) => invitations::finish_joining(pod, &host).await,
        None => Ok(String::new()),
    }
}

/// Does the controller's work whenever this pod holds the lease.
async fn lead(pod: &Pod) -> Infallible {
    let mut lease = Lease::new(pod);
    let mut log = StatusLog::default();
    loop {
        if let Err(error) = lead_once(pod, &mut lease).await {
            log.report(describe_error(&error));
        }
        sleep(KUBERNETES_POLL_INTERVAL * 2).await;
    }
}

async fn lead_once(pod: &Pod, lease: &mut Lease<'_>) -> Result<(), CliError> {
    let has_admin_token = pod.host_dir.secret_file(FleetSecret::AdminToken).exists();
    let Some(identity) = pod.host_dir.load_identity()?.filter(|_| has_admin_token) else { return Ok(()) };
    // A standalone server has no other pod. It applies its root credentials before it is set up.
    if pod.host_of(&pod.name).is_none() {
        if ServerState::load(&pod.host_dir)?.is_some_and(|state| state.is_set_up) {
            keys::publish_root_key(pod).await?;
            match configure(pod).await {}
        }
        return Ok(());
    }

    let Some(valid_until) = lease.acquire().await? else { return Ok(()) };
    eprintln!("This pod is the controller.");
    tokio::select! {
        biased;
        () = lease.hold(valid_until) => eprintln!("This pod is no longer the controller."),
        never = manage_fleet(pod, &identity) => match never {},
    }
    Ok(())
}

async fn manage_fleet(pod: &Pod, identity: &HostIdentity) -> Infallible {
    tokio::select! {
        never = repeat(KUBERNETES_POLL_INTERVAL, || invitations::advance(pod, identity)) => never,
        never = repeat(KUBERNETES_POLL_INTERVAL * 2, || cells::advance(pod, identity)) => never,
        never = repeat(KUBERNETES_POLL_INTERVAL * 2, || upgrade::advance(pod)) => never,
        never = configure(pod) => never,
    }
}

/// Applies the fleet file whenever it changes, and keeps the recovery file up to date.
async fn configure(pod: &Pod) -> Infallible {
    let applied_digest = tokio::sync::Mutex::new(None);
    let apply = || async {
        let mut applied_digest = applied_digest.lock().await;
        if applied_digest.is_none() {
            let all_cells = pod.options.connect()?.call(LIST_CELLS).await?;
            if !all_cells.iter().any(|cell| is_routed(&cell.state)) {
                return Ok("The fleet file waits for the first cell.".into());
            }
        }

        // Save the recovery file at once, because the fleet file may have created a backup key.
        match keys::apply_fleet_file(pod, &mut applied_digest).await? {
            true => keys::save_recovery_file(pod).await,
            false => Ok(String::new()),
        }
    };

    // Until the file has been applied, each attempt updates the health report.
    let check = || async {
        match *applied_digest.lock().await {
            Some(_) => keys::check_fleet_file(pod).await,
            None => Ok(String::new()),
        }
    };

    tokio::select! {
        never = repeat(KUBERNETES_POLL_INTERVAL * 2, apply) => never,
        never = repeat(DECLARATION_CHECK_INTERVAL, check) => never,
        never = repeat(RECOVERY_FILE_SAVE_INTERVAL, || keys::save_recovery_file(pod)) => never,
    }
}
