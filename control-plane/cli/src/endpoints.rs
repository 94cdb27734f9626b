//! Short names for the modules that define the control plane's API endpoints.

pub use bulkhead_control_plane::{
    access::endpoints as access, accounts::endpoints as accounts, audit_backup::endpoints as audit_backup,
    cell_recovery::endpoints as cell_recovery, cells::endpoints as cells, declarations::endpoints as declarations,
    host_config::endpoints as host_config, hosts::endpoints as hosts, membership::endpoints as membership,
    monitoring::endpoints as monitoring, operations::endpoints as operations, placement::endpoints as placement,
    recovery::endpoints as recovery, rewind::endpoints as rewind, rollouts::endpoints as rollouts,
    rotation::endpoints as rotation, routing::endpoints as routing, settings::endpoints as settings,
    transfers::backups::endpoints as backups, transfers::moves::endpoints as moves,
    transfers::standbys::endpoints as standbys,
};
