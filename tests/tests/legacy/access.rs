//! Clients of older systems cannot log in: they may do what everyone may.

use hubbub_tests::wire::frame;

#[test]
fn clients_of_older_systems_may_do_what_everyone_may() {
    let hub = super::with("blob", &["--legacy", "points=127.0.0.1:0", "--legacy", "fleet=127.0.0.1:0"]);
    let mut admin = hub.operator();
    admin.ask("subscribe fleet.>").ok();
    let blob = || {
        let mut socket = hub.legacy("blob");
        socket.send(r#"{"factor": 75}"#);
        String::from_utf8(socket.rest()).unwrap()
    };
    let points = || hub.legacy("points").rest().len();
    let persistent = || {
        let mut socket = hub.socket();
        let mut answer = |name: &str| {
            socket.send(frame(format!(r#"{{"name":"{name}-req","data":null}}"#).as_bytes()));
            String::from_utf8(socket.frame().unwrap()).unwrap()
        };
        answer("open");
        answer("uuid")
    };
    let fleet = || {
        let mut socket = hub.legacy("fleet");
        socket.send("get_cid\n");
        socket.line()
    };
    admin.ask("deny everyone >").ok();
    assert_eq!((blob().trim(), points()), (r#"{"error": "internal error"}"#, 0));
    assert!(persistent().contains("\"code\":403"));
    assert_eq!(fleet(), None);
    assert_eq!(admin.events_so_far(), []);
    admin.ask("allow everyone > read-write").ok();
    assert_eq!((blob().trim(), points()), ("[3, 5, 5]", 81));
    assert!(persistent().contains("uuid-res"));
    assert!(fleet().unwrap().starts_with("set_cid:"));
    assert_eq!(admin.event().get("channel").as_str().unwrap().split('.').next(), Some("fleet"));
}
