//! Converts the buttons of a command line to the `actions` header.

use hubbub_console::exit::Failure;
use hubbub_shared::message::actions;
use hubbub_shared::message::notification::{Action, MAX_ACTIONS, is_url};
use hubbub_shared::names::quote;
use serde_json::json;

/// The names of the header, in the protocol and as it is written for `curl`.
const HEADER_NAMES: [&str; 2] = ["actions", "x-actions"];

/// The maximum size of the buttons as JSON. They then fit into the headers that an alert keeps, and
/// no URL is too long for a notification.
const MAX_BYTES: usize = 2048;

/// Replaces the headers that list buttons, in any of ntfy's forms, with one that clients understand.
///
/// # Errors
/// Fails if a client would drop a button.
pub(crate) fn normalize(headers: &mut Vec<(String, String)>) -> Result<(), Failure> {
    let lists_buttons = |name: &str| HEADER_NAMES.contains(&&*name.to_ascii_lowercase());
    let mut buttons = Vec::new();
    for (_, text) in headers.extract_if(.., |(name, _)| lists_buttons(name)) {
        let parsed = parse(&text).map_err(|reason| {
            Failure::usage(format!(
                "{reason}; write a button as 'view, Open the log, https://example.org/log'"
            ))
        });
        buttons.extend(parsed?);
    }
    if buttons.is_empty() {
        return Ok(());
    }

    let list = json!(buttons).to_string();
    if buttons.len() > MAX_ACTIONS || list.len() > MAX_BYTES {
        return Err(Failure::usage(format!(
            "a message can have at most {MAX_ACTIONS} buttons, of {MAX_BYTES} bytes in all"
        )));
    }
    headers.push(("actions".to_owned(), list));
    Ok(())
}

fn parse(text: &str) -> Result<Vec<Action>, String> {
    let parsed = actions::parse(text)?;
    if parsed.has_omission {
        return Err("a button has no URL, or no value to copy".to_owned());
    }
    let mut urls = parsed.actions.iter().flat_map(|action| &action.url);
    if let Some(url) = urls.find(|url| !is_url(url)) {
        return Err(format!("the URL of a button is invalid: {}", quote(url)));
    }
    Ok(parsed.actions)
}
