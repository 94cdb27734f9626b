//! Detects a request body that lags behind the rate at which an upload is safe from other clients.
//!
//! A small body is read before its signature is verified. Without this, anyone could occupy all connections by sending
//! headers and then nothing.

use super::activity::{Activity, LaggingRequest};
use crate::{
    env::Clock,
    limits::{BODY_LAG_MAX, PROTECTED_BYTES_PER_SECOND_MIN},
};
use std::{pin::Pin, task::Context, time::Duration};
use tokio::time::{Instant, Sleep, sleep_until};

/// The pace of one body. Only time spent waiting for the client counts.
pub(super) struct BodyPace {
    activity: Activity,
    clock: Clock,
    /// How long the client may keep the server waiting before the body lags.
    credit: Duration,
    waiting_since: Option<Instant>,
    timer: Option<Pin<Box<Sleep>>>,
    lag: Option<LaggingRequest>,
}

impl BodyPace {
    pub fn new(activity: Activity, clock: Clock) -> Self {
        Self { activity, clock, credit: BODY_LAG_MAX, waiting_since: None, timer: None, lag: None }
    }

    /// Records that the body waits for the client, and wakes the task when the credit runs out.
    pub fn record_wait(&mut self, cx: &mut Context<'_>) {
        let lags_at = *self.waiting_since.get_or_insert_with(|| self.clock.now()) + self.credit;
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(lags_at)));
        while self.lag.is_none() && timer.as_mut().poll(cx).is_ready() {
            if timer.deadline() < lags_at {
                timer.as_mut().reset(lags_at);
            } else {
                self.lag = Some(self.activity.begin_lag());
            }
        }
    }

    pub fn record_bytes(&mut self, bytes: usize) {
        let wait = self.waiting_since.take().map(|since| self.clock.now().saturating_duration_since(since));
        let earned = Duration::from_secs(bytes as u64) / PROTECTED_BYTES_PER_SECOND_MIN;
        self.credit = self.credit.saturating_sub(wait.unwrap_or_default()) + earned;
        if self.credit >= BODY_LAG_MAX / 2 {
            self.lag = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::{BoxError, RequestBody};
    use bytes::Bytes;
    use futures::StreamExt as _;
    use http_body::Frame;
    use http_body_util::{BodyExt as _, StreamBody};
    use tokio::time::{sleep, timeout};

    const RATE: usize = PROTECTED_BYTES_PER_SECOND_MIN as usize;

    /// Reads a body that delivers one of these numbers of bytes each second. Returns whether the connection was idle
    /// between each two of them, and after the last.
    async fn idle_states<const N: usize>(lens: [usize; N]) -> [bool; N] {
        let frames = futures::stream::iter(lens).then(|len| async move {
            sleep(Duration::from_secs(1)).await;
            Ok::<_, BoxError>(Frame::data(Bytes::from(vec![0; len])))
        });

        let activity = Activity::tracked();
        let _request = activity.begin_request();
        let body = RequestBody::from_http_body(StreamBody::new(frames), Duration::from_hours(1), Clock::system());
        let mut body = body.reporting_lag_to(&activity);
        let mut states = [false; N];
        for is_idle in &mut states {
            body.frame().await.expect("a frame").expect("no error");
            drop(timeout(Duration::from_millis(500), body.frame()).await);
            *is_idle = activity.idle_since().is_some();
        }
        states
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_only_while_its_body_lags() {
        assert_eq!(idle_states([RATE; 20]).await, [false; 20]);
        assert_eq!(idle_states([1, 1, 1, RATE, 1, 1]).await, [false, true, true, false, true, false]);
    }
}
