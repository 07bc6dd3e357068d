//! The MQTT and NATS fuzz harness. It passes a connection's input directly to an in-process server,
//! without using sockets.

use hubbub_hub::{CloseReason, Now, TurnContext};
use hubbub_net::connection_handler::Input;
use hubbub_server::protocols::Protocols;

/// Feeds `data` to the server on two connections: first whole, then in small chunks.
///
/// The second client sees the session and retained messages left by the first.
pub fn fuzz_session(protocol: &str, data: &[u8]) {
    let mut config = hubbub_test_core::config("alpha");
    config.limits = crate::limits();
    let server = hubbub_test_core::inert_server(config);
    let hub = &server.hub;
    let port = Protocols::new(&server, &Default::default(), "".as_ref())
        .port(protocol)
        .expect("unknown protocol");

    for chunk_size in [usize::MAX, 7] {
        let turn = &mut TurnContext::new(Now::read());
        let client = hub.open(([127, 0, 0, 1], 9).into(), None, port.format, turn);
        let mut protocol = (port.default_protocol)(&client, turn);
        let mut buffer = Vec::new();
        for chunk in data.chunks(chunk_size).chain([&[][..]]) {
            if client.outbox.is_open() && !protocol.is_finished() && !protocol.is_blocked() {
                buffer.extend_from_slice(chunk);
                buffer.drain(..protocol.on_data(turn, Input::Borrowed(&buffer)));
                protocol = protocol.take_next_protocol().unwrap_or(protocol);
            }
        }
        protocol.on_disconnect("end of input", turn);
        hub.close(&client, CloseReason::Silent("end of input"), turn);
    }

    // Break the reference cycle between persistent sessions and the server, so that nothing leaks.
    let channels = hub
        .channels
        .list_from(std::ops::Bound::Unbounded, usize::MAX)
        .into_iter()
        .map(|channel| channel.name.to_string());
    let patterns = hub
        .channels
        .matcher
        .patterns()
        .into_iter()
        .map(|pattern| pattern.to_string());
    for subscriber_set in channels
        .chain(patterns)
        .filter_map(|name| hub.channels.subscriber_sets(&name))
        .flatten()
    {
        for client in subscriber_set.clients(usize::MAX).iter() {
            for subscription in client.subscriptions().iter() {
                hub.channels.unsubscribe_number(client, subscription.number);
            }
        }
    }
}
