//! Forms the directory's Raft group when a new fleet starts.

use crate::limits::RECONCILE_INTERVAL;
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::api::cell::Member;
use bulkhead_replica::Replica;
use bulkhead_service::jobs::Job;
use std::{path::PathBuf, time::Duration};

/// Forms the group, or waits until another node has. Then it removes this node's permission to begin a new fleet: otherwise the node would begin
/// another one if it lost its directory.
pub struct FormGroup {
    replica: Replica,
    /// The members, if this node forms the group.
    voters: Option<Vec<Member>>,
    data: PathBuf,
    is_finished: bool,
}

impl FormGroup {
    pub fn new(replica: Replica, voters: Option<Vec<Member>>, data: PathBuf) -> Self {
        Self { replica, voters, data, is_finished: false }
    }
}

impl Job for FormGroup {
    const NAME: &'static str = "form group";
    const RETRY_MAX: Duration = RECONCILE_INTERVAL;
    type Error = anyhow::Error;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        if self.replica.is_formed().await? {
            if BootstrapMode::of(&self.data)? == Some(BootstrapMode::NewFleet) {
                BootstrapMode::done(&self.data)?;
            }
            self.is_finished = true;
        } else if let Some(voters) = &self.voters {
            self.replica.form(voters).await?;
        }
        Ok(RECONCILE_INTERVAL)
    }

    fn is_finished(&self) -> bool {
        self.is_finished
    }
}
