//! Sends a machine's report to every node of the control plane, and waits for the machine's desired state.

use bulkhead_hosting::limits::{AGENT_REQUEST_TIMEOUT, HEARTBEAT_INTERVAL, REPORT_POLL_INTERVAL, REPORT_RETRY_PAUSE};
use futures::{StreamExt as _, stream::FuturesUnordered};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};
use tokio::time::{sleep, timeout};

/// The timeout of a long-polling call, whose response the control plane may delay.
pub const LONG_POLL_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_add(AGENT_REQUEST_TIMEOUT);

/// Calls all control-plane nodes and passes the first response to `on_response`. Any node's response is acceptable: it
/// comes from a linearizable read, so it is never older than a response from an earlier call of this function.
///
/// Retries nodes that fail, so that a restarted node soon has the report. Returns an error once all have failed.
/// Returns `None` as soon as `is_outdated` says that the report has changed.
pub async fn send_to_all<A, E, F: Future<Output = Result<A, E>>>(
    nodes: &[SocketAddr],
    call: impl Fn(SocketAddr) -> F,
    is_outdated: impl Fn() -> bool,
    on_response: impl FnOnce(A),
) -> Option<Result<(), E>> {
    let call_after = async |pause: Duration, node: SocketAddr| {
        sleep(pause).await;
        (node, call(node).await)
    };

    let call_all_nodes = async {
        let mut calls: FuturesUnordered<_> = nodes.iter().map(|node| call_after(Duration::ZERO, *node)).collect();
        let mut nodes_without_failure: BTreeSet<_> = nodes.iter().copied().collect();
        on_response(loop {
            // If `nodes` is empty, there is nothing to do until the report changes.
            let Some(result) = calls.next().await else { return std::future::pending().await };
            match result {
                (_, Ok(response)) => break response,
                (node, Err(error)) => {
                    nodes_without_failure.remove(&node);
                    if nodes_without_failure.is_empty() {
                        return Some(Err(error));
                    }
                    calls.push(call_after(REPORT_RETRY_PAUSE, node));
                }
            }
        });

        // Wait for the remaining calls, so that slower nodes receive the report too. Their responses are ignored.
        let _ = timeout(AGENT_REQUEST_TIMEOUT, calls.count()).await;
        Some(Ok(()))
    };

    let wait_until_outdated = async {
        sleep(REPORT_POLL_INTERVAL).await;
        while !is_outdated() {
            sleep(REPORT_POLL_INTERVAL).await;
        }
    };

    tokio::select! {
        biased;
        result = call_all_nodes => result,
        () = wait_until_outdated => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn failed_node_is_retried_until_report_changes() {
        let nodes = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let failures = &Cell::new(0);
        let call = move |node: SocketAddr| async move {
            if node == nodes[0] {
                failures.set(failures.get() + 1);
                return Err(());
            }
            sleep(HEARTBEAT_INTERVAL).await;
            Ok(7)
        };

        let mut received = None;
        assert_eq!(send_to_all(&nodes, call, || failures.get() >= 3, |response| received = Some(response)).await, None);
        assert_eq!(received, None);
        assert_eq!(send_to_all(&nodes, call, || false, |response| received = Some(response)).await, Some(Ok(())));
        assert_eq!(received, Some(7));
        assert_eq!(send_to_all(&nodes[..1], call, || false, drop).await, Some(Err(())));
    }
}
