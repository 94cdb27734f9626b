//! Collects the routes of the API. Every route needs an [`Endpoint`], so that its caller is authorised and the [OpenAPI
//! document](super::openapi) is complete.

use super::{
    access::{self, Authenticator},
    endpoint::{Endpoint, EndpointSpec, has_body},
};
use crate::context::Context;
use axum::{
    Router,
    extract::FromRef,
    handler::Handler,
    middleware,
    routing::{MethodFilter, on},
};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::{collections::HashMap, sync::Arc};

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The `bulkhead` command of each [audit action](EndpointSpec::audit_actions) that an endpoint declares.
pub type AuditCommands = Arc<HashMap<&'static str, &'static str>>;

/// An API call with the JSON schemas of its request body and its response.
pub struct EndpointDescription {
    pub spec: EndpointSpec,
    pub request_schema: Option<MakeSchema>,
    pub response_schema: Option<MakeSchema>,
}

fn schema<T: JsonSchema + 'static>() -> Option<MakeSchema> {
    has_body::<T>().then_some(|generator| generator.subschema_for::<T>())
}

/// Every middleware clones the state of the axum `Router`, so that state is a cheap `Arc<Context>`. The `Context`
/// itself is cloned only once, for the handler.
impl FromRef<Arc<Self>> for Context {
    fn from_ref(shared: &Arc<Self>) -> Self {
        Self::clone(shared)
    }
}

/// The routes of the API with their descriptions.
pub struct Routes {
    router: Router<Arc<Context>>,
    authenticator: Arc<Authenticator>,
    descriptions: Vec<EndpointDescription>,
}

impl Routes {
    pub fn new(authenticator: Arc<Authenticator>) -> Self {
        Self { router: Router::new(), authenticator, descriptions: Vec::new() }
    }

    /// Adds a handler, wrapped in the middleware that authorises its caller.
    pub fn add<Req: JsonSchema + 'static, Resp: JsonSchema + 'static, const PARAM_COUNT: usize, T: 'static>(
        mut self,
        Endpoint { spec, .. }: Endpoint<Req, Resp, PARAM_COUNT>,
        handler: impl Handler<T, Arc<Context>>,
    ) -> Self {
        let filter = MethodFilter::try_from(spec.method.clone()).expect("the API uses only ordinary methods");
        let authorization_state = (Arc::clone(&self.authenticator), spec.access);
        let route = on(filter, handler)
            .route_layer(middleware::from_fn_with_state(authorization_state, access::authorize_request));
        self.router = self.router.route(spec.path, route);
        self.descriptions.push(EndpointDescription {
            spec,
            request_schema: schema::<Req>(),
            response_schema: schema::<Resp>(),
        });
        self
    }

    pub fn finish(self) -> (Router<Arc<Context>>, Vec<EndpointDescription>) {
        (self.router, self.descriptions)
    }
}
