//! `POST /admin/v1/clock`: compares this node's clock with that of the control plane.

use super::{AdminState, error::AdminError};
use bulkhead_model::clock::ClockReport;

pub(super) async fn compare(admin: AdminState, other: ClockReport) -> Result<Option<ClockReport>, AdminError> {
    admin.env.clock.compare_with(other);
    let save_result = admin.index.replica().save_trusted_time().await;
    save_result.map_err(|error| AdminError::Unavailable(format!("cannot save the trusted time: {error}")))?;
    Ok(admin.env.clock.report())
}
