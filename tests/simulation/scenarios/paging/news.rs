//! News about an alert pages again, and repetition is silent.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{MINUTE, World, simulate};
use hubbub_tests::client::http;
use serde_json::{Value, json};

simulate!(
    higher_priority_pages_again_but_flapping_does_not,
    growing_group_defers_its_news_across_a_restart,
    repetition_is_quiet_and_shows_the_true_state,
    installations_keep_their_own_members_and_text,
    pagerduty_format_keeps_installations_apart,
    silenced_member_of_another_cluster_keeps_no_group_open,
    labels_keep_installations_without_a_url_apart,
    group_resolves_under_the_name_that_0_3_0_has_stored,
    large_group_pages_only_for_a_new_member,
    long_alert_is_shortened_in_the_middle,
    unintelligible_webhook_is_rejected_and_counted,
);

fn higher_priority_pages_again_but_flapping_does_not(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("ops", "hook", "");
    let report = |f: &mut Fixture, priority: u8| {
        let reply = f.run(&format!("alert open ops key=a priority={priority} disk"));
        let pages = f.sent(&hook).len();
        assert_eq!(reply["duplicate"] == true, pages == 0, "{reply}");
        pages
    };

    assert_eq!([2, 4, 2, 4, 2].map(|p| report(&mut f, p)), [1, 1, 0, 0, 0]);
    f.run("alert ack ops a");
    assert_eq!([2, 4].map(|p| report(&mut f, p)), [0, 1]);
    let acks = [(); 2].map(|()| f.run("alert ack ops a")["duplicate"] == true);
    assert_eq!(acks, [false, true]);
    assert_eq!([2, 4, 5].map(|p| report(&mut f, p)), [0, 0, 1]);
}

fn growing_group_defers_its_news_across_a_restart(world: &World) {
    let mut f = Fixture::start(world.hub());
    let [hook, backup] = f.escalation("ops", "", [("0s", "hook"), ("2m", "backup")]);
    let report = |f: &mut Fixture, members: &str| {
        let headers = json!({"alert": "open", "sequence": "disk", "alert-members": members});
        f.publish("ops", members, headers);
        f.sent(&hook)
    };

    assert_eq!(report(&mut f, "a"), ["alert.opened a"]);
    assert_eq!(report(&mut f, "a,b"), ["alert.opened a,b"]);
    assert_eq!(report(&mut f, "a,b,c"), NOTHING);
    assert_eq!(report(&mut f, "a,b,c,d"), NOTHING);
    let next_page = text(&f.alert("ops", "disk")["next_page_at"]);
    assert!(next_page.contains("T00:00:3"), "{next_page}");
    f.hub.kill();

    let mut f = Fixture::start(world.hub());
    world.fast_forward(MINUTE + MINUTE / 2);
    assert_eq!(f.sent(&hook), ["alert.opened a,b,c,d"]);
    assert_eq!(shown(&f).last().unwrap(), "4 | a,b,c,d");
    assert_eq!(report(&mut f, "a,b,c,d,e").len(), 1);
    world.fast_forward(MINUTE / 2);
    assert_eq!(f.sent(&backup), ["alert.escalated a,b,c,d,e"]);

    // An acknowledgment does not cover a member that nobody was told of.
    assert_eq!(report(&mut f, "f"), NOTHING);
    assert!(f.run("alert ack ops disk")["alert"]["acked_until"].is_string());
    world.fast_forward(2 * MINUTE);
    assert_eq!(f.sent(&hook), ["alert.opened f"]);
    assert_eq!(f.alert("ops", "disk")["count"], 6);
}

fn repetition_is_quiet_and_shows_the_true_state(world: &World) {
    let f = Fixture::start(world.hub());
    let send = |action: &str| {
        let mut event = json!({"event_action": action, "dedup_key": "db1/disk"});
        if action == "trigger" {
            event["payload"] = json!({"summary": "Disk", "severity": "critical", "source": "db1"});
        }
        let as_ann = ["Authorization: Basic YW5uOg=="];
        let response = f
            .hub
            .http("POST /v1/pagerduty/ops", &as_ann, event.to_string());
        assert_eq!(response.status, 202);
    };

    for action in [
        "trigger",
        "trigger",
        "acknowledge",
        "trigger",
        "resolve",
        "acknowledge",
    ] {
        send(action);
    }
    assert_eq!(
        shown(&f),
        [
            "5 Disk| source: db1",
            "2 Disk| source: db1",
            "2 Disk| Acknowledged by ann: source: db1",
            "2 Acknowledged by ann: Disk| source: db1",
            "2 Disk| Resolved by ann: source: db1",
            "2 Disk| Resolved by ann: source: db1",
        ]
    );
}

fn installations_keep_their_own_members_and_text(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("ops", "hook", "");
    let prod = |status| vec![member(status, "db1", "critical", 1)];
    let staging = |status| vec![member(status, "test1", "warning", 2)];

    for _ in 0..2 {
        notify(&f, "prod-0", prod("firing"));
        f.wait_until_idle(&hook);
        notify(&f, "staging", staging("firing"));
    }
    assert_eq!(f.sent(&hook).len(), 2);
    let alert = &f.run("alerts")["alerts"][0];
    assert!(
        ["db1", "test1"]
            .iter()
            .all(|host| text(&alert["text"]).contains(host))
    );
    assert_eq!(alert["priority"], 5);

    notify(&f, "staging", staging("resolved"));
    let remaining = "DiskFull: db1";
    assert_eq!(
        shown(&f).last().unwrap(),
        &format!("2 DiskFull: db1| {remaining}")
    );
    let history = f.run("history ops");
    let latest = history["messages"].as_array().unwrap().last().unwrap();
    assert_eq!(
        latest["headers"]["tags"],
        "alertname=DiskFull,host=db1,severity=critical"
    );
    assert_eq!(f.sent(&hook), NOTHING);

    notify(&f, "prod-1", prod("resolved"));
    notify(&f, "prod-0", prod("firing"));
    assert_eq!(f.sent(&hook), [format!("alert.resolved {remaining}")]);
    assert!(shown(&f).last().unwrap().starts_with("2 Resolved by "));
}

fn pagerduty_format_keeps_installations_apart(world: &World) {
    let mut f = Fixture::start(world.hub());
    let formats: [fn(&str) -> Value; 3] = [
        |host| json!([member("firing", host, "info", 1)]),
        |host| {
            json!([member("firing", host, "info", 1)])
                .to_string()
                .into()
        },
        |host| format!("Labels:\n - host = {host}\nAnnotations:\nSource: \n").into(),
    ];
    for format in formats {
        for (host, action, detail, state) in [
            ("prod", "trigger", "firing", "open"),
            ("staging", "trigger", "firing", "open"),
            ("prod", "acknowledge", "firing", "acked"),
            ("prod", "trigger", "firing", "acked"),
            ("staging", "resolve", "resolved", "acked"),
            ("prod", "resolve", "resolved", "resolved"),
        ] {
            let payload = json!({"summary": "Disk", "custom_details": {detail: format(host)}});
            let event = json!({"event_action": action, "dedup_key": "k", "client_url": host, "payload": payload});
            f.hub.http("POST /v1/pagerduty/ops", &[], event.to_string());
            assert_eq!(f.alert("ops", "k")["state"], state, "{event}");
            world.fast_forward(MINUTE);
        }
    }
}

/// Reports the only member of the group `disk` from `url`, in each of the three formats. Returns
/// the number of unresolved alerts.
fn report_cluster(f: &mut Fixture, url: &str, cluster: &str, status: &str) -> usize {
    let mut alert = member(status, cluster, "critical", 1);
    alert["labels"]["cluster"] = cluster.into();
    let group =
        json!({"status": status, "groupKey": "disk", "externalURL": url, "alerts": [alert]});
    let event = json!({
        "event_action": if status == "firing" { "trigger" } else { "resolve" },
        "dedup_key": "disk",
        "client_url": format!("{url}/#/alerts?receiver=hub"),
        "payload": {"summary": "Disk", "custom_details": {status: [alert]}},
    });
    for (format, body) in [
        ("alertmanager", &group),
        ("grafana", &group),
        ("pagerduty", &event),
    ] {
        let request = format!("POST /v1/{format}/{format}");
        assert!(f.hub.http(&request, &[], body.to_string()).status < 300);
    }
    f.run("alerts")["alerts"].as_array().unwrap().len()
}

fn silenced_member_of_another_cluster_keeps_no_group_open(world: &World) {
    let mut f = Fixture::start(world.hub());
    let url = "https://alertmanager.example.org";
    assert_eq!(report_cluster(&mut f, url, "east", "firing"), 3);
    assert_eq!(report_cluster(&mut f, url, "west", "firing"), 3);
    assert_eq!(report_cluster(&mut f, url, "west", "resolved"), 0);
}

fn labels_keep_installations_without_a_url_apart(world: &World) {
    let mut f = Fixture::start(world.hub());
    for url in [
        "",
        "http://LocalHost:3000",
        "http://127.0.0.1",
        "http://[::1]:9093",
    ] {
        assert_eq!(report_cluster(&mut f, url, "east", "firing"), 3);
        assert_eq!(report_cluster(&mut f, url, "west", "firing"), 3);
        assert_eq!(report_cluster(&mut f, url, "west", "resolved"), 3, "{url}");
        assert_eq!(report_cluster(&mut f, url, "east", "resolved"), 0, "{url}");
        // Until then, the same members would count as a late replica's.
        world.fast_forward(10 * MINUTE);
    }
}

/// That version has included the labels in the name of every sender.
fn group_resolves_under_the_name_that_0_3_0_has_stored(world: &World) {
    let mut f = Fixture::start(world.hub());
    let url = "https://alertmanager.example.org";
    report_cluster(&mut f, url, "east", "firing");
    world.sql(r#"UPDATE alert SET members = replace(members, '"replicas":["', '"replicas":["0')"#);
    assert_eq!(report_cluster(&mut f, url, "east", "resolved"), 0);
}

fn large_group_pages_only_for_a_new_member(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.pager("ops", "hook", "");
    let group = |status| -> Vec<Value> {
        let mut members: Vec<_> = (0..1200)
            .map(|n| member(status, &format!("h{n}"), "info", 1))
            .collect();
        members[0]["generatorURL"] = "x".repeat(1 << 20).into();
        members
    };

    let mut members = group("firing");
    notify(&f, "a", members.clone());
    assert_eq!(f.sent(&hook).len(), 1);
    members[7]["status"] = "resolved".into();
    notify(&f, "a", members.clone());
    assert_eq!(f.sent(&hook), NOTHING);

    members.push(member("firing", "newcomer", "info", 2));
    notify(&f, "a", members);
    assert!(f.sent(&hook)[0].contains("newcomer"));
    notify(&f, "a", group("resolved"));
    let title = text(&f.next(&hook).json()["headers"]["title"]);
    assert_eq!(title, "✅ 1200 resolved: DiskFull");
    assert_eq!(f.run("alerts")["alerts"], json!([]));
}

fn long_alert_is_shortened_in_the_middle(world: &World) {
    let mut f = Fixture::start(world.hub());
    let hook = f.webhook("ops", "hook", "");
    let log = format!("start\n{}error", "copying\n".repeat(150_000));
    let title = format!("Title: {}", "x".repeat(2000));
    f.hub
        .http(
            "POST /ops/db1.example.org:disk",
            &["Alert: open", &title],
            log,
        )
        .ok();
    assert_eq!(f.alert("ops", "db1.example.org:disk")["state"], "open");

    let page = &f.sent(&hook)[0];
    assert!(
        page.starts_with("alert.opened start") && page.ends_with("error"),
        "{page}"
    );
}

fn unintelligible_webhook_is_rejected_and_counted(world: &World) {
    let mut f = Fixture::start(world.hub());
    let alerts = [member("firing", "db1", "info", 1)];
    for (body, reason) in [
        (json!({"status": "firing", "alerts": alerts}), "no groupKey"),
        (
            json!({"status": "firing", "groupKey": "k", "alerts": [1]}),
            "neither labels",
        ),
        (
            json!({"status": "firing", "groupKey": "k", "alerts": []}),
            "none of its alerts",
        ),
        (json!({"state": "alerting", "title": "CPU"}), "ruleId"),
        (json!({"state": "burning", "ruleId": 1}), "state must be"),
    ] {
        let response = f.hub.http("POST /v1/grafana/ops", &[], body.to_string());
        assert!(
            response.status == 400 && response.body.contains(reason),
            "{response:?}"
        );
    }
    assert_eq!(f.run("alerts")["alerts"], json!([]));
    let metrics = f.hub.http("GET /metrics", &[], "").body;
    assert!(metrics.contains(r#"hubbub_webhooks_rejected_total{format="grafana"}"#));
}

/// Returns one of Alertmanager's alerts, which has started on the given day.
fn member(status: &str, host: &str, severity: &str, day: u8) -> Value {
    json!({
        "status": status,
        "labels": {"alertname": "DiskFull", "host": host, "severity": severity},
        "startsAt": format!("2020-01-{day:02}T00:00:00Z"),
    })
}

/// Sends the notification of the Alertmanager on `host`.
fn notify(f: &Fixture, host: &str, alerts: Vec<Value>) {
    let is_firing = alerts.iter().any(|alert| alert["status"] == "firing");
    let body = json!({
        "status": if is_firing { "firing" } else { "resolved" },
        "groupKey": "disk",
        "externalURL": format!("http://{host}"),
        "alerts": alerts,
    });
    f.hub
        .http("POST /v1/alertmanager/ops", &[], body.to_string())
        .ok();
}

/// Returns what an ntfy client gets for each message, as `PRIORITY TITLE| TEXT`.
fn shown(f: &Fixture) -> Vec<String> {
    let describe = |line: &String| {
        let event: Value = line.parse().unwrap();
        let title = event["title"].as_str().unwrap_or_default();
        format!("{} {title}| {}", event["priority"], text(&event["message"]))
    };
    // A response to HTTP/1.0 is not chunked.
    let mut socket = f.hub.socket();
    socket.send("GET /ops/json?poll=1 HTTP/1.0\r\n\r\n");
    http::head(&mut socket);
    socket.read_lines_to_end().iter().map(describe).collect()
}
