//! Peer discovery, separation of clusters, and name conflicts.

use crate::cluster::{report_time, sys_events};
use hubbub_tests::cluster::{NAMES, view, wait_converged};
use hubbub_tests::wait::DEFAULT_TIMEOUT;
use hubbub_tests::{ClosedPort, Cluster, Encoding, hub, port};

fn check_zero_config_discovery(count: usize) {
    let cluster = Cluster::start(count);
    report_time(
        &format!("discovery of {count} servers"),
        cluster.wait_joined_within(DEFAULT_TIMEOUT),
    );
    for (index, hub) in cluster.hubs().iter().enumerate() {
        let mut client = hub.client(Encoding::Json);
        let servers = client.call("servers").json()["servers"].clone();
        let servers = servers.as_array().unwrap();
        assert_eq!(servers.len(), count, "{servers:?}");
        assert!(
            servers[0]["self"] == true && servers[0]["name"] == NAMES[index],
            "the local server should be first: {servers:?}"
        );
        for (other, hub) in cluster.hubs().iter().enumerate() {
            let row = servers
                .iter()
                .find(|row| row["name"] == NAMES[other])
                .unwrap();
            assert_eq!(row["client_addr"], hub.addr().to_string());
            assert_eq!(row["peer_addr"], hub.peer_addr().to_string());
            assert_eq!(row["pid"], hub.process().0);
        }

        let hello = client.call_json(serde_json::json!({"op": "hello"}));
        let addrs = hello.json()["servers"].as_array().unwrap();
        assert_eq!(
            addrs[0],
            hub.addr().to_string(),
            "the local address should be first"
        );
        assert_eq!(
            addrs.len(),
            count,
            "all servers should be advertised: {addrs:?}"
        );
    }
}

#[test]
fn two_local_servers_form_cluster() {
    check_zero_config_discovery(2);
}

#[test]
fn three_local_servers_form_cluster() {
    check_zero_config_discovery(3);
}

#[test]
fn five_local_servers_form_cluster() {
    check_zero_config_discovery(5);
}

#[test]
fn join_and_leave_are_published_as_events() {
    let mut cluster = Cluster::joined(2);
    let mut watchers = [
        cluster.client(0, Encoding::Json),
        cluster.client(1, Encoding::Json),
    ];
    for watcher in &mut watchers {
        watcher.call("subscribe $sys.server.*").ok();
    }

    cluster.push(cluster.builder_for(2).start());
    cluster.wait_joined();
    for watcher in &mut watchers {
        assert_eq!(sys_events(watcher), ["$sys.server.joined gamma"]);
    }

    cluster.terminate(2);
    for watcher in &mut watchers {
        assert_eq!(watcher.message().get("channel"), "$sys.server.left");
        watcher.assert_no_events();
    }
}

#[test]
fn servers_with_different_runtime_directories_join_by_address() {
    let alpha = hub::builder().in_memory().name("alpha").start();
    let join = |seed: &hub::Hub| ["--join".to_owned(), seed.peer_addr().to_string()];
    let beta = hub::builder()
        .in_memory()
        .name("beta")
        .args(join(&alpha))
        .start();
    // Gamma discovers alpha through beta.
    let gamma = hub::builder()
        .in_memory()
        .name("gamma")
        .args(join(&beta))
        .start();
    report_time(
        "join by address",
        wait_converged(&[&alpha, &beta, &gamma], DEFAULT_TIMEOUT),
    );
}

#[test]
fn join_target_may_start_later() {
    let addr = port::reserve();
    let alpha = hub::builder()
        .in_memory()
        .name("alpha")
        .args(["--join", &addr.to_string()])
        .start();
    let beta = hub::builder()
        .in_memory()
        .name("beta")
        .peer_listen(addr)
        .start();
    report_time(
        "join of a server that starts late",
        wait_converged(&[&alpha, &beta], DEFAULT_TIMEOUT),
    );
}

#[test]
fn differently_named_clusters_stay_separate() {
    let cluster = Cluster::with(4, |index, builder| {
        builder.args(["--cluster", if index % 2 == 0 { "blue" } else { "red" }])
    });
    let blue_hubs = [cluster.hub(0), cluster.hub(2)];
    wait_converged(&blue_hubs, DEFAULT_TIMEOUT);
    wait_converged(&[cluster.hub(1), cluster.hub(3)], DEFAULT_TIMEOUT);
    // Even an explicit `--join` does not connect servers of different clusters.
    let join = cluster.hub(0).peer_addr().to_string();
    let outsider = hub::builder()
        .name("outsider")
        .args(["--cluster", "red", "--join", &join])
        .start();

    let mut subscriber = outsider.operator();
    subscriber.call("subscribe ops").ok();
    for hub in cluster.hubs() {
        hub.client(Encoding::Json).call("publish ops hello").ok();
    }

    wait_converged(&[&outsider], DEFAULT_TIMEOUT);
    wait_converged(&blue_hubs, DEFAULT_TIMEOUT);
    subscriber.assert_no_events();
    assert_eq!(
        view(&mut subscriber).not_alive,
        [""; 0],
        "servers of the other cluster must not be listed"
    );
}

#[test]
fn startup_fails_if_local_server_has_same_name() {
    let cluster = Cluster::start(1);
    let error = cluster
        .builder()
        .name("Alpha")
        .try_start()
        .err()
        .expect("startup should fail");
    assert!(error.starts_with("exit status: 1\n"), "{error}");
    let expected = [
        "the name Alpha is already in use",
        "--name",
        &cluster.hub(0).process().0.to_string(),
    ];
    assert!(expected.iter().all(|part| error.contains(part)), "{error}");
    wait_converged(&[cluster.hub(0)], DEFAULT_TIMEOUT);
}

#[test]
fn name_conflict_stops_neither_server_if_no_secret_is_set() {
    let start = |join: String| {
        hub::builder()
            .name("alpha")
            .args(["--store", "memory", "--join", &join])
            .start()
    };
    let first = start(port::reserve().to_string());
    let second = start(first.peer_addr().to_string());
    for hub in [&first, &second] {
        let mut client = hub.operator();
        client.call("subscribe ops").ok();
        second.wait_for_log("a server named alpha is already in the cluster");
        client.call("publish ops on").ok();
        assert_eq!(client.event().json["data"], "on");
        client.assert_no_events();
        assert!(!hub.log().contains("draining"), "{}", hub.log());
    }
}

#[test]
fn newer_server_exits_on_name_conflict() {
    let builder = || hub::builder().in_memory();
    let first = builder().name("alpha").start();
    let mut watcher = first.client(Encoding::Json);
    watcher.call("subscribe ops").ok();
    let join = first.peer_addr().to_string();
    // The second server may exit before it reports readiness.
    let log = match builder().name("ALPHA").args(["--join", &join]).try_start() {
        Ok(mut second) => format!("{}\n{}", second.wait_exit(), second.log()),
        Err(log) => log,
    };
    assert!(log.starts_with("exit status: 1\n"), "{log}");
    let expected = [
        "a server named alpha is already in the cluster",
        "--name",
        &first.process().0.to_string(),
    ];
    assert!(expected.iter().all(|part| log.contains(part)), "{log}");
    first.client(Encoding::Json).call("publish ops on").ok();
    assert_eq!(
        watcher.event().get("data"),
        "on",
        "the first server should keep serving"
    );
}

#[test]
fn server_runs_alone_while_join_addresses_are_unreachable() {
    let unreachable = ClosedPort::reserve();
    let name = "no-such-host.invalid:7412";
    let builder = hub::builder()
        .args(["--join", &unreachable.addr().to_string(), "--join", name])
        .name("alpha");
    let alpha = builder.in_memory().start();
    wait_converged(&[&alpha], DEFAULT_TIMEOUT);
    alpha.wait_for_log("cannot resolve");
    alpha.wait_for_log("no response from the join address");
}
