//! Validates and stores the server addresses that a cluster advertises, and orders them for
//! reconnection.

use std::net::SocketAddr;

/// The maximum number of addresses accepted from one `hello` reply or redirect. Far larger than any
/// cluster.
pub(crate) const MAX_ADDRESSES: usize = 64;
/// If the latest reply lists fewer addresses than this, the list is topped up with addresses from
/// earlier replies. The reason is that a newly started server may not have discovered its peers
/// yet. Trying this many unreachable addresses takes at most two seconds.
const TARGET_ADDRESS_COUNT: usize = 8;
/// The maximum address length in bytes: a 253-byte host name, a colon and a port.
const MAX_ADDRESS_LEN: usize = 259;

/// The scheme for the native protocol over TLS.
pub(crate) const TLS: &str = "tls://";
/// The schemes for the native protocol over a WebSocket.
pub(crate) const HTTP: &str = "http://";
pub(crate) const HTTPS: &str = "https://";

/// Returns `true` if the address selects the WebSocket transport.
pub(crate) fn is_http(addr: &str) -> bool {
    addr.starts_with(HTTP) || addr.starts_with(HTTPS)
}

/// Adds the `tls://` scheme to advertised addresses, so that a TLS client never falls back to
/// plaintext.
pub(crate) fn require_tls(advertised: &mut [String]) {
    for addr in advertised.iter_mut().filter(|addr| !addr.starts_with(TLS)) {
        addr.insert_str(0, TLS);
    }
}

/// Returns `true` if the address ends in a valid `:PORT`.
pub(crate) fn has_port(addr: &str) -> bool {
    addr.rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

/// Returns `true` if an advertised address can be dialed. A wildcard address is excluded because it
/// would reach the client's own machine.
fn is_dialable(addr: &str) -> bool {
    let addr = addr.strip_prefix(TLS).unwrap_or(addr);
    if addr.len() > MAX_ADDRESS_LEN || !has_port(addr) {
        return false;
    }
    match addr.parse::<SocketAddr>() {
        Ok(parsed) => parsed.port() != 0 && !parsed.ip().to_canonical().is_unspecified(),
        Err(_) => !addr.starts_with(':') && !addr.ends_with(":0"),
    }
}

/// Returns the dialable addresses in their original order, without duplicates.
pub(crate) fn usable(advertised: &[String]) -> Vec<String> {
    let mut addresses = Vec::new();
    let dialable = advertised.iter().filter(|addr| is_dialable(addr));
    extend_unique(&mut addresses, dialable.take(MAX_ADDRESSES));
    addresses
}

/// The addresses advertised in replies to `hello`.
#[derive(Debug, Default)]
pub(crate) struct ClusterAddrs {
    newest: Vec<String>,
    /// Addresses that appeared only in earlier replies.
    older: Vec<String>,
}

impl ClusterAddrs {
    /// Records the addresses from the latest reply. An empty list is ignored.
    pub(crate) fn update(&mut self, advertised: &[String]) {
        let advertised = usable(advertised);
        if advertised.is_empty() {
            return;
        }
        let previous = std::mem::replace(&mut self.newest, advertised);
        let mut older = Vec::new();
        extend_unique(&mut older, previous.iter().chain(&self.older));
        older.retain(|addr| !self.newest.contains(addr));
        older.truncate(TARGET_ADDRESS_COUNT.saturating_sub(self.newest.len()));
        self.older = older;
    }

    /// Returns the addresses to try after a disconnect.
    ///
    /// The order is: redirect targets, the previous address (because most outages are brief), the
    /// configured addresses, and the rest of the cluster. The last group is rotated by `random`, a
    /// value from 0 to 1, so that the clients of a dead server spread across the others.
    pub(crate) fn reconnect_order(
        &self,
        redirects: &[String],
        previous: &str,
        configured: &[String],
        random: f64,
    ) -> Vec<String> {
        let mut addresses = usable(redirects);
        extend_unique(&mut addresses, [&previous.to_owned()]);
        extend_unique(&mut addresses, configured);
        let mut rest: Vec<&String> = self.newest.iter().collect();
        rest.retain(|addr| !addresses.contains(addr));
        // Rounding down gives each address the same chance of being first.
        let offset = (random.clamp(0.0, 1.0) * rest.len() as f64) as usize;
        rest.rotate_left(offset);
        extend_unique(&mut addresses, rest.into_iter().chain(&self.older));
        addresses
    }
}

fn extend_unique<'a>(addresses: &mut Vec<String>, more: impl IntoIterator<Item = &'a String>) {
    for addr in more {
        if !addresses.contains(addr) {
            addresses.push(addr.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn unusable_addresses_are_ignored() {
        let advertised = list(
            "0.0.0.0:7411 [::]:7411 [::ffff:0.0.0.0]:1 b:1 b :1 b:0 10.0.0.1:0 b:1 [::1]:7411 \
             b:99999",
        );
        assert_eq!(usable(&advertised), ["b:1", "[::1]:7411"]);
        assert!(usable(&[format!("{}:1", "x".repeat(300))]).is_empty());
    }

    #[test]
    fn tls_client_never_downgrades() {
        let mut advertised = list("b:1 0.0.0.0:1 tls://c:1");
        require_tls(&mut advertised);
        assert_eq!(usable(&advertised), ["tls://b:1", "tls://c:1"]);
    }

    #[test]
    fn advertised_addresses_are_bounded() {
        let many: Vec<String> = (0..1000).map(|n| format!("h{n}:1")).collect();
        assert_eq!(usable(&many).len(), MAX_ADDRESSES);
        let mut cluster = ClusterAddrs::default();
        cluster.update(&many);
        cluster.update(&many[500..]);
        assert_eq!(
            (cluster.newest.len(), cluster.older.len()),
            (MAX_ADDRESSES, 0)
        );
    }

    #[test]
    fn short_address_list_retains_earlier_addresses() {
        let mut cluster = ClusterAddrs::default();
        cluster.update(&list("a:1 b:1 c:1"));
        cluster.update(&[]);
        assert_eq!(
            cluster.reconnect_order(&[], "a:1", &[], 0.0),
            ["a:1", "b:1", "c:1"]
        );
        cluster.update(&list("a:1"));
        assert_eq!(
            cluster.reconnect_order(&[], "a:1", &[], 0.0),
            ["a:1", "b:1", "c:1"],
            "a newly started server lists only itself"
        );
        cluster.update(&list("1:1 2:1 3:1 4:1 5:1 6:1 c:1"));
        assert_eq!(
            cluster.older,
            ["a:1"],
            "older addresses only fill up to the target count"
        );
    }

    #[test]
    fn order_is_redirect_previous_configured_then_cluster() {
        let mut cluster = ClusterAddrs::default();
        cluster.update(&list("a:1 b:1 c:1 d:1"));
        let order = |random| {
            cluster
                .reconnect_order(&list("c:1 0.0.0.0:1"), "a:1", &list("x:1 a:1"), random)
                .join(" ")
        };
        assert_eq!(order(0.0), "c:1 a:1 x:1 b:1 d:1");
        assert_eq!(order(0.5), "c:1 a:1 x:1 d:1 b:1");
        assert_eq!(order(1.0), "c:1 a:1 x:1 b:1 d:1");
    }
}
