//! The reasons for rejecting a request because of load or lack of space. Each reason has one name, which appears in the
//! response message, in the request's event, and as a label of the metric `bulkhead_s3_refusals_total`.
//!
//! The table in `docs/reference/refusals.md` is generated from this file, so the links below are relative to that page.
//! Update it with `UPDATE_EXPECT=1 make test-rust K=reference`.

/// The manual's entry for a reason, in Markdown.
#[derive(Debug, Clone, Copy)]
pub struct ReasonDocumentation {
    pub refused_by: &'static str,
    pub cause: &'static str,
    pub tenant_action: &'static str,
    pub operator_action: &'static str,
}

macro_rules! reasons {
    ($(
        $(#[doc = $cause:literal])+
        $reason:ident $name:literal, by: $refused_by:literal, tenant: $tenant:literal, operator: $operator:literal;
    )+) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Reason { $($(#[doc = $cause])+ $reason),+ }

        impl Reason {
            pub const ALL: &[Self] = &[$(Self::$reason),+];

            pub fn name(self) -> &'static str {
                match self { $(Self::$reason => $name),+ }
            }

            pub fn description(self) -> ReasonDocumentation {
                match self {
                    $(Self::$reason => ReasonDocumentation {
                        refused_by: $refused_by,
                        cause: concat!($($cause),+).trim_start(),
                        tenant_action: $tenant,
                        operator_action: $operator,
                    }),+
                }
            }
        }
    };
}

reasons! {
    /// The router has too many requests in flight, or 64 are waiting for an unknown access key or bucket to appear in
    /// its routing table.
    RouterBusy "router_busy", by: "Router",
        tenant: "Retry with backoff.",
        operator: "Add routers. Look for clients with invalid keys. See the [limits](load-control.md#resources).";

    /// The router has too many requests in flight to the cell, or from one account or source address.
    CellSlots "cell_slots", by: "Router",
        tenant: "Reduce concurrency.",
        operator: "Check `bulkhead cell load`. Add routers.";

    /// The cell's circuit breaker is open because its nodes are not responding.
    CellUnavailable "cell_unavailable", by: "Router",
        tenant: "Wait for `Retry-After`.",
        operator: "Check `bulkhead cell show` and start the nodes. The breaker closes automatically.";

    /// The account is sending far more requests than its cell accepts.
    Throttled "throttled", by: "Router",
        tenant: "Reduce the request rate.",
        operator: "Check `bulkhead cell load` to see why the cell refuses them.";

    /// The account exceeded the limit stated in the message.
    AccountLimit "account_limit", by: "Cell",
        tenant: "Wait for `Retry-After`, or ask for a higher limit.",
        operator: "Raise it with `bulkhead account limits`.";

    /// The node is already tracking limits for 65,536 active accounts.
    ActiveAccounts "active_accounts", by: "Cell",
        tenant: "Retry with backoff.",
        operator: "Stop adding accounts with `bulkhead cell close`.";

    /// The account has 512 queued requests, or the node has 2,048 or too many long polls.
    QueueFull "queue_full", by: "Cell",
        tenant: "Reduce concurrency.",
        operator: "Find the busiest accounts with `bulkhead cell load` and lower their limits or weights. See also the \
            [limits of long polls](load-control.md#queues-and-long-polls).";

    /// The request was queued for 4 s, or for 50 ms under sustained overload.
    QueueTime "queue_time", by: "Cell",
        tenant: "Retry with backoff.",
        operator: "As for `queue_full`. Also look for a slow disk.";

    /// The request's deadline of 10 to 60 s expired in the queue.
    Deadline "deadline", by: "Cell",
        tenant: "Retry with backoff.",
        operator: "As for `queue_time`.";

    /// No memory for the request body became available within 2 s.
    BodyMemoryExhausted "body_memory", by: "Cell",
        tenant: "Upload fewer objects or parts at once.",
        operator: "Give new cells a larger `body_budget_bytes`.";

    /// The cell has reached its limit of write results, which it keeps to deduplicate retries.
    RecordedOutcomes "recorded_outcomes", by: "Cell",
        tenant: "Reduce the write rate.",
        operator: "Lower the busiest accounts' write limits. Close the cell to new accounts. The limit [depends on the \
            blueprint](../internals/checkpoints.md#limits-derived-from-the-blueprint).";

    /// Fewer than a majority of the nodes, or of the voters, have free space beyond the reserve of 768 MiB plus one
    /// data file (the blueprint's `extent_bytes`).
    DiskFull "disk_full", by: "Cell",
        tenant: "Delete objects. Reads and listings still work.",
        operator: "[Free or add disk space](../operators/runbooks.md#disk-full). Close the cell to new accounts.";

    /// An erasure-coded cell has no raw space until recent data has been coded or deleted data has been freed.
    CodingBehind "coding_behind", by: "Cell",
        tenant: "Retry with backoff. Reads, listings and deletes still work.",
        operator: "[Check that coding makes progress](../operators/erasure-coding.md#when-writes-wait-for-coding).";

    /// The account's encryption key is not cached, and Vault did not unwrap it within 2 s.
    KeyUnavailable "key_unavailable", by: "Cell",
        tenant: "Retry with backoff. Listings and deletes still work.",
        operator: "Fix the [Vault](../operators/root-keys.md) error shown by `bulkhead cell jobs`.";

    /// The node cannot reach a majority of the cell's voters.
    NoQuorum "no_quorum", by: "Cell",
        tenant: "Retry with backoff.",
        operator: "Start or [replace](../operators/nodes.md) the failed nodes.";

    /// The account is moving to another cell, and the cutover took too long or interrupted the request.
    AccountMoving "account_moves", by: "Router or cell",
        tenant: "Retry with backoff.",
        operator: "Check the [move](../operators/moves.md) with `bulkhead account moves`.";

    /// The same request was running when nodes crashed.
    Quarantined "quarantined", by: "Cell",
        tenant: "Stop sending the request and tell the operator.",
        operator: "Report the crash. List entries with `bulkhead cell quarantine` and release one with `bulkhead cell \
            lift`.";
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
