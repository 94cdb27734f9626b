//! Collects the routes of the API. A route needs an [`Endpoint`], so that its caller is checked and the [document](super::openapi) is complete.

use super::{
    access::{self, Gatekeeper},
    endpoint::{Call, Endpoint},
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
pub struct Described {
    pub call: Call,
    pub body: Option<MakeSchema>,
    pub answer: Option<MakeSchema>,
}

fn schema<T: JsonSchema + 'static>() -> Option<MakeSchema> {
    (TypeId::of::<T>() != TypeId::of::<()>()).then_some(|generator| generator.subschema_for::<T>())
}

/// Every middleware clones the router's state, so the state is an `Arc` and only the handler gets a copy.
impl FromRef<Arc<Self>> for Context {
    fn from_ref(shared: &Arc<Self>) -> Self {
        Self::clone(shared)
    }
}

/// The routes of the API with their descriptions.
pub struct Routes {
    router: Router<Arc<Context>>,
    gatekeeper: Arc<Gatekeeper>,
    calls: Vec<Described>,
}

impl Routes {
    pub fn new(gatekeeper: Arc<Gatekeeper>) -> Self {
        Self { router: Router::new(), gatekeeper, calls: Vec::new() }
    }

    /// Adds a handler behind the check of its caller.
    pub fn add<Q: JsonSchema + 'static, A: JsonSchema + 'static, const IDS: usize, T: 'static>(
        mut self,
        Endpoint { call, .. }: Endpoint<Q, A, IDS>,
        handler: impl Handler<T, Arc<Context>>,
    ) -> Self {
        let filter = MethodFilter::try_from(call.method.clone()).expect("the API uses only ordinary methods");
        let guarded = (Arc::clone(&self.gatekeeper), call.access);
        let route = on(filter, handler).route_layer(middleware::from_fn_with_state(guarded, access::guard));
        self.router = self.router.route(call.path, route);
        self.calls.push(Described { call, body: schema::<Q>(), answer: schema::<A>() });
        self
    }

    pub fn finish(self) -> (Router<Arc<Context>>, Vec<Described>) {
        (self.router, self.calls)
    }
}
