//! The description of all requests in OpenAPI's form, made from the table of commands, so that it cannot be wrong about
//! them.

use super::commands::{is_question, offered};
use super::ntfy::stream::KINDS;
use hubbub_shared::command::{Arg, Kind, Verb};
use serde_json::{json, Map, Value};

/// The whole description.
pub fn describe(hub: &str) -> Value {
    let mut paths: Map<String, Value> =
        offered().map(|verb| (format!("/v1/{}", verb.name), path(verb))).collect();
    paths.insert("/{channel}".into(), json!({"put": publishing(), "parameters": [channel()]}));
    paths.insert("/v1/file".into(), json!({"put": upload()}));
    for kind in &KINDS {
        paths.insert(
            format!("/{{channel}}/{}", kind.name),
            json!({"get": streaming(), "parameters": [channel()]}),
        );
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": format!("Hubbub, {hub}"), "version": env!("CARGO_PKG_VERSION")},
        "paths": paths,
        "security": [{}, {"token": []}, {"password": []}],
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic"},
            },
            "responses": {"Problem": {
                "description": "The request failed.",
                "content": {"application/json": {"schema": {"type": "object", "properties": {
                    "code": {"type": "integer", "description": "The status and two more digits."},
                    "http": {"type": "integer", "description": "The status."},
                    "error": {"type": "string", "description": "What is wrong."},
                }}}},
            }},
        },
    })
}

fn path(verb: &'static Verb) -> Value {
    let operation = |request: (&str, Value), suffix: &str| {
        json!({
            "operationId": format!("{}{suffix}", verb.name),
            "summary": verb.about,
            request.0: request.1,
            "responses": responses("What the command returns: docs/protocol.md lists the keys.", "application/json"),
        })
    };
    let properties: Map<String, Value> =
        verb.args.iter().map(|arg| (arg.name.to_owned(), schema(arg))).collect();
    let required: Vec<&str> = verb.args.iter().filter(|arg| arg.required).map(|arg| arg.name).collect();
    let object = json!({"type": "object", "properties": properties, "required": required});
    let body = json!({"required": !required.is_empty(), "content": {"application/json": {"schema": object}}});
    let mut path = json!({"post": operation(("requestBody", body), "")});
    if is_question(verb) {
        let parameter = |arg: &Arg| json!({"name": arg.name, "in": "query", "required": arg.required, "schema": {"type": "string"}});
        let parameters: Vec<Value> = verb.args.iter().map(parameter).collect();
        path["get"] = operation(("parameters", parameters.into()), "_get");
    }
    path
}

fn schema(arg: &Arg) -> Value {
    match arg.kind {
        Kind::Word | Kind::Flag => json!({"type": ["string", "number"]}),
        Kind::Rest => json!({"type": "string"}),
        Kind::Choice(words) => json!({"type": "string", "enum": words}),
        Kind::Words => json!({"type": ["string", "array"], "items": {"type": "string"}}),
        Kind::Data | Kind::JsonOnly => json!({}),
    }
}

fn responses(about: &str, media_type: &str) -> Value {
    json!({
        "200": {"description": about, "content": {media_type: {}}},
        "default": {"$ref": "#/components/responses/Problem"},
    })
}

fn channel() -> Value {
    json!({"name": "channel", "in": "path", "required": true, "schema": {"type": "string"}})
}

fn publishing() -> Value {
    let header = |name: &str, about: &str| json!({"name": name, "in": "header", "description": about, "schema": {"type": "string"}});
    json!({
        "operationId": "put",
        "summary": "publish a message, as ntfy does",
        "parameters": [
            header("Title", "What is shown above the text."),
            header("Priority", "1 to 5, or min, low, default, high, max."),
            header("Tags", "Words, separated by commas."),
            header("Click", "What a click opens."),
            header("At", "When to publish it: a time, or how long from now."),
        ],
        "requestBody": {"content": {"text/plain": {"schema": {"type": "string"}}}},
        "responses": responses("The message as subscribers get it.", "application/json"),
    })
}

fn upload() -> Value {
    json!({
        "operationId": "upload",
        "summary": "store a file without publishing a message",
        "parameters": [
            {"name": "for", "in": "query", "required": true, "schema": {"type": "string"},
             "description": "The channel, or person:NAME, that it will be sent to."},
            {"name": "filename", "in": "query", "schema": {"type": "string"}},
        ],
        "requestBody": {"content": {"application/octet-stream": {}}},
        "responses": responses("The stored file, under the key attachment.", "application/json"),
    })
}

fn streaming() -> Value {
    json!({
        "summary": "receive the messages of one or more channels, separated by commas",
        "parameters": [
            {"name": "since", "in": "query", "schema": {"type": "string"},
             "description": "all, none, the id of a message, a time in Unix seconds, or an age such as 10m."},
            {"name": "poll", "in": "query", "schema": {"type": "string"},
             "description": "1 ends the stream after the messages that were published before."},
        ],
        "responses": responses("The messages, until the client closes the connection.", "*/*"),
    })
}
