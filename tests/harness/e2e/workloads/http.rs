//! Worst-case HTTP workloads.

use super::{BULK_LATENCY_LIMIT, LATENCY_LIMIT, Measure, Workload, drain};
use crate::Hub;
use crate::client::http;
use crate::load::scaled;
use serde_json::json;

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "4 kB messages to 500 streams that share 50 filters",
        limit: LATENCY_LIMIT,
        run: filtered_streams,
    },
    Workload {
        name: "messages of 1 MB to 200 streams",
        limit: BULK_LATENCY_LIMIT,
        run: bulk,
    },
    Workload {
        name: "escaped text to 500 streams, each with a different filter",
        limit: BULK_LATENCY_LIMIT,
        run: distinct_filters,
    },
    Workload {
        name: "10,000 pipelined publishes",
        limit: LATENCY_LIMIT,
        run: pipeline,
    },
    Workload {
        name: "polling 20 topics whose histories are full",
        limit: LATENCY_LIMIT,
        run: history_polls,
    },
    Workload {
        name: "requests with expensive templates, deeply nested JSON or 1 MB bodies",
        limit: LATENCY_LIMIT,
        run: expensive_bodies,
    },
];

fn filtered_streams(hub: &Hub, measure: Measure<'_>) {
    let stream = |n: usize| {
        hub.stream(
            &format!("/wide/{}?tags=t{}", ["json", "sse", "raw"][n % 3], n % 50),
            &[],
        )
    };
    drain((0..500).map(stream).collect());
    measure(&mut || {
        for n in 0..scaled(200) {
            hub.http(
                &format!("POST /wide?tags=t{}", n % 50),
                &[],
                "\"".repeat(4_000),
            )
            .ok();
        }
    });
}

fn bulk(hub: &Hub, measure: Measure<'_>) {
    drain(
        (0..scaled(200))
            .map(|n| hub.stream(["/wide/json", "/wide/sse", "/wide/raw"][n % 3], &[]))
            .collect(),
    );
    let mut publisher = hub.client(crate::Encoding::Json);
    let command = format!("publish wide {}", "x".repeat(1_000_000));
    measure(&mut || {
        for _ in 0..3 {
            publisher.call(&command).ok();
        }
    });
}

fn distinct_filters(hub: &Hub, measure: Measure<'_>) {
    // Each filter is distinct, and all of them match the default priority.
    let priorities = |n: usize| {
        [1, 5, 25, 125]
            .map(|unit| (1 + n / unit % 5).to_string())
            .join(",")
    };
    let stream = |n: usize| {
        hub.stream(
            &format!("/wide/{}?p=3,{}", ["json", "sse"][n % 2], priorities(n)),
            &[],
        )
    };
    drain((0..500).map(stream).collect());
    let mut publisher = hub.client(crate::Encoding::Json);
    let command = json!({"op": "publish", "channel": "wide", "data": "x\n".repeat(300_000)});
    measure(&mut || {
        publisher.call_json(command.clone()).ok();
    });
}

fn pipeline(hub: &Hub, measure: Measure<'_>) {
    let mut socket = hub.socket();
    let requests =
        "POST /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx".repeat(1_000);
    measure(&mut || {
        for _ in 0..scaled(10) {
            socket.send(&requests);
            for _ in 0..1_000 {
                assert_eq!(http::read(&mut socket).status, 200);
            }
        }
    });
}

fn history_polls(hub: &Hub, measure: Measure<'_>) {
    let topics: Vec<String> = (0..20).map(|n| format!("t{n}")).collect();
    let mut socket = hub.socket();
    for topic in topics.iter().cycle().take(2_000) {
        http::request_on(
            &mut socket,
            &format!("POST /{topic}"),
            &[],
            "x".repeat(2_000),
        )
        .ok();
    }
    let path = format!("/{}/json?poll=1&since=all", topics.join(","));
    measure(&mut || {
        for _ in 0..3 {
            assert!(
                hub.stream(&path, &["Connection: close"])
                    .read_to_end()
                    .len()
                    > 1_000_000
            );
        }
    });
}

fn expensive_bodies(hub: &Hub, measure: Measure<'_>) {
    let template = json!({"message": "{{.}}".repeat(3_000)}).to_string();
    let requests = [
        (
            format!("/ops?template=yes&message={}", "%7B%7B.%7D%7D".repeat(500)),
            template.clone(),
        ),
        (
            "/?template=yes".to_owned(),
            template.replacen('{', r#"{"topic":"ops","#, 1),
        ),
        ("/".to_owned(), "[".repeat(1_000_000)),
        (
            "/".to_owned(),
            json!({"topic": "ops", "tags": vec!["a"; 200_000]}).to_string(),
        ),
        ("/ops?up=1".to_owned(), "\u{1}".repeat(1_000_000)),
        ("/ops?filename=a.txt".to_owned(), "x".repeat(1_000_000)),
    ];
    measure(&mut || {
        for (path, body) in &requests {
            let mut socket = hub.socket();
            let head = format!(
                "POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}",
                body.len()
            );
            // The hub may reject the request before it has read the whole body.
            let _ = socket.try_send(format!("{head}\r\n\r\n{body}"));
            assert!(http::read(&mut socket).status < 500, "{path:.40}");
        }
    });
}
