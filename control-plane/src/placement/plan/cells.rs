//! Explains why a cell does not accept new accounts.

use crate::{
    context::Context,
    directory::{
        read, record,
        rules::{cell, standalone},
    },
};
use bulkhead_api::{CellCertificate, CellState, ClosedBy};
use bulkhead_model::{CellId, api::control_plane::ResourceAmounts};
use bulkhead_raft_store::{StateReader, StoreError};

/// Returns why a cell accepts no accounts at all: it is temporary, closed or down. For a full cell, the reason includes
/// the current usage.
pub fn closed_reason(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    let temporary = temporary_reason(&cx.directory.local_view(), id);
    if let Some(reason) = temporary.unwrap_or_else(|error| Some(format!("its purpose cannot be read: {error}"))) {
        return Some(reason);
    }

    if let CellState::Closed { by: ClosedBy::SoftLimit { .. } } = record.state {
        return Some(record.capacity_usage(cx.cell_monitor.used_capacity(id, record)).describe_reopen_condition());
    }
    let closed_reason = record.closed_reason(cx.env.clock.wall_time());
    closed_reason.or_else(|| down_reason(cx, id, record).map(|reason| format!("it is down: {reason}")))
}

/// Returns a reason if the cell must never receive an account, because it is removed after a test.
pub fn temporary_reason(view: &dyn StateReader, id: &CellId) -> Result<Option<String>, StoreError> {
    let is_temporary = read::placement::cell_purpose(view, id)?.is_some_and(|purpose| purpose.is_temporary());
    Ok(is_temporary.then(|| "it is a temporary cell for a drill or a rollout".into()))
}

/// Returns a reason if the cell is standalone and the fleet has an ordinary cell, which takes the accounts instead.
pub fn standalone_reason(cx: &Context, record: &record::Cell) -> Option<String> {
    if !record.is_standalone() {
        return None;
    }

    match cx.directory.local_cells() {
        Ok(cells) if standalone::is_only_cell(cells.values()) => None,
        Ok(_) => Some("it is standalone, and the fleet has an ordinary cell".into()),
        Err(error) => Some(format!("the other cells cannot be read: {error}")),
    }
}

/// Returns why a cell that should be serving requests is down, with a hint on how to start it. Returns `None` if it is
/// not down.
pub fn down_reason(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    let outage = cx.cell_monitor.outage(id).filter(|_| cell::is_routed(&record.state))?;
    let unreachable_node = outage.unreachable_node.filter(|_| cx.provisioner.local_provisioner().is_some());
    let start_hint = unreachable_node.map(|node| format!(" (`bulkhead node start {id}-{node}`)")).unwrap_or_default();
    Some(outage.reason + &start_hint)
}

/// Returns why a cell would reject even an account that reserves no capacity, or `None` if it would accept one.
pub fn new_account_rejection_reason(cx: &Context, id: &CellId, record: &record::Cell) -> Option<String> {
    let one_account = ResourceAmounts { accounts: 1, ..ResourceAmounts::default() };
    closed_reason(cx, id, record)
        .or_else(|| standalone_reason(cx, record))
        .or_else(|| record.capacity_usage(cx.cell_monitor.used_capacity(id, record)).rejection_reason(one_account))
}

/// Converts the certificate of a cell to its API representation.
pub fn to_api_certificate(certificate_status: &record::CertificateStatus) -> CellCertificate {
    match certificate_status {
        record::CertificateStatus::Missing => CellCertificate::None,
        record::CertificateStatus::Waived => CellCertificate::Waived,
        record::CertificateStatus::Standalone => CellCertificate::Standalone,
        record::CertificateStatus::Certified(certificate_summary) => CellCertificate::Issued {
            build: certificate_summary.build.clone(),
            digest: certificate_summary.digest.clone(),
            issued_at: certificate_summary.issued_at,
            expires_at: certificate_summary.expires_at,
        },
    }
}
