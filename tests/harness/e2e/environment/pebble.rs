//! Pebble, the ACME certificate authority for tests, with a DNS server in which every name resolves
//! to 127.0.0.1.

use crate::hub::Builder;
use crate::prerequisite::program;
use crate::process::{Process, third_party};
use crate::{Program, port, wait};
use serde_json::json;
use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

/// The `--domain` of the hubs that [`Pebble::hub`] configures.
pub const DOMAIN: &str = "hub.test";

/// A running certificate authority. It is killed on drop.
pub struct Pebble {
    authority: Option<Program>,
    _dns_server: Program,
    dns_addr: SocketAddr,
    dns_management_addr: SocketAddr,
    /// The URL of the directory that hubs are given.
    directory: String,
    api_addr: SocketAddr,
    management_addr: SocketAddr,
    challenge_addr: SocketAddr,
    dir: tempfile::TempDir,
}

impl Pebble {
    /// Starts an authority whose certificates are valid for 45 days.
    pub fn start() -> Pebble {
        Pebble::with_lifetime(Duration::from_secs(45 * 86_400))
    }

    /// Starts an authority whose certificates are valid for `lifetime`.
    pub fn with_lifetime(lifetime: Duration) -> Pebble {
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let mut openssl = program("openssl");
        openssl.current_dir(dir.path()).args(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out \
             api.pem -subj /CN=pebble -addext subjectAltName=IP:127.0.0.1 -addext \
             basicConstraints=CA:false"
                .split(' '),
        );
        assert_eq!(Program::start(openssl).finish().code, Some(0));

        let dns_addr = port::reserve();
        let dns_management_addr = port::reserve();
        let api_addr = port::reserve();
        let mut dns_server = program("pebble-challtestsrv");
        dns_server
            .args(["-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="])
            .arg(format!("-dns01={dns_addr}"))
            .arg(format!("-management={dns_management_addr}"));
        let mut pebble = Pebble {
            authority: None,
            _dns_server: Program::start(dns_server),
            dns_addr,
            dns_management_addr,
            directory: format!("https://{api_addr}/dir"),
            api_addr,
            management_addr: port::reserve(),
            challenge_addr: port::reserve(),
            dir,
        };

        let config = json!({"pebble": {
            "listenAddress": pebble.api_addr,
            "managementListenAddress": pebble.management_addr,
            "certificate": "api.pem",
            "privateKey": "api.key",
            "httpPort": pebble.challenge_addr.port(),
            "certificateValidityPeriod": lifetime.as_secs(),
        }});
        fs::write(pebble.dir.path().join("config.json"), config.to_string())
            .expect("failed to write the configuration");
        pebble.restart();
        pebble
    }

    /// Kills the authority.
    pub fn stop(&mut self) {
        self.authority = None;
    }

    /// Starts the authority again, with a new root certificate and without its accounts.
    pub fn restart(&mut self) {
        self.stop();
        let mut pebble = program("pebble");
        pebble
            .current_dir(self.dir.path())
            .args(["-strict", "-config=config.json"])
            .arg(format!("-dnsserver={}", self.dns_addr))
            // Turn off the random delays, rejections and shortcuts.
            .env("PEBBLE_VA_NOSLEEP", "1")
            .env("PEBBLE_WFE_NONCEREJECT", "0")
            .env("PEBBLE_AUTHZREUSE", "0");
        self.authority = Some(Program::start(pebble));
        for addr in [self.dns_addr, self.api_addr, self.management_addr] {
            wait::until("pebble to listen", || TcpStream::connect(addr).ok());
        }
    }

    /// Starts a proxy in which each step of an order fails at first. Later hubs use it.
    pub fn start_flaky_proxy(&mut self) -> Program {
        let certificate = self.api_certificate();
        let addr = self.api_addr.to_string();
        let mut proxy =
            third_party::python("flaky_acme.py", &[&addr, &certificate.to_string_lossy()]);
        self.directory = proxy.expect_line();
        proxy
    }

    /// Makes the lookups of `name` fail.
    pub fn remove_from_dns(&self, name: &str) {
        let mut curl = program("curl");
        curl.args(["-fsS", "-d", &json!({"host": name}).to_string()])
            .arg(format!("http://{}/set-servfail", self.dns_management_addr));
        Program::start(curl).finish().ok();
    }

    pub fn process(&self) -> Process {
        let authority = self.authority.as_ref();
        authority.expect("pebble is running").process()
    }

    /// Configures a hub that gets its certificate here, and answers the challenges.
    pub fn hub(&self, hub: Builder) -> Builder {
        self.hub_with_http(hub, self.challenge_addr)
    }

    /// Like [`Pebble::hub`], but the hub's HTTP listener is one that the authority does not contact.
    pub fn unreachable_hub(&self, hub: Builder) -> Builder {
        self.hub_with_http(hub, port::reserve())
    }

    fn hub_with_http(&self, hub: Builder, http: SocketAddr) -> Builder {
        hub.args(["--domain", DOMAIN, "--acme-directory", &self.directory])
            .args(["--http", &http.to_string()])
            .env("SSL_CERT_FILE", &self.api_certificate().to_string_lossy())
    }

    /// Returns the PEM file with the certificate of the authority's own HTTPS server.
    pub fn api_certificate(&self) -> PathBuf {
        self.dir.path().join("api.pem")
    }

    /// Returns a PEM file with the root of the certificates that the authority issues.
    pub fn root(&self) -> PathBuf {
        let path = self.dir.path().join("root.pem");
        let mut curl = program("curl");
        curl.arg("-fsS")
            .arg(format!("https://{}/roots/0", self.management_addr))
            .arg("--cacert")
            .arg(self.api_certificate())
            .arg("--output")
            .arg(&path);
        Program::start(curl).finish().ok();
        path
    }
}
