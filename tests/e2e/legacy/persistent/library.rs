//! Tests the two clients of the legacy protocol named `persistent` against a real hub: the client
//! library's module and the `hubbub legacy persistent` command.

use super::{Connection, FORMATS, Format};
use crate::legacy::{EXIT_NO_CONNECTION, EXIT_REJECTED};
use futures::executor::block_on;
use hubbub_client::legacy::persistent::{Error, PersistentOptions};
use hubbub_tests::{Hub, hubbub};
use serde::{Deserialize, Serialize};
use std::time::Duration;

fn options(hub: &Hub, format: Format) -> PersistentOptions {
    match format {
        Format::Plain => PersistentOptions::new(hub.addr().to_string()),
        Format::Pickle => PersistentOptions::new(hub.addr().to_string()).pickle(),
    }
}

#[test]
fn typed_request_gets_typed_response() {
    #[derive(Serialize)]
    struct UuidRequest<'a> {
        title: &'a str,
    }
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct UuidResponse {
        title: String,
        uuid: String,
    }
    let hub = Hub::start();
    block_on(async {
        for format in FORMATS {
            let connection = options(&hub, format).connect().await.unwrap();
            assert_eq!(connection.process_id(), u64::from(hub.process().0));
            let UuidResponse { title, uuid } = connection
                .call("uuid", &UuidRequest { title: "a book" })
                .await
                .unwrap();
            assert!(title == "a book" && uuid.len() == 32);
            let error = connection.shutdown().await.unwrap_err();
            assert!(
                matches!(error, Error::Rejected { code: 403, .. }),
                "{error}"
            );
            connection.ping().await.unwrap();
            connection.close().await.unwrap();
        }
    });
}

#[test]
fn keep_alive_outlasts_idle_timeout() {
    let hub = Hub::with(["--persistent-timeout", "3s"]);
    block_on(async {
        let mut connections = Vec::new();
        for format in FORMATS {
            let options = options(&hub, format).keep_alive(Some(Duration::from_millis(200)));
            connections.push(options.connect().await.unwrap());
        }
        // Wait for twice the idle timeout, by letting two idle connections expire one after the
        // other.
        for format in FORMATS {
            let mut idle = Connection::open(&hub, format);
            idle.expect_frame(&format.raw_response("Close", "null"));
        }
        for connection in connections {
            assert_eq!(
                connection.request("reverse", "abc").await.unwrap().get(),
                r#""cba""#
            );
        }
    });
}

#[test]
fn cli_works_in_both_formats() {
    let hub = Hub::start();
    let pid = hub.process().0;
    for extra_args in [&[][..], &["--pickle"]] {
        let run =
            |args: &[&str]| hubbub(&hub, [&["legacy", "persistent"], args, extra_args].concat());
        let pings = run(&["ping", "--count", "3", "--interval", "0"]);
        let pongs = pings
            .ok()
            .lines()
            .filter(|line| line.starts_with(&format!("pong from process {pid}: ")));
        assert_eq!(pongs.count(), 3);
        assert!(pings.ok().contains("3 round trips: min"));
        let pings = run(&["ping", "--count", "2", "--interval", "0", "--json"]).json();
        assert!(pings.len() == 2 && pings[1]["n"] == 2 && pings[1]["rtt_us"].is_u64());
        let uuid = run(&["uuid", "a", "book"]);
        assert_eq!(uuid.ok().trim_end().len(), 32, "{uuid:?}");
        assert_eq!(
            run(&["uuid", "a", "book", "--json"]).json()[0]["title"],
            "a book"
        );
        let bench = run(&["bench", "--msgs", "200", "--json"]).json().remove(0);
        assert_eq!(
            (&bench["requests"], &bench["target"]),
            (&200.into(), &"echo".into())
        );
        assert!(bench["answered_us"]["p99"].is_number() && bench["at_least_40_ms"].is_u64());
        let bench = run(&["bench", "--msgs", "50", "--service", "uuid"]);
        assert!(
            bench
                .ok()
                .contains("50 requests to uuid over one connection"),
            "{bench:?}"
        );
        assert!(bench.ok().contains("took 40 ms or more"), "{bench:?}");
        assert!(
            run(&["bench", "--service", "nonsense"])
                .failed(EXIT_REJECTED)
                .contains("no such service: nonsense")
        );
        assert!(run(&["shutdown"]).failed(EXIT_REJECTED).contains("(403)"));
    }
    let unreachable = hubbub(
        &hub,
        [
            "legacy",
            "persistent",
            "ping",
            "--at",
            "127.0.0.1:1",
            "--timeout",
            "2s",
        ],
    );
    unreachable.failed(EXIT_NO_CONNECTION);
}

#[test]
fn normalize_command_formats_person_and_company_names() {
    let hub = Hub::start();
    let output = hubbub(
        &hub,
        [
            "legacy",
            "persistent",
            "normalize",
            "DR.  MÜLLER, Anna",
            "acme gmbh",
        ],
    );
    assert_eq!(output.ok(), "Anna Müller\nAcme GmbH\n");
}

#[test]
fn cli_shutdown_works_with_allow_shutdown() {
    for extra_args in [&[][..], &["--pickle"]] {
        let mut hub = Hub::with(["--allow-shutdown"]);
        let output = hubbub(
            &hub,
            [&["legacy", "persistent", "shutdown"], extra_args].concat(),
        );
        assert!(
            output
                .ok()
                .contains(&format!("process {} at", hub.process().0)),
            "{output:?}"
        );
        assert!(hub.wait_exit().success());
    }
}

#[test]
fn cli_shutdown_works_for_operator() {
    let mut hub = Hub::start();
    let data_dir = hub.data_dir().to_str().unwrap().to_owned();
    hubbub(
        &hub,
        ["legacy", "persistent", "shutdown", "--data-dir", &data_dir],
    )
    .ok();
    assert!(hub.wait_exit().success());
}
