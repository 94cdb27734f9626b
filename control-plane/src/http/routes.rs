//! Routes with their description: required role, query, body and response. Every route needs one, so the generated document ([`super::openapi`]) is
//! complete.

use super::access::{self, Access, Gatekeeper};
use crate::context::Context;
use axum::{
    Router,
    handler::Handler,
    middleware,
    routing::{MethodFilter, on},
};
use bulkhead_model::api::control_plane::Role;
use http::Method;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use std::sync::Arc;

type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// One call of the API.
#[derive(Clone)]
pub struct Call {
    pub method: Method,
    pub path: &'static str,
    pub summary: &'static str,
    pub access: Access,
    /// Name and description of each parameter.
    pub query: Vec<(&'static str, &'static str)>,
    pub body: Option<MakeSchema>,
    pub status: u16,
    pub answer: Option<MakeSchema>,
}

impl Call {
    fn new(method: Method, path: &'static str, role: Role, status: u16, summary: &'static str) -> Self {
        let access = Access { role, machines: false, hosts: false, changes: method != Method::GET };
        Self { method, path, summary, access, query: Vec::new(), body: None, status, answer: None }
    }

    /// A read.
    pub fn get(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::GET, path, Role::ReadOnly, 200, summary)
    }

    /// A read whose question is a body.
    pub fn ask(path: &'static str, summary: &'static str) -> Self {
        let mut call = Self::new(Method::POST, path, Role::ReadOnly, 200, summary);
        call.access.changes = false;
        call
    }

    pub fn post(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::POST, path, Role::Operator, 200, summary)
    }

    pub fn put(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::PUT, path, Role::Operator, 200, summary)
    }

    /// Responds with `204`.
    pub fn delete(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::DELETE, path, Role::Operator, 204, summary)
    }

    /// Requires the admin role.
    pub fn admin(mut self) -> Self {
        self.access.role = Role::Admin;
        self
    }

    /// Allows routers and cells too.
    pub fn machines(mut self) -> Self {
        self.access.machines = true;
        self
    }

    /// Allows hosts, and nobody else.
    pub fn hosts(mut self) -> Self {
        self.access.hosts = true;
        self
    }

    pub fn query(mut self, name: &'static str, meaning: &'static str) -> Self {
        self.query.push((name, meaning));
        self
    }

    pub fn takes<T: JsonSchema>(mut self) -> Self {
        self.body = Some(|generator| generator.subschema_for::<T>());
        self
    }

    pub fn answers<T: JsonSchema>(self) -> Self {
        let status = self.status;
        self.answers_with::<T>(status)
    }

    pub fn answers_with<T: JsonSchema>(mut self, status: u16) -> Self {
        self.status = status;
        self.answer = Some(|generator| generator.subschema_for::<T>());
        self
    }
}

/// The routes of the API with their descriptions.
pub struct Routes {
    router: Router<Context>,
    gatekeeper: Arc<Gatekeeper>,
    calls: Vec<Call>,
}

impl Routes {
    pub fn new(gatekeeper: Arc<Gatekeeper>) -> Self {
        Self { router: Router::new(), gatekeeper, calls: Vec::new() }
    }

    /// Adds a call behind the check of its caller.
    pub fn call<H, T>(mut self, call: Call, handler: H) -> Self
    where
        H: Handler<T, Context>,
        T: 'static,
    {
        let filter = MethodFilter::try_from(call.method.clone()).expect("the API uses only ordinary methods");
        let guarded = (Arc::clone(&self.gatekeeper), call.access);
        let route = on(filter, handler).route_layer(middleware::from_fn_with_state(guarded, access::guard));
        self.router = self.router.route(call.path, route);
        self.calls.push(call);
        self
    }

    /// The router, and the calls in their order of addition.
    pub fn finish(self) -> (Router<Context>, Vec<Call>) {
        (self.router, self.calls)
    }
}
