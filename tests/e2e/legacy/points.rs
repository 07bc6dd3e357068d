//! Byte-level tests of the legacy protocol named `points`, in which the server sends 81 bytes and
//! closes the connection.

use hubbub_shared::Encoding;
use hubbub_tests::wait;
use std::collections::HashSet;

#[test]
fn server_sends_81_bytes_and_closes() {
    let hub = super::with_legacy("points");
    let mut seen = HashSet::new();
    for _ in 0..20 {
        let response = hub.legacy("points").read_to_end();
        assert_eq!(response.len(), 81);
        assert_eq!(&response[..34], b"You requested some random bytes:\n\n");
        assert_eq!(&response[50..], b"  \n\nYou want fries with that?\n\n");
        assert!(
            seen.insert(response[34..50].to_vec()),
            "the random bytes were repeated"
        );
    }
}

#[test]
fn client_input_is_ignored() {
    let hub = super::with_legacy("points");
    let mut socket = hub.legacy("points");
    let _ = socket.try_send(vec![b'x'; 1 << 20]);
    assert_eq!(socket.read_to_end().len(), 81);
    assert_eq!(hub.legacy("points").read_to_end().len(), 81);
}

#[test]
fn requests_count_in_service_statistics() {
    let hub = super::with_legacy("points");
    for _ in 0..3 {
        hub.legacy("points").read_to_end();
    }
    let mut ann = hub.client(Encoding::Text);
    let rows = ann.call("services").rows().join("\n");
    let row = rows.lines().find(|row| row.contains("points ")).unwrap();
    assert!(row.contains("requests=3 errors=0"), "{row}");
    let closed = wait::until("the clients to be listed as closed", || {
        let rows = ann.call("clients closed").rows().to_vec();
        (rows.iter().filter(|row| row.contains("points")).count() == 3).then_some(rows)
    });
    // The reason `answered` means that the server closed the connection after its response.
    assert!(closed[0].contains("answered"), "{closed:?}");
}
