//! Maps HTTP requests to hub commands: `GET /v1/history?channel=ops`, or `POST /v1/history` with
//! the arguments as a JSON object.

use crate::error::HttpError;
use crate::request::HttpRequest;
use hubbub_shared::encoding::{json, lossy};
use hubbub_shared::protocol::command::{
    COMMANDS, Command, CommandSpec, Encodings, MAX_ARGS, Semantics, Value,
};
use std::borrow::Cow;

/// Returns `true` if a command is available under `/v1`.
pub(crate) fn is_supported(spec: &CommandSpec) -> bool {
    spec.encodings != Encodings::TextOnly && spec.semantics != Semantics::ConnectionScoped
}

/// Looks up the command served at `/v1/NAME`.
pub(crate) fn find(name: &str) -> Result<&'static CommandSpec, HttpError> {
    match COMMANDS.iter().find(|spec| spec.name == name) {
        Some(spec) if is_supported(spec) => Ok(spec),
        Some(spec) if spec.encodings != Encodings::TextOnly => Err(HttpError::bad_request(
            format!("{name} requires a persistent connection; use the WebSocket at /v1/connect"),
        )),
        _ => Err(HttpError::new(
            40401,
            format!("unknown endpoint /v1/{name}; see /openapi.json"),
        )),
    }
}

/// The arguments of a request, from which a [`Command`] borrows.
// There is only one value per request, on the stack. Boxing it would add an allocation.
#[allow(clippy::large_enum_variant)]
pub(crate) enum Arguments<'a> {
    /// Values from the query string, in the order of the command's arguments.
    Query([Option<Cow<'a, str>>; MAX_ARGS]),
    /// A complete command in the JSON encoding.
    Json(String),
}

impl<'a> Arguments<'a> {
    /// Extracts the arguments from the JSON body, or from the query string if the body is empty.
    pub(crate) fn parse(
        spec: &'static CommandSpec,
        request: &HttpRequest<'a>,
        body: &[u8],
    ) -> Result<Arguments<'a>, HttpError> {
        if !matches!(request.method, "GET" | "POST" | "PUT")
            || request.method == "GET" && spec.semantics != Semantics::ReadOnly
        {
            return Err(HttpError::new(
                40500,
                format!("send a POST request to /v1/{}", spec.name),
            ));
        }

        if body.trim_ascii().is_empty() {
            let mut query_values: [Option<Cow<'a, str>>; MAX_ARGS] = Default::default();
            for (name, value) in request.query_pairs().filter(|(name, _)| name != "auth") {
                let Some(index) = spec.args.iter().position(|arg| arg.name == name) else {
                    let names: Vec<_> = spec.args.iter().map(|arg| arg.name).collect();
                    return Err(HttpError::bad_request(format!(
                        "unknown argument {name:?} for {}; expected one of: {}",
                        spec.name,
                        names.join(", ")
                    )));
                };
                query_values[index] = Some(value);
            }
            return Ok(Arguments::Query(query_values));
        }

        let body = lossy::decode(body);
        let Some(rest) = body.trim().strip_prefix('{') else {
            return Err(HttpError::new(
                40024,
                "the body must be a JSON object with the arguments",
            ));
        };
        let comma = if rest.trim_start().starts_with('}') {
            ""
        } else {
            ","
        };
        Ok(Arguments::Json(format!(
            r#"{{"op":"{}"{comma}{rest}"#,
            spec.name
        )))
    }

    /// Builds the command. It needs no id, because the HTTP response carries the reply.
    pub(crate) fn to_command(&self, spec: &'static CommandSpec) -> Result<Command<'_>, HttpError> {
        let mut command = Command::new(spec.op);
        match self {
            Arguments::Json(text) => {
                command.values = json::parse(text).map_err(|failure| failure.error)?.values
            }
            Arguments::Query(query_values) => {
                for (index, arg) in spec.args.iter().enumerate() {
                    command.values[index] = query_values[index].as_deref().map(Value::Text);
                    if arg.required && command.values[index].is_none() {
                        let message = format!("{} requires the argument {}", spec.name, arg.name);
                        return Err(HttpError::bad_request(message));
                    }
                }
            }
        }
        Ok(command)
    }
}
