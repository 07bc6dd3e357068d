//! A rule, a route, a policy or a ban means the same after it has been stored as when it was authorized.

use crate::safety::fixture::{add_account, add_admin, create_token, login};
use hubbub_tests::{Hub, Storage, on_every_store};

on_every_store!(channel_named_like_a_person_stays_a_channel);

fn channel_named_like_a_person_stays_a_channel(storage: &Storage) {
    let hub = storage.hub().start();
    let mut operator = add_admin(&hub);
    add_account(&mut operator, "eve", "read-write=>");
    let restricted = create_token(&mut operator, "eve can=read=#person:,write=#person:ann");
    let route = "#person:ann http://127.0.0.1:9/";
    operator.call(&format!("route add {route}")).ok();
    operator
        .call("policy set odd channels=#person:ann person:eve")
        .ok();
    hub.kill();

    let hub = storage.hub().start();
    let mut script = login(&hub, &restricted);
    script.call("publish person:ann hello").ok();
    assert_eq!(script.call("msg ann hello").code(), "not-allowed");

    let mut operator = hub.operator();
    let alert = operator.call("alert open #person:ann fire");
    assert_eq!(alert.json()["alert"]["policy"], "odd");
    assert_eq!(alert.json()["alert"]["deliveries"][0]["kind"], "webhook");
    operator.call(&format!("route delete {route}")).ok();
}

#[test]
fn rule_for_people_ignores_case() {
    let hub = Hub::start();
    let mut operator = add_admin(&hub);
    operator.call("account add HR.bob").ok();
    let rules = "read-write=>,none=person:HR.*,none=person:#Ann";
    let mut eve = login(&hub, &add_account(&mut operator, "eve", rules));
    for command in ["msg HR.bob hello", "msg ann hello"] {
        assert_eq!(eve.call(command).code(), "not-allowed");
    }
}

#[test]
fn account_cannot_be_named_like_an_address_to_evade_bans() {
    let hub = Hub::start();
    let reply = add_admin(&hub).call("account add 127.0.0.1");
    assert_eq!(reply.code(), "bad-name");
}
