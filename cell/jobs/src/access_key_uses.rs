//! Records when access keys were last used.

use super::Job;
use bulkhead_cell_index::{access_key_uses::AccessKeyUseBuffer, index::IndexHandle};
use bulkhead_cell_limits::KEY_USES_FLUSH_INTERVAL;
use bulkhead_service::Env;
use std::{convert::Infallible, time::Duration};

pub struct AccessKeyUseRecorder {
    pub uses: AccessKeyUseBuffer,
    pub index: IndexHandle,
    pub env: Env,
}

impl Job for AccessKeyUseRecorder {
    const NAME: &'static str = "key uses";
    type Error = Infallible;

    async fn step(&mut self) -> Result<Duration, Infallible> {
        self.uses.flush(&self.index, &self.env).await;
        Ok(KEY_USES_FLUSH_INTERVAL)
    }
}
