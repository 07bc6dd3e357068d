//! Server-side defenses against malicious URLs and files in messages. `http_clients/browsers.rs`
//! tests them in Chromium.

use hubbub_tests::{Encoding, Hub};

/// Sets of headers that browsers send when a link, image or prefetch triggers a request.
const BROWSER_TRIGGERED_HEADERS: [&[&str]; 7] = [
    &[
        "Sec-Fetch-Site: same-origin",
        "Sec-Fetch-Mode: no-cors",
        "Sec-Fetch-Dest: image",
    ],
    &[
        "Sec-Fetch-Site: same-origin",
        "Sec-Fetch-Mode: cors",
        "Sec-Fetch-Dest: image",
    ],
    &[
        "Sec-Fetch-Site: same-origin",
        "Sec-Fetch-Mode: navigate",
        "Sec-Fetch-Dest: document",
    ],
    &[
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Mode: navigate",
        "Sec-Fetch-Dest: empty",
    ],
    &[
        "Sec-Fetch-Site: none",
        "Sec-Fetch-Dest: document",
        "Sec-Purpose: prefetch",
    ],
    &["Upgrade-Insecure-Requests: 1"],
    &["Accept: image/avif,*/*"],
];

#[test]
fn links_and_images_cannot_publish() {
    let hub = Hub::start();
    let mut subscriber = hub.client(Encoding::Json);
    subscriber.call("subscribe ops").ok();
    for headers in BROWSER_TRIGGERED_HEADERS {
        for path in [
            "/ops/publish",
            "//ops/%73end/",
            "/ops/trigger?auth=QmVhcmVyIHg",
        ] {
            assert_eq!(
                hub.http(&format!("GET {path}"), headers, "").status,
                403,
                "{path} {headers:?}"
            );
        }
    }
    subscriber.assert_no_events();

    let address_bar = [
        "Sec-Fetch-Site: none",
        "Sec-Fetch-Mode: navigate",
        "Sec-Fetch-Dest: document",
    ];
    hub.http("GET /ops/publish", &address_bar, "").ok();
    hub.http("GET /ops/publish", &["Sec-Fetch-Mode: cors"], "")
        .ok();
}

#[test]
fn links_cannot_use_credentials_cached_by_browser() {
    let hub = Hub::start();
    hub.operator()
        .call("account add ann role=admin correct-horse")
        .ok();
    let basic = "Authorization: Basic YW5uOmNvcnJlY3QtaG9yc2U=";
    for headers in BROWSER_TRIGGERED_HEADERS {
        let headers = [headers, &[basic]].concat();
        assert_eq!(
            hub.http("GET /ops/publish?auth=!", &headers, "").status,
            403,
            "{headers:?}"
        );
    }

    hub.http("GET /ops/publish", &[basic], "").ok();
    // A link may publish if the URL itself carries the credentials.
    hub.http(
        "GET /ops/publish?auth=QmFzaWMgWVc1dU9tTnZjbkpsWTNRdGFHOXljMlU9",
        BROWSER_TRIGGERED_HEADERS[2],
        "",
    )
    .ok();
}

#[test]
fn uploads_and_messages_are_never_served_as_active_content() {
    let hub = Hub::start();
    for body in [
        "<html><script>alert(1)</script>",
        "<?xml version='1.0'?><svg onload='alert(1)'/>",
    ] {
        let published = hub
            .http(
                "PUT /ops?filename=a.html",
                &["Content-Type: text/html"],
                body,
            )
            .ok();
        let name = published["attachment"]["url"]
            .as_str()
            .unwrap()
            .rsplit('/')
            .next()
            .unwrap();
        let head = hub.http(&format!("GET /file/{name}"), &[], "").head;
        for expected in ["application/octet-stream", "sandbox", "nosniff"] {
            assert!(head.contains(expected), "{head}");
        }
    }
    assert!(
        hub.http("GET /ops/raw?poll=1", &[], "")
            .head
            .contains("nosniff")
    );
}
