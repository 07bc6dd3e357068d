//! Leak checks: after heavy client churn, memory, descriptors, threads and table sizes return to
//! their baseline.

use crate::hostile::raise_descriptor_limit;
use hubbub_tests::{Client, Encoding, Hub, hub, wait};

/// Connects a few clients, creates every kind of per-client state, and disconnects them.
fn churn_once(hub: &Hub, n: usize) {
    let mut clients: Vec<Client> = Encoding::ALL.iter().map(|e| hub.client(*e)).collect();
    for (c, client) in clients.iter_mut().enumerate() {
        client.call(&format!("name churn-{n}-{c}")).ok();
        client
            .call(&format!(
                "subscribe churn.{n} churn.{n}.* *.{n}.> group=g{n}"
            ))
            .ok();
        client.call(&format!("serve service-{n}-{c}")).ok();
        client.call("welcome hello").ok();
    }
    clients[0].send(&format!("request service-{n}-1 work"));
    clients[1].call("ping").ok();
    clients[1].call(&format!("publish churn.{n} hi")).ok();
    clients[2].call(&format!("msg churn-{n}-1 hi")).ok();
    if n.is_multiple_of(2) {
        // The provider leaves before its caller, whose `close` waits for the response.
        for mut client in clients.into_iter().rev() {
            client.send("close");
            while client.socket().line_or_eof().is_some() {}
        }
    }
}

#[test]
#[ignore = "slow system test"]
fn resources_return_to_baseline_after_churn() {
    wait::allow_long_operations();
    raise_descriptor_limit();
    let hub = hub::builder()
        .args(["--max-channels", "500", "--history-total-bytes", "1MiB"])
        .start();
    let mut baseline = None;
    // Waits until all clients have disconnected and their descriptors are closed, and returns the
    // numbers of subscriptions, patterns and open requests.
    let mut wait_for_stats = |description: &str| {
        wait::until(description, || (hub.stat("clients") == 1).then_some(()));
        let stats = |key| hub.stat(key);
        // Allow one extra descriptor, since the connection that fetched the stats may still be
        // open.
        let descriptors = wait::until("descriptors to be closed", || {
            Some(hub.process().descriptors())
                .filter(|n| baseline.is_none_or(|b: usize| *n <= b + 1))
        });
        baseline.get_or_insert(descriptors);
        [
            stats("subscriptions"),
            stats("patterns"),
            stats("requests_open"),
        ]
    };

    // Warm up first: a newly started server may still be opening long-lived descriptors.
    churn_once(&hub, 1_800);
    let initial = wait_for_stats("the warm-up clients to disconnect");

    for n in 0..600 {
        churn_once(&hub, n);
    }
    let first = wait_for_stats("the first rounds to finish");
    let heap_first = hub.stat("memory_bytes");
    let rss_first = hub.process().rss();
    let threads = hub.process().threads();

    for n in 600..1800 {
        churn_once(&hub, n);
    }
    let second = wait_for_stats("the later rounds to finish");

    assert_eq!(first, initial);
    assert_eq!(second, initial);
    // The blocking pool starts threads on demand and stops idle ones.
    wait::until("additional threads to exit", || {
        (hub.process().threads() <= threads).then_some(())
    });
    // The list of closed clients grows to 10,000 entries by design. Allow 1 KiB for each of the
    // 3,600 new entries, and 1 MiB for the history.
    let max_heap_growth = (3_600 << 10) + (1 << 20);
    wait::until("temporary allocations to be freed", || {
        (hub.stat("memory_bytes") < heap_first + max_heap_growth).then_some(())
    });
    // SQLite's page cache is outside that heap. How much of its 16 MB is in use depends on how far
    // the background writes have progressed.
    let growth = hub.process().rss().saturating_sub(rss_first);
    assert!(
        growth < max_heap_growth + (16 << 20),
        "grew by {} KiB",
        growth >> 10
    );
    assert!(hub.stat("channels") <= 500);
}

#[test]
#[ignore = "slow system test"]
fn closed_client_list_is_bounded() {
    wait::allow_long_operations();
    // The maximum size of a reply is a fraction of the queue limit, so raise that limit to get the
    // whole list.
    let hub = Hub::with(["--max-queue", "64MiB"]);
    let mut watcher = hub.client(Encoding::Json);
    for batch in 0..11 {
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    for _ in 0..500 {
                        let mut socket = hub.socket();
                        socket.send("close\n");
                        socket.read_to_end();
                    }
                });
            }
        });
        watcher.call(&format!("publish batch {batch}")).ok();
    }
    wait::until("all clients to disconnect", || {
        (hub.stat("clients") == 2).then_some(())
    });
    let closed = watcher.call("clients closed limit=20000");
    assert_eq!(closed.json()["clients"].as_array().unwrap().len(), 10_000);
}
