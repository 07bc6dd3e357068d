//! A hub with an operator's connection and a webhook receiver.

use hubbub_net::tls::certificates::TlsFiles;
use hubbub_shared::names::HUB_ALERTS;
use hubbub_simulation::{Builder, Hub, Receiver, SECOND, World, wait};
use hubbub_tests::client::brokers::Connect;
use hubbub_tests::client::is_security_notice;
use hubbub_tests::environment::receiver::{Request, Response};
use hubbub_tests::{Client, Encoding};
use serde_json::{Value, json};
use std::path::Path;

/// The expected value of [`Fixture::sent`] for a target that has received nothing.
pub(crate) const NOTHING: [&str; 0] = [];

pub(crate) struct Fixture {
    pub hub: Hub,
    pub operator: Client,
}

/// A route, a contact method or a policy's target that leads to a path of the receiver.
pub(crate) struct Webhook {
    pub id: u64,
    pub path: String,
}

impl Fixture {
    pub(crate) fn start(builder: Builder<'_>) -> Fixture {
        Fixture::new(builder.start())
    }

    pub(crate) fn new(hub: Hub) -> Fixture {
        Fixture {
            operator: hub.operator(),
            hub,
        }
    }

    /// Starts a hub with an admin named `root`.
    pub(crate) fn with_accounts(builder: Builder<'_>) -> Fixture {
        let mut fixture = Fixture::start(builder);
        fixture.run("account add root role=admin");
        fixture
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
        let url = Receiver.url(path);
        let reply = self.run(&format!("route add {source} {url} {conditions}"));
        Webhook {
            id: reply["route"]["id"].as_u64().unwrap(),
            path: path.to_owned(),
        }
    }

    /// Gives `person` a contact method that leads to `path` on the receiver.
    #[track_caller]
    pub(crate) fn contact(&mut self, person: &str, path: &str, options: &str) -> Webhook {
        let url = Receiver.url(path);
        let reply = self.run(&format!("contact add person={person} {url} {options}"));
        Webhook {
            id: reply["contact"]["id"].as_u64().unwrap(),
            path: path.to_owned(),
        }
    }

    /// Creates a member with one contact method, whose path is the member's name.
    #[track_caller]
    pub(crate) fn person(&mut self, name: &str) -> Webhook {
        self.run(&format!("account add {name} role=member"));
        self.contact(name, name, "")
    }

    /// Sets a policy named `path` that pages `path` on the receiver at once.
    #[track_caller]
    pub(crate) fn pager(&mut self, channels: &str, path: &str, options: &str) -> Webhook {
        let [webhook] = self.escalation(channels, options, [("0s", path)]);
        webhook
    }

    /// Sets a policy that pages each path of `targets` after its delay. It is named after the first.
    #[track_caller]
    pub(crate) fn escalation<const N: usize>(
        &mut self,
        channels: &str,
        options: &str,
        targets: [(&str, &str); N],
    ) -> [Webhook; N] {
        let mut command = format!("policy set {} channels={channels} {options}", targets[0].1);
        for step in targets.chunk_by(|a, b| a.0 == b.0) {
            let urls = Vec::from_iter(step.iter().map(|(_, path)| Receiver.url(path)));
            command += &format!(" {}={}", step[0].0, urls.join(","));
        }

        let reply = self.run(&command);
        let steps = reply["policy"]["steps"].as_array().unwrap().iter();
        let mut recipients = steps.flat_map(|step| step["recipients"].as_array().unwrap());
        targets.map(|(_, path)| {
            let recipient = text(&recipients.next().unwrap()["recipient"]);
            Webhook {
                id: recipient.strip_prefix("target:").unwrap().parse().unwrap(),
                path: path.to_owned(),
            }
        })
    }

    pub(crate) fn respond(&self, webhook: &Webhook, response: Response) {
        Receiver.respond(&webhook.path, response);
    }

    /// Waits for the next request of a webhook.
    pub(crate) fn next(&self, webhook: &Webhook) -> Request {
        Receiver.next(&webhook.path)
    }

    /// Waits until a webhook's queue is empty, and returns the [`summary`] of each request that has
    /// not been taken yet, except security notices. They are sorted, because they may be sent
    /// concurrently.
    #[track_caller]
    pub(crate) fn sent(&mut self, webhook: &Webhook) -> Vec<String> {
        self.sent_where(webhook, |event| !is_notice(&event))
    }

    /// Like [`Fixture::sent`], but returns only the security notices.
    #[track_caller]
    pub(crate) fn notices(&mut self, webhook: &Webhook) -> Vec<String> {
        self.sent_where(webhook, |event| is_notice(&event))
    }

    /// Like [`Fixture::sent`], but returns only what is about alerts other than the hub's own.
    #[track_caller]
    pub(crate) fn pages(&mut self, webhook: &Webhook) -> Vec<String> {
        self.sent_where(webhook, |event| {
            event["alert"].is_object() && event["channel"] != HUB_ALERTS
        })
    }

    #[track_caller]
    fn sent_where(&mut self, webhook: &Webhook, is_wanted: fn(Value) -> bool) -> Vec<String> {
        self.wait_until_idle(webhook);
        let mut requests = Receiver.take(&webhook.path);
        requests.retain(|request| is_wanted(request.json()));
        let mut summaries: Vec<_> = requests.iter().map(summary).collect();
        summaries.sort();
        summaries
    }

    /// Waits until a webhook's queue is empty.
    #[track_caller]
    pub(crate) fn wait_until_idle(&self, webhook: &Webhook) {
        let jobs = "SELECT count(*) FROM job WHERE queue = $1";
        wait::until(&format!("the queue of /{} to empty", webhook.path), || {
            (self.hub.count(jobs, webhook.id) == 0).then_some(())
        });
    }

    /// Waits until the hub has recorded that the latest attempt of a webhook has failed.
    #[track_caller]
    pub(crate) fn wait_until_failing(&self, webhook: &Webhook) {
        let failing = "SELECT count(*) FROM destination WHERE queue = $1 AND is_failing";
        wait::until(&format!("/{} to fail", webhook.path), || {
            (self.hub.count(failing, webhook.id) == 1).then_some(())
        });
    }

    /// Returns a route's row in the list of routes.
    pub(crate) fn route(&mut self, id: u64) -> Option<Value> {
        let reply = self.run("routes");
        let routes = reply["routes"].as_array().unwrap();
        routes.iter().find(|route| route["id"] == id).cloned()
    }

    /// Returns a contact method's row in the list of everybody's.
    pub(crate) fn contact_method(&mut self, id: u64) -> Option<Value> {
        let reply = self.run("contacts");
        let contacts = reply["contacts"].as_array().unwrap();
        contacts.iter().find(|contact| contact["id"] == id).cloned()
    }

    /// Returns whom an alert has skipped and why, such as `ann no-contact-method`.
    #[track_caller]
    pub(crate) fn skipped(&mut self, channel: &str, key: &str) -> Vec<String> {
        let alert = self.alert(channel, key);
        let skips = alert["skipped"].as_array().into_iter().flatten();
        skips
            .map(|skip| format!("{} {}", text(&skip["recipient"]), text(&skip["obstacle"])))
            .collect()
    }

    /// Returns the latest occurrence of an alert with its deliveries, or null.
    #[track_caller]
    pub(crate) fn alert(&mut self, channel: &str, key: &str) -> Value {
        self.run(&format!("alerts {channel} {key}"))["alerts"][0].clone()
    }

    /// Publishes a reading as a device does, and gives its monitor a moment to react.
    #[track_caller]
    pub(crate) fn reading(&self, world: &World, topic: &str, payload: &str) {
        let mut device = Connect::default().connect_on(self.hub.socket());
        assert!(device.publish(topic, payload, false) < 0x80);
        device.disconnect();
        world.advance(SECOND / 2);
    }

    /// Returns the channel and the key of each unresolved alert but the hub's own, sorted.
    pub(crate) fn unresolved(&mut self) -> Vec<String> {
        let list = self.run("alerts");
        let alerts = list["alerts"].as_array().unwrap().iter();
        let mut names: Vec<_> = alerts
            .map(|alert| format!("{} {}", text(&alert["channel"]), text(&alert["key"])))
            .filter(|name| !name.starts_with('$'))
            .collect();
        names.sort();
        names
    }

    /// Returns the state of a monitor.
    #[track_caller]
    pub(crate) fn monitor_state(&mut self, channel: &str) -> String {
        let monitor = self.monitor(channel);
        text(&monitor["state"])
    }

    /// Returns a channel's monitor, or null.
    #[track_caller]
    pub(crate) fn monitor(&mut self, channel: &str) -> Value {
        self.run(&format!("monitors {channel}"))["monitors"][0].clone()
    }
}

/// Returns `true` if a webhook's event tells a person of a new token, contact method or password.
pub(crate) fn is_notice(event: &Value) -> bool {
    event["data"].as_str().is_some_and(is_security_notice)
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

/// Returns the texts of a channel's latest messages, oldest first.
pub(crate) fn history_texts(client: &mut Client, channel: &str) -> Vec<String> {
    let history = client.call(&format!("history {channel}"));
    let texts = history.json()["messages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["data"].as_str().unwrap().to_owned());
    texts.collect()
}

/// Writes a certificate that expires on the simulation's twentieth day.
pub(crate) fn certificate(dir: &Path) -> TlsFiles {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2035, 1, 20);
    let files = TlsFiles {
        certificate: dir.join("cert.pem"),
        key: dir.join("key.pem"),
        client_ca: None,
    };
    std::fs::write(&files.certificate, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&files.key, key.serialize_pem()).unwrap();
    files
}
