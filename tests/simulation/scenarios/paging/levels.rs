//! Which messages of a followed channel reach a person's contact methods.

use crate::fixture::{Fixture, NOTHING, Webhook};
use hubbub_simulation::{SECOND, World, simulate};
use hubbub_tests::Client;
use serde_json::{Value, json};

simulate!(
    only_a_typed_message_spares_its_sender,
    script_can_write_to_its_owner,
    default_level_takes_urgent_messages_but_no_alerts,
    urgent_messages_respect_muting_leaving_and_quiet_hours,
    new_member_of_a_private_channel_gets_urgent_messages_from_every_server,
);

/// Starts a hub with the member ann, and returns her client and her phone.
fn start(world: &World) -> (Fixture, Client, Webhook) {
    let mut f = Fixture::with_accounts(world.hub());
    let ann = f.account("ann", "role=member");
    let phone = f.contact("ann", "ann", "");
    (f, ann, phone)
}

fn publish(client: &mut Client, channel: &str, text: &str, headers: Value) {
    let command = json!({"op": "publish", "channel": channel, "data": text, "headers": headers});
    client.call_json(command).ok();
}

fn only_a_typed_message_spares_its_sender(world: &World) {
    let (mut f, mut ann, phone) = start(world);
    let mut bob = f.account("bob", "role=member");
    ann.call("conversation add nas notify=all").ok();

    publish(&mut ann, "nas", "typed by ann", json!({"typed": "true"}));
    publish(&mut bob, "nas", "typed by bob", json!({"typed": "true"}));
    publish(&mut ann, "nas", "own script", json!({}));
    let bearer = format!("Authorization: Bearer {}", f.token("ann can=publish=nas"));
    f.hub.http("POST /nas", &[&bearer], "own curl").ok();
    assert_eq!(
        f.sent(&phone),
        [
            "message own curl",
            "message own script",
            "message typed by bob"
        ]
    );
}

fn script_can_write_to_its_owner(world: &World) {
    let (mut f, mut ann, phone) = start(world);
    f.run("account add bob role=member");
    ann.call("msg bob hello").ok();
    ann.call("msg ann done").ok();
    assert_eq!(f.sent(&phone), ["direct You have a new direct message."]);

    let reply = ann.call("conversations");
    for conversation in reply.json()["conversations"].as_array().unwrap() {
        // The hub has told her of her token.
        let expected = u64::from(conversation["with"] == "ann" || conversation["with"] == "$hub");
        assert_eq!(conversation["unread"], expected, "{conversation}");
    }
}

fn default_level_takes_urgent_messages_but_no_alerts(world: &World) {
    let (mut f, mut ann, phone) = start(world);
    for channel in ["nas", "living room", "sensors.>"] {
        let follow = json!({"op": "conversation", "action": "add", "channel": channel});
        ann.call_json(follow).ok();
    }
    for priority in ["1", "3", "4", "5"] {
        f.publish("nas", priority, json!({"priority": priority}));
    }
    for channel in ["living room", "living", "sensors.door", "other"] {
        f.publish(channel, channel, json!({"priority": "high"}));
    }
    f.run("alert open nas priority=5 fire");
    assert_eq!(
        f.sent(&phone),
        [
            "message 4",
            "message 5",
            "message living room",
            "message sensors.door"
        ]
    );

    ann.call("conversation add nas notify=all").ok();
    f.run("alert open nas key=b flood");
    assert!(f.sent(&phone).contains(&"alert.opened flood".to_owned()));
}

fn urgent_messages_respect_muting_leaving_and_quiet_hours(world: &World) {
    let (mut f, mut ann, phone) = start(world);
    let asleep = f.contact("ann", "asleep", "hours=8-22 tz=UTC");
    for arguments in ["nas.>", "nas.disk notify=muted", "left"] {
        ann.call(&format!("conversation add {arguments}")).ok();
    }
    ann.call("conversation remove left").ok();
    f.publish("nas.disk", "muted", json!({"priority": "5"}));
    f.publish("left", "left", json!({"priority": "5"}));
    assert_eq!(f.sent(&phone), NOTHING);

    f.publish("nas.fan", "high", json!({"priority": "4"}));
    f.publish("nas.fan", "max", json!({"priority": "5"}));
    assert_eq!(f.sent(&phone), ["message high", "message max"]);
    assert_eq!(f.sent(&asleep), ["message max"]);
}

fn new_member_of_a_private_channel_gets_urgent_messages_from_every_server(world: &World) {
    let (mut f, _ann, phone) = start(world);
    let mut beta = Fixture::start(world.hub_named("beta"));
    let mut bob = f.account("bob", "role=member");
    world.advance(SECOND);
    bob.call("private create plans ann").ok();
    beta.publish("plans", "now", json!({"priority": "4"}));
    assert_eq!(f.sent(&phone), ["message now"]);
}
