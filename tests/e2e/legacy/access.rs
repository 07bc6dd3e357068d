//! Access control for the legacy protocols. Their clients cannot log in, so the ACL for `everyone`
//! applies to them.

use hubbub_shared::legacy::points::RESPONSE_LEN;
use hubbub_tests::client::codec::frame;

#[test]
fn legacy_clients_have_anonymous_permissions() {
    let hub = super::with_legacy_options(
        "blob",
        &[
            "--legacy",
            "points=127.0.0.1:0",
            "--legacy",
            "fleet=127.0.0.1:0",
        ],
    );
    let mut admin = hub.operator();
    admin.call("subscribe fleet.>").ok();
    // Each closure makes one request in the protocol that it is named after.
    let blob = || {
        let mut socket = hub.legacy("blob");
        socket.send(r#"{"factor": 75}"#);
        String::from_utf8(socket.read_to_end()).unwrap()
    };
    let points = || hub.legacy("points").read_to_end().len();
    let persistent = || {
        let mut socket = hub.socket();
        let mut request = |name: &str| {
            socket.send(frame(
                format!(r#"{{"name":"{name}-req","data":null}}"#).as_bytes(),
            ));
            String::from_utf8(socket.frame().unwrap()).unwrap()
        };
        request("open");
        request("uuid")
    };
    let fleet = || {
        let mut socket = hub.legacy("fleet");
        socket.send("get_cid\n");
        socket.line()
    };

    admin.call("deny everyone >").ok();
    assert_eq!(
        (blob().trim(), points()),
        (r#"{"error": "internal error"}"#, 0)
    );
    assert!(persistent().contains("\"code\":403"));
    assert_eq!(fleet(), None);
    assert_eq!(admin.drain_events(), []);

    admin.call("allow everyone > read-write").ok();
    assert_eq!((blob().trim(), points()), ("[3, 5, 5]", RESPONSE_LEN));
    assert!(persistent().contains("uuid-res"));
    assert!(fleet().unwrap().starts_with("set_cid:"));
    assert_eq!(
        admin
            .event()
            .get("channel")
            .as_str()
            .unwrap()
            .split('.')
            .next(),
        Some("fleet")
    );
}
