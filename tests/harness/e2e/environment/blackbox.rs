//! Prometheus's blackbox_exporter, with which the hub's probes are compared.

use crate::process::Process;
use crate::process::third_party::program;
use crate::{Program, Socket, port, wait};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Mutex;

/// A module for each scheme of a probe, with the hub's timeout and otherwise the defaults.
const CONFIG: &str = "
modules:
  http: {prober: http, timeout: 10s}
  https: {prober: http, timeout: 10s}
  insecure: {prober: http, timeout: 10s, http: {tls_config: {insecure_skip_verify: true}}}
  tcp: {prober: tcp, timeout: 10s}
  tls: {prober: tcp, timeout: 10s, tcp: {tls: true}}
  ping: {prober: icmp, timeout: 10s}
";

/// A running exporter. It is killed on drop.
pub struct Blackbox {
    /// The mutex only makes the type `Sync`.
    _program: Mutex<Program>,
    process: Process,
    addr: SocketAddr,
}

impl Blackbox {
    /// Starts an exporter that trusts the certificates in `roots`, with its configuration in `dir`.
    pub fn start(dir: &Path, roots: &Path) -> Blackbox {
        let config = dir.join("blackbox.yml");
        std::fs::write(&config, CONFIG).expect("failed to write the exporter's configuration");
        let addr = port::reserve();
        let mut command = program("blackbox/usr/bin/prometheus-blackbox-exporter");
        command
            .env("SSL_CERT_FILE", roots)
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--web.listen-address={addr}"));
        let program = Program::start(command);
        wait::until("the exporter to listen", || Socket::try_connect(addr).ok());
        Blackbox {
            process: program.process(),
            _program: Mutex::new(program),
            addr,
        }
    }

    pub fn process(&self) -> Process {
        self.process
    }

    /// Checks the address of a probe once, and returns `true` if it is up. The address must need no
    /// escaping in a query. `insecure` applies only to HTTP.
    pub fn is_up(&self, address: &str, insecure: bool) -> bool {
        let (module, target) = match address.split_once("://").expect("address has no scheme") {
            _ if insecure => ("insecure", address),
            (scheme @ ("http" | "https"), _) => (scheme, address),
            ("ping", host) => ("ping", host.trim_matches(['[', ']'])),
            (scheme, host_and_port) => (scheme, host_and_port),
        };
        let mut socket = Socket::connect(self.addr);
        socket.send(format!(
            "GET /probe?module={module}&target={target} HTTP/1.0\r\n\r\n"
        ));
        let response = socket.read_to_end();
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains("\nprobe_success "), "{response}");
        response.contains("\nprobe_success 1")
    }
}
