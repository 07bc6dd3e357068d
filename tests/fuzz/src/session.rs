//! The MQTT and NATS fuzz harness. It passes a connection's input directly to an in-process server,
//! without using sockets.

use hubbub_app::Server;
use hubbub_broker::{CloseReason, Now, TurnContext};
use hubbub_net::connection_handler::Input;
use hubbub_server::protocols::Protocols;
use std::sync::{Arc, LazyLock};

/// All inputs share one server, because creating a database takes far longer than one input.
static SERVER: LazyLock<(Arc<Server>, Protocols)> = LazyLock::new(|| {
    let mut config = hubbub_test_app::config("alpha");
    config.limits = crate::limits();
    let server = hubbub_test_app::server(config);
    let protocols =
        futures::executor::block_on(Protocols::start(&server, &Default::default(), "".as_ref()));
    (server, protocols.expect("the database is readable"))
});

/// Feeds `data` to the server on two connections: first whole, then in small chunks.
///
/// Each client sees the sessions and retained messages left by earlier ones.
pub fn fuzz_session(protocol: &str, data: &[u8]) {
    let (server, protocols) = &*SERVER;
    let broker = &server.broker;
    let port = protocols.port(protocol).expect("unknown protocol");

    for chunk_size in [usize::MAX, 7] {
        let turn = &mut TurnContext::new(Now::read());
        let client = broker.open(([127, 0, 0, 1], 9).into(), None, port.format, turn);
        let mut protocol = (port.default_protocol)(&client, turn);
        let mut buffer = Vec::new();
        for chunk in data.chunks(chunk_size).chain([&[][..]; 3]) {
            // Wait for the database.
            while protocol.is_blocked() && client.pending_commands() > 0 {
                std::thread::yield_now();
            }
            if client.outbox.is_open() && !protocol.is_finished() && !protocol.is_blocked() {
                buffer.extend_from_slice(chunk);
                buffer.drain(..protocol.on_data(turn, Input::Borrowed(&buffer)));
                protocol = protocol.take_next_protocol().unwrap_or(protocol);
            }
        }
        protocol.on_disconnect("end of input", turn);
        broker.close(&client, CloseReason::Silent("end of input"), turn);
    }
}
