//! Tests of the client for the legacy `persistent` protocol.

use crate::{connect, run, wait_until};
use futures::StreamExt;
use hubbub_client::Error as ClientError;
use hubbub_client::legacy::persistent::{Error, PersistentClient, PersistentOptions};
use hubbub_test_server::{Hub, mock_server};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Serialize, Deserialize, PartialEq, Clone)]
struct Order {
    id: u64,
    note: Option<String>,
    lines: Vec<String>,
}

fn order(id: u64) -> Order {
    Order {
        id,
        note: None,
        lines: vec!["ü\"\n".into(), String::new()],
    }
}

/// Returns options for each of the protocol's dialects: plain and pickle.
fn dialects(hub: &Hub) -> [PersistentOptions; 2] {
    [
        PersistentOptions::new(hub.addr()),
        PersistentOptions::new(hub.addr()).pickle(),
    ]
}

#[test]
fn typed_requests_round_trip() {
    run(async {
        let hub = Hub::start("alpha");
        for options in dialects(&hub) {
            let connection = options.connect().await.unwrap();
            assert_eq!(connection.process_id(), u64::from(std::process::id()));
            for id in 0..10 {
                assert_eq!(
                    connection
                        .call::<_, Order>("echo", &order(id))
                        .await
                        .unwrap(),
                    order(id)
                );
            }
            for data in [
                json!(null),
                json!({}),
                json!([1, {}]),
                json!("x"),
                json!({"a": {"b": 1}}),
            ] {
                assert_eq!(
                    connection.call::<_, Value>("echo", &data).await.unwrap(),
                    data
                );
            }
            let long = "x".repeat(300_000);
            assert_eq!(
                connection.call::<_, String>("echo", &long).await.unwrap(),
                long
            );
            connection.ping().await.unwrap();
            connection.close().await.unwrap();
        }
    });
}

#[test]
fn unknown_response_fields_are_ignored() {
    run(async {
        let frame = |json: String| format!("\0\0\0{}{json}", json.len() as u8 as char);
        let order = serde_json::to_string(&order(1)).unwrap();
        let opened =
            frame(r#"{"name":"open-res","data":{"status":"OK","process_id":5}}"#.to_owned());
        let more = frame(format!(
            r#"{{"name":"more-res","data":{order},"more":[1]}}"#
        ));
        let (addr, _) = mock_server(&[&opened, &more]).await;
        let connection = PersistentClient::connect(&addr).await.unwrap();
        assert_eq!(
            connection
                .call::<_, Order>("more", &self::order(1))
                .await
                .unwrap(),
            self::order(1)
        );
    });
}

#[test]
fn errors_leave_connection_usable() {
    run(async {
        let hub = Hub::start("alpha");
        for options in dialects(&hub) {
            let connection = options.connect().await.unwrap();
            let error = connection.request("nonsense", ()).await.unwrap_err();
            assert!(
                matches!(error, Error::Rejected { code: 404, .. }),
                "{error}"
            );
            let error = connection.shutdown().await.unwrap_err();
            assert!(
                matches!(error, Error::Rejected { code: 403, .. }),
                "{error}"
            );
            let wrong_type = connection
                .call::<_, Order>("echo", "no order")
                .await
                .unwrap_err();
            assert!(
                matches!(wrong_type, Error::Client(ClientError::BadReply(_))),
                "{wrong_type}"
            );
            let nan = connection.request("echo", f64::NAN).await.unwrap();
            assert_eq!(nan.get(), "null");
            let reserved = connection.request("close", ()).await.unwrap_err();
            assert!(
                matches!(reserved, Error::Client(ClientError::BadArgument(_))),
                "{reserved}"
            );
            assert_eq!(connection.call::<_, u8>("echo", &7).await.unwrap(), 7);
        }
        let connection = PersistentOptions::new(hub.addr())
            .pickle()
            .connect()
            .await
            .unwrap();
        let invalid_class_name = connection.request("team.thing", ()).await.unwrap_err();
        assert!(
            matches!(
                invalid_class_name,
                Error::Client(ClientError::BadArgument(_))
            ),
            "{invalid_class_name}"
        );
        connection.ping().await.unwrap();
    });
}

#[test]
fn late_response_is_discarded() {
    run(async {
        let hub = Hub::start("alpha");
        let provider = connect(&hub, "provider").await;
        let mut requests = provider.serve("later", "").await.unwrap();
        for options in dialects(&hub) {
            let connection = options
                .request_timeout(Duration::from_millis(200))
                .keep_alive(None)
                .connect()
                .await
                .unwrap();
            for n in 0..3 {
                let error = connection.call::<_, u8>("later", &0).await.unwrap_err();
                assert!(
                    matches!(error, Error::Client(ClientError::Timeout { .. })),
                    "{error}"
                );
                requests.next().await.unwrap().respond(0).await.unwrap();
                // The short timeout applies to this request too.
                let echoed = loop {
                    match connection.call::<_, u8>("echo", &n).await {
                        Err(Error::Client(ClientError::Timeout { .. })) => {}
                        result => break result.unwrap(),
                    }
                };
                assert_eq!(echoed, n);
            }
        }
    });
}

#[test]
fn concurrent_requests_get_their_own_responses() {
    run(async {
        let hub = Hub::start("alpha");
        let connection = PersistentClient::connect(hub.addr()).await.unwrap();
        let calls = (0..50_u64).map(|id| {
            let connection = &connection;
            async move {
                connection
                    .call::<_, Order>("echo", &order(id))
                    .await
                    .unwrap()
                    == order(id)
            }
        });
        assert!(
            futures::future::join_all(calls)
                .await
                .into_iter()
                .all(|same| same)
        );
    });
}

#[test]
fn idle_connection_sends_pings_until_dropped() {
    run(async {
        let hub = Hub::start("alpha");
        for options in dialects(&hub) {
            let connection = options
                .keep_alive(Some(Duration::from_millis(20)))
                .connect()
                .await
                .unwrap();
            let bytes_in = &hub.server.broker.counters.bytes_in;
            let initial = bytes_in.get();
            wait_until(|| bytes_in.get() > initial + 200).await;
            connection.ping().await.unwrap();
            drop(connection);
            wait_until(|| hub.server.broker.clients.count() == 0).await;
        }
    });
}

#[test]
fn graceful_close_is_distinguished_from_connection_loss() {
    run(async {
        let hub = Hub::start("alpha");
        let connections = dialects(&hub).map(PersistentOptions::connect);
        let connections = futures::future::try_join_all(connections).await.unwrap();
        hub.drain();
        for connection in connections {
            for _ in 0..2 {
                let message = connection.ping().await.unwrap_err().to_string();
                assert!(message.contains("shutting down"), "{message}");
            }
        }
        let hub = Hub::start("beta");
        for options in dialects(&hub) {
            let connection = options.connect().await.unwrap();
            hub.drop_connections();
            let error = connection.ping().await.unwrap_err();
            assert!(
                matches!(error, Error::Client(ClientError::Disconnected { .. })),
                "{error}"
            );
        }
    });
}

#[test]
fn connect_failures_return_specific_errors() {
    run(async {
        let no_port = PersistentClient::connect("localhost").await.unwrap_err();
        assert!(
            matches!(no_port, Error::Client(ClientError::BadArgument(_))),
            "{no_port}"
        );
        let bad_prefix = PersistentOptions::new("127.0.0.1:1")
            .module_prefix("os.system(")
            .connect()
            .await
            .unwrap_err();
        assert!(
            matches!(bad_prefix, Error::Client(ClientError::BadArgument(_))),
            "{bad_prefix}"
        );
        let (addr, _) = mock_server(&[]).await;
        let options = PersistentOptions::new(&addr).connect_timeout(Duration::from_millis(50));
        let unresponsive = options.connect().await.unwrap_err();
        assert!(
            matches!(unresponsive, Error::Client(ClientError::Timeout { .. })),
            "{unresponsive}"
        );
    });
}
