//! The expiry and eviction of attachments.

use crate::fixture::{Fixture, text};
use hubbub_simulation::{DAY, HOUR, Hub, MINUTE, SECOND, World, simulate, wait};

simulate!(
    unused_and_incomplete_attachments_are_removed,
    file_lasts_as_long_as_its_message,
    admins_are_told_before_a_kept_file_is_evicted,
    large_upload_does_not_outrun_the_alert,
    file_without_its_message_is_no_longer_kept,
    camera_leaves_room_for_members,
);

/// Sends a file of `bytes` bytes to `path`, and returns its name.
fn upload_to(hub: &Hub, path: &str, bytes: usize) -> String {
    let request = format!("PUT {path}");
    let response = hub.http(&request, &["Filename: a"], "x".repeat(bytes)).ok();
    let url = text(&response["attachment"]["url"]);
    url.rsplit('/').next().unwrap().to_owned()
}

/// Uploads a file without a message, and returns its name.
fn upload(hub: &Hub) -> String {
    upload_to(hub, "/v1/file?for=ops", 1)
}

fn download_status(hub: &Hub, name: &str) -> u32 {
    hub.http(&format!("GET /file/{name}"), &[], "").status
}

fn unused_and_incomplete_attachments_are_removed(world: &World) {
    let hub = world.hub().start();
    let expired = upload(&hub);
    world.fast_forward(7 * DAY - MINUTE);
    assert_eq!(download_status(&hub, &expired), 200);
    let recent = upload(&hub);

    // The crash interrupts an upload after its first chunk.
    let mut socket = hub.socket();
    socket.send("PUT /ops HTTP/1.1\r\nHost: localhost\r\nContent-Length: 600000\r\n\r\n");
    socket.send([0; 300_000]);
    let incomplete = wait::until("the first chunk", || {
        world
            .sql("SELECT name FROM attachment WHERE state = 0")
            .pop()
    });
    hub.kill();

    let hub = world.hub().start();
    assert_eq!(download_status(&hub, &incomplete), 404);

    world.fast_forward(HOUR);
    assert_eq!(download_status(&hub, &expired), 404);
    assert_eq!(download_status(&hub, &recent), 200);
    let rows = "SELECT (SELECT count(*) FROM attachment), (SELECT count(*) FROM attachment_chunk)";
    assert_eq!(world.sql(rows), ["1|1"]);
    assert_eq!(
        world.sql("SELECT DISTINCT bytes FROM attachment_usage"),
        ["4096"]
    );
}

fn file_lasts_as_long_as_its_message(world: &World) {
    let hub = world.hub().args(["--history-age=10d"]).start();
    hub.operator().call("create kept keep=forever").ok();
    let files = ["/ops", "/kept"].map(|path| upload_to(&hub, path, 1));
    let statuses = || files.each_ref().map(|name| download_status(&hub, name));
    world.fast_forward_roughly(9 * DAY);
    assert_eq!(statuses(), [200, 200]);
    // The message expires first, and the daily check then finds it gone.
    for _ in 0..3 {
        world.fast_forward_roughly(DAY);
        world.advance(2 * MINUTE);
    }
    assert_eq!(statuses(), [404, 200]);
}

fn admins_are_told_before_a_kept_file_is_evicted(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--files=1MiB"]));
    f.run("create kept keep=forever");
    let is_told = |f: &mut Fixture| {
        world.advance(10 * SECOND);
        f.run("alerts $sys.alerts")
            .to_string()
            .contains(r#""files""#)
    };
    let first = upload_to(&f.hub, "/kept", 50_000);
    for _ in 0..30 {
        upload_to(&f.hub, "/camera", 50_000);
    }
    assert!(!is_told(&mut f));

    let mut count = 1;
    while count < 30 && !is_told(&mut f) {
        upload_to(&f.hub, "/kept", 50_000);
        count += 1;
    }
    assert!(count > 5, "{count}");
    assert_eq!(download_status(&f.hub, &first), 200);
}

fn large_upload_does_not_outrun_the_alert(world: &World) {
    let mut f = Fixture::start(world.hub().args(["--files=1MiB"]));
    f.run("create kept keep=forever");
    let first = upload_to(&f.hub, "/kept", 400_000);
    upload_to(&f.hub, "/camera", 800_000);
    assert_eq!(download_status(&f.hub, &first), 404);
    for pause in [SECOND, HOUR] {
        let alerts = f.run("alerts $sys.alerts").to_string();
        assert!(alerts.contains("evicted-files"), "{alerts}");
        world.fast_forward_roughly(pause);
    }
}

fn file_without_its_message_is_no_longer_kept(world: &World) {
    let hub = world.hub().args(["--files=1MiB"]).start();
    hub.operator().call("create kept keep=forever").ok();
    hub.operator().call("create camera keep=1h").ok();
    let [kept, orphan] = ["/kept", "/camera"].map(|path| upload_to(&hub, path, 300_000));
    for pause in [MINUTE, 2 * HOUR, DAY] {
        world.fast_forward_roughly(pause);
        world.advance(2 * MINUTE);
    }
    upload_to(&hub, "/camera", 600_000);
    let statuses = [kept, orphan].map(|name| download_status(&hub, &name));
    assert_eq!(statuses, [200, 404]);
}

fn camera_leaves_room_for_members(world: &World) {
    let mut f = Fixture::with_accounts(world.hub().args(["--files=1MiB"]));
    f.run("account add bob role=member");
    let [camera, bob] =
        ["root", "bob"].map(|name| format!("Authorization: Bearer {}", f.token(name)));
    let upload = |login: &str| {
        let response = f
            .hub
            .http("PUT /ops", &[login, "Filename: a"], "x".repeat(50_000))
            .ok();
        let url = text(&response["attachment"]["url"]);
        url.rsplit('/').next().unwrap().to_owned()
    };
    let count_stored = |names: &[String]| {
        let statuses = names.iter().map(|name| download_status(&f.hub, name));
        statuses.filter(|status| *status == 200).count()
    };

    let mut pictures = Vec::new();
    let mut snapshots = Vec::new();
    for _ in 0..3 {
        snapshots.extend((0..if pictures.is_empty() { 25 } else { 2 }).map(|_| upload(&camera)));
        pictures.push(upload(&bob));
    }
    assert_eq!(count_stored(&pictures), 3);

    // A member's flood leaves the camera about half of the space.
    for _ in 0..30 {
        upload(&bob);
    }
    assert_eq!(count_stored(&snapshots), 10);
}
