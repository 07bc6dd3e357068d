//! The MQTT state in the database: shared by servers, bounded, and manageable by admins.

use hubbub_tests::brokers::{packet, text, Connect, Mqtt};
use hubbub_tests::prerequisite::Tmpfs;
use hubbub_tests::{hub, hubbub, on_every_store, wait, Disk, Hub};

on_every_store!(
    retained_messages_are_bytes_and_go_with_their_channel,
    expired_retained_messages_free_their_room,
);

const REFUSED: u8 = 0x80;

fn client(hub: &Hub) -> Mqtt {
    Connect::default().to(hub)
}

fn retained_messages_are_bytes_and_go_with_their_channel(disk: &Disk) {
    let hub = disk.hub().start();
    let mut sensor = client(&hub);
    sensor.socket.send(packet(0x31, &[&text("a/bytes"), &[0, 0xff, 0, 0xfe]]));
    for topic in ["a/channel", "a/command"] {
        assert!(sensor.publish(topic, "x", true) < REFUSED);
    }
    assert_eq!(disk.sql("SELECT length(payload) FROM mqtt_retained WHERE channel = 'a.bytes'"), ["3"]);

    let mut operator = hub.operator();
    operator.ask("delete a.channel").ok();
    hubbub(&hub, ["mqtt", "unretain", "a.command", "--token", &hub.token()]).ok();
    let listed = operator.ask("retained a.*").json()["retained"].clone();
    assert_eq!((listed.as_array().unwrap().len(), &listed[0]["channel"]), (1, &"a.bytes".into()));

    let check = |hub: &Hub| {
        let mut app = client(hub);
        app.subscribe("a/+", 0);
        assert!(app.expect(0x31).ends_with(&[0, 0xff, 0, 0xfe]));
        app.nothing_more();
    };
    check(&hub);
    hub.kill();
    check(&disk.hub().start());
}

fn expired_retained_messages_free_their_room(disk: &Disk) {
    let hub = disk.hub().args(["--max-memory", "64MiB"]).start();
    let (mut sensor, payload) = (client(&hub), "x".repeat(500_000));
    for n in 0..16 {
        let for_a_second = [0, 1, 5, 0x02, 0, 0, 0, 1];
        sensor.socket.send(packet(0x33, &[&text(&format!("old/{n}")), &for_a_second, payload.as_bytes()]));
        sensor.expect(0x40);
    }

    wait::until("the rows to expire", || {
        (disk.sql("SELECT count(*) FROM mqtt_retained") == ["0"]).then_some(())
    });
    assert!(sensor.publish("new", &payload, true) < REFUSED);
}

#[test]
fn a_full_disk_refuses_acknowledgements_and_delivers_live() {
    let folder = tempfile::tempdir().unwrap();
    let Some(disk) = Tmpfs::mount(folder.path(), 4 << 20) else { return };
    let hub = hub::builder().data_dir(folder.path()).start();
    let (mut sensor, mut app) = (client(&hub), client(&hub));
    app.subscribe("state", 1);

    let ballast = disk.fill();
    wait::until("a refusal", || {
        (sensor.publish("filler", &"x".repeat(50_000), true) == REFUSED).then_some(())
    });
    assert_eq!(sensor.publish("state", "on", true), REFUSED);
    assert_eq!(app.take(), "state on");

    std::fs::remove_file(ballast).unwrap();
    wait::until("room on the disk", || (sensor.publish("state", "off", true) < REFUSED).then_some(()));
}
