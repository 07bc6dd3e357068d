//! Checks the results of list commands, such as `channels`, once all faults are healed. All servers
//! must agree with each other and with the actual state.

use hubbub_tests::cluster::missing;
use hubbub_tests::{Encoding, Hub};
use serde_json::Value;
use std::collections::BTreeSet;

/// The list commands whose results must match on all servers, each with the JSON keys to compare.
/// The other keys vary by server.
const LISTS: [(&str, &[&str]); 4] = [
    ("channels", &["name", "subscribers", "messages"]),
    ("services", &["name", "providers"]),
    ("who room.0", &["name", "server"]),
    ("history room.0 50", &["origin", "seq"]),
];

/// The lists reported by one server.
#[derive(Debug, Clone, Default)]
pub(crate) struct View {
    pub server: String,
    /// The simulated clients as `name@server`, and the names of the live servers.
    pub members: BTreeSet<String>,
    /// The result rows of each command in [`LISTS`].
    pub lists: Vec<BTreeSet<String>>,
    /// Servers that did not respond.
    pub missing: Vec<String>,
}

/// Fetches all lists from one server.
pub(crate) fn fetch_view(hub: &Hub) -> View {
    let mut client = hub.client(Encoding::Json);
    // The pattern `c*` matches the simulated clients, but not the client that sends this query.
    let clients = client.call("clients c*").json()["clients"].clone();
    let servers = client.call("servers").json()["servers"].clone();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let client_name = |row: &Value| format!("{}@{}", text(&row["name"]), text(&row["server"]));
    let alive = rows(&servers)
        .iter()
        .filter(|row| row["state"] == "alive")
        .map(|row| text(&row["name"]));
    let mut view = View {
        server: hub.origin().to_owned(),
        members: rows(&clients)
            .iter()
            .map(client_name)
            .chain(alive)
            .collect(),
        ..View::default()
    };
    for (list, keys) in LISTS {
        let reply = client.call(list).json().clone();
        view.missing.extend(missing(&reply["missing"]));
        let table = reply
            .as_object()
            .into_iter()
            .flatten()
            .find(|(key, _)| *key != "missing");
        let select_keys = |row: &Value| {
            keys.iter()
                .map(|key| row[key].clone())
                .collect::<Value>()
                .to_string()
        };
        view.lists.push(
            table
                .into_iter()
                .flat_map(|(_, table)| rows(table))
                .map(select_keys)
                .collect(),
        );
    }
    view
}

/// Describes how the views differ from the expected `members` or from each other.
pub(crate) fn differences(views: &[View], members: &BTreeSet<String>) -> Vec<String> {
    let mut differences = Vec::new();
    for view in views {
        let server = &view.server;
        let mut compare = |list: &str, listed: &BTreeSet<String>, expected: &BTreeSet<String>| {
            if listed != expected {
                let extra: Vec<&String> = listed.difference(expected).collect();
                let absent: Vec<&String> = expected.difference(listed).collect();
                differences.push(format!(
                    "{server} lists {list}: extra {extra:?}, missing {absent:?}"
                ));
            }
        };
        compare("clients and servers", &view.members, members);
        for (n, (list, _)) in LISTS.iter().enumerate() {
            compare(list, &view.lists[n], &views[0].lists[n]);
        }
        if !view.missing.is_empty() {
            differences.push(format!(
                "{server} received no response from {:?}",
                view.missing
            ));
        }
    }
    differences
}

fn rows(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}
