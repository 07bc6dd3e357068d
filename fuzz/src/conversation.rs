//! For MQTT and NATS: one connection's bytes, run by a whole server without sockets.

use hubbub_hub::{Batch, Farewell, Hub, Now};
use hubbub_server::access::Access;
use hubbub_server::cluster::ServerManager;
use hubbub_server::net::connection::Input;
use hubbub_server::operations::Server;
use hubbub_server::protocols::Protocols;
use hubbub_server::services::Services;
use std::sync::Arc;

/// Sends the bytes twice, whole and in pieces. The second client finds the session and the retained messages of the first.
pub fn converse(protocol: &str, data: &[u8]) {
    let services = Arc::<Services>::default();
    let cluster = ServerManager::new(
        "alpha",
        Default::default(),
        Now::read(),
        services.clone(),
        Access::for_all().into(),
    );
    let hub = Arc::new(Hub::new("alpha", "alpha-1", crate::limits(), vec![services.clone()]));
    let server = Arc::new(Server::new(hub.clone(), services, cluster.into(), None));
    let port = Protocols::new(&server, &Default::default(), "".as_ref()).port(protocol).expect("a protocol");
    for length in [usize::MAX, 7] {
        let batch = &mut Batch::new(Now::read());
        let client = hub.open(([127, 0, 0, 1], 9).into(), None, port.format, batch);
        let (mut protocol, mut unread) = ((port.start)(&client, batch), Vec::new());
        for piece in data.chunks(length).chain([&[][..]]) {
            if client.outbox.is_open() && !protocol.is_finished() && !protocol.is_blocked() {
                unread.extend_from_slice(piece);
                unread.drain(..protocol.on_data(batch, Input::Lent(&unread)));
                protocol = protocol.successor().unwrap_or(protocol);
            }
        }
        protocol.on_disconnect("the end", batch);
        hub.close(&client, Farewell::Left("the end"), batch);
    }
    // Persistent sessions and their server hold each other.
    let channels = hub
        .channels
        .after(std::ops::Bound::Unbounded, usize::MAX)
        .into_iter()
        .map(|channel| channel.name.to_string());
    let patterns = hub.channels.matcher.all().into_iter().map(|pattern| pattern.to_string());
    for source in channels.chain(patterns).filter_map(|name| hub.channels.sources(&name)).flatten() {
        source.clients(usize::MAX).iter().for_each(|client| {
            client.subscriptions().iter().for_each(|one| hub.channels.unsubscribe_number(client, one.number));
        });
    }
}
