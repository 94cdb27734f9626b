//! Why a request is refused for load or for want of room. Each reason has one name, which stands in the answer's message, in the request's event, and as a
//! label of the metric `bulkhead_s3_refusals_total`. `docs/reference/refusals.md` says for each what a tenant and an operator can do.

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
    /// All request slots of a router are taken, or too many requests wait to learn where a new key or bucket is.
    RouterBusy "router_busy";
    /// The slots of a cell in a router are taken, or the account's part of them.
    CellSlots "cell_slots";
    /// The router's circuit breaker for the cell is open.
    CellUnavailable "cell_unavailable";
    /// The account asks for far more than its cell recently accepted.
    Throttled "throttled";
    /// The account is over one of its limits.
    AccountLimit "account_limit";
    /// A node already tracks the limits of as many accounts as it can.
    ActiveAccounts "active_accounts";
    /// The account's admission queues on a node are full.
    QueueFull "queue_full";
    /// The request waited too long in the admission queue.
    QueueTime "queue_time";
    /// Nobody waits for the answer any more.
    Deadline "deadline";
    /// A node has no memory left for bodies.
    BodyMemory "body_memory";
    /// The cell keeps the outcomes of as many recent requests as it can.
    RecordedOutcomes "recorded_outcomes";
    /// The disks of the cell are full.
    DiskFull "disk_full";
    /// The raw space of a coded cell is taken by copies that have not been coded or freed yet.
    CodingBehind "coding_behind";
    /// Vault does not unwrap the account's key.
    KeyUnavailable "key_unavailable";
    /// Most nodes of the cell do not answer.
    NoQuorum "no_quorum";
    /// The account is between two cells.
    AccountMoves "account_moves";
    /// Requests like this one have crashed nodes.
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
    fn the_document_for_people_has_every_reason() {
        let document = include_str!("../../../docs/reference/refusals.md");
        let rows = document.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
        let listed: Vec<&str> = rows.map(|(name, _)| name).filter(|name| !name.contains(['{', ' ', '.'])).collect();
        let reasons: Vec<&str> = Reason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(listed, reasons, "docs/reference/refusals.md on the left, the reasons on the right");
    }
}
