//! A small network of its own for each test: a namespace for every server, all of them at one bridge, and
//! rules that keep them apart. Everything goes when it is dropped. Root, `ip` and `nft` are a [`prerequisite`].

use crate::cluster::NAMES;
use crate::hub::{self, Builder, Hub};
use crate::prerequisite;
use std::path::PathBuf;
use std::process::Command;

const PEER_PORT: u16 = 7412;
const SECRET: &str = "a secret for a network of tests";

/// Namespaces at a bridge. The test itself is at the bridge too, and no rule keeps it from anybody.
pub struct Network {
    bridge: String,
    spaces: Vec<String>,
    addrs: Vec<String>,
    dir: tempfile::TempDir,
}

/// Runs a command, and says what it said when it failed.
fn run(line: &str) -> Result<(), String> {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().unwrap_or_default());
    let output = command.args(words).output().map_err(|e| format!("{line}: {e}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("{line}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

impl Network {
    /// Creates a network for `count` servers. Returns `None` if the test is skipped.
    pub fn of(count: usize) -> Option<Network> {
        prerequisite::program("ip")?;
        prerequisite::program("nft")?;

        // A reserved port is unique among all running tests, so it can number a /29 subnet of 198.18.0.0/15 (RFC 2544).
        assert!(count <= 5, "a /29 subnet has room for the bridge and five servers");
        let number = crate::port::reserve().port();
        let own = format!("hx{:x}n{number:x}", std::process::id() % 0x1_0000);
        let subnet = format!("198.{}.{}", 18 + (number >> 13) % 2, (number >> 5) % 256);
        let first = 8 * (number % 32) + 1;
        let network = Network {
            bridge: format!("{own}b"),
            spaces: (0..count).map(|at| format!("{own}s{at}")).collect(),
            addrs: (0..count).map(|at| format!("{subnet}.{}", first as usize + 1 + at)).collect(),
            dir: tempfile::tempdir().expect("a temporary folder can be made"),
        };
        // From here on, dropping it removes what is there.
        prerequisite::require(
            "network namespaces",
            prerequisite::ROOT,
            network.make(&format!("{subnet}.{first}")),
        )?;
        Some(network)
    }

    fn make(&self, own: &str) -> Result<(), String> {
        let bridge = &self.bridge;
        run(&format!("ip link add {bridge} type bridge"))?;
        run(&format!("ip addr add {own}/29 dev {bridge}"))?;
        run(&format!("ip link set {bridge} up"))?;
        for (space, addr) in self.spaces.iter().zip(&self.addrs) {
            run(&format!("ip netns add {space}"))?;
            run(&format!("ip link add {space} type veth peer name eth0 netns {space}"))?;
            run(&format!("ip link set {space} master {bridge} up"))?;
            run(&format!("ip -n {space} addr add {addr}/29 dev eth0"))?;
            run(&format!("ip -n {space} link set eth0 up"))?;
            run(&format!("ip -n {space} link set lo up"))?;
        }
        run(&format!("ip netns exec {} nft list ruleset", self.spaces[0]))
    }

    /// One server in each namespace, which are told of each other.
    pub fn servers(&self) -> Vec<Hub> {
        self.servers_that(|others| {
            others.iter().flat_map(|other| ["--join".to_owned(), format!("{other}:{PEER_PORT}")]).collect()
        })
    }

    /// One server in each namespace, which look for each other by multicast.
    pub fn servers_that_call(&self) -> Vec<Hub> {
        self.servers_that(|_| vec!["--lan".to_owned()])
    }

    /// One server in each namespace; how it looks for the others depends on their addresses.
    fn servers_that(&self, look: impl Fn(&[&String]) -> Vec<String>) -> Vec<Hub> {
        let start = |at: usize| {
            let others: Vec<&String> = self.addrs.iter().filter(|other| **other != self.addrs[at]).collect();
            self.place(at, hub::builder().name(NAMES[at])).args(look(&others)).start()
        };
        (0..self.spaces.len()).map(start).collect()
    }

    /// Puts a server into one of the namespaces.
    pub fn place(&self, at: usize, builder: Builder) -> Builder {
        let (space, addr) = (&self.spaces[at], &self.addrs[at]);
        let secret: PathBuf = self.dir.path().join("secret");
        std::fs::write(&secret, SECRET).expect("a file can be written");
        std::fs::set_permissions(&secret, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .expect("its mode can be set");
        builder
            .within(["ip", "netns", "exec", space])
            .default_peer_timeout()
            .listen(format!("{addr}:7411"))
            .peer_listen(format!("{addr}:{PEER_PORT}"))
            .args(["--insecure", "--store", "memory", "--cluster-secret-file", &secret.display().to_string()])
    }

    /// The options with which a server looks for all others.
    pub fn joins(&self) -> Vec<String> {
        self.addrs.iter().flat_map(|addr| ["--join".to_owned(), format!("{addr}:{PEER_PORT}")]).collect()
    }

    /// What one server is sent by the others is dropped; `rule` chooses which part.
    pub fn deafen(&self, at: usize, rule: &str) {
        self.deafen_to(at, &self.others(at), rule);
    }

    /// What one server is sent by these others is dropped.
    pub fn deafen_to(&self, at: usize, others: &[usize], rule: &str) {
        self.drop(at, "input", "saddr", others, rule);
    }

    /// What one server sends to the others is dropped.
    pub fn mute(&self, at: usize) {
        self.mute_to(at, &self.others(at));
    }

    /// What one server sends to these others is dropped.
    pub fn mute_to(&self, at: usize, others: &[usize]) {
        self.drop(at, "output", "daddr", others, "");
    }

    fn others(&self, at: usize) -> Vec<usize> {
        (0..self.addrs.len()).filter(|other| *other != at).collect()
    }

    fn drop(&self, at: usize, hook: &str, side: &str, others: &[usize], rule: &str) {
        let table = format!("ip netns exec {} nft add", self.spaces[at]);
        let others: Vec<&str> = others.iter().map(|other| self.addrs[*other].as_str()).collect();
        let must = |line: String| run(&line).unwrap_or_else(|why| panic!("{why}"));
        must(format!("{table} table inet apart"));
        must(format!("{table} chain inet apart {hook} {{ type filter hook {hook} priority 0 ; }}"));
        must(format!("{table} rule inet apart {hook} ip {side} {{ {} }} {rule} drop", others.join(", ")));
    }

    /// Everything of one server passes again.
    pub fn heal(&self, at: usize) {
        run(&format!("ip netns exec {} nft delete table inet apart", self.spaces[at]))
            .unwrap_or_else(|why| panic!("{why}"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // What was not made cannot be removed, which is as well.
        for space in &self.spaces {
            let _ = run(&format!("ip link del {space}"));
            let _ = run(&format!("ip netns del {space}"));
        }
        let _ = run(&format!("ip link del {}", self.bridge));
    }
}
