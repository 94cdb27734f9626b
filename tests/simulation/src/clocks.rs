//! Clocks that run slowly, and machines that are paused while time passes.

use crate::host::RunningMachine;

/// The most that a clock loses per second. While 150 ms pass on any other clock, this one still advances by 100 ms,
/// which is what read leases assume.
pub const SLOWDOWN_PERMILLE_MAX: u64 = 330;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PauseKind {
    /// The process is stopped. Both clocks continue, and messages wait for it.
    Process,
    /// The machine is suspended. Only its wall clock continues, and the other nodes cannot reach it.
    Machine,
}

/// How time passes for one process. It starts with correct clocks.
#[derive(Default)]
pub struct LocalTime {
    /// The milliseconds that both clocks lose per second.
    pub slowdown_permille: u64,
    pub pause: Option<PauseKind>,
    lost_micros: u64,
    /// The time that has passed only on the wall clock.
    suspended_ms: u64,
    /// The time that the process has yet to notice, because it was stopped.
    stopped_ms: u64,
}

impl LocalTime {
    /// Simulates the millisecond that ends at `now_ms`.
    pub fn step(&mut self, machine: &RunningMachine, now_ms: u64, wall_skew_ms: i64) {
        let previously_lost_ms = self.lost_micros / 1_000;
        self.lost_micros += self.slowdown_permille;
        let lost_ms = self.lost_micros / 1_000;
        if lost_ms > previously_lost_ms {
            return;
        }

        match self.pause {
            Some(PauseKind::Process) => self.stopped_ms += 1,
            Some(PauseKind::Machine) => self.suspended_ms += 1,
            None => {
                let monotonic_ms = now_ms - lost_ms - self.suspended_ms;
                let wall_skew_ms = wall_skew_ms.saturating_add_unsigned(self.suspended_ms);
                machine.skip_and_run_until(std::mem::take(&mut self.stopped_ms), monotonic_ms, wall_skew_ms);
            }
        }
    }
}
