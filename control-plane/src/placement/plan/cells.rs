//! Explains why a cell does not accept new accounts.

use crate::{
    context::Context,
    directory::{record, rules::cell},
};
use bulkhead_api::{CellCertificate, CellState, ClosedBy};
use bulkhead_model::{CellId, api::control_plane::Figures};

/// Why a cell takes no accounts at all: it is closed or down. For a full cell the reason has the present usage.
pub fn closed(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    if let CellState::Closed { by: ClosedBy::SoftLimit { .. } } = record.state {
        return Some(record.load(cx.watch.figures(id, record)).waits_for_room());
    }
    let closed = record.closed(cx.env.clock.wall());
    closed.or_else(|| down(cx, id, record).map(|why| format!("it is down: {why}")))
}

/// Why a cell that should serve requests does not, and how to start it; `None` while it serves.
pub fn down(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    let outage = cx.watch.outage(id).filter(|_| cell::is_routed(&record.state))?;
    let silent = outage.silent.filter(|_| cx.provisioner.local().is_some());
    let start = silent.map(|node| format!(" (`bulkhead node start {id}-{node}`)")).unwrap_or_default();
    Some(outage.why + &start)
}

/// Why a cell refuses even an account without reservations.
pub fn refuses(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    let one = Figures { accounts: 1, ..Figures::default() };
    closed(cx, id, record).or_else(|| record.load(cx.watch.figures(id, record)).refuses(one))
}

/// The certificate of a cell as the API shows it.
pub fn vouched(vouched: &record::Vouched) -> CellCertificate {
    match vouched {
        record::Vouched::Nothing => CellCertificate::None,
        record::Vouched::Waived => CellCertificate::Waived,
        record::Vouched::By(certified) => CellCertificate::Held {
            build: certified.build.clone(),
            digest: certified.digest.clone(),
            issued_at: certified.issued,
            expires_at: certified.expires,
        },
    }
}
