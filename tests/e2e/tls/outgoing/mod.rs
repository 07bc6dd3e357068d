//! Differential tests of outgoing TLS: the hub connects where psql and curl do, and nowhere else.

mod curl;
mod psql;

use hubbub_tests::Program;
use hubbub_tests::prerequisite::program;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use tempfile::TempDir;

/// For each certificate: its name, its issuer or `self`, its Common Name, and then its extensions
/// and options for `openssl x509 -req`. Without extensions, OpenSSL 3.0 issues version 1.
const CERTIFICATES: &str = "
    root          self          root         basicConstraints=CA:TRUE
    forged-root   self          root         basicConstraints=CA:TRUE
    old-root      self          old          basicConstraints=CA:TRUE -days -1
    flat-root     self          flat         basicConstraints=CA:TRUE,pathlen:0
    v1-root       self          v1
    odd-root      self          odd          basicConstraints=CA:TRUE 1.2.3.4=critical,ASN1:NULL
    limited-root  self          limited      basicConstraints=CA:TRUE nameConstraints=permitted;DNS:example.org
    branch        root          branch       basicConstraints=CA:TRUE
    second        branch        second       basicConstraints=CA:TRUE
    third         second        third        basicConstraints=CA:TRUE
    fourth        third         fourth       basicConstraints=CA:TRUE
    flat-branch   flat-root     flat-branch  basicConstraints=CA:TRUE
    mute-branch   root          mute         basicConstraints=CA:TRUE keyUsage=digitalSignature
    twin          root          root

    modern        root          server       subjectAltName=DNS:localhost,IP:127.0.0.1
    named         root          127.0.0.1    subjectAltName=DNS:localhost
    numbered      root          localhost    subjectAltName=IP:127.0.0.1
    elsewhere     root          localhost    subjectAltName=DNS:db.example.org
    wildcard      root          *.example.org
    two-names     root          localhost/CN=other
    v1            root          localhost    -sha384
    v1-address    root          127.0.0.1
    v1-self       self          localhost    -days 2
    v1-expired    root          localhost    -days -1
    self-expired  self          localhost    basicConstraints=CA:TRUE -days -1
    self-leaf     self          leaf         basicConstraints=CA:FALSE subjectAltName=DNS:localhost
    for-clients   root          localhost    extendedKeyUsage=clientAuth
    ns-client     root          localhost    nsCertType=client
    ns-server     root          localhost    nsCertType=server
    for-signing   root          localhost    keyUsage=keyCertSign subjectAltName=DNS:localhost
    critical      root          localhost    1.2.3.4=critical,ASN1:NULL
    pss           rsa           localhost    -sha512 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
    ann           root          ann

    of-branch     branch        localhost
    of-fourth     fourth        localhost
    of-forged     forged-root   localhost
    of-old        old-root      localhost    subjectAltName=DNS:localhost
    of-flat       flat-branch   localhost    subjectAltName=DNS:localhost
    of-v1-root    v1-root       localhost
    of-limited    limited-root  localhost    subjectAltName=DNS:localhost
    in-limited    limited-root  server       subjectAltName=DNS:db.example.org
    cn-limited    limited-root  db.example.org
    cn-outside    limited-root  db.other.test basicConstraints=CA:FALSE
    of-odd        odd-root      localhost    subjectAltName=DNS:localhost
    of-mute       mute-branch   localhost    subjectAltName=DNS:localhost
    of-twin       twin          localhost
    of-server     modern        localhost
    of-leaf       self-leaf     localhost    subjectAltName=DNS:localhost
";

/// Returns a directory with `NAME.key` and `NAME.crt`, which includes intermediate certificates,
/// for each of [`CERTIFICATES`], and for `rsa`, from the usual `openssl req -x509`.
fn generate_certificates() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let openssl = |args: String| {
        let mut command = program("openssl");
        command.current_dir(&dir).args(args.split_whitespace());
        let finished = Program::start(command).finish();
        assert_eq!(finished.code, Some(0), "{args}: {finished:?}");
    };
    let read = |name| fs::read_to_string(dir.path().join(format!("{name}.crt"))).unwrap();

    openssl("req -x509 -nodes -subj /CN=localhost -keyout rsa.key -out rsa.crt".to_owned());
    let mut roots = vec!["rsa"];
    for row in rows(CERTIFICATES) {
        let words: Vec<_> = row.split_whitespace().collect();
        let [name, issuer, subject, rest @ ..] = words.as_slice() else {
            panic!("malformed row: {row}");
        };
        openssl(format!(
            "req -new -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN={subject} \
             -keyout {name}.key -out request"
        ));

        let (extensions, mut options): (Vec<&str>, Vec<&str>) =
            rest.iter().partition(|word| word.contains('='));
        if !extensions.is_empty() {
            fs::write(dir.path().join("extensions"), extensions.join("\n")).unwrap();
            options.push("-extfile extensions");
        }
        let signer = if *issuer == "self" {
            roots.push(name);
            format!("-signkey {name}.key")
        } else {
            format!("-CA {issuer}.crt -CAkey {issuer}.key")
        };
        let options = options.join(" ");
        openssl(format!(
            "x509 -req -in request -out {name}.crt {signer} {options}"
        ));

        if *issuer != "self" && !roots.contains(issuer) {
            let chain = read(*name) + &read(*issuer);
            fs::write(dir.path().join(format!("{name}.crt")), chain).unwrap();
        }
    }
    dir
}

/// Returns the lines of a table, without empty ones and comments.
fn rows(table: &str) -> impl Iterator<Item = &str> {
    let lines = table.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}
