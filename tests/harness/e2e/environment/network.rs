//! An isolated network for partition tests.
//!
//! Each server runs in its own network namespace, attached to a common bridge, and nftables rules
//! drop traffic between them. Root, `ip` and `nft` are [prerequisites](prerequisite).

use crate::cluster::NAMES;
use crate::hub::{self, Builder, Hub};
use crate::{prerequisite, wait};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::fs::File;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};

const PEER_PORT: u16 = 7412;
const SECRET: &str = "a secret for a network of tests";
/// A /24 of the range that RFC 2544 reserves for tests.
const SUBNET: &str = "198.18.0";
/// Outside all reserved ranges. The namespaces have no route to its real owner.
const PUBLIC_ADDRESS: &str = "11.0.0.1";
const BRIDGE: &str = "br0";

/// Network namespaces connected by a bridge. Removed on drop.
///
/// The creating thread moves into the bridge's namespace until the drop, and so do the threads and
/// processes that it starts. They use the bridge's own address, so they can reach every server
/// during a partition.
///
/// The host's interfaces never change. Chromium aborts its requests when they do, which would fail
/// any browser test that runs at the same time.
pub struct Network {
    /// The namespace that the creating thread came from.
    host_namespace: File,
    bridge_namespace: String,
    namespaces: Vec<String>,
    addrs: Vec<String>,
    dir: tempfile::TempDir,
}

/// Moves the calling thread into a network namespace.
fn enter(namespace: &File) -> std::io::Result<()> {
    Ok(move_into_link_name_space(
        namespace.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?)
}

/// Runs a command line and returns its output. The error contains its standard error.
fn run(line: &str) -> Result<String, String> {
    let mut words = line.split_whitespace();
    let mut command = prerequisite::program(words.next().unwrap_or_default());
    let output = command
        .args(words)
        .output()
        .map_err(|e| format!("{line}: {e}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!(
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

/// Brings an interface up. A link-local address would become usable a second or two later, and
/// Chromium would then abort its requests.
fn set_up_without_ipv6(interface: &str) -> Result<(), String> {
    // This fails if the kernel has no IPv6.
    let _ = run(&format!("ip link set {interface} addrgenmode none"));
    run(&format!("ip link set {interface} up")).map(drop)
}

/// Waits until the kernel has announced an interface's carrier, which can take a second. Chromium
/// takes that for a change of network, too.
fn wait_for_carrier(interface: &str) {
    wait::until(&format!("the carrier of {interface}"), || {
        let link = run(&format!("ip link show {interface}")).ok()?;
        link.contains("state UP").then_some(())
    });
}

impl Network {
    /// Creates a network for `count` servers.
    pub fn new(count: usize) -> Network {
        static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let prefix = format!("hubbub-{}-{id}", std::process::id());
        let network = Network {
            host_namespace: File::open("/proc/thread-self/ns/net")
                .expect("failed to open the current network namespace"),
            bridge_namespace: format!("{prefix}-bridge"),
            namespaces: (0..count)
                .map(|index| format!("{prefix}-{index}"))
                .collect(),
            addrs: (0..count)
                .map(|index| format!("{SUBNET}.{}", index + 2))
                .collect(),
            dir: tempfile::tempdir().expect("failed to create a temporary directory"),
        };

        // If the setup fails partway, dropping `network` cleans up.
        prerequisite::require("network namespaces", network.set_up());
        network
    }

    fn set_up(&self) -> Result<(), String> {
        run(&format!("ip netns add {}", self.bridge_namespace))?;
        File::open(format!("/run/netns/{}", self.bridge_namespace))
            .and_then(|namespace| enter(&namespace))
            .map_err(|error| format!("failed to enter {}: {error}", self.bridge_namespace))?;

        run("ip link set lo up")?;
        run(&format!("ip link add {BRIDGE} type bridge"))?;
        run(&format!("ip addr add {SUBNET}.1/24 dev {BRIDGE}"))?;
        set_up_without_ipv6(BRIDGE)?;
        for (index, (namespace, addr)) in self.namespaces.iter().zip(&self.addrs).enumerate() {
            run(&format!("ip netns add {namespace}"))?;
            run(&format!(
                "ip link add veth{index} type veth peer name eth0 netns {namespace}"
            ))?;
            run(&format!("ip link set veth{index} master {BRIDGE}"))?;
            set_up_without_ipv6(&format!("veth{index}"))?;
            run(&format!("ip -n {namespace} addr add {addr}/24 dev eth0"))?;
            run(&format!("ip -n {namespace} link set eth0 up"))?;
            run(&format!("ip -n {namespace} link set lo up"))?;
        }
        for index in 0..self.namespaces.len() {
            wait_for_carrier(&format!("veth{index}"));
        }
        wait_for_carrier(BRIDGE);

        let first = &self.namespaces[0];
        run(&format!("ip netns exec {first} nft list ruleset")).map(drop)
    }

    /// Gives the creating thread's namespace an address that counts as public, and returns it.
    pub fn add_public_address(&self) -> &'static str {
        run(&format!("ip addr add {PUBLIC_ADDRESS}/32 dev {BRIDGE}"))
            .expect("failed to add an address");
        PUBLIC_ADDRESS
    }

    /// Returns the name of the namespace `index`, for `ip netns exec`.
    pub fn namespace(&self, index: usize) -> &str {
        &self.namespaces[index]
    }

    /// Returns the address of the namespace `index`.
    pub fn addr(&self, index: usize) -> &str {
        &self.addrs[index]
    }

    /// Returns the address of the creating thread's namespace.
    pub fn bridge_addr(&self) -> String {
        format!("{SUBNET}.1")
    }

    /// Returns a listener on a free port of the namespace `index`.
    pub fn listen(&self, index: usize) -> TcpListener {
        let path = format!("/run/netns/{}", self.namespaces[index]);
        let addr = (self.addrs[index].clone(), 0);
        // A socket stays in the namespace of the thread that has created it.
        let thread = std::thread::spawn(move || {
            enter(&File::open(path)?)?;
            TcpListener::bind(addr)
        });
        let listener = thread.join().expect("the thread has panicked");
        listener.expect("failed to listen in a namespace")
    }

    /// Starts one server per namespace, each with `--join` for all its peers.
    pub fn start_servers(&self) -> Vec<Hub> {
        self.start_servers_with(|peers| {
            peers
                .iter()
                .flat_map(|peer| ["--join".to_owned(), format!("{peer}:{PEER_PORT}")])
                .collect()
        })
    }

    /// Starts one server per namespace, with multicast discovery.
    pub fn start_servers_with_multicast(&self) -> Vec<Hub> {
        self.start_servers_with(|_| vec!["--lan".to_owned()])
    }

    /// Starts one server per namespace. `discovery_args` maps the peers' addresses to a server's
    /// arguments.
    fn start_servers_with(&self, discovery_args: impl Fn(&[&String]) -> Vec<String>) -> Vec<Hub> {
        let start = |index: usize| {
            let peers: Vec<&String> = self
                .addrs
                .iter()
                .filter(|peer| **peer != self.addrs[index])
                .collect();
            self.attach(index, hub::builder().name(NAMES[index]))
                .args(discovery_args(&peers))
                .start()
        };
        (0..self.namespaces.len()).map(start).collect()
    }

    /// Configures `builder` to run in the namespace `index`.
    pub fn attach(&self, index: usize, builder: Builder) -> Builder {
        let namespace = &self.namespaces[index];
        let addr = &self.addrs[index];
        let secret: PathBuf = self.dir.path().join("secret");
        std::fs::write(&secret, SECRET).expect("failed to write the cluster secret");
        std::fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .expect("failed to set the secret's permissions");

        builder
            .wrapper(["ip", "netns", "exec", namespace])
            .default_peer_timeout()
            .listen(format!("{addr}:7411"))
            .peer_listen(format!("{addr}:{PEER_PORT}"))
            .args([
                "--insecure",
                "--store",
                "memory",
                "--cluster-secret-file",
                &secret.display().to_string(),
            ])
    }

    /// Returns `--join` arguments for every address of the network.
    pub fn join_args(&self) -> Vec<String> {
        self.addrs
            .iter()
            .flat_map(|addr| ["--join".to_owned(), format!("{addr}:{PEER_PORT}")])
            .collect()
    }

    /// Drops packets from all peers to server `index` that match the nftables expression `rule`.
    pub fn block_inbound(&self, index: usize, rule: &str) {
        self.block_inbound_from(index, &self.peers(index), rule);
    }

    /// Drops packets from `peers` to server `index` that match the nftables expression `rule`.
    pub fn block_inbound_from(&self, index: usize, peers: &[usize], rule: &str) {
        self.add_drop_rule(index, "input", "saddr", &self.addr_list(peers), rule);
    }

    /// Drops packets from server `index` to all peers.
    pub fn block_outbound(&self, index: usize) {
        self.block_outbound_to(index, &self.peers(index));
    }

    /// Drops packets from server `index` to `peers`.
    pub fn block_outbound_to(&self, index: usize, peers: &[usize]) {
        self.add_drop_rule(index, "output", "daddr", &self.addr_list(peers), "");
    }

    /// Drops packets from the creating thread's namespace to the namespace `index`.
    pub fn cut_off(&self, index: usize) {
        self.add_drop_rule(index, "input", "saddr", &self.bridge_addr(), "");
    }

    fn addr_list(&self, peers: &[usize]) -> String {
        Vec::from_iter(peers.iter().map(|peer| self.addr(*peer))).join(", ")
    }

    fn peers(&self, index: usize) -> Vec<usize> {
        (0..self.addrs.len())
            .filter(|peer| *peer != index)
            .collect()
    }

    fn add_drop_rule(&self, index: usize, hook: &str, addr_field: &str, addrs: &str, rule: &str) {
        let nft_add = format!("ip netns exec {} nft add", self.namespaces[index]);
        let run_or_panic = |line: String| run(&line).unwrap_or_else(|error| panic!("{error}"));
        run_or_panic(format!("{nft_add} table inet partition"));
        run_or_panic(format!(
            "{nft_add} chain inet partition {hook} {{ type filter hook {hook} priority 0 ; }}"
        ));
        run_or_panic(format!(
            "{nft_add} rule inet partition {hook} ip {addr_field} {{ {addrs} }} {rule} drop"
        ));
    }

    /// Removes all drop rules of server `index`.
    pub fn heal(&self, index: usize) {
        run(&format!(
            "ip netns exec {} nft delete table inet partition",
            self.namespaces[index]
        ))
        .unwrap_or_else(|error| panic!("{error}"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Errors are expected if the setup was incomplete.
        let _ = enter(&self.host_namespace);
        for namespace in self.namespaces.iter().chain([&self.bridge_namespace]) {
            let _ = run(&format!("ip netns del {namespace}"));
        }
    }
}
