//! The gates that the jobs need while a cell may still return to release 0.1.0. Release 0.3.0 deletes this module.

use bulkhead_model::upgrade_floor::Gate;

/// History is dropped for the whole margin of free space. Undoing an upgrade would not bring that history back.
pub(crate) const FULL_FREE_MARGIN: Gate = Gate::index_format(16);
