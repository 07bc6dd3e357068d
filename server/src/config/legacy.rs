//! The `--legacy` option, which enables listeners for legacy protocols.

use super::parsers::Listeners;
use super::{Resolver, is_external, options};

impl Resolver {
    pub(super) fn legacy(&mut self, insecure: bool) -> Listeners {
        let listeners = self.get(options::LEGACY);
        for (protocol, addr) in &listeners {
            if is_external(*addr) && !insecure {
                let message = format!(
                    "{}={addr} is reachable from other machines, but the protocol has no \
                     authentication; listen on 127.0.0.1, or add --insecure if the whole network \
                     is trusted",
                    protocol.name
                );
                self.reject(options::LEGACY, &message);
            }
        }
        listeners
    }
}

#[cfg(test)]
mod tests {
    use crate::config::parsers::{format_listeners, parse_listeners};

    #[test]
    fn parses_listeners_with_optional_address() {
        let normalize = |text| parse_listeners(text).map(|listeners| format_listeners(&listeners));
        assert_eq!(normalize("blob"), Ok("blob=127.0.0.1:9500".into()));
        assert_eq!(normalize("blob=127.0.0.2:1"), Ok("blob=127.0.0.2:1".into()));
        assert_eq!(normalize(" blob = 0 "), Ok("blob=127.0.0.1:0".into()));
        assert_eq!(
            normalize("all,fleet=1"),
            Ok("fleet=127.0.0.1:1,blob=127.0.0.1:9500,points=127.0.0.1:5000".into())
        );
        assert_eq!(normalize("none"), Ok("none".into()));
        assert!(
            normalize("blob,blob=1")
                .expect_err("twice")
                .contains("twice")
        );
        assert!(
            normalize("blubb")
                .expect_err("unknown")
                .contains("expected blob")
        );
        assert!(
            normalize("blob=x")
                .expect_err("no address")
                .contains("127.0.0.1:9500")
        );
    }
}
