//! Registers handlers for [typed endpoints](bulkhead_model::api::cell). A handler whose arguments or result differ from
//! the endpoint's declaration does not compile.
//!
//! A handler takes the state, then the [parameters of the URL](FromUrl) and the request body if the call has them.

use super::error::AdminError;
use axum::{
    Json, Router,
    body::Bytes,
    extract::{Query, RawPathParams, State},
    response::IntoResponse as _,
    routing::{MethodFilter, on},
};
use bulkhead_model::{
    AccountId,
    api::typed_endpoint::{Endpoint, has_body},
};
use bulkhead_service::access::table::require_listed;
use http::{StatusCode, Uri};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::error::Category;
use std::str::FromStr;

pub(super) trait ServeEndpoint<S> {
    fn serve<Url, Req, Resp, Arguments, const PARAM_COUNT: usize>(
        self,
        endpoint: Endpoint<Req, Resp, PARAM_COUNT>,
        handler: impl Handler<S, Url, Req, Resp, Arguments>,
    ) -> Self
    where
        Url: FromUrl<PARAM_COUNT> + Send + 'static,
        Req: DeserializeOwned + Send + 'static,
        Resp: Serialize + 'static,
        Arguments: 'static;
}

impl<S: Clone + Send + Sync + 'static> ServeEndpoint<S> for Router<S> {
    fn serve<Url, Req, Resp, Arguments, const PARAM_COUNT: usize>(
        self,
        endpoint: Endpoint<Req, Resp, PARAM_COUNT>,
        handler: impl Handler<S, Url, Req, Resp, Arguments>,
    ) -> Self
    where
        Url: FromUrl<PARAM_COUNT> + Send + 'static,
        Req: DeserializeOwned + Send + 'static,
        Resp: Serialize + 'static,
        Arguments: 'static,
    {
        let respond = move |State(state): State<S>, params: RawPathParams, uri: Uri, body: Bytes| async move {
            let ids: Vec<&str> = params.iter().map(|(_, id)| id).collect();
            let url = Url::from_url(ids.try_into().expect("the endpoint's type counts its parameters"), &uri)?;
            let request: Req = parse_json(if has_body::<Req>() { &body[..] } else { &b"null"[..] })?;

            let response = handler.handle(state, url, request).await?;
            Ok::<_, AdminError>(if has_body::<Resp>() {
                Json(response).into_response()
            } else {
                StatusCode::NO_CONTENT.into_response()
            })
        };

        let method = MethodFilter::try_from(endpoint.spec.method).expect("the API uses only ordinary methods");
        self.route(require_listed(endpoint.spec.path), on(method, respond))
    }
}

/// An async function that handles a call. `Arguments` only distinguishes the implementations.
pub(super) trait Handler<S, Url, Req, Resp, Arguments>: Copy + Send + Sync + 'static {
    fn handle(self, state: S, url: Url, request: Req) -> impl Future<Output = Result<Resp, AdminError>> + Send;
}

macro_rules! impl_handler {
    ($arguments:ident, url: $url:ty, request: $request:ty, $pattern:pat => ($($name:ident: $type:ident),*)) => {
        pub(super) enum $arguments {}

        impl<F, Fut, S, Resp, $($type),*> Handler<S, $url, $request, Resp, $arguments> for F
        where
            F: Fn(S, $($type),*) -> Fut + Copy + Send + Sync + 'static,
            Fut: Future<Output = Result<Resp, AdminError>> + Send,
        {
            fn handle(
                self,
                state: S,
                url: $url,
                request: $request,
            ) -> impl Future<Output = Result<Resp, AdminError>> + Send {
                let $pattern = (url, request);
                self(state, $($name),*)
            }
        }
    };
}

impl_handler!(StateOnly, url: (), request: (), _ => ());
impl_handler!(WithUrl, url: Url, request: (), (url, ()) => (url: Url));
impl_handler!(WithBody, url: (), request: Req, ((), request) => (request: Req));
impl_handler!(WithUrlAndBody, url: Url, request: Req, (url, request) => (url: Url, request: Req));

/// The values that a handler takes from a URL whose path has `PARAM_COUNT` parameters.
pub(super) trait FromUrl<const PARAM_COUNT: usize>: Sized {
    fn from_url(ids: [&str; PARAM_COUNT], uri: &Uri) -> Result<Self, AdminError>;
}

impl FromUrl<0> for () {
    fn from_url(_: [&str; 0], _: &Uri) -> Result<Self, AdminError> {
        Ok(())
    }
}

impl<Q: DeserializeOwned> FromUrl<0> for Query<Q> {
    fn from_url(_: [&str; 0], uri: &Uri) -> Result<Self, AdminError> {
        Self::try_from_uri(uri).map_err(|error| AdminError::InvalidRequest(error.body_text()))
    }
}

impl FromUrl<1> for String {
    fn from_url([id]: [&str; 1], _: &Uri) -> Result<Self, AdminError> {
        Ok(id.to_owned())
    }
}

impl FromUrl<1> for AccountId {
    fn from_url([account]: [&str; 1], _: &Uri) -> Result<Self, AdminError> {
        parse_id(account)
    }
}

impl<Q: DeserializeOwned> FromUrl<1> for (AccountId, Query<Q>) {
    fn from_url([account]: [&str; 1], uri: &Uri) -> Result<Self, AdminError> {
        Ok((parse_id(account)?, Query::from_url([], uri)?))
    }
}

impl FromUrl<2> for (AccountId, String) {
    fn from_url([account, id]: [&str; 2], _: &Uri) -> Result<Self, AdminError> {
        Ok((parse_id(account)?, id.to_owned()))
    }
}

/// Parses an identifier from the request's URL.
pub(super) fn parse_id<T: FromStr<Err: ToString>>(text: &str) -> Result<T, AdminError> {
    text.parse().map_err(|error: T::Err| AdminError::InvalidRequest(error.to_string()))
}

/// Parses a JSON request body. The error does not quote the body, which may include a secret.
fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, AdminError> {
    serde_json::from_slice(body).map_err(|error| {
        let line = error.line();
        let column = error.column();
        let problem = match error.classify() {
            Category::Syntax | Category::Eof => "is not JSON",
            Category::Data | Category::Io => "does not match the expected schema",
        };
        AdminError::InvalidRequest(format!("the body {problem} at line {line}, column {column}"))
    })
}
