//! `/v1/openapi.json`: the OpenAPI document, generated from the route table and its request and response types.

#![expect(clippy::disallowed_methods, reason = "the `json!` macro calls `unwrap`")]

use super::{
    endpoint::{Endpoint, EndpointSpec},
    routes::EndpointDescription,
};
use bulkhead_api::Role;
use bulkhead_model::api::{control_plane::IDEMPOTENCY_KEY_HEADER, error::ApiError};
use http::Method;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

/// This endpoint needs no token, because it describes the API and reveals nothing about the fleet.
pub const DOCUMENT: Endpoint<(), Value> = Endpoint::get("/v1/openapi.json", "Get this OpenAPI document.");

/// Generates the document.
pub fn document(endpoints: &[EndpointDescription]) -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });

    let mut generator = settings.into_generator();
    let error_schema = generator.subschema_for::<ApiError>();
    let mut paths: Map<String, Value> = Map::new();
    for EndpointDescription { spec, request_schema, response_schema } in endpoints {
        let mut operation = json!({
            "summary": spec.summary,
            "operationId": operation_id(spec),
            "security": [{ "token": [] }],
            "x-role": if spec.access.is_hosts_only { "host".to_owned() } else if spec.access.allows_machine_token { "machine".to_owned() } else { spec.access.role.to_string() },
            "parameters": parameters(spec),
        });

        if spec.access.allows_anonymous {
            operation["security"] = json!([{ "token": [] }, {}]);
        }

        let mut success = json!({ "description": "success" });
        if spec.status == 202 {
            success = json!({ "description": "In progress. Poll the returned resource to follow it." });
        }
        if let Some(response_schema) = response_schema {
            success["content"] = json!({ "application/json": { "schema": response_schema(&mut generator) } });
        }

        let failure = json!({
            "description": "The request failed and changed nothing, unless the code is `outcome_unknown`.",
            "content": { "application/json": { "schema": error_schema } },
        });

        operation["responses"] = json!({ spec.status.to_string(): success, "default": failure });
        if let Some(request_schema) = request_schema {
            let schema = request_schema(&mut generator);
            operation["requestBody"] =
                json!({ "required": true, "content": { "application/json": { "schema": schema } } });
        }

        let path = paths.entry(spec.path).or_insert_with(|| Value::Object(Map::new()));
        path[spec.method.as_str().to_lowercase()] = operation;
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Bulkhead control plane",
            "version": env!("CARGO_PKG_VERSION"),
            "description": format!(
                "Manages accounts, access keys, bucket names and cells. The roles are {}, {} and {}; each includes the \
                 ones before it.",
                Role::ReadOnly, Role::Operator, Role::Admin
            ),
        },
        "paths": paths,
        "components": {
            "schemas": Value::from(generator.take_definitions(true)),
            "securitySchemes": { "token": { "type": "http", "scheme": "bearer" } },
        },
    })
}

fn operation_id(spec: &EndpointSpec) -> String {
    let words = spec.path.split(['/', '{', '}', '-', '_', '.']).filter(|word| !word.is_empty() && *word != "v1");
    let words = std::iter::once(spec.method.as_str().to_lowercase()).chain(words.map(str::to_owned));
    words.collect::<Vec<_>>().join("_")
}

fn parameters(spec: &EndpointSpec) -> Vec<Value> {
    let string_schema = json!({ "type": "string" });
    let path_parameters = spec.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let path_parameters =
        path_parameters.map(|name| json!({ "name": name, "in": "path", "required": true, "schema": string_schema }));
    let mut parameter_list: Vec<Value> = path_parameters.collect();
    for (name, description) in spec.query {
        parameter_list
            .push(json!({ "name": name, "in": "query", "description": description, "schema": string_schema }));
    }

    if spec.method != Method::GET && !spec.access.allows_anonymous {
        let description = "Requests with the same key are executed once.";
        parameter_list.push(
            json!({ "name": IDEMPOTENCY_KEY_HEADER, "in": "header", "description": description, "schema": string_schema }),
        );
    }

    parameter_list
}
