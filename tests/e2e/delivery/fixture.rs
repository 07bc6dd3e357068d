//! A hub with an operator's connection and a webhook receiver.

use hubbub_tests::environment::receiver::{Receiver, Request, Response};
use hubbub_tests::hub::Builder;
use hubbub_tests::{Client, Encoding, Hub, Storage, wait};
use serde_json::{Value, json};

/// The expected value of [`Fixture::sent`] for a target that has received nothing.
pub(crate) const NOTHING: [&str; 0] = [];

pub(crate) struct Fixture {
    pub hub: Hub,
    pub operator: Client,
    pub receiver: Receiver,
}

/// A destination whose target is a path of the receiver.
pub(crate) struct Webhook {
    pub id: u64,
    pub path: String,
    /// Whether `routes` or `contacts` lists it, unlike the target of an escalation policy.
    is_listed: bool,
}

impl Fixture {
    pub(crate) fn start(builder: Builder) -> Fixture {
        let hub = builder.start();
        Fixture {
            operator: hub.operator(),
            receiver: Receiver::start(),
            hub,
        }
    }

    /// Starts a hub with an admin named `root`.
    pub(crate) fn with_accounts(builder: Builder) -> Fixture {
        let mut fixture = Fixture::start(builder);
        fixture.run("account add root role=admin");
        fixture
    }

    /// Continues on another server, and kills the current one if it is still running.
    pub(crate) fn switch_to(&mut self, hub: Hub) {
        self.operator = hub.operator();
        self.hub = hub;
    }

    /// Runs a command as the operator, and returns the reply.
    #[track_caller]
    pub(crate) fn run(&mut self, command: &str) -> Value {
        self.operator.call(command).json().clone()
    }

    #[track_caller]
    pub(crate) fn publish(&mut self, channel: &str, text: &str, headers: Value) {
        let command =
            json!({"op": "publish", "channel": channel, "data": text, "headers": headers});
        self.operator.call_json(command).ok();
    }

    /// Opens an alert with a request that has passed through the maximum number of routes.
    #[track_caller]
    pub(crate) fn open_looped_alert(&self, channel: &str, key: &str) {
        let request = format!("POST /v1/alert?action=open&channel={channel}&key={key}&text=looped");
        self.hub.http(&request, &["Hubbub-Hops: 3"], "").ok();
    }

    /// Creates an account with `options`, and returns a client that is logged in to it.
    #[track_caller]
    pub(crate) fn account(&mut self, name: &str, options: &str) -> Client {
        self.run(&format!("account add {name} {options}"));
        let token = self.token(name);
        self.login(&token)
    }

    #[track_caller]
    pub(crate) fn token(&mut self, arguments: &str) -> String {
        text(&self.run(&format!("token create {arguments}"))["token"])
    }

    #[track_caller]
    pub(crate) fn login(&self, credentials: &str) -> Client {
        let mut client = self.hub.client(Encoding::Json);
        client.call(&format!("login {credentials}")).ok();
        client
    }

    #[track_caller]
    pub(crate) fn subscriber(&self, arguments: &str) -> Client {
        let mut client = self.hub.operator();
        client.call(&format!("subscribe {arguments}")).ok();
        client
    }

    /// Adds a route from `source` to `path` on the receiver.
    #[track_caller]
    pub(crate) fn webhook(&mut self, source: &str, path: &str, conditions: &str) -> Webhook {
        let url = self.receiver.url(path);
        let reply = self.run(&format!("route add {source} {url} {conditions}"));
        Webhook {
            id: reply["route"]["id"].as_u64().unwrap(),
            path: path.to_owned(),
            is_listed: true,
        }
    }

    /// Adds `path` on the receiver as a contact method of `person`.
    #[track_caller]
    pub(crate) fn contact(&mut self, person: &str, path: &str) -> Webhook {
        let url = self.receiver.url(path);
        let reply = self.run(&format!("contact add person={person} {url}"));
        Webhook {
            id: reply["contact"]["id"].as_u64().unwrap(),
            path: path.to_owned(),
            is_listed: true,
        }
    }

    /// Sets a policy that is named after `channel`, and pages `path` on the receiver after `delay`.
    #[track_caller]
    pub(crate) fn pager(&mut self, channel: &str, path: &str, delay: &str) -> Webhook {
        let url = self.receiver.url(path);
        let reply = self.run(&format!(
            "policy set {channel} channels={channel} {delay}={url}"
        ));
        let recipient = text(&reply["policy"]["steps"][0]["recipients"][0]["recipient"]);
        Webhook {
            id: recipient.strip_prefix("target:").unwrap().parse().unwrap(),
            path: path.to_owned(),
            is_listed: false,
        }
    }

    pub(crate) fn respond(&self, webhook: &Webhook, response: Response) {
        self.receiver.respond(&webhook.path, response);
    }

    /// Waits for the next request of a destination.
    pub(crate) fn next(&self, webhook: &Webhook) -> Request {
        self.receiver.next(&webhook.path)
    }

    /// Waits until a destination's queue is empty, and returns the [`summary`] of each request that has
    /// not been taken yet. They are sorted, because it may send concurrently.
    pub(crate) fn sent(&mut self, webhook: &Webhook) -> Vec<String> {
        if webhook.is_listed {
            self.wait_for(webhook.id, "waiting", 0);
        } else {
            wait::until("the pages", || {
                (!self.has_pending_page(webhook.id)).then_some(())
            });
        }
        let requests = self.receiver.take(&webhook.path);
        let mut summaries: Vec<_> = requests.iter().map(summary).collect();
        summaries.sort();
        summaries
    }

    /// Returns `true` if the timeline of any alert has an unsent notification to a destination.
    fn has_pending_page(&mut self, id: u64) -> bool {
        let alerts = self.run("alerts state=all");
        alerts["alerts"].as_array().unwrap().iter().any(|alert| {
            let reply = self
                .operator
                .call_json(json!({"op": "alerts", "alert_id": alert["id"]}));
            let deliveries = reply.json()["alerts"][0]["deliveries"].as_array();
            deliveries.into_iter().flatten().any(|delivery| {
                delivery["destination"] == id
                    && (delivery["state"] == "queued" || delivery["state"] == "retrying")
            })
        })
    }

    /// Returns the row of a route or a contact method in its list.
    pub(crate) fn destination(&mut self, id: u64) -> Option<Value> {
        ["routes", "contacts"].into_iter().find_map(|list| {
            let reply = self.run(list);
            let rows = reply[list].as_array().unwrap();
            rows.iter().find(|row| row["id"] == id).cloned()
        })
    }

    /// Waits until a `field` of a route or a contact method equals `value`, and returns its row.
    pub(crate) fn wait_for(&mut self, id: u64, field: &str, value: impl Into<Value>) -> Value {
        let value = value.into();
        wait::until(&format!("{field}={value} in destination {id}"), || {
            self.destination(id).filter(|row| row[field] == value)
        })
    }

    /// Returns the latest occurrence of an alert with its deliveries, or null.
    #[track_caller]
    pub(crate) fn alert(&mut self, channel: &str, key: &str) -> Value {
        self.run(&format!("alerts {channel} {key}"))["alerts"][0].clone()
    }

    /// Returns a channel's monitor, or null.
    #[track_caller]
    pub(crate) fn monitor(&mut self, channel: &str) -> Value {
        self.run(&format!("monitors {channel}"))["monitors"][0].clone()
    }
}

/// Returns a builder for a server that joins the other servers on `storage`. The first must be
/// named `alpha`; it has the data directory that contains an SQLite database.
pub(crate) fn server(storage: &Storage, name: &str) -> Builder {
    let builder = storage.hub_named(name).run_dir(&storage.path().join("run"));
    if name == "alpha" {
        builder
    } else {
        builder.data_dir(&storage.path().join(name))
    }
}

/// Returns the type and the text of a webhook's event, such as `alert.opened disk full`.
pub(crate) fn summary(request: &Request) -> String {
    let event = request.json();
    format!("{} {}", text(&event["type"]), text(&event["data"]))
}

#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    let text = value.as_str();
    text.unwrap_or_else(|| panic!("not a string: {value}"))
        .to_owned()
}

/// Returns a Web Push target with the example keys of RFC 8291.
pub(crate) fn device(endpoint: &str) -> String {
    format!(
        "webpush:{endpoint}#auth=BTBZMqHH6r4Tts7J_aSIgg&p256dh=BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLex\
         hqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4"
    )
}

/// Moves the stored times of alerts, monitors, retries and timers into the past. Leases still
/// expire in real time.
pub(crate) fn advance_time(storage: &Storage, minutes: u64) {
    storage.sql("DELETE FROM outage");
    // Timers come last, so that one that fires early finds the other rows updated.
    for (table, columns, condition) in [
        ("alert", &["paging_since_ms", "acked_until_ms"][..], "true"),
        ("monitor", &["armed_ms", "success_ms", "excused_ms"], "true"),
        ("destination", &["paused_until_ms"], "true"),
        ("job", &["due_ms"], "NOT is_leased AND due_ms > 0"),
    ] {
        let assignments: Vec<_> = columns
            .iter()
            .map(|column| format!("{column} = {column} - {}", minutes * 60_000))
            .collect();
        let assignments = assignments.join(", ");
        storage.sql(&format!(
            "UPDATE {table} SET {assignments} WHERE {condition}"
        ));
    }
}
