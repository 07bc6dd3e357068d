//! The buttons of a notification as clients of ntfy write them: a JSON list, or a short form such as
//! `view, Open door, https://door/; http, Close, https://door/close, method=PUT`.

use hubbub_shared::notification::{Action, ActionKind, MAX_ACTIONS};
use std::collections::BTreeMap;

/// Reads them. The error says what is wrong.
pub fn read(text: &str) -> Result<Vec<Action>, String> {
    let mut actions = match text.trim_start().starts_with('[') {
        true => from_json(text)?,
        false => split(text)?.into_iter().map(from_parts).collect::<Result<_, _>>()?,
    };
    if actions.len() > MAX_ACTIONS {
        return Err(format!("a message may have at most {MAX_ACTIONS} actions"));
    }
    for action in &mut actions {
        if action.label.is_empty() || !action.is_complete() {
            return Err("an action needs a label, and view and http need a url, copy a value".to_owned());
        }
        let is_without_body = |method: &String| ["GET", "HEAD"].contains(&method.to_uppercase().as_str());
        if action.body.is_some() && action.method.as_ref().is_some_and(is_without_body) {
            return Err("a GET request has no body".to_owned());
        }
        if action.id.is_empty() {
            action.id = std::iter::repeat_with(fastrand::alphanumeric).take(10).collect();
        }
    }
    Ok(actions)
}

fn from_json(text: &str) -> Result<Vec<Action>, String> {
    let mut list: Vec<serde_json::Map<String, serde_json::Value>> =
        serde_json::from_str(text).map_err(|error| format!("the actions are not a JSON list: {error}"))?;
    for action in &mut list {
        // Libraries send fields that are not set as null.
        action.retain(|_, value| !value.is_null());
        action.entry("id").or_insert_with(|| "".into());
    }
    let list = list.into_iter().map(serde_json::Value::Object).collect();
    serde_json::from_value(list).map_err(|error| format!("an action is wrong: {error}"))
}

/// The parts of the actions. `;` separates actions, `,` separates parts, and quotes hold them together.
fn split(text: &str) -> Result<Vec<Vec<String>>, String> {
    let (mut actions, mut parts, mut part) = (Vec::new(), Vec::new(), String::new());
    let (mut quote, mut is_blank) = (None, true);
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        match (quote, letter) {
            // As in ntfy, only the enclosing quote can be escaped. Any other backslash is literal.
            (Some(end), '\\') if letters.as_str().starts_with(end) => part.extend(letters.next()),
            (Some(end), _) if letter == end => quote = None,
            (None, '"' | '\'') if is_blank || part.ends_with('=') => quote = Some(letter),
            (None, ',' | ';') => {
                parts.push(std::mem::take(&mut part).trim().to_owned());
                if letter == ';' {
                    actions.push(std::mem::take(&mut parts));
                }
            }
            _ => part.push(letter),
        }
        is_blank = part.is_empty() || is_blank && part.ends_with(char::is_whitespace);
    }
    if quote.is_some() {
        return Err("a quote in the actions has no end".to_owned());
    }
    parts.push(part.trim().to_owned());
    actions.push(parts);
    actions.retain(|parts| parts.iter().any(|part| !part.is_empty()));
    Ok(actions)
}

fn from_parts(parts: Vec<String>) -> Result<Action, String> {
    let mut fields: BTreeMap<String, String> = BTreeMap::new();
    for (n, part) in parts.into_iter().enumerate() {
        let named = part.split_once('=').and_then(|(name, value)| Some((key(name.trim())?, value.trim())));
        match (named, n) {
            (Some((key, value)), _) => drop(fields.insert(key, value.to_owned())),
            (None, 0) => drop(fields.insert("action".into(), part)),
            (None, 1) => drop(fields.insert("label".into(), part)),
            (None, 2) => {
                let is_copy = fields.get("action").is_some_and(|action| action == "copy");
                fields.insert(if is_copy { "value" } else { "url" }.into(), part);
            }
            (None, _) => return Err(format!("the part {part:?} of an action must be KEY=VALUE")),
        }
    }
    let group = |prefix: &str, fields: &BTreeMap<String, String>| {
        let of =
            fields.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?.into(), value.clone())));
        let of: BTreeMap<String, String> = of.collect();
        (!of.is_empty()).then_some(of)
    };
    let (headers, extras) = (group("headers.", &fields), group("extras.", &fields));
    let action = match fields.remove("action").unwrap_or_default().as_str() {
        "view" => ActionKind::View,
        "http" => ActionKind::Http,
        "broadcast" => ActionKind::Broadcast,
        "copy" => ActionKind::Copy,
        other => {
            return Err(format!("there is no action {other:?}: view, http, broadcast and copy are known"))
        }
    };
    let mut take = |name: &str| fields.remove(name).filter(|value| !value.is_empty());
    Ok(Action {
        id: String::new(),
        action,
        label: take("label").unwrap_or_default(),
        clear: take("clear").is_some_and(|text| super::super::request::is_yes(&text)),
        url: take("url"),
        method: take("method"),
        headers,
        body: take("body"),
        intent: take("intent"),
        extras,
        value: take("value"),
    })
}

/// The key of a named part, in any case. The names of headers and extras stay as they are.
fn key(name: &str) -> Option<String> {
    let find =
        |all: &[&'static str], name: &str| all.iter().copied().find(|one| one.eq_ignore_ascii_case(name));
    match name.split_once('.') {
        Some((group, name)) => find(&["headers", "extras"], group).map(|group| format!("{group}.{name}")),
        None => find(&FIELDS, name).map(str::to_owned),
    }
}

const FIELDS: [&str; 9] = ["action", "label", "clear", "url", "method", "body", "intent", "value", "id"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_extras_stay_as_they_are() {
        // In lower case, the sign for Kelvin is a shorter letter.
        let actions =
            read("broadcast, Look, EXTRAS.cameraId=3=4, extras.\u{212a}=5, Intent=a").expect("an action");
        let extras = actions[0].extras.as_ref().expect("extras");
        assert_eq!(
            extras.iter().map(|(name, value)| format!("{name} {value}")).collect::<Vec<_>>(),
            ["cameraId 3=4", "\u{212a} 5"]
        );
        assert_eq!(actions[0].intent.as_deref(), Some("a"));
    }

    #[test]
    fn the_short_form_has_quotes_and_named_parts() {
        let text = "action='view', label='Open, it', url='https://a/?b=c', clear=0; \
                    http, Close, https://d, method=PUT, headers.X-A=b, body='{\"a\":\\'1\\'}', clear=true; copy, Code, 42";
        let actions = read(text).expect("three actions");
        let [view, http, copy] = &actions[..] else { panic!("{actions:?}") };
        assert_eq!(
            (view.label.as_str(), view.url.as_deref(), view.clear),
            ("Open, it", Some("https://a/?b=c"), false)
        );
        assert_eq!(
            (http.method.as_deref(), http.body.as_deref(), http.clear),
            (Some("PUT"), Some("{\"a\":'1'}"), true)
        );
        assert_eq!(http.headers.as_ref().and_then(|all| all.get("X-A")).map(String::as_str), Some("b"));
        assert_eq!((copy.value.as_deref(), copy.id.len()), (Some("42"), 10));
    }

    #[test]
    fn unset_fields_may_be_null_and_wrong_ones_are_refused() {
        let one =
            read(r#"[{"action":"view","label":"a","url":"https://b","method":null}]"#).expect("an action");
        assert_eq!(one.len(), 1);
        for wrong in ["[1]", "jump, a, b", "view, a", "view, 'a", "http, a, b, method=GET, body=c", "copy, a"]
        {
            read(wrong).expect_err(wrong);
        }
        assert!(read("view,a,b;view,a,b;view,a,b;view,a,b").is_err());
    }
}
