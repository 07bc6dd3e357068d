//! Logging in: again after a lost connection, and not any more once the hub refuses it.

use crate::support::Hub;
use crate::{run, told, until};
use futures::StreamExt;
use hubbub_client::{Code, Error, Event, Options};
use hubbub_shared::access::Access;

/// A hub whose channels under `team` are open to Ann alone, and her token.
fn closed_hub() -> (Hub, String) {
    let hub = Hub::start("alpha");
    let token = hub.adds("ann");
    hub.set_rule("everyone", "team.>", Access::None);
    hub.set_rule("ann", "team.>", Access::ReadWrite);
    (hub, token)
}

#[test]
fn a_client_logs_in_again_until_its_token_is_deleted() {
    run(async {
        let (hub, token) = closed_hub();
        let id = hubbub_server::access::name_token(&token).0;
        let client = Options::new(hub.addr()).token(token).connect().await.unwrap();
        assert_eq!((client.account().as_deref(), client.name().as_str()), (Some("ann"), "ann"));
        let mut events = client.events();
        let mut team = client.subscribe(["team.x"]).await.unwrap();
        hub.drop_connections();
        assert_eq!(told(&mut team, 2).await, ["off", "on"]);
        client.publish("team.x", 1).await.unwrap();
        assert_eq!(told(&mut team, 1).await, ["team.x: 1"]);

        hub.delete_token(&id);
        let refused = loop {
            match events.next().await.expect("it is told why") {
                Event::Refused(refusal) => break refusal,
                _ => continue,
            }
        };
        assert_eq!(refused.code, Code::NotAllowed);
        assert!(events.next().await.is_none(), "it does not try again");
        let failed = client.publish("team.x", 2).await.unwrap_err();
        assert!(matches!(&failed, Error::Disconnected { why } if why.contains("not-allowed")), "{failed}");
    });
}

#[test]
fn a_login_on_the_way_lasts_too() {
    run(async {
        let (hub, token) = closed_hub();
        let client = Options::new(hub.addr()).connect().await.unwrap();
        let refused = client.login_with_token("tk_wrong").await.unwrap_err();
        assert!(matches!(refused, Error::Refused(why) if why.code == Code::NotAllowed));
        client.publish("team.x", 1).await.unwrap_err();
        client.login_with_token(&token).await.unwrap();
        assert_eq!(client.name(), "ann");
        hub.drop_connections();
        until(|| hub.visits() == 2).await;
        client.publish("team.x", 1).await.unwrap();
    });
}

#[test]
fn what_is_closed_ends_and_the_rest_goes_on() {
    run(async {
        let (hub, token) = closed_hub();
        let client = Options::new(hub.addr()).token(token).connect().await.unwrap();
        let mut both = client.subscribe(["team.a", "team.b"]).await.unwrap();
        let mut one = client.subscribe(["team.b"]).await.unwrap();
        hub.set_rule("ann", "team.b", Access::None);
        assert!(one.next().await.is_none());
        hub.publish("team.b", "1");
        hub.publish("team.a", "2");
        assert_eq!(told(&mut both, 1).await, ["team.a: 2"]);
        hub.drop_connections();
        assert_eq!(told(&mut both, 2).await, ["off", "on"]);
        hub.publish("team.a", "3");
        assert_eq!(told(&mut both, 1).await, ["team.a: 3"]);
    });
}

#[test]
fn dropping_a_revoked_service_leaves_its_successor_alone() {
    run(async {
        let (hub, token) = closed_hub();
        let set_right = |access| hub.set_rule("ann", "service:copy", access);
        set_right(Access::ReadWrite);
        let client = Options::new(hub.addr()).token(token).connect().await.unwrap();
        let mut revoked = client.serve("copy", "").await.unwrap();
        set_right(Access::None);
        assert!(revoked.next().await.is_none());
        assert_eq!(revoked.refusal().unwrap().code, Code::NotAllowed);

        set_right(Access::ReadWrite);
        let _successor = client.serve("copy", "").await.unwrap();
        drop(revoked);
        assert!(matches!(client.serve("copy", "").await, Err(Error::BadArgument(_))), "it is still offered");
    });
}

#[test]
fn a_subscription_reports_that_its_login_was_revoked() {
    for reconnect in [false, true] {
        run(async {
            let (hub, token) = closed_hub();
            let id = hubbub_server::access::name_token(&token).0;
            let client = Options::new(hub.addr()).token(token).reconnect(reconnect).connect().await.unwrap();
            let mut team = client.subscribe(["team.x"]).await.unwrap();
            assert!(team.refusal().is_none());

            hub.delete_token(&id);
            while team.next().await.is_some() {}
            assert_eq!(team.refusal().unwrap().code, Code::NotAllowed);
        });
    }
}
