//! What a request to ntfy's API publishes: reads the text, and the headers that describe it, from the request's own
//! headers, its query, or a JSON body. Pure.

use super::super::problem::Problem;
use super::super::request::{check_json_size, is_yes, Request};
use super::{actions, message, template};
use base64::prelude::{Engine, BASE64_STANDARD};
use hubbub_shared::encoding::lossy;
use hubbub_shared::message::{Headers, BASE64};
use hubbub_shared::notification::{self, Attachment};
use serde_json::{Map, Value};
use std::borrow::Cow;

/// The longest text. What is longer is a file. ntfy has 4 KiB, but some of its clients send more.
pub const MAX_TEXT: usize = 32 << 10;
/// The longest JSON body.
const MAX_JSON: usize = 64 << 10;
/// Bytes of a title.
pub const MAX_TITLE: usize = 1024;
const MAX_TAGS: usize = 512;

/// A message that is to be published.
#[derive(Debug, Default)]
pub struct Publication<'a> {
    /// Its channel.
    pub channel: Cow<'a, str>,
    /// Its text.
    pub text: Cow<'a, str>,
    /// Its headers.
    pub headers: Headers<'static>,
    /// When to publish it, if not now.
    pub at: Option<String>,
    /// What the response says instead of repeating the message, if its sender speaks another protocol.
    pub reply: Option<&'static str>,
    /// A file that belongs to it, with its name.
    pub file: Option<(Cow<'a, str>, Cow<'a, [u8]>)>,
}

/// A field by its name in a JSON body, with its names as a parameter.
macro_rules! names {
    ($($field:literal: $($name:literal)+;)*) => {
        const NAMES: &[(&str, &[&str])] = &[$(($field, &[$($name),+])),*];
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
    "markdown": "x-markdown" "markdown" "md";
    "email": "x-email" "x-e-mail" "email" "e-mail" "mail" "e";
    "call": "x-call" "call";
    "template": "x-template" "template" "tpl";
    "sequence_id": "x-sequence-id" "sequence-id" "sid";
    "unifiedpush": "x-unifiedpush" "unifiedpush" "up";
}

/// The names of a field as a parameter.
pub fn names(field: &str) -> &'static [&'static str] {
    NAMES.iter().find(|(known, _)| *known == field).map_or(&[], |(_, names)| names)
}

/// Where the fields of a message come from.
struct Fields<'r, 'a> {
    request: &'r Request<'a>,
    /// Those of a JSON body, which count before all others.
    json: Map<String, Value>,
}

impl<'a> Fields<'_, 'a> {
    /// Whether the body is a UnifiedPush message, which is published verbatim.
    fn is_push(&self) -> bool {
        self.get("unifiedpush").is_some_and(|text| is_yes(&text))
            || self.request.header("content-encoding") == Some("aes128gcm")
    }

    fn get(&self, field: &str) -> Option<Cow<'a, str>> {
        match self.json.get(field) {
            None | Some(Value::Null) => {}
            Some(Value::String(text)) if text.is_empty() => {}
            Some(Value::String(text)) => return Some(Cow::Owned(text.clone())),
            Some(Value::Array(list)) if field == "tags" => {
                let tags: Vec<&str> = list.iter().filter_map(Value::as_str).collect();
                return Some(tags.join(",")).filter(|tags| !tags.is_empty()).map(Cow::Owned);
            }
            Some(other) => return Some(Cow::Owned(other.to_string())),
        }
        match field {
            "priority" => self.request.priority(),
            // A header cannot contain a line break, so ntfy defines an escape for parameters. JSON has its own.
            "message" => self.request.parameter(names(field)).map(|text| text.replace("\\n", "\n").into()),
            _ => self.request.parameter(names(field)),
        }
    }
}

/// Whether a long body of this request would be stored as a file.
pub fn may_be_file(request: &Request<'_>) -> bool {
    let fields = Fields { request, json: Map::new() };
    matches!((request.method, &request.path[..]), ("PUT" | "POST", [topic]) if topic != "v1")
        && !fields.is_push()
        && fields.get("template").is_none()
}

/// Reads a message for a channel from a request.
pub fn read<'a>(
    channel: Cow<'a, str>,
    request: &Request<'a>,
    body: Cow<'a, [u8]>,
) -> Result<Publication<'a>, Problem> {
    build(channel, &Fields { request, json: Map::new() }, body)
}

/// Reads a message from a request whose body is a JSON object.
pub fn read_json<'a>(request: &Request<'a>, body: &[u8]) -> Result<Publication<'a>, Problem> {
    if body.len() > MAX_JSON {
        return Err(Problem::new(41303, format!("the JSON of a message may have at most {MAX_JSON} bytes")));
    }
    let json: Map<String, Value> = serde_json::from_str(&lossy::decode(body))
        .map_err(|error| Problem::new(40024, format!("the body is not a JSON object: {error}")))?;
    let is_right = |(name, value): (&String, &Value)| match name.as_str() {
        "priority" => value.is_number() || value.is_null(),
        "tags" | "actions" => value.is_array() || value.is_null(),
        "markdown" => value.is_boolean() || value.is_null(),
        name if name == "topic" || NAMES.iter().any(|(known, _)| *known == name) => {
            value.is_string() || value.is_null()
        }
        _ => true,
    };
    if let Some((name, _)) = json.iter().find(|pair| !is_right(*pair)) {
        return Err(Problem::new(40024, format!("{name} has the wrong type")));
    }
    let channel = json.get("topic").and_then(Value::as_str).unwrap_or_default().to_owned();
    build(channel.into(), &Fields { request, json }, Cow::Borrowed(&[]))
}

fn build<'a>(
    channel: Cow<'a, str>,
    fields: &Fields<'_, 'a>,
    body: Cow<'a, [u8]>,
) -> Result<Publication<'a>, Problem> {
    let get = |field: &str| fields.get(field);
    for (field, code) in [("email", 40001), ("call", 40032)] {
        if get(field).is_some() {
            return Err(Problem::new(code, format!("this server has no {field}s")));
        }
    }
    let mut publication = Publication { channel, ..Publication::default() };
    let mut set = |name: &str, value: &str| publication.headers.set(name, value);
    for (name, max, code) in [("title", MAX_TITLE, 40057), ("tags", MAX_TAGS, 40058)] {
        if let Some(value) = get(name) {
            if value.len() > max {
                return Err(Problem::new(code, format!("{name} may have at most {max} bytes")));
            }
            set(name, &value);
        }
    }
    if let Some(text) = get("priority") {
        let priority = notification::priority(&text);
        let priority =
            priority.ok_or_else(|| Problem::new(40007, "priority must be 1 to 5, or min to max"))?;
        set("priority", &priority.to_string());
    }
    if let Some(url) = get("click") {
        set("click", &url);
    }
    for (name, code) in [("icon", 40021), ("attach", 40013)] {
        let Some(url) = get(name) else { continue };
        if !url.starts_with("http://") && !url.starts_with("https://") {
            return Err(Problem::new(
                code,
                format!("{name} must be a URL that starts with http:// or https://"),
            ));
        }
        if name == "icon" {
            set(name, &url);
            continue;
        }
        let last = url.split(['?', '#']).next().and_then(|path| path.rsplit('/').next());
        let last = last.filter(|name| !name.is_empty()).unwrap_or("attachment");
        let name = get("filename").map_or_else(|| last.to_owned(), Cow::into_owned);
        let file = Attachment { name, url: url.into_owned(), media_type: None, size: None, expires: None };
        set("attachment", &serde_json::to_string(&file).unwrap_or_default());
    }
    if let Some(text) = get("actions") {
        let actions = actions::read(&text).map_err(|why| Problem::new(40018, why))?;
        set("actions", &serde_json::to_string(&actions).unwrap_or_default());
    }
    if get("markdown").is_some_and(|text| is_yes(&text))
        || fields.request.header("content-type").is_some_and(|kind| kind.starts_with("text/markdown"))
    {
        set("content-type", "text/markdown");
    }
    if let Some(sequence) = get("sequence_id") {
        set("sequence", check_sequence(&sequence)?);
    }
    publication.at = get("delay").map(Cow::into_owned);

    let message = get("message").map(Cow::into_owned);
    if fields.is_push() {
        publication.text = match into_text(body) {
            Ok(text) => text,
            Err(bytes) => {
                set(BASE64.0, BASE64.1);
                BASE64_STANDARD.encode(bytes).into()
            }
        };
        return Ok(publication);
    }
    if let Some(name) = get("template") {
        let title = get("title");
        let filled = template::fill(&name, title.as_deref(), message.as_deref(), &body)?;
        for (name, value) in [("title", filled.title), ("click", filled.click)] {
            if let Some(value) = value {
                set(name, &value);
            }
        }
        publication.text = filled.text.into();
        return Ok(publication);
    }
    let filename = get("filename").filter(|_| publication.headers.get("attachment").is_none());
    let body = match (filename, body.len() > MAX_TEXT) {
        (None, false) => into_text(body).or_else(|bytes| {
            if lossy::is_mostly_text(&bytes) && infer::get(&bytes).is_none() {
                Ok(lossy::decode(&bytes).into_owned().into())
            } else {
                Err((None, bytes))
            }
        }),
        (filename, _) => Err((filename, body)),
    };
    let text = match body {
        Ok(text) => Some(text.trim().to_owned()).filter(|text| !text.is_empty()).or(message),
        Err((name, bytes)) => {
            publication.file = Some((name.unwrap_or_default(), bytes));
            message
        }
    };
    publication.text = text.map_or_else(
        || match &publication.file {
            Some((name, _)) if !name.is_empty() => format!("You received a file: {name}").into(),
            Some(_) => "You received a file".into(),
            None => "triggered".into(),
        },
        Cow::Owned,
    );
    Ok(publication)
}

fn into_text(bytes: Cow<'_, [u8]>) -> Result<Cow<'_, str>, Cow<'_, [u8]>> {
    match bytes {
        Cow::Borrowed(bytes) => {
            std::str::from_utf8(bytes).map(Cow::Borrowed).map_err(|_| Cow::Borrowed(bytes))
        }
        Cow::Owned(bytes) => {
            String::from_utf8(bytes).map(Cow::Owned).map_err(|error| Cow::Owned(error.into_bytes()))
        }
    }
}

/// The message in a request of a Matrix server, for the channel that its `pushkey` names. `None` if that is the address of
/// another server.
pub fn from_matrix<'a>(body: &'a [u8], hub: &str) -> Result<Result<Publication<'a>, String>, Problem> {
    let wrong = || Problem::new(40019, "the body is not a notification of Matrix");
    check_json_size(body)?;
    let json: Value = serde_json::from_slice(body).map_err(|_| wrong())?;
    let key = json["notification"]["devices"][0]["pushkey"].as_str().ok_or_else(wrong)?;
    let Some(path) = key.strip_prefix(hub).and_then(|rest| rest.strip_prefix('/')) else {
        return Ok(Err(key.to_owned()));
    };
    let channel = path.split('?').next().unwrap_or_default().to_owned().into();
    let text = std::str::from_utf8(body).map_err(|_| wrong())?.into();
    Ok(Ok(Publication { channel, text, reply: Some(r#","rejected":[]}"#), ..Publication::default() }))
}

/// A message that says something about an earlier one.
pub fn about(topic: &str, event: &str, sequence: &str) -> Result<Publication<'static>, Problem> {
    let sequence = check_sequence(sequence)?;
    let mut headers = Headers::default();
    headers.set(message::EVENT, event);
    headers.set("sequence", sequence);
    let text = if event == "message_delete" { "deleted " } else { "read " }.to_owned() + sequence;
    Ok(Publication { channel: topic.to_owned().into(), text: text.into(), headers, ..Publication::default() })
}

/// Checks the id of a notification that may be replaced.
pub fn check_sequence(text: &str) -> Result<&str, Problem> {
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    match (1..=64).contains(&text.len()) && text.bytes().all(is_good) {
        true => Ok(text),
        false => Err(Problem::new(40049, "a sequence id has up to 64 of A-Z a-z 0-9 - _")),
    }
}
