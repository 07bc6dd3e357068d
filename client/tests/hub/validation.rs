//! Client-side validation: invalid commands fail immediately with the hub's error codes, and the
//! connection stays usable.

use crate::run;
use hubbub_client::{Client, Code, Error};
use hubbub_test_server::Hub;
use serde_json::json;
use std::time::Duration;

#[test]
fn invalid_commands_fail_with_hub_error_codes() {
    run(async {
        let hub = Hub::start("alpha");
        let client = Client::connect(hub.addr()).await.unwrap();
        let code = |error: Error| match error {
            Error::Rejected(rejection) => rejection.code,
            other => panic!("{other}"),
        };
        assert_eq!(
            code(client.publish("a..b", 1).await.unwrap_err()),
            Code::BadChannel
        );
        assert_eq!(
            code(client.publish("a.*", 1).await.unwrap_err()),
            Code::BadChannel
        );
        assert_eq!(
            code(client.subscribe(["a..b"]).await.unwrap_err()),
            Code::BadChannel
        );
        assert_eq!(
            code(client.send_direct("nobody", 1).await.unwrap_err()),
            Code::NoSuchClient
        );
        let long = "x".repeat(2 << 20);
        assert_eq!(
            code(
                client
                    .publish_with("ops", &long)
                    .send_unacked()
                    .await
                    .unwrap_err()
            ),
            Code::TooLarge
        );
        let none: [&str; 0] = [];
        assert!(matches!(
            client.subscribe(none).await,
            Err(Error::BadArgument(_))
        ));
        let raw_subscribe = client
            .command::<serde_json::Value>("join", json!({"channel": "ops"}))
            .await;
        assert!(matches!(
            raw_subscribe,
            Err(Error::BadArgument(message)) if message.contains("Client::subscribe")
        ));
        client
            .flush()
            .await
            .expect("the connection is still usable");
    });
}

#[test]
fn unparsable_commands_fail_immediately() {
    run(async {
        let hub = Hub::start("alpha");
        let client = Client::connect(hub.addr()).await.unwrap();
        let raw = |json: String| serde_json::value::RawValue::from_string(json).unwrap();
        let huge_number = raw("9".repeat(400));
        let deep = raw(format!("{}{}", "[".repeat(100), "]".repeat(100)));
        for (data, code) in [(huge_number, Code::TooLarge), (deep, Code::TooDeep)] {
            let response = client
                .request_timeout("factor", &data, Duration::from_secs(3600))
                .await;
            assert!(
                matches!(&response, Err(Error::Rejected(error)) if error.code == code),
                "{response:?}"
            );
            let published = client.publish("ops", &data).await;
            assert!(matches!(published, Err(Error::Rejected(error)) if error.code == code));
        }
        let duplicate_id: Result<serde_json::Value, Error> =
            client.command("ping", json!({ "id": 1 })).await;
        assert!(matches!(duplicate_id, Err(Error::Rejected(error)) if error.code == Code::BadJson));
        // An unknown command is still sent, because the hub may support commands that the client
        // does not.
        let unknown: Result<serde_json::Value, Error> = client.command("frobnicate", ()).await;
        assert!(matches!(unknown, Err(Error::Rejected(error)) if error.code == Code::BadCommand));
        client.close().await.unwrap();
    });
}
