//! Uploading and downloading file attachments.
//!
//! Error codes follow ntfy: the HTTP status, followed by two digits that identify the cause.

use hubbub_tests::Hub;
use hubbub_tests::client::http::{head, request_on};
use serde_json::json;

/// Downloads the attachment at `url`, and returns the response head and body.
fn download(hub: &Hub, url: &str) -> (String, Vec<u8>) {
    let path = &url[url.find("/file/").expect("an attachment URL")..];
    let mut socket = hub.socket();
    socket.send(format!(
        "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
    ));
    (head(&mut socket), socket.read_to_end())
}

#[test]
fn attachment_is_stored_and_served_by_url() {
    let hub = Hub::start();
    let photo = [b"\x89PNG\r\n\x1a\n".as_slice(), &vec![7; 3 << 20]].concat();
    let published = hub
        .http(
            "PUT /ops",
            &["Filename: door.png", "Title: Somebody is there"],
            &photo,
        )
        .ok();
    let file = &published["attachment"];
    assert_eq!(
        (&file["name"], &file["type"]),
        (&json!("door.png"), &json!("image/png"))
    );
    assert_eq!(
        (&file["size"], &published["message"]),
        (&json!(photo.len()), &json!("You received a file: door.png"))
    );
    let (head, body) = download(&hub, file["url"].as_str().expect("a url"));
    assert!(
        head.contains("200 OK") && head.contains("Content-Type: image/png"),
        "{head}"
    );
    assert!(body == photo, "{} bytes", body.len());
    assert!(
        download(&hub, "/file/aaaaaaaaaaaaaaaaaaaa.png")
            .0
            .contains("404")
    );
    assert!(
        download(&hub, "/file/..%2Foperator.token")
            .0
            .contains("404")
    );
}

#[test]
fn download_has_filename_and_supports_ranges() {
    let hub = Hub::start();
    let content: String = (0..100_000).map(|n| format!("{n:07}")).collect();
    let published = hub
        .http("PUT /ops", &["Filename: Übersicht \"1\".csv"], &content)
        .ok();
    let url = published["attachment"]["url"].as_str().expect("a url");
    let path = &url[url.find("/file/").expect("a url")..];

    let headers = hub.http(&format!("HEAD {path}"), &[], "").head;
    let name = r#"filename="_bersicht _1_.csv"; filename*=UTF-8''%C3%9Cbersicht%20%221%22%2Ecsv"#;
    assert!(
        headers.contains("Content-Length: 700000\n") && headers.contains(name),
        "{headers}"
    );

    let get = |range: &str| {
        hub.http(
            &format!("GET {path}"),
            &[&format!("Range: bytes={range}")],
            "",
        )
    };
    for (range, expected) in [
        ("0-0", 0..1),
        ("262143-524288", 262_143..524_289),
        ("600000-", 600_000..700_000),
        ("-10", 699_990..700_000),
        ("699999-99999999999999999999999", 699_999..700_000),
    ] {
        let response = get(range);
        let header = format!(
            "Content-Range: bytes {}-{}/700000",
            expected.start,
            expected.end - 1
        );
        assert!(
            response.status == 206 && response.head.contains(&header),
            "{range}: {}",
            response.head
        );
        assert!(response.body == content[expected], "{range}");
    }
    for ignored in ["5-1", "0-1,5-6", "x"] {
        assert!(get(ignored).body == content, "{ignored}");
    }
    for unsatisfiable in ["700000-", "-0"] {
        let response = get(unsatisfiable);
        assert!(
            response.code() == 41600 && response.head.contains("bytes */700000"),
            "{response:?}"
        );
    }
}

#[test]
fn html_attachment_cannot_run_scripts() {
    let hub = Hub::start();
    let published = hub
        .http(
            "PUT /ops",
            &["Filename: a.html"],
            "<script>alert(1)</script>",
        )
        .ok();
    let (head, _) = download(
        &hub,
        published["attachment"]["url"].as_str().expect("a url"),
    );
    assert!(
        !head.contains("text/html") && head.contains("sandbox") && head.contains("nosniff"),
        "{head}"
    );
}

#[test]
fn oldest_attachment_is_evicted_at_limit() {
    let hub = Hub::with(["--files", "100KiB"]);
    let mut socket = hub.socket();
    let urls: Vec<String> = (0..3)
        .map(|n| {
            let published =
                request_on(&mut socket, "PUT /ops", &["Filename: a"], vec![n; 40_000]).ok();
            published["attachment"]["url"]
                .as_str()
                .expect("a url")
                .to_owned()
        })
        .collect();
    let available = urls
        .iter()
        .map(|url| download(&hub, url).0.contains("200 OK"))
        .collect::<Vec<_>>();
    assert_eq!(available, [false, true, true]);
    assert_eq!(
        hub.http("PUT /ops", &["Filename: a"], vec![0; 200_000])
            .code(),
        41301
    );
    assert_eq!(
        Hub::with(["--files", "0"])
            .http("PUT /ops", &["Filename: a"], "x")
            .code(),
        40014
    );
}

#[test]
fn attachment_may_exceed_client_memory_quota() {
    let hub = Hub::with(["--max-memory", "64MiB"]);
    let content = vec![0xff; 16 << 20];
    let published = hub.http("PUT /ops", &[], &content).ok();
    assert!(
        download(
            &hub,
            published["attachment"]["url"].as_str().expect("a url")
        )
        .1 == content
    );
}
