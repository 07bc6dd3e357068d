//! The client side of the persistent protocol.

use crate::support::{script, Hub};
use crate::{connect, run, until};
use futures::StreamExt;
use hubbub_client::persistent::{Connection, Error, Options};
use hubbub_client::Error as ClientError;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};
use std::time::Duration;

#[derive(Debug, Serialize, Deserialize, PartialEq, Clone)]
struct Order {
    id: u64,
    note: Option<String>,
    lines: Vec<String>,
}

fn order(id: u64) -> Order {
    Order { id, note: None, lines: vec!["ü\"\n".into(), String::new()] }
}

/// Both ways to speak.
fn ways(hub: &Hub) -> [Options; 2] {
    [Options::new(hub.addr()), Options::new(hub.addr()).pickle()]
}

#[test]
fn typed_requests_come_back_typed() {
    run(async {
        let hub = Hub::start("alpha");
        for options in ways(&hub) {
            let connection = options.connect().await.unwrap();
            assert_eq!(connection.process_id(), u64::from(std::process::id()));
            for id in 0..10 {
                assert_eq!(connection.call::<_, Order>("echo", &order(id)).await.unwrap(), order(id));
            }
            for data in [json!(null), json!({}), json!([1, {}]), json!("x"), json!({"a": {"b": 1}})] {
                assert_eq!(connection.call::<_, Value>("echo", &data).await.unwrap(), data);
            }
            let long = "x".repeat(300_000);
            assert_eq!(connection.call::<_, String>("echo", &long).await.unwrap(), long);
            connection.ping().await.unwrap();
            connection.close().await.unwrap();
        }
    });
}

#[test]
fn members_behind_the_data_of_an_answer_are_passed_over() {
    run(async {
        let frame = |json: String| format!("\0\0\0{}{json}", json.len() as u8 as char);
        let order = serde_json::to_string(&order(1)).unwrap();
        let opened = frame(r#"{"name":"open-res","data":{"status":"OK","process_id":5}}"#.to_owned());
        let more = frame(format!(r#"{{"name":"more-res","data":{order},"more":[1]}}"#));
        let (addr, _) = script(&[&opened, &more]).await;
        let connection = Connection::connect(&addr).await.unwrap();
        assert_eq!(connection.call::<_, Order>("more", &self::order(1)).await.unwrap(), self::order(1));
    });
}

#[test]
fn refusals_leave_the_connection_as_it_is() {
    run(async {
        let hub = Hub::start("alpha");
        for options in ways(&hub) {
            let connection = options.connect().await.unwrap();
            let refused = connection.request("nonsense", ()).await.unwrap_err();
            assert!(matches!(refused, Error::Refused { code: 404, .. }), "{refused}");
            let refused = connection.shutdown().await.unwrap_err();
            assert!(matches!(refused, Error::Refused { code: 403, .. }), "{refused}");
            let other = connection.call::<_, Order>("echo", "no order").await.unwrap_err();
            assert!(matches!(other, Error::Client(ClientError::BadReply(_))), "{other}");
            let unwritable = connection.request("echo", f64::NAN).await.unwrap();
            assert_eq!(unwritable.get(), "null");
            let own = connection.request("close", ()).await.unwrap_err();
            assert!(matches!(own, Error::Client(ClientError::BadArgument(_))), "{own}");
            assert_eq!(connection.call::<_, u8>("echo", &7).await.unwrap(), 7);
        }
        let connection = Options::new(hub.addr()).pickle().connect().await.unwrap();
        let nameless = connection.request("team.thing", ()).await.unwrap_err();
        assert!(matches!(nameless, Error::Client(ClientError::BadArgument(_))), "{nameless}");
        connection.ping().await.unwrap();
    });
}

#[test]
fn the_answer_to_a_request_that_was_given_up_is_passed_over() {
    run(async {
        let hub = Hub::start("alpha");
        let provider = connect(&hub, "provider").await;
        let mut requests = provider.serve("later", "").await.unwrap();
        for options in ways(&hub) {
            let connection =
                options.request_timeout(Duration::from_millis(200)).keep_alive(None).connect().await.unwrap();
            for n in 0..3 {
                let late = connection.call::<_, u8>("later", &0).await.unwrap_err();
                assert!(matches!(late, Error::Client(ClientError::Timeout { .. })), "{late}");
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
fn requests_of_several_tasks_do_not_get_mixed_up() {
    run(async {
        let hub = Hub::start("alpha");
        let connection = Connection::connect(hub.addr()).await.unwrap();
        let asked = (0..50_u64).map(|id| {
            let connection = &connection;
            async move { connection.call::<_, Order>("echo", &order(id)).await.unwrap() == order(id) }
        });
        assert!(futures::future::join_all(asked).await.into_iter().all(|same| same));
    });
}

#[test]
fn an_idle_connection_is_kept_by_pings_until_it_is_dropped() {
    run(async {
        let hub = Hub::start("alpha");
        for options in ways(&hub) {
            let connection = options.keep_alive(Some(Duration::from_millis(20))).connect().await.unwrap();
            let (bytes, at_first) =
                (&hub.server.hub.counters.bytes_in, hub.server.hub.counters.bytes_in.get());
            until(|| bytes.get() > at_first + 200).await;
            connection.ping().await.unwrap();
            drop(connection);
            until(|| hub.server.hub.clients.count() == 0).await;
        }
    });
}

#[test]
fn a_server_that_says_goodbye_is_told_from_one_that_is_gone() {
    run(async {
        let hub = Hub::start("alpha");
        let connections = ways(&hub).map(Options::connect);
        let connections = futures::future::try_join_all(connections).await.unwrap();
        hub.drain();
        for connection in connections {
            for _ in 0..2 {
                let why = connection.ping().await.unwrap_err().to_string();
                assert!(why.contains("it stops"), "{why}");
            }
        }
        let hub = Hub::start("beta");
        for options in ways(&hub) {
            let connection = options.connect().await.unwrap();
            hub.drop_connections();
            let gone = connection.ping().await.unwrap_err();
            assert!(matches!(gone, Error::Client(ClientError::Disconnected { .. })), "{gone}");
        }
    });
}

#[test]
fn what_cannot_be_connected_to_says_why() {
    run(async {
        let no_port = Connection::connect("localhost").await.unwrap_err();
        assert!(matches!(no_port, Error::Client(ClientError::BadArgument(_))), "{no_port}");
        let modules = Options::new("127.0.0.1:1").modules("os.system(").connect().await.unwrap_err();
        assert!(matches!(modules, Error::Client(ClientError::BadArgument(_))), "{modules}");
        let (addr, _) = script(&[]).await;
        let options = Options::new(&addr).connect_timeout(Duration::from_millis(50));
        let silent = options.connect().await.unwrap_err();
        assert!(matches!(silent, Error::Client(ClientError::Timeout { .. })), "{silent}");
    });
}
