//! Links to a hub's web client.

/// The part of an invitation link between the hub's URL and the token.
pub const INVITE_INFIX: &str = "/?invite#";

/// Returns the link of the invitation `token` on the server at `addr`, for a hub that has no
/// `--base-url`.
pub fn invitation(addr: &str, token: &str) -> String {
    format!("{}{INVITE_INFIX}{token}", base_url(addr))
}

/// Converts a server address to the URL of its web client, which is served on the same port.
pub fn base_url(addr: &str) -> String {
    let (scheme, authority, default_port) = match addr.split_once("://") {
        Some(("tls" | "https", authority)) => ("https", authority, ":443"),
        Some((_, authority)) => ("http", authority, ":80"),
        None => ("http", addr, ":80"),
    };
    let authority = authority.strip_suffix(default_port).unwrap_or(authority);
    format!("{scheme}://{authority}")
}
