//! One try: the request to one node, until its answer begins.

use super::{
    body::{Gate, Source, TryBody},
    cell::Cell,
    compared::ComparedTry,
    local::NodeBody,
    node::InFlight,
    pool::Upstreams,
    retry::{Failure, Remains},
};
use crate::limits;
use bulkhead_model::{comparison::Kind, headers};
use bulkhead_service::client;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header, uri::PathAndQuery};
use http_body::Body as _;
use std::{pin::pin, sync::Arc, time::Duration};
use tokio::time::timeout;

/// What every try of a request has in common.
#[derive(Debug)]
pub struct Template {
    pub method: Method,
    pub target: PathAndQuery,
    pub headers: HeaderMap,
    pub payload: Payload,
    /// The kind under which its tries are counted, while the nodes of its cell are compared.
    pub compared: Option<Kind>,
}

/// The body of a request.
#[derive(Debug)]
pub enum Payload {
    /// Buffered; empty when there is none.
    Whole(Bytes),
    /// Streamed from the client.
    Streamed(Arc<Source>),
}

/// A cell's answer, and what its try holds.
#[derive(Debug)]
pub struct Answer {
    pub response: Response<NodeBody>,
    pub held: TryGuard,
}

/// What a try holds until its answer has ended.
#[derive(Debug)]
pub struct TryGuard {
    pub in_flight: InFlight,
    /// Stops a streamed request when the answer has ended.
    pub gate: Option<Gate>,
}

/// A try without a usable answer.
#[derive(Debug)]
pub struct Failed {
    pub failure: Failure,
    pub remains: Remains,
    /// The cell's answer, if there was one.
    pub answer: Option<Box<Answer>>,
    pub detail: Option<String>,
    /// A retry was already taken from the budget.
    pub paid: bool,
}

/// The result of one exchange with a node.
type Exchange = Result<Response<NodeBody>, (Failure, Option<String>)>;

impl Template {
    /// Whether the request only reads.
    pub fn is_read(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD)
    }

    /// Sends the request to the node of `in_flight` and waits for its answer to begin. With a buffered body the caller limits
    /// the wait; with a streamed one the wait lasts while the body makes progress. The node is told that `patience` is left.
    ///
    /// # Errors
    /// When no answer began, or the cell says that it did not execute the request, or that it does not know whether it did.
    pub async fn attempt(
        &self,
        upstreams: &Upstreams,
        cell: &Cell,
        in_flight: InFlight,
        patience: Duration,
    ) -> Result<Answer, Failed> {
        let (request, gate) = self.request(upstreams, &in_flight, patience);
        let sending = upstreams.send(&in_flight, request);
        let compared = self.compared.map(|kind| ComparedTry::begin(in_flight.node(), kind, &upstreams.env.clock));
        let mut paid = false;
        let exchange = match &self.payload {
            Payload::Whole(_) => {
                let _owed = (!in_flight.is_parked()).then(|| in_flight.owe(upstreams.uptime()));
                sending.await.map_err(|error| broken(&error))
            }
            Payload::Streamed(source) => {
                let begun = upstreams.uptime();
                // A node that answers others is busy, and the request waits there for its turn.
                let may_leave = || {
                    paid = !in_flight.answered_since(begun) && cell.budget().spend_beside(upstreams.env.clock.now());
                    paid
                };
                while_moving(source, sending, may_leave).await
            }
        };
        if let Some(compared) = compared {
            compared.end(match &exchange {
                Ok(response) => refusal(response).map_or(Ok(response.status()), Err),
                Err((failure, _)) => Err(*failure),
            });
        }
        let mut held = TryGuard { in_flight, gate };
        match exchange {
            Ok(response) => {
                held.in_flight.answers(response.body().size_hint().lower());
                upstreams.heard(cell, &held.in_flight);
                cell.hear(held.in_flight.route.node, response.headers());
                match refusal(&response) {
                    None => Ok(Answer { response, held }),
                    Some(failure) => {
                        let (remains, held) = self.what_remains(held);
                        Err(Failed {
                            failure,
                            remains,
                            answer: Some(Box::new(Answer { response, held })),
                            detail: None,
                            paid,
                        })
                    }
                }
            }
            Err((failure, detail)) => {
                let (remains, _) = self.what_remains(held);
                Err(Failed { failure, remains, answer: None, detail, paid })
            }
        }
    }

    /// The request for one try, and the gate of its body if that is streamed.
    pub(crate) fn request(
        &self,
        upstreams: &Upstreams,
        node: &InFlight,
        patience: Duration,
    ) -> (Request<TryBody>, Option<Gate>) {
        let is_local = upstreams.local(node).is_some();
        let uri = if is_local {
            Uri::from(self.node_target())
        } else {
            Uri::builder()
                .scheme(upstreams.scheme.clone())
                .authority(node.authority.clone())
                .path_and_query(self.node_target())
                .build()
                .expect("scheme, authority and path are all there and valid")
        };
        let (body, gate) = match &self.payload {
            Payload::Whole(bytes) => (TryBody::Whole((!bytes.is_empty()).then(|| bytes.clone())), None),
            Payload::Streamed(source) => {
                let (gate, body) = Gate::new(source);
                (body, Some(gate))
            }
        };
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = uri;
        *request.version_mut() = Version::HTTP_11;
        *request.headers_mut() = self.headers.clone();
        // A body may take any time. Only time without progress is limited, from the request's head on.
        let patience = if gate.is_some() { limits::STREAM_STALL_TIMEOUT } else { patience };
        let milliseconds = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        request.headers_mut().insert(headers::DEADLINE, HeaderValue::from(milliseconds));
        if let Some(gate) = &gate {
            // Sent even if the client did not: until the node asks for the body, the request can be sent to another.
            request.headers_mut().insert(header::EXPECT, HeaderValue::from_static("100-continue"));
            let open = gate.opener();
            if is_local {
                // The service asks for the body by polling it. Until then the body stays untouched.
                open();
            }
            hyper::ext::on_informational(&mut request, move |informed| {
                if informed.status() == StatusCode::CONTINUE {
                    open();
                }
            });
        }
        (request, gate)
    }

    /// The path and query that a node receives.
    fn node_target(&self) -> PathAndQuery {
        if !self.headers.contains_key(headers::ACCOUNT_HOST) {
            return self.target.clone();
        }
        // The result can only be too long. A node rejects the prefix alone as an invalid URI.
        let prefixed = PathAndQuery::try_from(format!("{}{}", headers::ACCOUNT_HOST_PREFIX, self.target));
        prefixed.unwrap_or_else(|_| PathAndQuery::from_static(headers::ACCOUNT_HOST_PREFIX))
    }

    /// Stops the try's body and returns what is left for another try.
    fn what_remains(&self, held: TryGuard) -> (Remains, TryGuard) {
        let TryGuard { in_flight, gate } = held;
        let remains = match gate.map(Gate::abandon) {
            None => Remains::Whole,
            Some(true) => Remains::BodyUntouched,
            Some(false) => Remains::Partial,
        };
        (remains, TryGuard { in_flight, gate: None })
    }
}

/// Waits while the body makes progress. Where the body is read, the client's time is limited. If the node does not ask for the
/// body, and `may_leave` agrees, gives the node up: it has seen only the head.
async fn while_moving(
    source: &Source,
    sending: impl Future<Output = Result<Response<NodeBody>, client::PoolError>>,
    mut may_leave: impl FnMut() -> bool,
) -> Exchange {
    let mut sending = pin!(sending);
    match timeout(limits::CONTINUE_TIMEOUT, &mut sending).await {
        Ok(sent) => return sent.map_err(|error| broken(&error)),
        Err(_) if source.is_untouched() && may_leave() => return Err((Failure::TimedOut, None)),
        Err(_) => {}
    }
    loop {
        let before = source.sent();
        match timeout(limits::STREAM_STALL_TIMEOUT, &mut sending).await {
            Ok(sent) => return sent.map_err(|error| broken(&error)),
            Err(_) if source.sent() == before => return Err((Failure::TimedOut, None)),
            Err(_) => {}
        }
    }
}

/// Classifies a try that got no response, with details for the log.
pub(crate) fn broken(error: &client::PoolError) -> (Failure, Option<String>) {
    let failure = match error {
        client::PoolError::Unreachable(_) | client::PoolError::Untrusted(_) => Failure::Unreachable,
        client::PoolError::Lost(error) if error.is_parse() => Failure::Garbled,
        client::PoolError::Lost(_) => Failure::Lost,
    };
    let cause = std::error::Error::source(error).map_or_else(String::new, |cause| format!(": {cause}"));
    (failure, Some(format!("{error}{cause}")))
}

/// Whether the cell says that it did not execute the request, or that it does not know.
fn refusal(response: &Response<NodeBody>) -> Option<Failure> {
    match response.status() {
        StatusCode::MISDIRECTED_REQUEST => Some(Failure::Moved),
        StatusCode::SERVICE_UNAVAILABLE if response.headers().contains_key(headers::NO_QUORUM) => {
            Some(Failure::NoQuorum)
        }
        StatusCode::SERVICE_UNAVAILABLE if response.headers().contains_key(headers::NOT_EXECUTED) => {
            Some(Failure::NotExecuted)
        }
        status if status.is_server_error() && response.headers().contains_key(headers::OUTCOME_UNKNOWN) => {
            Some(Failure::Unsettled)
        }
        _ => None,
    }
}
