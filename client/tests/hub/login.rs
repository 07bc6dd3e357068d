//! Tests of login across reconnects, and of revocation.

use crate::{next_deliveries, run, wait_until};
use futures::StreamExt;
use hubbub_client::{Code, Error, Event, Options};
use hubbub_shared::protocol::access::Access;
use hubbub_test_server::Hub;

/// Starts a hub on which only the account `ann` can access `team.>`. Returns the hub and the
/// account's token.
fn restricted_hub() -> (Hub, String) {
    let hub = Hub::start("alpha");
    let token = hub.add_account("ann");
    hub.set_rule("everyone", "team.>", Access::None);
    hub.set_rule("ann", "team.>", Access::ReadWrite);
    (hub, token)
}

#[test]
fn login_is_restored_until_token_is_deleted() {
    run(async {
        let (hub, token) = restricted_hub();
        let id = hubbub_auth::token_id_and_hash(&token).0;
        let client = Options::new(hub.addr())
            .token(token)
            .connect()
            .await
            .unwrap();
        assert_eq!(
            (client.account().as_deref(), client.name().as_str()),
            (Some("ann"), "ann")
        );
        let mut events = client.events();
        let mut team = client.subscribe(["team.x"]).await.unwrap();
        hub.drop_connections();
        assert_eq!(
            next_deliveries(&mut team, 2).await,
            ["disconnected", "reconnected"]
        );
        client.publish("team.x", 1).await.unwrap();
        assert_eq!(next_deliveries(&mut team, 1).await, ["team.x: 1"]);

        hub.delete_token(&id);
        let rejection = loop {
            match events.next().await.expect("the rejection is reported") {
                Event::Rejected(error) => break error,
                _ => continue,
            }
        };
        assert_eq!(rejection.code, Code::NotAllowed);
        assert!(
            events.next().await.is_none(),
            "the client stops reconnecting"
        );
        let error = client.publish("team.x", 2).await.unwrap_err();
        assert!(
            matches!(&error, Error::Disconnected { reason } if reason.contains("not-allowed")),
            "{error}"
        );
    });
}

#[test]
fn login_after_connect_survives_reconnect() {
    run(async {
        let (hub, token) = restricted_hub();
        let client = Options::new(hub.addr()).connect().await.unwrap();
        let rejection = client.login_with_token("tk_wrong").await.unwrap_err();
        assert!(matches!(rejection, Error::Rejected(error) if error.code == Code::NotAllowed));
        client.publish("team.x", 1).await.unwrap_err();
        client.login_with_token(&token).await.unwrap();
        assert_eq!(client.name(), "ann");
        hub.drop_connections();
        wait_until(|| hub.total_connections() == 2).await;
        client.publish("team.x", 1).await.unwrap();
    });
}

#[test]
fn revoked_pattern_does_not_affect_other_patterns() {
    run(async {
        let (hub, token) = restricted_hub();
        let client = Options::new(hub.addr())
            .token(token)
            .connect()
            .await
            .unwrap();
        let mut both = client.subscribe(["team.a", "team.b"]).await.unwrap();
        let mut one = client.subscribe(["team.b"]).await.unwrap();
        hub.set_rule("ann", "team.b", Access::None);
        assert!(one.next().await.is_none());
        hub.publish("team.b", "1");
        hub.publish("team.a", "2");
        assert_eq!(next_deliveries(&mut both, 1).await, ["team.a: 2"]);
        hub.drop_connections();
        assert_eq!(
            next_deliveries(&mut both, 2).await,
            ["disconnected", "reconnected"]
        );
        hub.publish("team.a", "3");
        assert_eq!(next_deliveries(&mut both, 1).await, ["team.a: 3"]);
    });
}

#[test]
fn dropping_revoked_service_keeps_newer_registration() {
    run(async {
        let (hub, token) = restricted_hub();
        let set_access = |access| hub.set_rule("ann", "service:copy", access);
        set_access(Access::ReadWrite);
        let client = Options::new(hub.addr())
            .token(token)
            .connect()
            .await
            .unwrap();
        let mut revoked = client.serve("copy", "").await.unwrap();
        set_access(Access::None);
        assert!(revoked.next().await.is_none());
        assert_eq!(revoked.error().unwrap().code, Code::NotAllowed);

        set_access(Access::ReadWrite);
        let _new_registration = client.serve("copy", "").await.unwrap();
        drop(revoked);
        assert!(
            matches!(client.serve("copy", "").await, Err(Error::BadArgument(_))),
            "the service is still registered"
        );
    });
}

#[test]
fn subscription_reports_revoked_login() {
    for reconnect in [false, true] {
        run(async {
            let (hub, token) = restricted_hub();
            let id = hubbub_auth::token_id_and_hash(&token).0;
            let client = Options::new(hub.addr())
                .token(token)
                .reconnect(reconnect)
                .connect()
                .await
                .unwrap();
            let mut team = client.subscribe(["team.x"]).await.unwrap();
            assert!(team.error().is_none());

            hub.delete_token(&id);
            while team.next().await.is_some() {}
            assert_eq!(team.error().unwrap().code, Code::NotAllowed);
        });
    }
}
