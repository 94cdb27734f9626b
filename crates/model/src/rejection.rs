//! The reasons for rejecting a request because of load or lack of space. Each reason has one name, which appears in the
//! response message, in the request's event, and as a label of the metric `bulkhead_s3_refusals_total`.
//! `docs/reference/refusals.md` describes what tenants and operators can do about each.

macro_rules! reasons {
    ($($(#[$doc:meta])* $reason:ident $name:literal;)+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason { $($(#[$doc])* $reason),+ }

        impl Reason {
            pub const ALL: &[Self] = &[$(Self::$reason),+];

            pub fn name(self) -> &'static str {
                match self { $(Self::$reason => $name),+ }
            }
        }
    };
}

reasons! {
    /// All request slots of a router are in use, or too many requests are waiting for the lookup of a new key or
    /// bucket.
    RouterBusy "router_busy";
    /// The router's request slots for the cell, or the account's share of them, are all in use.
    CellSlots "cell_slots";
    /// The router's circuit breaker for the cell is open.
    CellUnavailable "cell_unavailable";
    /// The account is sending far more requests than its cell recently accepted.
    Throttled "throttled";
    /// The account is over one of its limits.
    AccountLimit "account_limit";
    /// A node already tracks the limits of as many accounts as it can.
    ActiveAccounts "active_accounts";
    /// The account's admission queues on a node are full.
    QueueFull "queue_full";
    /// The request waited too long in the admission queue.
    QueueTime "queue_time";
    /// The request's deadline has passed.
    Deadline "deadline";
    /// A node has no memory left for bodies.
    BodyMemory "body_memory";
    /// The cell's table of recent write results, which it keeps to detect retries, is full.
    RecordedOutcomes "recorded_outcomes";
    /// The disks of the cell are full.
    DiskFull "disk_full";
    /// The raw space of an erasure-coded cell is used up by copies that have not been coded or freed yet.
    CodingBehind "coding_behind";
    /// The account's key could not be unwrapped by Vault.
    KeyUnavailable "key_unavailable";
    /// A majority of the cell's nodes is unreachable.
    NoQuorum "no_quorum";
    /// The account is moving between two cells.
    AccountMoves "account_moves";
    /// The request matches one that was running when nodes crashed, and is temporarily blocked.
    Quarantined "quarantined";
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reference_documentation_lists_every_reason() {
        let document = include_str!("../../../docs/reference/refusals.md");
        let rows = document.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
        let documented_reasons: Vec<&str> =
            rows.map(|(name, _)| name).filter(|name| !name.contains(['{', ' ', '.'])).collect();
        let reasons: Vec<&str> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(documented_reasons, reasons, "docs/reference/refusals.md on the left, the reasons on the right");
    }
}
