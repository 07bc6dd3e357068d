//! Generates the OpenAPI 3.1 document.
//!
//! Request schemas are derived from the command table, and response schemas from the serialized
//! types, whose doc comments become the descriptions.

use super::attachments::UploadResponse;
use super::commands::is_supported;
use super::inbound::{discord, gotify, pagerduty};
use crate::error::ErrorBody;
use crate::ntfy::account::{
    AccountResponse, Authorized, CheckResult, Health, Stats, VersionResponse,
};
use crate::ntfy::message::JsonEvent;
use crate::ntfy::stream::{self, STREAM_KINDS};
use crate::response::JSON;
use hubbub_net::rt;
use hubbub_shared::Op;
use hubbub_shared::protocol::command::{Arg, ArgKind, COMMANDS, CommandSpec, Semantics};
use hubbub_shared::protocol::reply;
use hubbub_shared::protocol::uptime::StatusPage;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};
use std::sync::OnceLock;

/// Returns the document as JSON. The first call generates it on the blocking pool.
pub(crate) async fn document() -> &'static str {
    static DOCUMENT: OnceLock<String> = OnceLock::new();
    if let Some(document) = DOCUMENT.get() {
        return document;
    }
    rt::unblock(|| DOCUMENT.get_or_init(|| format!("{}\n", generate()))).await
}

fn generate() -> Value {
    let settings = SchemaSettings::draft2020_12()
        .for_serialize()
        .with(|settings| settings.definitions_path = "/components/schemas".into());
    let mut api = Builder {
        schemas: settings.into_generator(),
        paths: json!({}),
    };
    for spec in COMMANDS.iter().filter(|spec| is_supported(spec)) {
        api.add_command(spec);
    }
    api.add_server_info();
    api.add_publishing();
    api.add_files();
    api.add_webhooks();
    api.add_pings();
    api.add_ack_links();
    api.add_questions();
    api.add_calendar_feed();
    for kind in &STREAM_KINDS {
        api.add_stream(kind);
    }

    let error = api.schema::<ErrorBody<'_>>();
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Hubbub", "version": env!("CARGO_PKG_VERSION")},
        "paths": api.paths,
        "security": [{}, {"token": []}, {"password": []}],
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic"},
            },
            "responses": {"Error": failure(error)},
            "schemas": api.schemas.take_definitions(true),
        },
    })
}

struct Builder {
    schemas: SchemaGenerator,
    paths: Value,
}

impl Builder {
    /// Registers the schema of `T` as a component and returns a reference to it.
    fn schema<T: JsonSchema>(&mut self) -> Value {
        self.schemas.subschema_for::<T>().into()
    }

    fn any_of<A: JsonSchema, B: JsonSchema>(&mut self) -> Value {
        json!({"anyOf": [self.schema::<A>(), self.schema::<B>()]})
    }

    /// Adds an operation, including its path parameters and the default error response, and returns
    /// the operation. `route` has the form `METHOD PATH`.
    fn add(&mut self, route: &str, id: &str, summary: &str, mut responses: Value) -> &mut Value {
        let (method, path) = route.split_once(' ').expect("a route has a method");
        let names = path
            .split('/')
            .filter_map(|segment| Some(segment.strip_prefix('{')?.split_once('}')?.0));
        let parameters = names.map(|name| argument("path", name, true));
        self.paths[path]["parameters"] = parameters.collect();

        if responses.get("default").is_none() {
            responses["default"] = json!({"$ref": "#/components/responses/Error"});
        }
        let operation = &mut self.paths[path][method.to_lowercase()];
        *operation = json!({"operationId": id, "summary": summary, "responses": responses});
        operation
    }

    /// Adds an operation that responds with a `T`.
    fn add_json<T: JsonSchema>(&mut self, route: &str, id: &str, summary: &str) -> &mut Value {
        let responses = success(self.schema::<T>());
        self.add(route, id, summary, responses)
    }

    fn add_command(&mut self, spec: &'static CommandSpec) {
        let name = spec.name;
        let reply = self.reply_schema(spec);
        let properties: Map<_, _> = spec
            .args
            .iter()
            .map(|arg| (arg.name.to_owned(), argument_schema(arg)))
            .collect();
        let required: Vec<_> = spec
            .args
            .iter()
            .filter(|arg| arg.required)
            .map(|arg| arg.name)
            .collect();
        let object = json!({"type": "object", "properties": properties, "required": required});
        let route = format!("POST /v1/{name}");
        let post = self.add(&route, name, spec.about, success(reply.clone()));
        post["requestBody"] = content(JSON, object);
        post["requestBody"]["required"] = (!required.is_empty()).into();

        if spec.semantics == Semantics::ReadOnly {
            // `GET /v1/stats` is also an ntfy endpoint, so its response has additional fields.
            let reply = if spec.op == Op::Stats {
                self.schema::<Stats>()
            } else {
                reply
            };
            let parameters = spec.args.iter();
            let parameters = parameters.map(|arg| argument("query", arg.name, arg.required));
            let route = format!("GET /v1/{name}");
            let get = self.add(&route, &format!("{name}_get"), spec.about, success(reply));
            get["parameters"] = parameters.collect();
        }
    }

    /// Returns the schema of a command's reply.
    fn reply_schema(&mut self, spec: &CommandSpec) -> Value {
        let kinds = spec.replies.iter();
        let schemas: Vec<_> = kinds.map(|kind| kind.schema(&mut self.schemas)).collect();
        match schemas.as_slice() {
            [only] => json!(only),
            several => json!({"anyOf": several}),
        }
    }

    fn add_server_info(&mut self) {
        self.add_json::<Health>(
            "GET /v1/health",
            "health",
            "check the server and its database",
        );
        for (name, summary) in [
            ("ready", "check that this server should get clients"),
            ("paging", "check that the hub can page"),
        ] {
            let route = format!("GET /v1/health/{name}");
            let id = format!("health_{name}");
            let responses = &mut self.add_json::<CheckResult>(&route, &id, summary)["responses"];
            responses["503"] = responses["200"].clone();
            responses["503"]["description"] = "The check has failed.".into();
        }
        let summary = "show the public monitors; a browser gets a page";
        self.add_json::<StatusPage>("GET /v1/status", "status", summary)["security"] = json!([]);
        self.add_json::<VersionResponse>("GET /v1/version", "version", "show the server's version");
        self.add_json::<AccountResponse<'_>>("GET /v1/account", "account_get", "show your account");
        self.add_json::<Authorized>(
            "GET /{channel}/auth",
            "auth",
            "check that you may read channels",
        );
        let mut token_request = json_request_body("`label`, and `expires` in Unix seconds.");
        token_request["required"] = false.into();
        self.add_json::<reply::TokenReply>(
            "POST /v1/account/token",
            "account_token",
            "create a token for your account",
        )["requestBody"] = token_request;
    }

    fn add_publishing(&mut self) {
        let headers = json!([
            header("Title", "The notification's title."),
            header("Priority", "1 to 5, or min, low, default, high, max."),
            header("Tags", "Tags, separated by commas."),
            header("Click", "The URL to open when the notification is clicked."),
            header("At", "When to publish the message: a time, or a delay."),
            header("Alert", "The alert's new state: open, acked or resolved."),
            header("Alert-For", "How long an acknowledgment lasts, such as 2h."),
            header(
                "Idempotency-Key",
                "Unique to the message, so that a retry does not repeat it."
            ),
        ]);
        let publish = "publish a message (ntfy-compatible)";
        let replace = "publish a message that replaces a notification";
        for (route, id, summary) in [
            ("PUT /{channel}", "put", publish),
            ("POST /{channel}", "post", publish),
            ("PUT /{channel}/{sequence_id}", "replace", replace),
        ] {
            let operation = self.add_json::<JsonEvent<'_>>(route, id, summary);
            operation["parameters"] = headers.clone();
            operation["requestBody"] = content("text/plain", string());
        }

        self.add_json::<JsonEvent<'_>>(
            "POST /",
            "post_json",
            "publish a message from a JSON body",
        )["requestBody"] =
            json_request_body("`topic`, `message`, and the other fields of ntfy's API.");
        self.add_json::<JsonEvent<'_>>(
            "GET /{channel}/publish",
            "trigger",
            "publish a message without a request body",
        )["parameters"] = json!([query("message", "The payload.")]);
        self.add_json::<JsonEvent<'_>>(
            "PUT /{channel}/{sequence_id}/clear",
            "clear",
            "mark a notification as read",
        );
        self.add_json::<JsonEvent<'_>>(
            "DELETE /{channel}/{sequence_id}",
            "retract",
            "delete a notification",
        );
    }

    fn add_files(&mut self) {
        let mut target = query(
            "for",
            "The channel, or person:NAME, that the file will be sent to.",
        );
        target["required"] = true.into();
        let upload = self.add_json::<UploadResponse>(
            "PUT /v1/file",
            "upload",
            "store a file without publishing a message",
        );
        upload["parameters"] = json!([target, query("filename", "The file's name.")]);
        upload["requestBody"] = json!({"content": {"application/octet-stream": {}}});

        let file = json!({"200": {"description": "The file.", "content": {"*/*": {}}}});
        self.add(
            "GET /file/{name}",
            "download",
            "download an attachment",
            file,
        );
    }

    fn add_webhooks(&mut self) {
        let message = success(self.any_of::<JsonEvent<'_>, reply::Done>());
        let accepted = self.schema::<pagerduty::Accepted<'_>>();
        let event = json!({
            "202": json_response("The event was committed.", accepted),
            "default": failure(self.schema::<pagerduty::Rejected<'_>>()),
        });
        let ok = json!({"200": text_response("text/plain", "The text `ok`.")});

        let alertmanager = [("alertmanager/{channel}", "alertmanager")];
        self.add_webhook("Alertmanager", &alertmanager, &message);
        self.add_webhook("Grafana", &[("grafana/{channel}", "grafana")], &message);
        let pagerduty = [
            ("pagerduty/{channel}", "pagerduty"),
            ("pagerduty/{channel}/v2/enqueue", "pagerduty_enqueue"),
        ];
        self.add_webhook("PagerDuty", &pagerduty, &event);
        let slack = [
            ("slack/{channel}", "slack"),
            ("slack/{channel}/{token}", "slack_token"),
        ];
        self.add_webhook("Slack", &slack, &ok);
        let mattermost = [("slack/{channel}/hooks/{token}", "mattermost")];
        self.add_webhook("Mattermost", &mattermost, &ok);

        let created = self.schema::<discord::Created<'_>>();
        let executed = json!({
            "200": json_response("With `?wait=true`, the message.", created),
            "204": {"description": "The message was published."},
        });
        let discord = [
            ("discord/{channel}", "discord"),
            ("discord/{channel}/{token}", "discord_token"),
        ];
        self.add_webhook("Discord", &discord, &executed);

        let mut responses = success(self.schema::<gotify::Created<'_>>());
        responses["default"] = failure(self.schema::<gotify::Failed<'_>>());
        self.add(
            "POST /v1/gotify/{channel}/message",
            "gotify",
            "publish a message in the format of Gotify",
            responses,
        )["requestBody"] = json_request_body("As defined by Gotify.");
    }

    /// Adds the webhook of `sender`. Each of `routes` is a path below `/v1` and an operation ID.
    fn add_webhook(&mut self, sender: &str, routes: &[(&str, &str)], responses: &Value) {
        let summary = format!("publish a webhook in the format of {sender}");
        let priority = query("priority", "Overrides the sender's severity.");
        for (path, id) in routes {
            let operation = self.add(&format!("POST /v1/{path}"), id, &summary, responses.clone());
            operation["requestBody"] = json_request_body(&format!("As defined by {sender}."));
            operation["parameters"] = json!([priority]);
        }
    }

    fn add_pings(&mut self) {
        let responses = json!({
            "200": text_response("text/plain", "The text `OK`."),
            "201": text_response("text/plain", "The text `OK`. The monitor was created."),
        });
        let create = query("create", "Set to 1 to create a missing monitor.");
        let run_id = query("rid", "Identifies the run, if runs can overlap.");

        for (suffix, id, summary) in [
            ("", "heartbeat_ping", "report a success to a monitor"),
            (
                "/{signal}",
                "heartbeat_signal",
                "report start, fail, log or an exit status to a monitor",
            ),
        ] {
            let path = format!("/v1/ping/{{token}}/{{channel}}{suffix}");
            let get = self.add(
                &format!("GET {path}"),
                &format!("{id}_get"),
                summary,
                responses.clone(),
            );
            get["parameters"] = json!([create, run_id]);

            let post = self.add(&format!("POST {path}"), id, summary, responses.clone());
            post["parameters"] = json!([create, run_id]);
            post["requestBody"] = content("text/plain", string());
        }
    }

    fn add_questions(&mut self) {
        let responses = json!({
            "200": text_response("text/plain", "The answer, unless it is `no`."),
            "409": text_response("text/plain", "The answer `no`."),
            "410": text_response("text/plain", "Why there is no answer."),
        });
        let summary = "ask a channel or @NAME a question, and wait for the answer";
        let ask = self.add("POST /v1/ask/{channel}", "ask", summary, responses);
        ask["requestBody"] = content("text/plain", string());
        ask["parameters"] = json!([
            query("choice", "Up to three answers, separated by commas."),
            query("wait", "How long to wait. The default is 1h."),
        ]);
    }

    fn add_ack_links(&mut self) {
        let responses = json!({
            "200": text_response("text/html", "A page that shows the alert."),
            "default": text_response("text/html", "A page that explains the error."),
        });
        for (route, id, summary) in [
            (
                "GET /v1/ack/{token}",
                "ack_link_get",
                "show a notification's alert",
            ),
            (
                "POST /v1/ack/{token}",
                "ack_link",
                "acknowledge a notification's alert, or with ?answer=CHOICE answer its question",
            ),
        ] {
            self.add(route, id, summary, responses.clone())["security"] = json!([]);
        }

        let mut responses = responses;
        responses["200"] = text_response("text/xml", "What the call says next, as TwiML.");
        let summary = "acknowledge a call's alert, if the key 1 was pressed";
        let call = self.add("POST /v1/ack/{token}/call", "ack_call", summary, responses);
        let form = json!({"type": "object", "properties": {"Digits": {"type": "string"}}});
        call["security"] = json!([]);
        call["requestBody"] = content("application/x-www-form-urlencoded", form);
    }

    fn add_calendar_feed(&mut self) {
        let feed = self.add(
            "GET /v1/calendar/{secret}.ics",
            "calendar_feed",
            "get the shifts of the rotations, at the URL from the calendar command",
            json!({"200": text_response("text/calendar", "An iCalendar object (RFC 5545).")}),
        );
        feed["security"] = json!([]);
        feed["parameters"] = json!([
            query("rotation", "The only rotation to include."),
            query("person", "The only account to include."),
        ]);
    }

    /// Adds a subscription endpoint. OpenAPI 3.1 cannot describe streams, so the schema describes a
    /// single event.
    fn add_stream(&mut self, kind: &stream::StreamKind) {
        let media_type = kind.media_type.split(';').next().unwrap_or_default();
        let event = self.schema::<JsonEvent<'_>>();
        let description = match kind.name {
            "ws" => "A WebSocket with one event in each message.",
            "sse" => "Server-sent events, with one event in each `data` field.",
            "raw" => "One payload per line. Other events are empty lines.",
            _ => "One event per line.",
        };
        let responses = match kind.name {
            "ws" => json!({"101": json_response(description, event)}),
            "raw" => json!({"200": text_response(media_type, description)}),
            _ => json!({"200": described(description, media_type, event)}),
        };

        let route = format!("GET /{{channel}}/{}", kind.name);
        let id = format!("subscribe_{}", kind.name);
        let summary = "receive the messages of one or more channels, separated by commas";
        self.add(&route, &id, summary, responses)["parameters"] = json!([
            query(
                "since",
                "Where to start: all, none, a message id, a Unix time in seconds, or a duration \
                 such as 10m."
            ),
            query(
                "poll",
                "Set to 1 to return stored messages and then close the stream."
            ),
            query(
                "scheduled",
                "Set to 1 to include scheduled messages that are not yet due."
            ),
        ]);
    }
}

fn success(schema: Value) -> Value {
    json!({"200": json_response("The request succeeded.", schema)})
}

fn failure(schema: Value) -> Value {
    json_response("The request failed.", schema)
}

fn json_response(description: &str, schema: Value) -> Value {
    described(description, JSON, schema)
}

fn text_response(media_type: &str, description: &str) -> Value {
    described(description, media_type, string())
}

/// Returns a request body or a response with a description.
fn described(description: &str, media_type: &str, schema: Value) -> Value {
    json!({"description": description, "content": {media_type: {"schema": schema}}})
}

/// Returns a request body without a description.
fn content(media_type: &str, schema: Value) -> Value {
    json!({"content": {media_type: {"schema": schema}}})
}

fn string() -> Value {
    json!({"type": "string"})
}

/// Returns a parameter without a description.
fn argument(location: &str, name: &str, is_required: bool) -> Value {
    json!({"name": name, "in": location, "required": is_required, "schema": string()})
}

fn query(name: &str, description: &str) -> Value {
    parameter("query", name, description)
}

fn header(name: &str, description: &str) -> Value {
    parameter("header", name, description)
}

fn parameter(location: &str, name: &str, description: &str) -> Value {
    json!({"name": name, "in": location, "description": description, "schema": string()})
}

fn json_request_body(description: &str) -> Value {
    json!({
        "required": true,
        "description": description,
        "content": {JSON: {"schema": {"type": "object"}}},
    })
}

fn argument_schema(arg: &Arg) -> Value {
    match arg.kind {
        ArgKind::Word => json!({"type": ["string", "number"]}),
        ArgKind::Flag => {
            json!({"type": ["string", "number", "boolean", "array"], "items": {"type": "string"}})
        }
        ArgKind::RestOfLine => string(),
        ArgKind::Choice(words) => json!({"type": "string", "enum": words}),
        ArgKind::Words => json!({"type": ["string", "array"], "items": {"type": "string"}}),
        ArgKind::Data | ArgKind::JsonOnly => json!({}),
    }
}
