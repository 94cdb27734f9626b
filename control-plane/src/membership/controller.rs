//! Forms the directory's Raft group when a new fleet starts.

use crate::limits::RECONCILE_INTERVAL;
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::api::cell::Member;
use bulkhead_raft_store::Replica;
use bulkhead_service::jobs::Job;
use std::{path::PathBuf, time::Duration};

/// Forms the Raft group, or waits until another node has formed it. Then deletes the record that this node was started
/// with `--new-fleet`, so that it does not start another fleet if it loses its data.
pub struct FormGroupJob {
    replica: Replica,
    /// The group's initial voters if this node forms the group, or `None` if it waits for another node to do so.
    voters: Option<Vec<Member>>,
    data_dir: PathBuf,
    is_finished: bool,
}

impl FormGroupJob {
    pub fn new(replica: Replica, voters: Option<Vec<Member>>, data_dir: PathBuf) -> Self {
        Self { replica, voters, data_dir, is_finished: false }
    }
}

impl Job for FormGroupJob {
    const NAME: &'static str = "form group";
    const RETRY_DELAY_MAX: Duration = RECONCILE_INTERVAL;
    type Error = anyhow::Error;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        if self.replica.is_formed().await? {
            if BootstrapMode::load(&self.data_dir)? == Some(BootstrapMode::NewFleet) {
                BootstrapMode::clear(&self.data_dir)?;
            }
            self.is_finished = true;
        } else if let Some(voters) = &self.voters {
            self.replica.form_group(voters).await?;
        }

        Ok(RECONCILE_INTERVAL)
    }

    fn is_finished(&self) -> bool {
        self.is_finished
    }
}
