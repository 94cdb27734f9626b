//! Turns a DNS request into its response: header flags, EDNS, response codes and truncation.

use crate::{
    authority::{Authority, LookupResult},
    limits::MESSAGE_BYTES_MAX,
};
use hickory_proto::{
    ProtoError,
    op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode},
    serialize::binary::BinDecodable as _,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Udp,
    Tcp,
}

/// Returns the encoded response, or `None` if the input is not a request. Replying to a response could start an endless
/// exchange between two servers.
pub fn respond(authority: &Authority, input: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let header = Header::from_bytes(input).ok()?.metadata;
    if header.message_type != MessageType::Query {
        return None;
    }

    let mut response = Message::response(header.id, header.op_code);
    response.metadata = Metadata::response_from_request(&header);
    let (code, payload_max) = match Message::from_vec(input) {
        Ok(request) => (fill_response(authority, &request, &mut response), request.max_payload()),
        Err(_) => (ResponseCode::FormErr, MESSAGE_BYTES_MAX),
    };

    response.metadata.response_code = code;
    let (transport, bytes_max) = match transport {
        Transport::Udp => ("udp", payload_max.min(MESSAGE_BYTES_MAX)),
        Transport::Tcp => ("tcp", u16::MAX),
    };

    let code = format!("{code:?}").to_ascii_uppercase();
    metrics::counter!("bulkhead_dns_queries_total", "transport" => transport, "code" => code).increment(1);
    encode(&response, bytes_max).inspect_err(|error| tracing::error!(%error, "cannot encode a DNS response")).ok()
}

/// Fills in the sections of the response and returns its code.
fn fill_response(authority: &Authority, request: &Message, response: &mut Message) -> ResponseCode {
    if let Some(request_edns) = &request.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(MESSAGE_BYTES_MAX).set_dnssec_ok(request_edns.flags().dnssec_ok);
        response.set_edns(edns);
    }

    if request.metadata.op_code != OpCode::Query {
        return ResponseCode::NotImp;
    }

    let [query] = request.queries.as_slice() else { return ResponseCode::FormErr };
    response.add_query(query.clone());
    if request.version() > 0 {
        return ResponseCode::BADVERS;
    }

    let (code, answers, soa) = match authority.look_up(query) {
        LookupResult::Records(records) => (ResponseCode::NoError, records, None),
        LookupResult::NoData { soa } => (ResponseCode::NoError, Vec::new(), Some(soa)),
        LookupResult::NoSuchName { soa } => (ResponseCode::NXDomain, Vec::new(), Some(soa)),
        LookupResult::CannotAnswer => return ResponseCode::ServFail,
        LookupResult::Rejected => return ResponseCode::Refused,
    };

    response.metadata.authoritative = true;
    response.add_answers(answers).add_authorities(soa);
    code
}

fn encode(response: &Message, bytes_max: u16) -> Result<Vec<u8>, ProtoError> {
    let bytes = response.to_vec()?;
    if bytes.len() <= usize::from(bytes_max) { Ok(bytes) } else { response.truncate().to_vec() }
}
