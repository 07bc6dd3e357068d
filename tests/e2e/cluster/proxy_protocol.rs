//! Servers behind a TCP load balancer that sends the PROXY protocol.

use hubbub_tests::client::http::request_on;
use hubbub_tests::hub::{self, Builder};
use hubbub_tests::{Client, Cluster, Encoding, Socket, wait};
use serde_json::{Value, json};
use std::net::SocketAddr;

const PROXY: &str = "127.0.0.2";
const CLIENT: &str = "192.0.2.1";

fn behind_proxy(hub: Builder) -> Builder {
    hub.args(["--proxy-protocol", PROXY, "--nats", "127.0.0.1:0"])
}

fn header(client_ip: &str) -> String {
    format!("PROXY TCP4 {client_ip} 198.51.100.1 4711 443\r\n")
}

fn from_proxy(addr: SocketAddr) -> Socket {
    Socket::connect_from(PROXY.parse().unwrap(), addr).unwrap()
}

/// Connects as the proxy would for a client at `client_ip`.
fn relayed(addr: SocketAddr, client_ip: &str) -> Socket {
    let mut socket = from_proxy(addr);
    socket.send(header(client_ip));
    socket
}

fn nats_info(mut socket: Socket) -> Value {
    serde_json::from_str(&socket.expect_line()["INFO".len()..]).unwrap()
}

#[test]
fn header_sets_client_address() {
    let hub = behind_proxy(hub::builder().args(["--insecure"])).start();
    let request = format!("{}whoami\n", header(CLIENT));
    for split in [0, 3, 20, request.len() - 1] {
        let mut socket = from_proxy(hub.addr());
        socket.send(&request[..split]);
        hub.client(Encoding::Text).call("ping").ok();
        socket.send(&request[split..]);
        socket.shutdown_write();
        let reply = socket.read_lines_to_end().concat();
        assert!(reply.contains("ip: 192.0.2.1  port: 4711"), "{reply}");
    }

    // The proxy passes the client's own `X-Forwarded-For` through unchanged.
    hub.operator().call(&format!("ban {CLIENT}")).ok();
    let mut socket = relayed(hub.addr(), "192.0.2.2");
    let forged = format!("X-Forwarded-For: {CLIENT}");
    request_on(&mut socket, "POST /ops", &[&forged], "x").ok();
    let reply = relayed(hub.addr(), CLIENT).read_lines_to_end().concat();
    assert!(reply.contains("banned"), "{reply}");
}

#[test]
fn header_is_required_from_proxy_and_ignored_from_others() {
    let hub = behind_proxy(hub::builder()).start();
    let mut socket = from_proxy(hub.addr());
    socket.send("ping\n");
    assert!(socket.read_to_end().is_empty());
    hub.wait_for_log("requires a PROXY header");

    let mut socket = hub.socket();
    socket.send(format!("{}whoami\n", header(CLIENT)));
    socket.shutdown_write();
    let reply = socket.read_lines_to_end().concat();
    assert!(reply.contains("ip: 127.0.0.1"), "{reply}");
}

#[test]
fn proxied_client_is_never_local() {
    let hub = behind_proxy(hub::builder()).start();
    let socket = relayed(hub.protocol_addr("nats"), "127.0.0.1");
    assert_eq!(nats_info(socket)["client_ip"], "0.0.0.0");

    let mut client = Client::from_socket(relayed(hub.addr(), CLIENT), Encoding::Json);
    assert_eq!(client.call("subscribe ops").code(), "not-allowed");
}

#[test]
fn server_addresses_are_not_advertised_through_proxy() {
    let cluster = Cluster::with(2, |_, hub| behind_proxy(hub).args(["--insecure"]));
    cluster.wait_joined();
    let hub = cluster.hub(0);
    let hello = json!({"op": "hello", "follow": true});

    // Load the server until it redirects direct clients.
    let _clients: Vec<Client> = (0..40).map(|_| hub.client(Encoding::Json)).collect();
    wait::until("a redirect", || {
        let reply = hub.client(Encoding::Json).call_json(hello.clone());
        reply.raw_json().get("error").map(drop)
    });
    let mut client = Client::from_socket(relayed(hub.addr(), CLIENT), Encoding::Json);
    let reply = client.call_json(hello);
    assert!(reply.json()["servers"][0].is_null(), "{reply:?}");

    let nats = hub.protocol_addr("nats");
    wait::until("the peer's NATS address", || {
        nats_info(Socket::connect(nats))["connect_urls"]
            .get(1)
            .map(drop)
    });
    let info = nats_info(relayed(nats, CLIENT));
    assert!(info["connect_urls"].is_null(), "{info}");
    assert_eq!(info["host"], "0.0.0.0");

    hub.terminate();
    let output = client.socket().read_lines_to_end().concat();
    assert!(
        output.contains("closing") && !output.contains("127.0.0.1"),
        "{output}"
    );
}
