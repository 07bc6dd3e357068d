//! Shows in `snapshot.txt` what each kind of target gets. `UPDATE_DOCS=1` rewrites that file.

use super::server::HttpServer;
use super::*;
use crate::Provider;
use crate::targets::{mail, web_push};
use serde_json::{Value, json};
use url::form_urlencoded;

const TOPIC: &str = "hubbub_aaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// The targets that are sent an HTTP request. `URL` stands for the server.
const HTTP_TARGETS: [(&str, &str); 10] = [
    ("webhook", "URL/hook"),
    ("Slack", "slack:URL/services/x"),
    ("Mattermost", "slack:URL/hooks/x"),
    ("Discord", "discord:URL"),
    ("Telegram group", "telegram:1:a/-5?api=URL"),
    ("private Telegram chat", "telegram:1:a/5?api=URL"),
    ("Apprise", "apprise:URL/notify/key"),
    ("Pushover", "pushover:u123456789abcdefghijklmnopqrst"),
    ("text message", "sms:+12025550187"),
    ("call", "call:+12025550187"),
];

fn with_content(notification: OutboundMessage, text: &str, headers: Value) -> OutboundMessage {
    let headers = Headers::trusted(Some(headers.to_string()));
    OutboundMessage {
        message: ItemBuf::text(text.to_owned(), headers),
        ..notification
    }
}

fn view(label: &str, url: &str) -> Value {
    json!({ "id": label, "action": "view", "label": label, "url": url })
}

fn message_with_every_field() -> OutboundMessage {
    let open = json!({
        "id": "open", "action": "http", "label": "Unlock", "url": "https://door.example.org/unlock",
    });
    let headers = json!({
        "title": "Doorbell",
        "priority": "4",
        "tags": "bell,front-door",
        "click": "https://camera.example.org/live?view=porch&hd=1",
        "icon": "https://camera.example.org/icon.png",
        "attachment": json!({ "name": "porch.jpg", "url": "https://camera.example.org/1.jpg" }).to_string(),
        "actions": json!([view("Recordings @all", "https://nas.example.org/A_(b)"), open]).to_string(),
        "content-type": "text/markdown",
        "sequence": "porch",
    });
    let text =
        "**Somebody** rang, @everyone:\n- [your bank](https://evil.example.org)\n- `2` parcels";
    with_content(message(""), text, headers)
}

/// Returns the page for a group of Alertmanager, as its endpoint converts it.
fn alertmanager_page() -> OutboundMessage {
    let graph = "http://prometheus:9090/graph?g0.expr=disk_free";
    let buttons = [
        view("Runbook", "https://wiki.example.org/disk"),
        view("Graph", graph),
    ];
    let headers = json!({
        "title": "DiskFull: checkout",
        "priority": "5",
        "tags": "alertname=DiskFull,service=checkout,severity=critical",
        "click": graph,
        "actions": json!(buttons).to_string(),
    });
    with_content(alert(DeliveryReason::Opened), "/var is 97% full", headers)
}

fn pretty(json: &str) -> String {
    let value: Value = serde_json::from_str(json).expect(json);
    format!("{value:#}")
}

/// Sends a notification, and returns the body of the request.
fn request_body(text: &str, notification: &OutboundMessage) -> String {
    let server = HttpServer::start("200 OK", "{}");
    let provider = |kind: &str, login: &str, from| {
        let url = server.url.replace("//", &format!("//{login}@"));
        (
            kind.to_owned(),
            Provider::parse(kind, &url, from).expect(kind),
        )
    };
    let providers = [
        provider("pushover", "a123456789abcdefghijklmnopqrst", None),
        provider("twilio", "AC1:secret", Some("+12025550100")),
    ];
    let context = Context {
        providers: &Providers(providers.into()),
        ..context(Network::Any)
    };
    sender().send(
        &target(&text.replace("URL", &server.url)),
        notification,
        context,
    );

    let request = server.request();
    if request.headers["content-type"].contains("json") {
        return format!("{:#}", request.json());
    }
    let fields = form_urlencoded::parse(&request.body);
    Vec::from_iter(fields.map(|(name, value)| format!("{name}: {value}"))).join("\n")
}

fn render_everywhere(notification: &OutboundMessage) -> Vec<(&'static str, String)> {
    let push = web_push::payload(notification, HUB_URL).expect("the payload fits");
    let (text, html) = mail::render(notification, HUB_URL);
    let subject = notification.decorated_title();
    let app = sender()
        .topic_message(TOPIC, notification)
        .expect("this is no drill");
    let mut app_text = String::new();
    app.headers
        .for_each(|name, value| app_text += &format!("{name}: {value}\n"));
    app_text += &format!("\n{}", app.payload.get().to_text());

    let mut renderings = vec![
        ("Web Push", pretty(&push)),
        ("ntfy app", app_text),
        ("mail", format!("Subject: {subject}\n\n{text}\n\n{html}")),
    ];
    for (name, target) in HTTP_TARGETS {
        // Calls and text messages carry only pages.
        if notification.is_page() || !target.contains(":+") {
            renderings.push((name, request_body(target, notification)));
        }
    }
    renderings
}

#[test]
fn every_target_gets_what_the_snapshot_shows() {
    let mut actual = String::new();
    for (subject, notification) in [
        ("A message with every field", message_with_every_field()),
        ("An Alertmanager alert", alertmanager_page()),
    ] {
        for (target, text) in render_everywhere(&notification) {
            actual += &format!("=== {subject}: {target}\n{}\n\n", text.trim_end());
        }
    }
    let actual = actual.replace('\u{200b}', "{ZWSP}");

    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/snapshot.txt");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &actual).expect("the snapshot is writable");
    }
    let expected = std::fs::read_to_string(path).expect("the snapshot exists");
    assert!(
        actual == expected,
        "run with UPDATE_DOCS=1, and review the diff:\n{actual}"
    );
}

#[test]
fn long_links_never_lose_the_notification() {
    let url = |name: &str| format!("https://{name}.example.org/{}", "a".repeat(1900));
    let buttons = json!(["b", "c", "d"].map(|name| view(&name.repeat(500), &url(name))));
    let headers = json!({
        "click": url("a"),
        "icon": url("e"),
        "tags": "x".repeat(3000),
        "attachment": json!({ "name": "f.png", "url": url("f") }).to_string(),
        "actions": buttons.to_string(),
    });
    for base in [message(""), alert(DeliveryReason::Opened)] {
        let notification = with_content(base, "disk full", headers.clone());
        for (target, text) in render_everywhere(&notification) {
            assert!(text.contains("disk full"), "{target}: {text}");
        }
        let discord: Value = serde_json::from_str(&request_body("discord:URL", &notification))
            .expect("the body is JSON");
        assert!(
            discord["content"]
                .as_str()
                .is_some_and(|it| it.len() <= 2000)
        );
    }
}

#[test]
fn ntfy_app_gets_the_url_whose_host_it_shows() {
    let long = format!("https://evil.org/{}", "a".repeat(3000));
    let buttons = [
        view("Bank", r"https://bank.com\@evil.org/"),
        view("Runbook", &long),
    ];
    let headers =
        json!({ "click": "ntfy://evil.org/topic", "actions": json!(buttons).to_string() });
    let notification = with_content(message(""), "hi", headers);
    let app = sender()
        .topic_message(TOPIC, &notification)
        .expect("this is no drill");

    assert_eq!(
        app.payload.get().to_text(),
        "hi\nOpens ntfy://evil.org/topic"
    );
    let actions = app.headers.get("actions").expect("one button is valid");
    assert!(
        actions.contains(r#""https://bank.com/@evil.org/""#),
        "{actions}"
    );
    assert!(!actions.contains("Runbook"), "{actions}");
}
