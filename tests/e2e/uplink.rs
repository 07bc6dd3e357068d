//! An uplink that drops all packets for a while, with probed targets behind it.

use hubbub_tests::environment::receiver::Receiver;
use hubbub_tests::{Client, Hub, Network, wait};
use serde_json::Value;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

const SITES: usize = 20;
/// The path of ann's webhook.
const PAGER: &str = "pager";
/// Longer than the interval of the probes and their timeout.
const ROUND: Duration = Duration::from_secs(13);

/// A hub that pages ann, and a receiver that it can also reach through the uplink.
struct Home {
    operator: Client,
    receiver: Receiver,
    /// The receiver's address behind the uplink.
    remote: SocketAddr,
    _hub: Hub,
    network: Network,
}

impl Home {
    fn start() -> Home {
        let network = Network::new(1);
        let receiver = Receiver::start();
        let listener = network.listen(0);
        let remote = listener.local_addr().unwrap();
        let local = receiver.url("").replace("http://", "").replace('/', "");
        thread::spawn(move || forward(&listener, &local));

        let hub = Hub::start();
        let mut operator = hub.operator();
        operator.call("account add ann role=admin").ok();
        Home {
            operator,
            receiver,
            remote,
            _hub: hub,
            network,
        }
    }

    fn run(&mut self, command: &str) -> Value {
        self.operator.call(command).json().clone()
    }

    fn add_probe(&mut self, channel: &str, options: &str) {
        let url = format!("http://{}/{channel}", self.remote);
        self.run(&format!(
            "monitor add {channel} probe={url} every=10s timeout=2s {options}"
        ));
    }

    /// Waits until `count` monitors have this value of a field.
    fn wait_for_monitors(&mut self, count: usize, field: &str, value: &str) {
        wait::until(&format!("{count} monitors with {field} {value}"), || {
            let reply = self.run("monitors");
            let monitors = reply["monitors"].as_array().unwrap().iter();
            let matching = monitors.filter(|monitor| monitor[field] == value);
            (matching.count() == count).then_some(())
        });
    }

    /// Returns all notifications about alerts, once a round of checks has passed after an all-clear.
    fn notifications(&self) -> Vec<Value> {
        let mut events = Vec::new();
        wait::until("an all-clear", || {
            events.extend(self.receiver.take(PAGER).iter().map(|page| page.json()));
            events.iter().any(is_all_clear).then_some(())
        });
        thread::sleep(ROUND);
        events.extend(self.receiver.take(PAGER).iter().map(|page| page.json()));
        events.retain(|event| event["alert"].is_object());
        events
    }
}

fn is_all_clear(event: &Value) -> bool {
    event["type"] == "alert.resolved" && event["channel"] != "$sys.alerts"
}

/// Relays each connection to `target`.
fn forward(listener: &TcpListener, target: &str) -> io::Result<()> {
    loop {
        let (client, server) = (listener.accept()?.0, TcpStream::connect(target)?);
        for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
            thread::spawn(move || {
                io::copy(&mut from, &mut to)?;
                to.shutdown(Shutdown::Write)
            });
        }
    }
}

#[test]
#[ignore = "system test"]
fn lost_uplink_pages_once_for_all_its_dependents() {
    let mut home = Home::start();
    let pager = home.receiver.url(PAGER);
    home.run(&format!("contact add person=ann {pager}"));
    // By itself, the uplink would page last.
    home.add_probe("uplink", "for=10s");
    for site in 0..SITES {
        home.add_probe(&format!("site.{site}"), "for=0s needs=uplink");
    }
    home.wait_for_monitors(SITES + 1, "state", "up");

    home.network.cut_off(0);
    home.wait_for_monitors(SITES, "held_by", "uplink");
    home.network.heal(0);
    home.wait_for_monitors(SITES + 1, "state", "up");

    let events = home.notifications();
    let [page, all_clear] = &events[..] else {
        panic!("{events:#?}");
    };
    assert_eq!(page["type"], "alert.opened");
    assert_eq!(page["headers"]["title"], "uplink is down");
    let text = page["data"].as_str().unwrap();
    assert!(text.contains("This affects site.0, "), "{text}");
    assert!(text.ends_with(" and 10 more"), "{text}");
    assert!(is_all_clear(all_clear), "{all_clear}");
    assert_eq!(all_clear["alert"]["id"], page["alert"]["id"]);

    let alerts = home.run("alerts site.* state=all");
    assert_eq!(alerts["alerts"][0], Value::Null);
}

#[test]
#[ignore = "system test"]
fn pager_behind_the_uplink_learns_once_what_has_ended() {
    let mut home = Home::start();
    let pager = format!("http://{}/{PAGER}", home.remote);
    home.run(&format!("contact add person=ann {pager}"));
    for site in 0..SITES {
        home.add_probe(&format!("site.{site}"), "for=0s");
    }
    home.wait_for_monitors(SITES, "state", "up");

    home.network.cut_off(0);
    home.wait_for_monitors(SITES, "state", "down");
    wait::until("a page to time out", || {
        let contacts = home.run("contacts ann");
        (contacts["contacts"][0]["state"] == "failing").then_some(())
    });
    home.network.heal(0);
    home.wait_for_monitors(SITES, "state", "up");

    let events = home.notifications();
    let (all_clears, pages): (Vec<_>, Vec<_>) = events.iter().partition(|e| is_all_clear(e));
    println!("{events:#?}");
    assert!(pages.len() <= 1, "{events:#?}");
    let [all_clear] = all_clears[..] else {
        panic!("{events:#?}");
    };
    assert_eq!(all_clear["more"], SITES - 1, "{all_clear}");
}
