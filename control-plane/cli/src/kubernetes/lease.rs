//! Elects one controller with a Kubernetes Lease. A lease has expired if its version has not changed for its duration,
//! so the pods' clocks need not agree.

use super::{Pod, api::COORDINATION};
use crate::{CliError, limits::CONTROLLER_LEASE_DURATION};
use bulkhead_api::periods::format_with_millis;
use bulkhead_service::env::Clock;
use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

pub struct Lease<'a> {
    pod: &'a Pod,
    clock: Clock,
    /// The last version that was read, and when it was first read.
    observed: Option<(Value, Instant)>,
}

impl<'a> Lease<'a> {
    pub fn new(pod: &'a Pod) -> Self {
        Self { pod, clock: Clock::system(), observed: None }
    }

    /// Takes or renews the lease. Returns the time until which this pod may act, or `None` if another pod holds it.
    pub async fn acquire(&mut self) -> Result<Option<Instant>, CliError> {
        let path = format!("leases/{}", self.pod.release);
        let started_at = self.clock.now();
        let lease = self.pod.kubernetes.get(COORDINATION, &path).await?;
        let version = &lease["metadata"]["resourceVersion"];
        self.observed.take_if(|(observed_version, _)| observed_version != version);
        let (_, observed_at) = self.observed.get_or_insert_with(|| (version.clone(), self.clock.now()));

        let is_held_by_other = lease["spec"]["holderIdentity"].as_str().is_some_and(|holder| holder != self.pod.name);
        if is_held_by_other && started_at < *observed_at + CONTROLLER_LEASE_DURATION {
            return Ok(None);
        }

        // The time makes each renewal a change. Kubernetes requires six fractional digits.
        let renew_time = format_with_millis(self.clock.machine_time()).replace('Z', "000Z");
        let patch = json!({
            "metadata": { "resourceVersion": version },
            "spec": {
                "holderIdentity": self.pod.name,
                "leaseDurationSeconds": CONTROLLER_LEASE_DURATION.as_secs(),
                "renewTime": renew_time,
            },
        });
        self.pod.kubernetes.call(Method::PATCH, COORDINATION, &path, Some(&patch)).await?;
        Ok(Some(started_at + CONTROLLER_LEASE_DURATION * 2 / 3))
    }

    /// Renews the lease, and returns when this pod must stop acting.
    pub async fn hold(&mut self, mut valid_until: Instant) {
        loop {
            let renewal = async {
                sleep(CONTROLLER_LEASE_DURATION / 6).await;
                self.acquire().await
            };

            match timeout_at(valid_until, renewal).await {
                Ok(Ok(Some(renewed_until))) => valid_until = renewed_until,
                Ok(Err(error)) => eprintln!("Cannot renew the lease: {error}"),
                Ok(Ok(None)) | Err(_) => return,
            }
        }
    }
}
