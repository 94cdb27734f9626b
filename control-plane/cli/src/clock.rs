//! `bulkhead clock`: confirms the clock after a jump.

use super::{CliError, Connection, Output, output::format_time};
use crate::endpoints::monitoring;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Trust the current time of the machines' clocks.
    ///
    /// After a jump or a shutdown of more than an hour, nothing expires by the new time until you confirm it. Check the
    /// time first, because what has expired by a wrong clock cannot be brought back.
    #[command(after_help = "Example: bulkhead clock confirm")]
    Confirm,
}

impl Command {
    pub async fn run(self, api: &Connection) -> Result<Output, CliError> {
        let Self::Confirm = self;
        let confirmation = api.call(monitoring::CONFIRM_CLOCK).await?;
        let mut text = format!("Confirmed that the time is {}.\n", format_time(confirmation.time));
        if !confirmation.pending.is_empty() {
            let nodes = confirmation.pending.join(", ");
            text += &format!("These will follow once they respond and their clocks agree: {nodes}\n");
        }
        Ok(Output::new(text, &confirmation))
    }
}
