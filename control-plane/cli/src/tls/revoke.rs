//! `bulkhead tls revoke`: makes the fleet refuse a machine that got its certificate with `bulkhead tls request`.

use crate::{CliError, Connection, Output, endpoints::hosts, limits::REVOCATION_TIMEOUT, prompt::TypedConfirmation};
use bulkhead_hosting::limits::POLL_INTERVAL;
use bulkhead_service::env::Clock;
use clap::Args;
use std::net::IpAddr;

#[derive(Debug, Args)]
pub struct Revoke {
    /// Private IP address of the machine.
    address: IpAddr,
    /// Revoke a node even if its cell could lose its majority or its last copy of some data.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    yes: TypedConfirmation,
}

impl Revoke {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let address = self.address.to_string();
        self.yes.confirm(&format!("This permanently cuts the machine at {address} off."), &address)?;
        api.call(hosts::REVOKE_MACHINE.with_ids(&address).with_query("force", self.force.then_some(true))).await?;

        let clock = Clock::system();
        let deadline = clock.now() + REVOCATION_TIMEOUT;
        let progress = loop {
            let progress = api.call(hosts::MACHINE_REVOCATION.with_ids(&address)).await?;
            if progress.pending.is_empty() || clock.now() >= deadline {
                break progress;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let unconfirmed = [progress.pending.as_slice(), progress.unreachable.as_slice()].concat();
        let result = match unconfirmed.is_empty() {
            true => "All other machines will refuse it within seconds".to_owned(),
            false => format!("These have not confirmed that they refuse it: {}", unconfirmed.join(", ")),
        };
        let text = format!(
            "Revoked {address}. {result}.\nIf it was stolen, stop it and then replace its secrets; see \
             docs/reference/aws.md.\n"
        );
        Ok(Output::new(text, &progress).with_exit_status((!unconfirmed.is_empty()).into()))
    }
}
