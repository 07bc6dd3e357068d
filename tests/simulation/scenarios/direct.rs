//! Direct messages that are stored, but reach no connection at first.

use crate::fixture::{Fixture, text};
use hubbub_simulation::{HOUR, SECOND, World, simulate};
use serde_json::json;

simulate!(
    unmuting_restores_the_level_on_any_device,
    message_waits_in_the_inbox_if_the_server_of_its_recipient_dies,
    message_for_the_wrong_server_reaches_the_account,
    inbox_copy_has_the_text_of_the_conversation,
);

fn message_waits_in_the_inbox_if_the_server_of_its_recipient_dies(world: &World) {
    let mut alpha = Fixture::with_accounts(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    let mut ann = alpha.account("ann", "role=member");
    let _bob = beta.account("bob", "role=member");
    world.advance(SECOND);

    beta.hub.freeze(HOUR);
    assert_eq!(ann.call("msg bob lunch?").json()["delivered_to"], json!([]));
    beta.hub.kill();

    let token = alpha.token("bob");
    assert_eq!(alpha.login(&token).event().get("data"), "lunch?");
}

fn message_for_the_wrong_server_reaches_the_account(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=member");
    let mut bob = f.account("bob", "role=member");

    ann.call("msg bob@gone lunch?").ok();
    assert_eq!(bob.event().get("data"), "lunch?");
}

fn inbox_copy_has_the_text_of_the_conversation(world: &World) {
    let mut alpha = Fixture::with_accounts(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    let mut ann = alpha.account("ann", "role=member");
    let mut bob = beta.account("bob", "role=member");
    world.advance(SECOND);

    let msg = |data, key| json!({"op": "msg", "to": "bob", "data": data, "once": key});
    let sent = ann.call_json(msg("secret", "a"));
    let [channel, id] = ["channel", "id"].map(|field| text(&sent.json()[field]));
    ann.call_json(msg("original", "b")).ok();
    for data in ["secret", "original"] {
        assert_eq!(bob.event().get("data"), data);
    }
    ann.call(&format!("redact {channel} {id}")).ok();
    beta.hub.kill();

    ann.call_json(msg("secret", "a")).ok();
    ann.call_json(msg("forged", "b")).ok();
    let token = alpha.token("bob");
    assert_eq!(alpha.login(&token).event().get("data"), "original");
}

fn unmuting_restores_the_level_on_any_device(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let token = f.token("root");
    let set = |level: &str| {
        let reply = f
            .login(&token)
            .call(&format!("conversation add ops notify={level}"));
        reply.json()["conversations"][0]["notify"].clone()
    };
    for level in ["all", "mentions"] {
        set(level);
        assert_eq!(set("unmuted"), level);
        set("muted");
        set("muted");
        assert_eq!(set("unmuted"), level);
    }
}
