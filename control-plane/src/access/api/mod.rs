//! The routes for tokens, sessions and the audit log.

pub mod audit;
pub mod sessions;
pub mod tenant_changes;
pub mod tokens;

use crate::http::routes::Routes;
use bulkhead_api::endpoints::access as endpoints;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::LIST_TENANT_CHANGES, tenant_changes::search)
        .add(endpoints::AUDIT_LOG, audit::list)
        .add(endpoints::CREATE_SESSION, sessions::create)
        .add(endpoints::SIGN_OUT, sessions::sign_out)
        .add(endpoints::CREATE_TOKEN, tokens::create)
        .add(endpoints::LIST_TOKENS, tokens::list)
        .add(endpoints::REVOKE_TOKEN, tokens::revoke)
}
