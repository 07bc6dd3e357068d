//! Renders message fields from webhook JSON, using Go templates or a built-in format.
//!
//! Rendering blocks, so it must run on a worker thread.

pub(crate) mod alert_group;
mod dates;
mod functions;
mod regex;
mod sandbox;
pub(crate) mod webhooks;

use super::json;
use crate::error::HttpError;
use crate::request::{check_json_size, is_truthy};
use sandbox::Sandbox;
use std::collections::BTreeMap;

/// The fields that may be templates.
pub(super) const FIELDS: [&str; 10] = [
    "title", "message", "priority", "tags", "click", "icon", "actions", "attach", "filename",
    "delay",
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
    /// The JSON data that the templates are applied to.
    pub data: Vec<u8>,
}

impl RenderJob {
    /// Renders all fields.
    ///
    /// Fails with 400 if the name is unknown, the data is not JSON, or a template is invalid or
    /// exceeds a limit, and with 413 if the data has too many values.
    pub(crate) fn render(self) -> Result<FieldValues, HttpError> {
        let parse = || {
            check_json_size(&self.data)?;
            json::parse(&self.data).map_err(|error| {
                HttpError::new(40042, format!("templates require a JSON body: {error}"))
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
            let text = sandbox.render(&template).map_err(|error| {
                HttpError::new(
                    error.code,
                    format!("in the template for {field}: {}", error.message),
                )
            })?;
            rendered.insert(field, text);
        }
        Ok(rendered)
    }
}
