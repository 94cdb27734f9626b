//! Switches the fleet to signed vouchers once no cell or router runs a build that needs the earlier kind, which any
//! holder of the machine token can read and forge. The switch is a restriction, so no recovery undoes it.

use super::read::uses_signed_vouchers;
use crate::{
    accounts::command::MergeRestrictions,
    context::{Context, controller::Controller},
    directory::{DirectoryError, format::V13, read, rules::cell},
    limits::{OLDER_ROUTER_SILENCE_MIN, RECONCILE_INTERVAL, SIGNED_VOUCHERS_CHECK_INTERVAL},
};
use bulkhead_model::{
    CellId,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_service::jobs::Job;
use std::{collections::BTreeSet, time::Duration};

/// A cell writes this format only when all of its nodes support signed vouchers.
const INDEX_FORMAT_MIN: u8 = 15;

pub struct SignedVoucherSwitch {
    cx: Context,
    /// The cells that have reported a sufficient index format. A cell's format never decreases.
    upgraded_cells: BTreeSet<CellId>,
}

enum Readiness {
    Ready,
    /// Not all processes have been heard from.
    Unknown,
    /// The name of a cell or router that runs an older build.
    OlderBuild(String),
}

impl SignedVoucherSwitch {
    pub fn new(cx: Context) -> Self {
        Self { cx, upgraded_cells: BTreeSet::new() }
    }

    async fn readiness(&mut self) -> Result<Readiness, DirectoryError> {
        let cx = &self.cx;
        for (id, record) in cx.directory.local_cells()?.iter().filter(|(_, record)| cell::is_routed(&record.state)) {
            if self.upgraded_cells.contains(id) {
                continue;
            }
            match cx.cell_admin.index_format(id, &record.nodes).await {
                Ok(format) if format >= Some(INDEX_FORMAT_MIN) => drop(self.upgraded_cells.insert(id.clone())),
                Ok(_) => return Ok(Readiness::OlderBuild(format!("cell {id}"))),
                // The health check reports a cell that does not respond.
                Err(_) => return Ok(Readiness::Unknown),
            }
        }

        if let Some(router) = cx.process_reports.router_without_signed_vouchers() {
            return Ok(Readiness::OlderBuild(router.to_string()));
        }

        // A new fleet need not wait for the reports of its routers, because it has no requests that could fail.
        let has_heard_from_routers = cx.env.clock.now() >= cx.health.started_at + OLDER_ROUTER_SILENCE_MIN;
        let is_new_fleet = read::accounts_after(&cx.directory.local_view(), None, 1)?.is_empty();
        Ok(if has_heard_from_routers || is_new_fleet { Readiness::Ready } else { Readiness::Unknown })
    }
}

impl Job for SignedVoucherSwitch {
    const NAME: &'static str = "signed vouchers";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, DirectoryError> {
        if self.cx.directory.raft_replica().format_version() < V13 {
            return Ok(RECONCILE_INTERVAL);
        }
        if uses_signed_vouchers(&self.cx.directory.local_view())? {
            self.suspend();
            return Ok(Duration::from_hours(1));
        }

        let readiness = self.readiness().await?;
        *self.cx.health.signed_vouchers_blocker.lock() = match &readiness {
            Readiness::OlderBuild(name) => Some(name.clone()),
            Readiness::Ready | Readiness::Unknown => None,
        };

        if matches!(readiness, Readiness::Ready) {
            let mut restrictions = Restrictions::default();
            restrictions.impose(Restriction::RevokedSharedVoucherKey, self.cx.env.clock.wall_time());
            self.cx
                .directory
                .propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false })
                .await?;
            tracing::info!("the cells now sign their vouchers");
        }
        Ok(SIGNED_VOUCHERS_CHECK_INTERVAL)
    }
}

impl Controller for SignedVoucherSwitch {
    fn suspend(&mut self) {
        self.cx.health.signed_vouchers_blocker.lock().take();
    }
}
