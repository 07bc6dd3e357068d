//! What strangers may store does not evict the history of a team.

use crate::fixture::Fixture;
use hubbub_simulation::{MINUTE, World, simulate};

simulate!(strangers_lose_their_messages_first);

fn strangers_lose_their_messages_first(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--history-disk-bytes=1MiB"]));
    f.run("allow everyone up* write");
    f.run("allow everyone guests.> write");
    // This is more than an equal share, and more than any channel of the strangers.
    let text = "x".repeat(4_000);
    for _ in 0..180 {
        f.run(&format!("publish builds {text}"));
    }

    for prefix in ["upX", "guests."] {
        for number in 0..200 {
            f.hub
                .http(&format!("POST /{prefix}{number:011}"), &[], &text)
                .ok();
        }
        world.fast_forward(10 * MINUTE);
        let count = |condition| {
            let rows = world.sql(&format!(
                "SELECT count(*) FROM history WHERE channel {condition}"
            ));
            rows[0].parse::<usize>().unwrap()
        };
        assert_eq!(count("= 'builds'"), 180, "{prefix}");
        let kept = count("LIKE 'upX%' OR channel LIKE 'guests.%'");
        assert!((15..80).contains(&kept), "{prefix}: {kept}");
    }
}
