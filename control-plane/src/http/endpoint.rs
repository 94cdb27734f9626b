//! A call of the API with its types. The server registers a handler for it, the OpenAPI document describes it, and the command line calls it.

use super::access::Access;
use bulkhead_api::Role;
use http::Method;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::{fmt::Display, marker::PhantomData};

/// A call whose body is a `Q`, whose response is an `A`, and whose path has `IDS` parameters. `()` stands for no JSON document.
pub struct Endpoint<Q, A, const IDS: usize = 0> {
    pub call: Call,
    types: PhantomData<fn(Q) -> A>,
}

/// What an [`Endpoint`] says apart from its types.
#[derive(Clone)]
pub struct Call {
    pub method: Method,
    pub path: &'static str,
    pub summary: &'static str,
    pub access: Access,
    /// The name and description of each query parameter.
    pub query: &'static [(&'static str, &'static str)],
    /// The status of a success.
    pub status: u16,
}

impl<Q, A, const IDS: usize> Endpoint<Q, A, IDS> {
    const fn new(method: Method, changes: bool, path: &'static str, summary: &'static str) -> Self {
        assert!(parameters(path) == IDS, "the path has another number of parameters than the type");
        let role = if changes { Role::Operator } else { Role::ReadOnly };
        let access = Access { role, changes, ..Access::READ };
        Self { call: Call { method, path, summary, access, query: &[], status: 200 }, types: PhantomData }
    }

    pub const fn get(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::GET, false, path, summary)
    }

    /// A read that has a body, and is therefore a POST.
    pub const fn ask(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::POST, false, path, summary)
    }

    pub const fn post(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::POST, true, path, summary)
    }

    pub const fn put(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::PUT, true, path, summary)
    }

    pub const fn delete(path: &'static str, summary: &'static str) -> Self {
        Self::new(Method::DELETE, true, path, summary).status(204)
    }

    /// Requires the admin role.
    pub const fn admin(mut self) -> Self {
        self.call.access.role = Role::Admin;
        self
    }

    /// Allows routers and cells too.
    pub const fn machines(mut self) -> Self {
        self.call.access.machines = true;
        self
    }

    /// Also allows transfer workers.
    pub const fn workers(mut self) -> Self {
        self.call.access.workers = true;
        self
    }

    /// Allows hosts, and nobody else.
    pub const fn hosts(mut self) -> Self {
        self.call.access.hosts = true;
        self
    }

    /// Requires a permanent token.
    pub const fn no_sessions(mut self) -> Self {
        self.call.access.sessions = false;
        self
    }

    /// Allows everyone. The handler must authenticate the caller.
    pub const fn anonymous(mut self) -> Self {
        self.call.access.anonymous = true;
        self
    }

    pub const fn query(mut self, query: &'static [(&'static str, &'static str)]) -> Self {
        self.call.query = query;
        self
    }

    pub const fn status(mut self, status: u16) -> Self {
        self.call.status = status;
        self
    }

    fn fill(self, ids: [&dyn Display; IDS]) -> Target<Q, A> {
        let mut ids = ids.into_iter();
        let fill = |part: &str| match part.starts_with('{').then(|| ids.next()).flatten() {
            Some(id) => encoded(id),
            None => part.to_owned(),
        };
        let path = self.call.path.split('/').map(fill).collect::<Vec<_>>().join("/");
        Target { method: self.call.method, path, types: PhantomData }
    }
}

fn encoded(value: &dyn Display) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(&value.to_string(), RESERVED).to_string()
}

const fn parameters(path: &str) -> usize {
    let mut rest = path.as_bytes();
    let mut count = 0;
    while let [first, others @ ..] = rest {
        count += (*first == b'{') as usize;
        rest = others;
    }
    count
}

impl<Q, A> Endpoint<Q, A> {
    pub fn target(self) -> Target<Q, A> {
        self.fill([])
    }
}

impl<Q, A> Endpoint<Q, A, 1> {
    pub fn of(self, id: &impl Display) -> Target<Q, A> {
        self.fill([id])
    }
}

impl<Q, A> Endpoint<Q, A, 2> {
    pub fn of(self, first: &impl Display, second: &impl Display) -> Target<Q, A> {
        self.fill([first, second])
    }
}

impl<Q, A> Endpoint<Q, A, 3> {
    pub fn of(self, first: &impl Display, second: &impl Display, third: &impl Display) -> Target<Q, A> {
        self.fill([first, second, third])
    }
}

/// An [`Endpoint`] with its parameters filled in.
pub struct Target<Q, A> {
    pub method: Method,
    /// Includes the query.
    pub path: String,
    types: PhantomData<fn(Q) -> A>,
}

impl<Q, A> Target<Q, A> {
    /// Adds a query parameter if it has a value.
    #[must_use]
    pub fn with(mut self, name: &str, value: Option<impl Display>) -> Self {
        if let Some(value) = value {
            let separator = if self.path.contains('?') { '&' } else { '?' };
            self.path += &format!("{separator}{name}={}", encoded(&value));
        }
        self
    }

    /// Adds the query parameters that have a value.
    #[must_use]
    pub fn with_all(self, parameters: &[(&str, Option<String>)]) -> Self {
        parameters.iter().fold(self, |target, (name, value)| target.with(name, value.as_ref()))
    }
}

impl<Q, A> From<Endpoint<Q, A>> for Target<Q, A> {
    fn from(endpoint: Endpoint<Q, A>) -> Self {
        endpoint.target()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_fill_the_path_in_order_and_everything_is_encoded() {
        const KEY: Endpoint<(), (), 2> = Endpoint::get("/v1/accounts/{account}/keys/{key}", "");
        let target = KEY.of(&"team a/b", &7).with("from", Some("14:05+01")).with("to", None::<u8>).with("by", Some(1));
        assert_eq!(target.path, "/v1/accounts/team%20a%2Fb/keys/7?from=14%3A05%2B01&by=1");
    }
}
