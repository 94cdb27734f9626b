//! Typed definitions of API calls. The server registers a handler for each, and clients call them. The OpenAPI
//! document describes those of the operator API.

use super::access::{AccessRequirements, Role, table::require_listed};
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{any::TypeId, fmt::Display, marker::PhantomData};

/// An API call whose request body is a `Req`, whose response is a `Resp`, and whose path has `PARAM_COUNT` parameters.
/// The type `()` means that there is no JSON body.
pub struct Endpoint<Req, Resp, const PARAM_COUNT: usize = 0> {
    pub spec: EndpointSpec,
    types: PhantomData<fn(Req) -> Resp>,
}

/// Whether a request or response of this type has a JSON body.
pub fn has_body<T: 'static>() -> bool {
    TypeId::of::<T>() != TypeId::of::<()>()
}

/// The parts of an [`Endpoint`] that do not depend on its types.
#[derive(Clone)]
pub struct EndpointSpec {
    pub method: Method,
    pub path: &'static str,
    pub summary: &'static str,
    /// Only the operator API uses this field and those below.
    pub access: AccessRequirements,
    /// The name and description of each query parameter.
    pub query: &'static [(&'static str, &'static str)],
    /// The HTTP status of a successful response.
    pub status: u16,
    /// The actions that the call writes to the audit log, each with the `bulkhead` command that the log shows for it.
    pub audit_actions: &'static [(&'static str, &'static str)],
}

impl<Req, Resp, const PARAM_COUNT: usize> Endpoint<Req, Resp, PARAM_COUNT> {
    const fn new(method: Method, mutates: bool, path: &'static str, summary: &'static str) -> Self {
        assert!(count_parameters(path) == PARAM_COUNT, "the number of parameters in the path must equal PARAM_COUNT");
        let role = if mutates { Role::Operator } else { Role::ReadOnly };
        let access = AccessRequirements { role, mutates, ..AccessRequirements::READ };
        let spec = EndpointSpec { method, path, summary, access, query: &[], status: 200, audit_actions: &[] };
        Self { spec, types: PhantomData }
    }

    pub const fn get(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::GET, false, path, summary)
    }

    /// Defines a POST call with the access rules of a GET: by default the read-only role may make it.
    pub const fn post_with_read_access(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::POST, false, path, summary)
    }

    pub const fn post(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::POST, true, path, summary)
    }

    pub const fn put(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::PUT, true, path, summary)
    }

    pub const fn delete(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::DELETE, true, path, summary).with_status(204)
    }

    /// Requires the admin role.
    pub const fn require_admin(mut self) -> Self {
        self.spec.access.role = Role::Admin;
        self
    }

    /// Also allows the processes that the table of internal calls names, and holders of the machine token.
    pub const fn allow_machine_token(mut self) -> Self {
        require_listed(self.spec.path);
        self.spec.access.allows_machine_token = true;
        self
    }

    /// Also allows transfer workers.
    pub const fn allow_workers(mut self) -> Self {
        require_listed(self.spec.path);
        self.spec.access.allows_workers = true;
        self
    }

    /// Allows only hosts.
    pub const fn hosts_only(mut self) -> Self {
        require_listed(self.spec.path);
        self.spec.access.is_hosts_only = true;
        self
    }

    /// Requires a permanent API token, and rejects the short-lived token of an operator session.
    pub const fn require_permanent_token(mut self) -> Self {
        self.spec.access.allows_sessions = false;
        self
    }

    /// Allows everyone. The handler must authenticate the caller.
    pub const fn allow_anonymous(mut self) -> Self {
        self.spec.access.allows_anonymous = true;
        self
    }

    pub const fn with_query_params(mut self, query_params: &'static [(&'static str, &'static str)]) -> Self {
        self.spec.query = query_params;
        self
    }

    pub const fn with_status(mut self, status: u16) -> Self {
        self.spec.status = status;
        self
    }

    /// Sets [`EndpointSpec::audit_actions`].
    pub const fn audited_as(mut self, actions: &'static [(&'static str, &'static str)]) -> Self {
        self.spec.audit_actions = actions;
        self
    }

    fn fill_path(self, ids: [&dyn Display; PARAM_COUNT]) -> ResolvedEndpoint<Req, Resp> {
        let mut ids = ids.into_iter();
        let fill_segment = |part: &str| match part.starts_with('{').then(|| ids.next()).flatten() {
            Some(id) => percent_encode(id),
            None => part.to_owned(),
        };
        let path = self.spec.path.split('/').map(fill_segment).collect::<Vec<_>>().join("/");
        ResolvedEndpoint { method: self.spec.method, path, types: PhantomData }
    }
}

fn percent_encode(value: &dyn Display) -> String {
    const ESCAPED_CHARS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(&value.to_string(), ESCAPED_CHARS).to_string()
}

const fn count_parameters(path: &str) -> usize {
    let mut rest = path.as_bytes();
    let mut count = 0;
    while let [first, tail @ ..] = rest {
        count += (*first == b'{') as usize;
        rest = tail;
    }
    count
}

impl<Req, Resp> Endpoint<Req, Resp> {
    pub fn without_ids(self) -> ResolvedEndpoint<Req, Resp> {
        self.fill_path([])
    }
}

impl<Req, Resp> Endpoint<Req, Resp, 1> {
    pub fn with_ids(self, id: &impl Display) -> ResolvedEndpoint<Req, Resp> {
        self.fill_path([id])
    }
}

impl<Req, Resp> Endpoint<Req, Resp, 2> {
    pub fn with_ids(self, first: &impl Display, second: &impl Display) -> ResolvedEndpoint<Req, Resp> {
        self.fill_path([first, second])
    }
}

impl<Req, Resp> Endpoint<Req, Resp, 3> {
    pub fn with_ids(
        self,
        first: &impl Display,
        second: &impl Display,
        third: &impl Display,
    ) -> ResolvedEndpoint<Req, Resp> {
        self.fill_path([first, second, third])
    }
}

/// An [`Endpoint`] with its parameters filled in.
pub struct ResolvedEndpoint<Req, Resp> {
    pub method: Method,
    /// The path, including the query string.
    pub path: String,
    types: PhantomData<fn(Req) -> Resp>,
}

impl<Req, Resp> ResolvedEndpoint<Req, Resp> {
    /// Adds a query parameter if it has a value.
    #[must_use]
    pub fn with_query(mut self, name: &str, value: Option<impl Display>) -> Self {
        if let Some(value) = value {
            let separator = if self.path.contains('?') { '&' } else { '?' };
            self.path += &format!("{separator}{name}={}", percent_encode(&value));
        }
        self
    }

    /// Adds the query parameters that have a value.
    #[must_use]
    pub fn with_queries(self, parameters: &[(&str, Option<String>)]) -> Self {
        parameters.iter().fold(self, |resolved, (name, value)| resolved.with_query(name, value.as_ref()))
    }
}

impl<Req, Resp> Clone for ResolvedEndpoint<Req, Resp> {
    fn clone(&self) -> Self {
        Self { method: self.method.clone(), path: self.path.clone(), types: PhantomData }
    }
}

impl<Req, Resp> From<Endpoint<Req, Resp>> for ResolvedEndpoint<Req, Resp> {
    fn from(endpoint: Endpoint<Req, Resp>) -> Self {
        endpoint.without_ids()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_fill_path_in_order_and_values_are_percent_encoded() {
        const KEY: Endpoint<(), (), 2> = Endpoint::get("/v1/accounts/{account}/keys/{key}", "");
        let resolved = KEY
            .with_ids(&"team a/b", &7)
            .with_query("from", Some("14:05+01"))
            .with_query("to", None::<u8>)
            .with_query("by", Some(1));
        assert_eq!(resolved.path, "/v1/accounts/team%20a%2Fb/keys/7?from=14%3A05%2B01&by=1");
    }
}
