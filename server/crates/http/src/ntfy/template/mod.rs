//! Renders message fields from webhook JSON, using Go templates or a built-in format.
//!
//! Rendering blocks, so it must run on a worker thread.

pub(crate) mod alert_group;
mod dates;
mod functions;
mod overview;
mod regex;
mod sandbox;
pub(crate) mod webhooks;

use super::json;
use crate::error::HttpError;
use crate::request::{check_json_size, form_pairs, is_truthy};
use hubbub_shared::message::actions;
use sandbox::Sandbox;
use std::collections::BTreeMap;

/// The fields that may be templates.
pub(super) const FIELDS: [&str; 13] = [
    "title",
    "message",
    "priority",
    "tags",
    "click",
    "icon",
    "actions",
    "attach",
    "filename",
    "delay",
    "alert",
    "alert_for",
    "sequence_id",
];

/// The values of a message's fields, keyed by their names in ntfy's JSON API.
pub(crate) type FieldValues = BTreeMap<&'static str, String>;

/// The input for rendering one message.
pub(crate) struct RenderJob {
    /// The `template` parameter: the name of a built-in format, or `yes` to use only the templates
    /// in `fields`.
    pub name: String,
    /// The fields set by the sender. Each is a template and overrides the built-in format.
    pub fields: FieldValues,
    /// The value of the `X-GitHub-Event` header.
    pub github_event: Option<String>,
    /// The JSON data that the templates are applied to, or a form with that data in `payload`.
    pub data: Vec<u8>,
}

impl RenderJob {
    /// Renders all fields.
    ///
    /// Fails with 400 if the name is unknown, the data is not JSON, a template is invalid or exceeds
    /// a limit, or an alert's key is missing from the data. Fails with 413 if the data has too many
    /// values.
    pub(crate) fn render(mut self) -> Result<FieldValues, HttpError> {
        if let Some(payload) = form_payload(&self.data) {
            self.data = payload.into_bytes();
        }
        let parse = || {
            check_json_size(&self.data)?;
            json::parse(&self.data).map_err(|error| {
                let expected = "a JSON body, or a form with the JSON in the field payload";
                HttpError::new(40042, format!("templates require {expected}: {error}"))
            })
        };
        let data = match self.name.as_str() {
            "alertmanager" | "grafana" => {
                alert_group::reduce(&self.data)?.map_or_else(parse, Ok)?
            }
            _ => parse()?,
        };
        let mut rendered = match self.name.as_str() {
            "alertmanager" => webhooks::alertmanager(&data),
            "grafana" => webhooks::grafana(&data),
            "github" => webhooks::github(&data, self.github_event.as_deref()),
            name if is_truthy(name) => FieldValues::new(),
            name => {
                let expected = "expected yes, grafana, alertmanager or github";
                return Err(HttpError::new(
                    40047,
                    format!("unknown template {name:?}: {expected}"),
                ));
            }
        };

        let sandbox = Sandbox::new(data);
        for (field, template) in self.fields {
            let mut text = sandbox.render(&template).map_err(|error| {
                HttpError::new(
                    error.code,
                    format!("in the template for {field}: {}", error.message),
                )
            })?;
            // The tags of a built-in format are labels, which its text does not repeat.
            if let Some(labels) = rendered
                .get(field)
                .filter(|it| field == "tags" && !it.is_empty())
            {
                text.extend([",", labels]);
            }
            rendered.insert(field, text);
        }
        check_alert_key(&mut rendered)?;
        Ok(rendered)
    }
}

/// Returns the field `payload` of a form, in which GitHub sends its JSON by default.
fn form_payload(body: &[u8]) -> Option<String> {
    // `Content-Type` is no guide, because `curl -d` labels JSON as a form.
    if !body.first()?.is_ascii_alphabetic() {
        return None;
    }
    let (_, payload) = form_pairs(body, None).find(|(name, _)| name == "payload")?;
    Some(payload.into_owned())
}

/// Fails with 400 if the template for an alert's key has found no value, because unrelated alerts
/// would become one. Clears the key if the template for the state has asked for an ordinary message,
/// which must not replace the alert's notification.
fn check_alert_key(fields: &mut FieldValues) -> Result<(), HttpError> {
    let is_alert = fields.get("alert").map(|state| !state.trim().is_empty());
    match (is_alert, fields.get_mut("sequence_id")) {
        (Some(false), Some(key)) => key.clear(),
        (Some(true), Some(key)) if actions::is_missing(key) || key.contains("<no value>") => {
            return Err(HttpError::bad_request(
                "the template for the alert's key found no value; name a field that the body has",
            ));
        }
        _ => {}
    }
    Ok(())
}
