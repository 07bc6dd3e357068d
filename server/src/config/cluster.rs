//! Cluster options: name, secrets, seed addresses and the peer listen address.

use super::parsers::DEFAULT_PEER_PORT;
use super::values::ParseResult;
use super::{MaybeDefault, Resolver, is_external, options};
use hubbub_cluster::config::{ClusterConfig, JoinAddr, MIN_SECRET_CHARS, Secret};
use hubbub_shared::encoding::lossy;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The maximum number of secrets in a file. The limit is low because decryption tries the secrets
/// one after another. Rotating a secret needs only three.
const MAX_SECRETS: usize = 16;
const MAX_SECRET_FILE_MIB: u64 = 1;

impl Resolver {
    /// Returns the cluster's settings and the peer listen address.
    pub(super) fn cluster(
        &mut self,
        run_dir: PathBuf,
    ) -> (ClusterConfig, MaybeDefault<SocketAddr>) {
        let name = self.get(options::CLUSTER);
        let join = self.get_optional(options::JOIN).unwrap_or_default();
        let secrets = self.secrets();
        let lan = self.get(options::LAN);
        let has_remote_peers = lan || join.iter().any(JoinAddr::is_remote);

        // Peers on other machines must be able to connect back to this server.
        let ip = if has_remote_peers {
            Ipv4Addr::UNSPECIFIED
        } else {
            Ipv4Addr::LOCALHOST
        };
        let default = SocketAddr::from((ip, DEFAULT_PEER_PORT));
        let peer_listen = self.get_maybe_default(options::PEER_LISTEN, default);
        if has_remote_peers && !is_external(peer_listen.value) {
            self.warn(format!(
                "peer-listen is {}, which servers on other machines cannot reach; use 0.0.0.0:{} \
                 instead",
                peer_listen.value,
                peer_listen.value.port()
            ));
        }
        let config = ClusterConfig {
            name,
            join,
            secrets,
            lan,
            run_dir,
        };
        (config, peer_listen)
    }

    fn secrets(&mut self) -> Vec<Secret> {
        match (
            self.secret_file(),
            self.get_optional(options::CLUSTER_SECRET),
        ) {
            (Some(_), Some(_)) => {
                let message = "conflicts with --cluster-secret-file; set only one of the two";
                self.reject(options::CLUSTER_SECRET, message);
                Vec::new()
            }
            (Some(secrets), None) => secrets,
            (None, from_option) => from_option.into_iter().collect(),
        }
    }

    /// Returns the secrets in `--cluster-secret-file`, if it is set and valid.
    fn secret_file(&mut self) -> Option<Vec<Secret>> {
        let secrets = read_secrets(&self.get_optional(options::CLUSTER_SECRET_FILE)?);
        if let Err(message) = &secrets {
            self.reject(options::CLUSTER_SECRET_FILE, message);
        }
        secrets.ok()
    }
}

/// Reads one secret per line, skipping blank lines and lines that start with `#`.
fn read_secrets(path: &Path) -> ParseResult<Vec<Secret>> {
    let path_text = path.display();
    let read_error = |error: std::io::Error| format!("cannot read {path_text}: {error}");
    // Check before opening, because opening a FIFO blocks until it has a writer.
    if !std::fs::metadata(path).map_err(read_error)?.is_file() {
        return Err(format!("{path_text} is not a file"));
    }
    let file = File::open(path).map_err(read_error)?;
    let metadata = file.metadata().map_err(read_error)?;
    let mode = metadata.mode();
    // Root may share its file with the server's group, as Kubernetes does with a mounted secret.
    let forbidden = if metadata.uid() == 0 { 0o037 } else { 0o077 };
    if mode & forbidden != 0 {
        return Err(format!(
            "{path_text} is accessible to other users (mode {:03o}); run `chmod 600 {path_text}`",
            mode & 0o777
        ));
    }

    let text = lossy::read(file, MAX_SECRET_FILE_MIB).map_err(read_error)?;

    let mut secrets = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        secrets.push(
            Secret::parse(line).map_err(|error| format!("{path_text}:{}: {error}", index + 1))?,
        );
    }
    match secrets.len() {
        0 => Err(format!(
            "{path_text} contains no secret; write one per line, at least {MIN_SECRET_CHARS} \
             characters long"
        )),
        1..=MAX_SECRETS => Ok(secrets),
        count => Err(format!(
            "{path_text} contains {count} secrets; the limit is {MAX_SECRETS}"
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::config::parsers::parse_join_addrs;
    use crate::config::values::format_list;
    use proptest::prelude::*;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn parses_join_addresses() {
        for (text, expected) in [
            ("beta", "beta:7412"),
            ("beta.example.:9", "beta.example.:9"),
            ("192.0.2.7", "192.0.2.7:7412"),
            ("192.0.2.7:9", "192.0.2.7:9"),
            ("::1", "[::1]:7412"),
            ("[::1]", "[::1]:7412"),
            ("[2001:db8::7]:9", "[2001:db8::7]:9"),
            ("a, b:1 ,[::1]", "a:7412,b:1,[::1]:7412"),
        ] {
            assert_eq!(format_list(&parse_join_addrs(text).unwrap()), expected);
        }
        for text in [
            "",
            "a,",
            "a b",
            "-a",
            "a..b",
            "192.0.2",
            "192.0.2.300:1",
            "a:0",
            "a:65536",
            "a:",
            ":1",
            "[::1",
            "[::1]1",
        ] {
            assert!(
                parse_join_addrs(text)
                    .unwrap_err()
                    .contains("such as beta.example:7412"),
                "{text}"
            );
        }
        for text in ["0.0.0.0", "[::]:1", "224.0.0.1:1"] {
            assert!(
                parse_join_addrs(text)
                    .unwrap_err()
                    .contains("not a unicast address"),
                "{text}"
            );
        }
        assert!(
            parse_join_addrs("a,".repeat(65).trim_end_matches(','))
                .unwrap_err()
                .contains("the limit is 64")
        );
        let is_remote = |text: &str| parse_join_addrs(text).unwrap()[0].is_remote();
        assert!(
            !is_remote("localhost")
                && !is_remote("127.0.0.1:1")
                && !is_remote("[::1]")
                && !is_remote("[::ffff:127.0.0.1]")
        );
        assert!(is_remote("beta") && is_remote("192.0.2.7"));
    }

    proptest! {
        #[test]
        fn join_addresses_round_trip(text in "[\\[a-z0-9.:,\\] -]{0,40}") {
            if let Ok(addrs) = parse_join_addrs(&text) {
                prop_assert_eq!(parse_join_addrs(&format_list(&addrs)), Ok(addrs));
            }
        }
    }

    #[test]
    fn reads_and_validates_secret_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secrets");
        let read = |content: &[u8], mode: u32| {
            // Remove the old file first, because it may be read-only.
            let _ = fs::remove_file(&path);
            fs::write(&path, content).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            read_secrets(&path)
        };
        let secrets = read(
            b"# new\n  0123456789abcdef \n\n#old\nfedcba9876543210",
            0o600,
        )
        .unwrap();
        let secrets: Vec<&str> = secrets.iter().map(Secret::expose).collect();
        assert_eq!(secrets, ["0123456789abcdef", "fedcba9876543210"]);
        for mode in [0o660, 0o604] {
            let error = read(b"0123456789abcdef", mode).unwrap_err();
            assert!(
                error.contains(&format!("mode {mode:o}")) && error.contains("chmod 600"),
                "{error}"
            );
        }
        let is_root = rustix::process::geteuid().is_root();
        assert_eq!(read(b"0123456789abcdef", 0o640).is_ok(), is_root);
        let error = read(b"# one\nshort", 0o600).unwrap_err();
        assert!(
            error.contains("secrets:2: a secret of 5 characters") && !error.contains("short"),
            "{error}"
        );
        assert!(
            read(b"# none\n", 0o400)
                .unwrap_err()
                .contains("contains no secret")
        );
        let marked = read("\u{feff}0123456789abcdef\r\n".as_bytes(), 0o600).unwrap();
        assert_eq!(marked[0].expose(), "0123456789abcdef");
        assert!(
            read(&vec![b'#'; 2 << 20], 0o600)
                .unwrap_err()
                .contains("larger than 1 MiB")
        );
        assert!(
            read("0123456789abcdef\n".repeat(17).as_bytes(), 0o600)
                .unwrap_err()
                .contains("the limit is 16")
        );
        assert!(read_secrets(dir.path()).unwrap_err().contains("not a file"));
        assert!(
            read_secrets(&dir.path().join("absent"))
                .unwrap_err()
                .contains("No such file")
        );
    }

    #[test]
    fn debug_output_redacts_secret() {
        let secret = Secret::parse("0123456789abcdef").unwrap();
        assert_eq!(format!("{secret:?}"), "(set)");
    }
}
