//! Guests in the fleet simulation: after any moves, failovers and recoveries, each account can still write to a bucket
//! of the other. If they are in different cells, that needs a delegation for the guest's current cell.

use super::{Feature, Invariant};
use crate::fleet::{run::Fleet, steps::ACCOUNT_COUNT, tenant::Request};
use async_trait::async_trait;

const CROSS_CELL_WRITES_COUNTER: &str = "writes of guests from another cell";

pub struct Guests;

#[async_trait(?Send)]
impl Feature for Guests {
    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CROSS_CELL_WRITES_COUNTER]
    }

    /// The check runs late, because it adds a bucket for a moment, which the other checks do not expect.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        if !fleet.history().missing_accounts.is_empty() {
            return;
        }

        for owner in 0..ACCOUNT_COUNT {
            let guest = (owner + 1) % ACCOUNT_COUNT;
            let result = fleet.eventually(async || write_as_guest(fleet, owner, guest).await).await;
            fleet.require(result.is_ok(), Invariant::EndpointsReachAccount, || {
                format!("a guest cannot write to a bucket of account {}: {result:?}", fleet.account_id(owner))
            });
        }
    }
}

async fn write_as_guest(fleet: &Fleet, owner: usize, guest: usize) -> Result<(), String> {
    let send = async |account, request| {
        let reply = fleet.send(account, request).await;
        if reply.is_success() { Ok(reply) } else { Err(reply.to_string()) }
    };

    let bucket = format!("guests-{owner}");
    if send(owner, Request::new("HEAD", &bucket)).await.is_err() {
        send(owner, Request::new("PUT", &bucket)).await?;
    }
    let policy = format!(
        r#"{{"Statement":{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"s3:PutObject","Resource":"arn:aws:s3:::{bucket}/*"}}}}"#,
        fleet.account_id(guest)
    );
    send(owner, Request::new("PUT", format!("{bucket}?policy=")).body(policy)).await?;

    let write = send(guest, Request::new("PUT", format!("{bucket}/key")).body("from a guest")).await?;
    if write.cell() != send(guest, Request::new("GET", "")).await?.cell() {
        fleet.increment_counter(CROSS_CELL_WRITES_COUNTER.into());
    }

    send(owner, Request::new("DELETE", format!("{bucket}/key"))).await?;
    send(owner, Request::new("DELETE", &bucket)).await?;
    Ok(())
}
