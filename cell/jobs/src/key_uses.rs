//! Records when access keys were last used.

use super::Job;
use bulkhead_cell_index::{index::IndexHandle, key_uses::KeyUses};
use bulkhead_cell_limits::KEY_USES_LOOK;
use bulkhead_service::Env;
use std::{convert::Infallible, time::Duration};

pub struct RecordKeyUses {
    pub uses: KeyUses,
    pub index: IndexHandle,
    pub env: Env,
}

impl Job for RecordKeyUses {
    const NAME: &'static str = "key uses";
    type Error = Infallible;

    async fn step(&mut self) -> Result<Duration, Infallible> {
        self.uses.record(&self.index, &self.env).await;
        Ok(KEY_USES_LOOK)
    }
}
