//! Parses ntfy publish requests, whose fields may come from HTTP headers, the query string or a
//! JSON body.

use super::json;
use super::template::{self, FieldValues, RenderJob};
use crate::body::MAX_TEXT;
use crate::error::HttpError;
use crate::request::{HttpRequest, check_json_size, is_truthy};
use base64::prelude::{BASE64_STANDARD, Engine};
use hubbub_app::{DueTime, parse_due};
use hubbub_shared::clock;
use hubbub_shared::encoding::{lossy, tree};
use hubbub_shared::message::alert::{self, AlertState};
use hubbub_shared::message::notification::{
    self, Attachment, FILE_PLACEHOLDER, MAX_TITLE_BYTES, shorten,
};
use hubbub_shared::message::{BASE64, Headers, actions, update};
use hubbub_shared::protocol::limits::MAX_ALERT_TEXT_BYTES;
use serde_json::Value;
use std::borrow::Cow;

/// The maximum size of a JSON body in bytes.
const MAX_JSON: usize = 64 << 10;
/// The maximum length of the comma-separated tags in bytes.
pub(crate) const MAX_TAGS_BYTES: usize = 512;

/// The warning for `Email` and `Call`. Honoring them would let every publisher send mail to any
/// address, and calls at the operator's expense.
const NO_EMAIL_OR_CALL: &str = "no mail was sent and no call was made, because Email and Call are \
                                not supported; add a route or a contact method";
/// The warning for a button that does nothing. Senders add one even if they have no URL for it.
const INCOMPLETE_ACTION: &str = "a button was left out; view and http actions require a url, and \
                                 copy actions require a value";

/// A validated message, ready to be published.
#[derive(Debug, Default)]
pub(crate) struct Publication<'a> {
    pub channel: Cow<'a, str>,
    pub text: Cow<'a, str>,
    pub headers: Headers<'static>,
    /// The scheduled time, or `None` to publish immediately.
    pub due: Option<DueTime>,
    /// Whether the message is delivered only to live subscribers (`Cache: no`).
    pub is_transient: bool,
    /// Whether the response is that of a Matrix push gateway, instead of an echo of the message.
    pub is_matrix: bool,
    /// Tells the sender about an option that had no effect.
    pub warning: Option<&'static str>,
    /// The file name, if the request body is an attachment. The name may be empty.
    pub filename: Option<Cow<'a, str>>,
    /// Whether the sender has given no text, so that `text` only announces the file.
    pub is_file_only: bool,
}

impl Publication<'_> {
    /// Sets the text to exactly `body`, in Base64 if it is not UTF-8.
    pub(crate) fn set_verbatim(&mut self, body: &[u8]) {
        let text = String::from_utf8(body.to_vec()).unwrap_or_else(|_| {
            self.headers.set(BASE64.0, BASE64.1);
            BASE64_STANDARD.encode(body)
        });
        self.text = text.into();
    }
}

/// Declares each field's JSON key together with its header and query parameter names.
macro_rules! names {
    ($($field:literal: $($name:literal)+;)*) => {
        const NAMES: &[(&str, &[&str])] = &[$(($field, &[$($name),+])),*];

        /// Returns `true` if the lowercase header name belongs to a field.
        fn is_field(header: &str) -> bool {
            matches!(header, $($($name)|+)|*)
        }
    };
}

names! {
    "title": "x-title" "title" "t";
    "message": "x-message" "message" "m";
    "priority": "x-priority" "priority" "prio" "p";
    "tags": "x-tags" "tags" "tag" "ta";
    "click": "x-click" "click";
    "icon": "x-icon" "icon";
    "actions": "x-actions" "actions" "action";
    "attach": "x-attach" "attach" "a";
    "filename": "x-filename" "filename" "file" "f";
    "delay": "x-delay" "delay" "x-at" "at" "x-in" "in";
    "cache": "x-cache" "cache";
    "markdown": "x-markdown" "markdown" "md";
    "email": "x-email" "x-e-mail" "email" "e-mail" "mail" "e";
    "call": "x-call" "call";
    "template": "x-template" "template" "tpl";
    "sequence_id": "x-sequence-id" "sequence-id" "sid";
    "unifiedpush": "x-unifiedpush" "unifiedpush" "up";
    "alert": "x-alert" "alert";
    "alert_for": "x-alert-for" "alert-for" "alert_for";
}

/// Returns the header and query parameter names of a field.
pub(crate) fn parameter_names(field: &str) -> &'static [&'static str] {
    NAMES
        .iter()
        .find(|(key, _)| *key == field)
        .map_or(&[], |(_, aliases)| aliases)
}

/// A publish request before template rendering and validation.
pub(crate) struct PublishDraft<'r, 'a> {
    pub channel: Cow<'a, str>,
    request: &'r HttpRequest<'a>,
    /// Whether the headers or the query string may contain fields. Most requests have none, so the
    /// lookups can be skipped.
    has_parameters: bool,
    /// The fields from a JSON body or a template. They take precedence over headers and query
    /// parameters.
    overrides: FieldValues,
    body: Cow<'a, [u8]>,
    /// Whether the body is longer than [`MAX_TEXT`] and was therefore left unread.
    exceeds_max_text: bool,
}

impl<'r, 'a> PublishDraft<'r, 'a> {
    /// Creates a draft for a request whose body is the message text, a file or template data.
    pub(crate) fn new(channel: &'a str, request: &'r HttpRequest<'a>) -> Self {
        PublishDraft {
            channel: channel.into(),
            request,
            has_parameters: request.query_pairs().next().is_some()
                || request.header_names().any(is_field),
            overrides: FieldValues::new(),
            body: Cow::default(),
            exceeds_max_text: false,
        }
    }

    /// Returns `true` if the body may be stored as a file. JSON requests, UnifiedPush messages and
    /// template data are never files.
    pub(crate) fn may_be_file(&self) -> bool {
        !self.request.path.is_empty() && !self.is_unified_push() && self.get("template").is_none()
    }

    /// Returns `true` if the body is an alert's text or a group of alerts. A long one is shortened.
    pub(crate) fn is_alert_text(&self) -> bool {
        match self.get("template") {
            Some(name) => name == "alertmanager" || name == "grafana",
            None => self.get("alert").is_some() && self.get("filename").is_none(),
        }
    }

    /// Sets the body. `None` means that the body exceeds [`MAX_TEXT`] bytes and was left unread, to
    /// be stored as a file.
    pub(crate) fn set_body(&mut self, body: Option<&'a [u8]>) {
        self.body = body.unwrap_or_default().into();
        self.exceeds_max_text = body.is_none();
    }

    /// Sets the sequence id from the request's path.
    pub(crate) fn set_sequence_id(&mut self, id: &str) {
        self.overrides.insert("sequence_id", id.to_owned());
    }

    /// Creates a draft from a JSON object, whose `message` field is treated as the body.
    ///
    /// Fails with 413 if the JSON is too long and no alert, and with 400 if it is not an object or a
    /// field has the wrong type.
    pub(crate) fn from_json(request: &'r HttpRequest<'a>, body: &[u8]) -> Result<Self, HttpError> {
        let is_long = body.len() > MAX_JSON;
        if is_long {
            check_json_size(body)?;
        }
        let value = json::parse(body);
        if is_long && !value.as_ref().is_ok_and(|json| json["alert"].is_string()) {
            return Err(HttpError::new(
                41303,
                format!("JSON body exceeds the limit of {MAX_JSON} bytes"),
            ));
        }
        let invalid = |reason: String| HttpError::new(40024, reason);
        let value = value.map_err(HttpError::not_json)?;
        let mut members =
            json::members(value).ok_or_else(|| invalid("the body is not a JSON object".into()))?;

        let mut overrides = FieldValues::new();
        let fields = NAMES
            .iter()
            .map(|(field, _)| *field)
            .filter(|field| !PARAMETERS_ONLY.contains(field));
        for field in fields.chain(["topic"]) {
            let Some(value) = members.remove(field) else {
                continue;
            };
            let text = json_field(field, value)
                .ok_or_else(|| invalid(format!("{field} has the wrong type")))?;
            if !text.is_empty() {
                overrides.insert(field, text);
            }
        }
        // Without a message, the text is probably in a field such as `text` or `body`.
        let text = overrides.remove("message");
        let text = text.unwrap_or_else(|| json::describe_all(&members));
        Ok(PublishDraft {
            channel: overrides.remove("topic").unwrap_or_default().into(),
            overrides,
            body: text.into_bytes().into(),
            ..PublishDraft::new("", request)
        })
    }

    /// Moves the body and the templates into a rendering job, if the request uses templates. Pass
    /// the job's output to [`PublishDraft::set_rendered`].
    pub(crate) fn take_template(&mut self) -> Option<RenderJob> {
        let name = self.get("template")?.into_owned();
        if self.is_unified_push() {
            return None;
        }
        let fields = template::FIELDS
            .iter()
            .filter_map(|&field| Some((field, self.get(field)?.into_owned())));
        Some(RenderJob {
            name,
            fields: fields.collect(),
            github_event: self.request.header("x-github-event").map(str::to_owned),
            data: std::mem::take(&mut self.body).into_owned(),
        })
    }

    /// Replaces each templated field with its rendered text.
    pub(crate) fn set_rendered(&mut self, fields: FieldValues) {
        self.overrides.extend(fields);
    }

    /// Validates the fields. Fails with 400 and ntfy's error code for the invalid field.
    pub(crate) fn finish(self) -> Result<Publication<'a>, HttpError> {
        build(&self)
    }

    /// Returns `true` if the body is a UnifiedPush message, which is published verbatim.
    pub(crate) fn is_unified_push(&self) -> bool {
        self.get("unifiedpush").is_some_and(|text| is_truthy(&text))
            || self.request.header("content-encoding") == Some("aes128gcm")
    }

    /// Like [`PublishDraft::get`], but also returns `None` for a placeholder such as `null`.
    fn get_url(&self, field: &str) -> Option<Cow<'a, str>> {
        self.get(field).filter(|url| !actions::is_missing(url))
    }

    /// Returns the trimmed value of a field, or `None` if it is absent or empty.
    fn get(&self, field: &str) -> Option<Cow<'a, str>> {
        let text = match (self.overrides.get(field), field) {
            (Some(text), _) => text.clone().into(),
            (None, _) if !self.has_parameters => return None,
            (None, "priority") => self.request.priority()?,
            // A header cannot contain a line break, so ntfy lets senders escape one. JSON has its
            // own escapes, so this applies only to headers and query parameters.
            (None, "message") => {
                unescape_line_breaks(&self.request.parameter(parameter_names(field))?).into()
            }
            (None, _) => self.request.parameter(parameter_names(field))?,
        };
        let text = if text.trim().len() < text.len() {
            text.trim().to_owned().into()
        } else {
            text
        };
        Some(text).filter(|text| !text.is_empty())
    }
}

/// Fields that are ignored in a JSON body.
const PARAMETERS_ONLY: [&str; 2] = ["template", "unifiedpush"];

/// Converts a JSON field to the text that it would have as a header or query parameter. `0`, `""`,
/// `false` and `[]` mean that the field is not set, and become an empty string. Returns `None` if
/// the type is wrong.
fn json_field(field: &str, value: Value) -> Option<String> {
    match (field, value) {
        (_, Value::String(text)) if text.is_empty() => Some(text),
        ("priority", value) => value
            .as_i64()
            .map(|n| if n == 0 { String::new() } else { n.to_string() }),
        ("markdown", value) => value
            .as_bool()
            .map(|is_on| if is_on { "yes" } else { "" }.to_owned()),
        ("tags", value) => {
            let tags: Vec<Option<String>> = serde_json::from_value(value).ok()?;
            Some(tags.into_iter().flatten().collect::<Vec<_>>().join(","))
        }
        ("actions", Value::Array(list)) if list.is_empty() => Some(String::new()),
        ("actions", value) => value.is_array().then(|| value.to_string()),
        (_, Value::String(text)) => Some(text),
        _ => None,
    }
}

/// Replaces the two characters `\n` with a line break. Text inside the `{{ }}` of a template is
/// left unchanged, because its string literals have their own escapes.
fn unescape_line_breaks(text: &str) -> String {
    let unescape = |part: &str| {
        let template_start = match part.find("{{") {
            Some(start) if part.ends_with("}}") => start,
            _ => part.len(),
        };
        part[..template_start].replace("\\n", "\n") + &part[template_start..]
    };
    text.split_inclusive("}}").map(unescape).collect()
}

/// Validates the fields of `draft` and converts them to a message. The five-digit numbers are
/// ntfy's error codes.
fn build<'a>(draft: &PublishDraft<'_, 'a>) -> Result<Publication<'a>, HttpError> {
    let get = |field: &str| draft.get(field);
    let mut publication = Publication {
        channel: draft.channel.clone(),
        warning: get("email")
            .or_else(|| get("call"))
            .and(Some(NO_EMAIL_OR_CALL)),
        ..Publication::default()
    };
    let mut set = |name: &str, value: &str| publication.headers.set(name, value);
    if let Some(title) = get("title") {
        set("title", &shorten(&title, MAX_TITLE_BYTES));
    }
    if let Some(tags) = get("tags") {
        set("tags", &shorten(&tags, MAX_TAGS_BYTES));
    }
    if let Some(text) = get("priority") {
        set("priority", &parse_priority(&text)?.to_string());
    }
    if let Some(url) = draft.get_url("click") {
        set("click", &url);
    }

    if let Some(url) = draft.get_url("icon") {
        check_url("icon", &url, 40021)?;
        set("icon", &url);
    }
    let mut linked_file = None;
    if let Some(url) = draft.get_url("attach") {
        check_url("attach", &url, 40013)?;
        let name = get("filename").map_or_else(|| notification::file_name(&url), Cow::into_owned);
        linked_file = Some(name.clone());
        set("attachment", &linked_attachment(name, &url, None));
    }

    if let Some(text) = get("actions") {
        let parsed = actions::parse(&text).map_err(|reason| HttpError::new(40018, reason))?;
        if !parsed.actions.is_empty() {
            set(
                "actions",
                &serde_json::to_string(&parsed.actions).unwrap_or_default(),
            );
        }
        if parsed.has_omission {
            publication.warning.get_or_insert(INCOMPLETE_ACTION);
        }
    }
    if get("markdown").is_some_and(|text| is_truthy(&text))
        || draft
            .request
            .header("content-type")
            .is_some_and(notification::is_markdown)
    {
        set("content-type", "text/markdown");
    }
    if let Some(sequence_id) = get("sequence_id") {
        // An alert's key may be any text, such as a host name. A schedule needs an id that cancels it.
        if get("alert").is_none() || get("delay").is_some() {
            check_sequence_id(&sequence_id)?;
        }
        set("sequence", &sequence_id);
    }

    publication.is_transient = get("cache").is_some_and(|text| !is_truthy(&text));
    let alert_state = get("alert")
        .map(|text| parse_alert_state(&text))
        .transpose()?;
    if let Some(state) = alert_state {
        if publication.is_transient {
            return Err(HttpError::bad_request(
                "an alert must be stored, so it cannot use Cache: no",
            ));
        }
        set(alert::STATE, state.as_str());
    }
    if let Some(duration) = get("alert_for") {
        if alert_state != Some(AlertState::Acked) {
            return Err(HttpError::bad_request(
                "Alert-For limits an acknowledgment, so it requires Alert: acked",
            ));
        }
        // The publish path validates the duration.
        set(alert::ACK_FOR, &duration);
    }

    if let Some(at) = get("delay") {
        if publication.is_transient {
            return Err(HttpError::new(
                40002,
                "a delayed message must be stored, so it cannot use Cache: no",
            ));
        }
        let due = parse_due(&at, &draft.request.zone(), clock::timestamp());
        publication.due = Some(due.map_err(|error| HttpError::new(40004, error.message))?);
    }

    let message = get("message").map(Cow::into_owned);
    let body = &draft.body;
    if draft.is_unified_push() && !body.is_empty() {
        publication.set_verbatim(body);
        return Ok(publication);
    }

    let may_upload = draft.may_be_file() && linked_file.is_none();
    let filename = if may_upload { get("filename") } else { None };
    let is_file = filename.is_some()
        || draft.exceeds_max_text
        || body.len() > MAX_TEXT && draft.may_be_file() && alert_state.is_none();
    let is_text = !is_file && !lossy::is_binary(body);
    let decoded = is_text.then(|| lossy::decode(body));
    let text = match decoded {
        Some(text) => match (message, text.trim()) {
            (message, "") => message,
            (Some(message), text) if message != text => Some(format!("{message}\n{text}")),
            (_, text) => Some(text.to_owned()),
        },
        None => {
            publication.filename = Some(filename.unwrap_or_default());
            message
        }
    };

    publication.is_file_only = publication.filename.is_some() && text.is_none();
    let file = publication.filename.as_deref().or(linked_file.as_deref());
    publication.text = match (text, file) {
        (Some(text), _) if alert_state.is_some() => {
            shorten(&text, MAX_ALERT_TEXT_BYTES).into_owned().into()
        }
        (Some(text), _) => text.into(),
        (None, Some("")) => FILE_PLACEHOLDER.into(),
        (None, Some(name)) => format!("{FILE_PLACEHOLDER}: {name}").into(),
        // `triggered` is ntfy's default text. An alert without a key is identified by its text, so
        // all of its messages must get the same default.
        (None, None) => alert_state
            .zip(get("sequence_id"))
            .and_then(|(state, key)| state.default_text(&key))
            .map_or("triggered".into(), Cow::Owned),
    };
    Ok(publication)
}

/// Parses the `Alert` field. Fails with 400 if it names no state.
fn parse_alert_state(text: &str) -> Result<AlertState, HttpError> {
    if text.contains("{{") {
        return Err(HttpError::bad_request(
            "a template in Alert requires Template: yes",
        ));
    }
    Ok(text.parse()?)
}

/// Fails with the error `code` unless the value of `field` is an HTTP or HTTPS URL.
fn check_url(field: &str, url: &str, code: u32) -> Result<(), HttpError> {
    if !url.starts_with("http://") && !url.starts_with("https://") {
        let message = format!("{field} must be a URL that starts with http:// or https://");
        return Err(HttpError::new(code, message));
    }
    Ok(())
}

/// Parses a priority's number or name. Fails with 400 if it is neither.
pub(crate) fn parse_priority(text: &str) -> Result<u8, HttpError> {
    notification::parse_priority(text)
        .ok_or_else(|| HttpError::new(40007, "priority must be 1 to 5, or min to max"))
}

/// Returns the value of the `attachment` header for an external file.
pub(crate) fn linked_attachment(name: String, url: &str, media_type: Option<&str>) -> String {
    let file = Attachment {
        name,
        url: url.to_owned(),
        media_type: media_type.map(str::to_owned),
        size: None,
        expires: None,
    };
    serde_json::to_string(&file).unwrap_or_default()
}

/// Converts a Matrix push notification to a message for the channel named by its `pushkey`.
///
/// Returns `Ok(Err(pushkey))` if the `pushkey` is not a URL under `base_url`.
pub(crate) fn from_matrix<'a>(
    body: &'a [u8],
    base_url: &str,
) -> Result<Result<Publication<'a>, String>, HttpError> {
    let invalid = || HttpError::new(40019, "the body is not a Matrix push notification");
    check_json_size(body)?;
    let json = tree::parse(body).map_err(|_| invalid())?;
    let pushkey = json["notification"]["devices"][0]["pushkey"]
        .as_str()
        .ok_or_else(invalid)?;
    let Some(path) = pushkey
        .strip_prefix(base_url)
        .and_then(|rest| rest.strip_prefix('/'))
    else {
        return Ok(Err(pushkey.to_owned()));
    };
    let channel = path.split('?').next().unwrap_or_default().to_owned().into();
    let text = std::str::from_utf8(body).map_err(|_| invalid())?.into();
    Ok(Ok(Publication {
        channel,
        text,
        is_matrix: true,
        ..Publication::default()
    }))
}

/// Builds a `message_delete` or `message_clear` event for the notification with the given sequence
/// id.
pub(crate) fn control_message(
    topic: &str,
    event: &str,
    sequence_id: &str,
) -> Result<Publication<'static>, HttpError> {
    let sequence_id = check_sequence_id(sequence_id)?;
    let mut headers = Headers::default();
    headers.set(update::EVENT, event);
    headers.set("sequence", sequence_id);
    let text = match event {
        "message_delete" => format!("deleted {sequence_id}"),
        _ => format!("read {sequence_id}"),
    };
    Ok(Publication {
        channel: topic.to_owned().into(),
        text: text.into(),
        headers,
        ..Publication::default()
    })
}

/// Validates a sequence id, which identifies a notification for later replacement or deletion.
pub(crate) fn check_sequence_id(text: &str) -> Result<&str, HttpError> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if (1..=64).contains(&text.len()) && text.bytes().all(is_valid) {
        Ok(text)
    } else {
        Err(HttpError::new(
            40049,
            "invalid sequence id: expected 1 to 64 characters from A-Z a-z 0-9 - _",
        ))
    }
}
