//! Sends a machine's report to every node of the control plane, and waits for orders.

use bulkhead_hosting::limits::{CALL_TIMEOUT, HEARTBEAT, REPORT_INTERVAL, REPORT_RETRY};
use futures::{StreamExt as _, stream::FuturesUnordered};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};
use tokio::time::{sleep, timeout};

/// The timeout of a call whose answer the control plane may delay.
pub const TIMEOUT: Duration = HEARTBEAT.saturating_add(CALL_TIMEOUT);

/// Calls all nodes and passes the first answer to `take`. Answers are read linearizably, so none is older than that of an earlier round.
///
/// Retries nodes that fail, so that a restarted node soon has the report. Returns an error once all have failed. Returns `None` as soon as the report is
/// outdated.
pub async fn round<A, E, F: Future<Output = Result<A, E>>>(
    nodes: &[SocketAddr],
    call: impl Fn(SocketAddr) -> F,
    is_outdated: impl Fn() -> bool,
    take: impl FnOnce(A),
) -> Option<Result<(), E>> {
    let call_after = async |pause: Duration, node: SocketAddr| {
        sleep(pause).await;
        (node, call(node).await)
    };
    let answered = async {
        let mut calls: FuturesUnordered<_> = nodes.iter().map(|node| call_after(Duration::ZERO, *node)).collect();
        let mut not_failed: BTreeSet<_> = nodes.iter().copied().collect();
        take(loop {
            // Without any node, there is nothing to do until the report changes.
            let Some(ended) = calls.next().await else { return std::future::pending().await };
            match ended {
                (_, Ok(answer)) => break answer,
                (node, Err(error)) => {
                    not_failed.remove(&node);
                    if not_failed.is_empty() {
                        return Some(Err(error));
                    }
                    calls.push(call_after(REPORT_RETRY, node));
                }
            }
        });
        // Slower nodes must receive the report too. Their answers are not needed.
        let _ = timeout(CALL_TIMEOUT, calls.count()).await;
        Some(Ok(()))
    };
    let outdated = async {
        sleep(REPORT_INTERVAL).await;
        while !is_outdated() {
            sleep(REPORT_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        result = answered => result,
        () = outdated => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[tokio::test(start_paused = true)]
    async fn a_round_retries_a_failed_node_and_ends_when_the_report_changes() {
        let nodes = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let failures = &Cell::new(0);
        let call = move |node: SocketAddr| async move {
            if node == nodes[0] {
                failures.set(failures.get() + 1);
                return Err(());
            }
            sleep(HEARTBEAT).await;
            Ok(7)
        };
        let mut taken = None;
        assert_eq!(round(&nodes, call, || failures.get() >= 3, |answer| taken = Some(answer)).await, None);
        assert_eq!(taken, None);
        assert_eq!(round(&nodes, call, || false, |answer| taken = Some(answer)).await, Some(Ok(())));
        assert_eq!(taken, Some(7));
        assert_eq!(round(&nodes[..1], call, || false, drop).await, Some(Err(())));
    }
}
