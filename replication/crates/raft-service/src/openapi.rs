//! Describes the API of a service as an OpenAPI 3.1 document.

mod variants;

use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// Where the document keeps its named schemas.
const SCHEMAS: &str = "/components/schemas";

/// The schemas of the user's command, response, query and answer types, and the named schemas that
/// those refer to.
pub(crate) struct Types {
    command: Value,
    response: Value,
    query: Value,
    answer: Value,
    named: Map<String, Value>,
}

impl Types {
    pub(crate) fn of<Command, Response, Query, Answer>() -> Self
    where
        Command: JsonSchema,
        Response: JsonSchema,
        Query: JsonSchema,
        Answer: JsonSchema,
    {
        // schemars can describe a type either as it is serialized or as it is deserialized. Use the
        // second form for all types, so that each type needs only one schema. This also works for
        // responses and answers, because they implement `Deserialize` too.
        let mut settings = SchemaSettings::draft2020_12().for_deserialize();
        settings.definitions_path = SCHEMAS.into();
        let mut generator = settings.with_transform(RecursiveTransform(adapt)).into_generator();
        let command = inline_schema::<Command>(&mut generator);
        let query = inline_schema::<Query>(&mut generator);
        let response = inline_schema::<Response>(&mut generator);
        let answer = inline_schema::<Answer>(&mut generator);
        let named = variants::name_all(generator.take_definitions(true));
        Self { command, response, query, answer, named }
    }
}

/// Returns the document as JSON. It leaves out MessagePack, since generated clients cannot encode
/// that.
pub(crate) fn document(title: &str, version: &str, types: Types) -> String {
    let mut schemas = types.named;
    schemas.insert("RaftProblem".to_owned(), problem());
    let document = json!({
        "openapi": "3.1.0",
        "info": {"title": title, "version": version},
        "paths": {
            "/v1/command": {"post": command(&types.command, &types.response)},
            "/v1/query": {"post": query(&types.query, &types.answer)},
            "/v1/ids": {"post": new_id()},
        },
        // A server may run without tokens.
        "security": [{"token": []}, {}],
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    });
    format!("{document:#}\n")
}

fn command(command: &Value, response: &Value) -> Value {
    json!({
        "operationId": "propose",
        "summary": "Applies a command",
        "description": "After a 503, a timeout or a broken connection, repeat the request with the same key.",
        "parameters": [{
            "name": "Idempotency-Key",
            "in": "header",
            "description": "A UUIDv7, such as one from `/v1/ids`. The command is applied at most once for each key.",
            "schema": id(),
        }],
        "requestBody": body(command),
        "responses": responses("The response of the state machine", response),
    })
}

fn query(query: &Value, answer: &Value) -> Value {
    let mut responses =
        responses("The answer, after every command that was answered before", answer);
    responses["200"]["headers"] =
        json!({"ETag": {"description": "The digest of the answer", "schema": {"type": "string"}}});
    responses["204"] = json!({"description": "The wait has ended, and the answer is the same"});
    json!({
        "operationId": "query",
        "summary": "Answers or watches a query",
        "parameters": [
            {
                "name": "unless",
                "in": "query",
                "description": "The `ETag` of the last answer. The request waits until the answer differs.",
                "schema": {"type": "string"},
            },
            {
                "name": "wait",
                "in": "query",
                "description": "For how many seconds a request with `unless` waits: 30 by default, and at most 300.",
                "schema": {"type": "number", "minimum": 0},
            },
        ],
        "requestBody": body(query),
        "responses": responses,
    })
}

fn new_id() -> Value {
    json!({
        "operationId": "new_id",
        "summary": "Returns an idempotency key with the cluster's time",
        "responses": responses("A new key", &id()),
    })
}

/// Returns the schema of an idempotency key, which must be a UUIDv7. The schema uses a pattern,
/// because `"format": "uuid"` would also allow other UUID versions.
fn id() -> Value {
    let pattern = "^[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$";
    json!({"type": "string", "pattern": pattern})
}

fn body(schema: &Value) -> Value {
    json!({"required": true, "content": {"application/json": {"schema": schema}}})
}

fn responses(description: &str, schema: &Value) -> Value {
    let problem = json!({"schema": {"$ref": format!("#{SCHEMAS}/RaftProblem")}});
    json!({
        "200": {"description": description, "content": {"application/json": {"schema": schema}}},
        "default": {"description": "An error", "content": {"application/problem+json": problem}},
    })
}

fn problem() -> Value {
    json!({
        "description": "An error, as in RFC 9457",
        "type": "object",
        "required": ["status", "title", "code", "detail"],
        "properties": {
            "status": {"type": "integer"},
            "title": {"type": "string"},
            "code": {"type": "string", "description": "The kind of error, such as `refused` or `unavailable`"},
            "detail": {"type": "string"},
            "this_attempt_applied": {
                "description": "Whether this request has applied its command. Earlier attempts may have applied it.",
                "type": "string",
                "enum": ["no", "yes", "unknown"],
            },
        },
    })
}

/// Returns the schema of a type, or a reference to it. The generator itself adapts only the schemas
/// that have names.
fn inline_schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    let mut schema = generator.subschema_for::<T>();
    RecursiveTransform(adapt).transform(&mut schema);
    schema.to_value()
}

/// Rewrites the parts of a schema that common tools do not understand.
fn adapt(schema: &mut Schema) {
    add_range(schema);
    describe_map_values(schema);
}

/// Adds an explicit `minimum` and `maximum` to an integer schema. For some integer types, schemars
/// indicates the range only through a format such as `uint32`, which validators and fuzzers do not
/// understand.
fn add_range(schema: &mut Schema) {
    let (minimum, maximum) = match schema.get("format").and_then(Value::as_str) {
        Some("int32") => (json!(i32::MIN), json!(i32::MAX)),
        Some("uint32") => (json!(0), json!(u32::MAX)),
        Some("uint64") => (json!(0), json!(u64::MAX)),
        _ => return,
    };
    let fields = schema.ensure_object();
    fields.entry("minimum").or_insert(minimum);
    fields.entry("maximum").or_insert(maximum);
}

/// Describes the values of a map with integer keys by `additionalProperties`. schemars uses
/// `patternProperties` for them, which generators of clients ignore, so the map would seem empty.
fn describe_map_values(schema: &mut Schema) {
    let patterns = schema.get("patternProperties").and_then(Value::as_object);
    let Some(patterns) = patterns.filter(|patterns| patterns.len() == 1) else { return };
    let Some((pattern, values)) = patterns.clone().into_iter().next() else { return };
    // A struct with a flattened map has named properties too, whose names need not match.
    if schema.get("properties").is_some() {
        return;
    }
    schema.remove("patternProperties");
    schema.insert("propertyNames".to_owned(), json!({"pattern": pattern}));
    schema.insert("additionalProperties".to_owned(), values);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_values_of_a_map_with_integer_keys_are_additional_properties() {
        type Seats = BTreeMap<u32, String>;
        let types = Types::of::<Seats, (), (), Vec<Seats>>();
        for map in [&types.command, &types.answer["items"]] {
            assert_eq!(map["additionalProperties"], json!({"type": "string"}), "{map}");
            assert_eq!(map.get("patternProperties"), None);
        }
    }
}
