//! Reads the JSON of senders, and describes the fields that a format does not know.

pub(crate) use hubbub_shared::encoding::lenient::{members, parse, repair};
use serde_json::{Map, Value};

/// The fields that [`describe`] omits, because they are settings or are shown elsewhere.
const SETTINGS: &str = "appid as_user channel firebase icon_emoji icon_url link_names mrkdwn parse \
    priority template thread_ts title unfurl_links unfurl_media unifiedpush username";
/// How the names of credentials end, in lower case and without separators.
const CREDENTIALS: &str =
    "accesskey apikey auth authorization password privatekey secret secretkey token";

/// Returns a line of text for a field that a format does not know, so that it is not lost. Returns
/// `None` for a setting or a credential.
pub(crate) fn describe(name: &str, value: &Value) -> Option<String> {
    let name = name.trim();
    let is_setting = SETTINGS.split(' ').any(|it| name.eq_ignore_ascii_case(it));
    if is_setting || name.starts_with("extras") || is_credential(name) && value != "" {
        return None;
    }
    Some(match value {
        Value::String(text) if text.is_empty() => format!("{name}\n"),
        Value::String(text) => format!("{name}: {text}\n"),
        other => format!("{name}: {}\n", without_credentials(other)),
    })
}

fn is_credential(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-'], "");
    CREDENTIALS.split(' ').any(|suffix| name.ends_with(suffix))
}

/// Returns a copy without the members that hold credentials. The JSON parser's nesting limit bounds
/// the recursion.
fn without_credentials(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_credentials).collect(),
        Value::Object(members) => members
            .iter()
            .filter(|(name, _)| !is_credential(name))
            .map(|(name, value)| (name.as_str(), without_credentials(value)))
            .collect(),
        other => other.clone(),
    }
}

/// [Describes](describe) each of `fields`.
pub(crate) fn describe_all(fields: &Map<String, Value>) -> String {
    let lines = fields.iter().map(|(name, value)| describe(name, value));
    lines.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_not_described() {
        let fields = serde_json::json!({
            "Token": "s", "api_key": "s", "config": [{"host": "db", "Password": "s"}], "lost token": "", "key": "OPS-1",
        });
        let text = describe_all(fields.as_object().expect("an object"));
        assert_eq!(
            text,
            "config: [{\"host\":\"db\"}]\nkey: OPS-1\nlost token\n"
        );
    }
}
