//! Collects the routes of the API. A route needs an [`Endpoint`], so that its caller is checked and the
//! [document](super::openapi) is complete.

use super::{
    access::{self, Authenticator},
    endpoint::{Endpoint, EndpointSpec},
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
use std::{any::TypeId, sync::Arc};

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// A call with the schemas of its body and its response.
pub struct CallDescription {
    pub call: EndpointSpec,
    pub body: Option<MakeSchema>,
    pub response: Option<MakeSchema>,
}

fn schema<T: JsonSchema + 'static>() -> Option<MakeSchema> {
    (TypeId::of::<T>() != TypeId::of::<()>()).then_some(|generator| generator.subschema_for::<T>())
}

/// Every middleware clones the router's state, so the state is a cheap `Arc<Context>`. The `Context` itself is cloned
/// only once, for the handler.
impl FromRef<Arc<Self>> for Context {
    fn from_ref(shared: &Arc<Self>) -> Self {
        Self::clone(shared)
    }
}

/// The routes of the API with their descriptions.
pub struct Routes {
    router: Router<Arc<Context>>,
    authenticator: Arc<Authenticator>,
    calls: Vec<CallDescription>,
}

impl Routes {
    pub fn new(authenticator: Arc<Authenticator>) -> Self {
        Self { router: Router::new(), authenticator, calls: Vec::new() }
    }

    /// Adds a handler, wrapped in the middleware that authorises its caller.
    pub fn add<Q: JsonSchema + 'static, A: JsonSchema + 'static, const IDS: usize, T: 'static>(
        mut self,
        Endpoint { spec: call, .. }: Endpoint<Q, A, IDS>,
        handler: impl Handler<T, Arc<Context>>,
    ) -> Self {
        let filter = MethodFilter::try_from(call.method.clone()).expect("the API uses only ordinary methods");
        let guard_state = (Arc::clone(&self.authenticator), call.access);
        let route = on(filter, handler).route_layer(middleware::from_fn_with_state(guard_state, access::guard));
        self.router = self.router.route(call.path, route);
        self.calls.push(CallDescription { call, body: schema::<Q>(), response: schema::<A>() });
        self
    }

    pub fn finish(self) -> (Router<Arc<Context>>, Vec<CallDescription>) {
        (self.router, self.calls)
    }
}
