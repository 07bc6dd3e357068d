//! Creating and deleting channels, as others see it.

use crate::fixture::{Fixture, NOTHING, text};
use hubbub_simulation::{SECOND, World, simulate};
use hubbub_tests::Client;
use serde_json::json;

simulate!(
    exclusive_creation_takes_over_nothing,
    deletion_is_announced_to_readers_on_all_servers,
);

fn exclusive_creation_takes_over_nothing(world: &World) {
    let mut f = Fixture::with_accounts(world.hub());
    let mut ann = f.account("ann", "role=admin");
    let mut bob = f.account("bob", "role=member");
    f.run("account add eve role=member");
    let create = |channel: &str| json!({"op": "private", "action": "create", "channel": channel, "members": ["eve"], "exclusive": true});

    bob.call("create owned").ok();
    bob.call("private create leads").ok();
    bob.call("publish unsaved hello").ok();
    f.account("joe", "role=member")
        .call("conversation add followed")
        .ok();
    for channel in ["unsaved", "owned", "leads", "followed", "general"] {
        for client in [&mut ann, &mut bob] {
            let (_, message) = client.call_json(create(channel)).error();
            assert!(message.contains("already exists"), "{channel}: {message}");
        }
    }
    assert_eq!(f.run("members leads")["members"], json!(["bob"]));

    // A preview of one's own does not make a channel exist.
    ann.call("subscribe new").ok();
    ann.call_json(create("new")).ok();
    bob.call("private create owned eve").ok();
}

fn deletion_is_announced_to_readers_on_all_servers(world: &World) {
    let mut alpha = Fixture::with_accounts(world.hub());
    let mut beta = Fixture::start(world.hub_named("beta"));
    let mut ann = alpha.account("ann", "role=member");
    let mut bob = beta.account("bob", "role=member");
    world.advance(SECOND);
    for command in ["private create leads", "create ops", "subscribe ops leads"] {
        ann.call(command).ok();
    }
    ann.call("conversation add ops").ok();
    bob.call("subscribe >").ok();
    let mut deleted = |channel: &str, clients: [&mut Client; 2]| {
        alpha.run(&format!("publish {channel} hello"));
        alpha.run(&format!("delete {channel}"));
        world.advance(SECOND);
        clients.map(|client| {
            let events = client.drain_events().into_iter();
            let notices = events.filter(|event| event.json["code"] == "deleted");
            Vec::from_iter(notices.map(|notice| text(&notice.json["channel"])))
        })
    };

    let [member, outsider] = deleted("leads", [&mut ann, &mut bob]);
    assert_eq!(member, ["leads"]);
    assert_eq!(outsider, NOTHING);
    // The revision tells those who were offline.
    for revision in 1..=2 {
        assert_eq!(deleted("ops", [&mut ann, &mut bob]), [["ops"], ["ops"]]);
        let reply = ann.call("conversations ops");
        assert_eq!(reply.json()["conversations"][0]["revision"], revision);
    }
}
