//! The options for ports that speak one protocol alone. Called by the parent module; opens nothing.

use super::web::{list, show};
use super::{beyond, values, Stage};
use std::net::SocketAddr;

/// Each protocol's option, and its usual port.
const PROTOCOLS: &[(&str, u16)] = &[("http", 80), ("mqtt", 1883), ("nats", 4222)];

impl Stage {
    /// `is_safe` says whether other machines may connect: over TLS, or because the network is trusted.
    pub(super) fn ports(&mut self, is_safe: bool) -> Vec<(&'static str, SocketAddr)> {
        let mut ports = Vec::new();
        for &(protocol, usual) in PROTOCOLS {
            let parse = |text: &str| list(text).map(values::listen(usual)).collect();
            let addrs: Vec<SocketAddr> = self.take(protocol, Vec::new(), parse, |addrs| show(addrs));
            if let Some(addr) = addrs.iter().find(|addr| beyond(**addr) && !is_safe) {
                let why = format!(
                    "{addr} can be reached from other machines: add --tls self-signed, or --insecure"
                );
                self.refuse(protocol, why);
            }
            ports.extend(addrs.into_iter().map(|addr| (protocol, addr)));
        }
        ports
    }
}
