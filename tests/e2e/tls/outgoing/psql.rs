//! Connection URLs and certificates, tried with psql and with the hub.

use super::{generate_certificates, rows};
use hubbub_tests::environment::postgres::Postgres;
use hubbub_tests::process::binaries;
use hubbub_tests::{Program, hub};
use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

/// Each row has the server's certificate or `off`, `USER@HOST`, URL parameters and environment
/// variables, and the outcome:
///
/// - `tls` or `plain`: both connect in this way.
/// - `refused`: neither connects. The hub's error contains the words that follow.
/// - `stricter`: only psql connects.
const CASES: &str = "
    off     any@localhost                                                      => plain
    off     any@localhost    sslmode=allow                                     => plain
    off     any@localhost    sslmode=require                                   => refused does not support TLS
    off     any@localhost    ssl=true                                          => refused does not support TLS
    off     any@localhost    sslmode=disable ssl=true                          => refused does not support TLS
    off     any@localhost    sslrootcert=root.crt                              => stricter does not support TLS
    off     any@localhost    PGSERVICE=hub                                     => refused service
    off     any@localhost    PGSSLMODE=require                                 => refused does not support TLS
    off     any@localhost    PGREQUIRESSL=1                                    => refused requiressl
    off     scram@localhost  channel_binding=require                           => refused channel binding

    # Modes
    modern  any@localhost                                                      => tls
    modern  any@localhost    sslmode=disable sslrootcert=missing               => plain
    modern  any@localhost    sslmode=allow                                     => plain
    modern  tls@localhost    sslmode=allow                                     => tls
    modern  tls@localhost    sslmode=disable                                   => refused pg_hba.conf
    modern  plain@localhost  sslmode=prefer                                    => plain
    modern  plain@localhost  sslmode=require                                   => refused pg_hba.conf
    modern  any@localhost    sslmode=                                          => refused sslmode must be
    modern  any@localhost    sslmode=verify-full sslmode=require               => tls
    modern  any@localhost    sslmode=require PGSSLMODE=verify-full             => tls

    # Root certificates
    modern  any@localhost    sslmode=verify-ca                                 => refused add sslrootcert
    modern  any@localhost    sslmode=verify-full SSL_CERT_FILE=root.crt        => refused add sslrootcert
    modern  any@localhost    sslmode=verify%2Dfull sslrootcert=.%2froot.crt    => tls
    modern  any@localhost    sslmode=verify-full HOME=home                     => tls
    modern  any@localhost    sslmode=verify-full PGSSLROOTCERT=root.crt        => tls
    modern  any@localhost    sslmode=require sslrootcert=rsa.crt               => refused to trust it
    modern  any@localhost    sslmode=require sslrootcert=root.key              => refused PEM certificate
    modern  any@localhost    sslmode=require sslrootcert=missing               => stricter missing
    modern  any@localhost    sslmode=prefer sslrootcert=rsa.crt                => stricter to trust it
    modern  any@localhost    sslmode=require sslrootcert=system/               => stricter system/
    modern  any@other.test   sslmode=verify-full ssl=true HOME=home            => stricter not valid for name
    modern  any@localhost    sslrootcert=system SSL_CERT_FILE=root.crt         => tls
    modern  any@localhost    sslrootcert=system SSL_CERT_FILE=rsa.crt          => refused to trust it
    modern  any@other.test   sslrootcert=system SSL_CERT_FILE=root.crt         => refused not valid for name

    # Other parameters
    modern  any@localhost    connect_timeout=10 keepalives_count=3 client_encoding=utf8 => tls
    modern  any@localhost    gssencmode=disable sslcompression=0 sslsni=0      => tls
    modern  any@localhost    options=-c%20work_mem%3D8MB target_session_attrs=read-write => tls
    modern  any@localhost    gssencmode=require                                => refused gssencmode
    modern  any@localhost    sslmode=allow sslnegotiation=direct               => refused sslnegotiation
    modern  any@localhost    port=1                                            => refused
    modern  any@other.test   host=localhost sslmode=verify-full HOME=home      => tls
    modern  any@localhost    pgbouncer=true                                    => refused pgbouncer
    modern  any@localhost    sslmode=require ssl_max_protocol_version=TLSv1.1  => refused TLS versions
    modern  any@localhost    sslcrl=missing                                    => stricter sslcrl
    modern  any@localhost    PGSSLCRLDIR=home                                  => stricter sslcrldir
    modern  any@localhost    sslmode=verify-full HOME=revoking-home            => refused revocation

    # Client certificates
    modern  ann@localhost    sslcert=ann.crt sslkey=ann.key                    => tls
    modern  ann@localhost    HOME=home                                         => tls
    modern  ann@localhost    sslmode=require                                   => refused client certificate
    modern  ann@localhost    sslcert=ann.crt sslkey=readable.key               => refused 0600
    modern  any@localhost    sslcert=missing sslkey=ann.key                    => stricter missing

    # Channel binding, with each hash function
    modern  scram@localhost  sslmode=require channel_binding=require           => tls
    modern  scram@localhost  channel_binding=disable                           => tls
    modern  any@localhost    channel_binding=prefer                            => tls
    modern  any@localhost    PGCHANNELBINDING=require                          => refused channel binding
    pss     scram@localhost  channel_binding=require sslrootcert=rsa.crt       => tls
    v1      scram@localhost  channel_binding=require                           => tls

    # Certificates that webpki refuses
    v1          any@localhost  sslmode=verify-full HOME=home                   => tls
    v1          any@localhost  sslmode=require ssl_max_protocol_version=TLSv1.2 => tls
    v1          any@127.0.0.1  sslmode=verify-full HOME=home                   => refused not valid for name
    rsa         any@localhost  sslmode=verify-full sslrootcert=rsa.crt         => tls
    rsa         any@127.0.0.1  sslmode=verify-full sslrootcert=rsa.crt         => refused not valid for name
    rsa         any@127.0.0.1  sslmode=verify-ca sslrootcert=rsa.crt           => tls
    rsa         any@127.0.0.1  sslmode=require sslrootcert=rsa.crt             => tls
    rsa         any@localhost  sslmode=require HOME=home                       => refused to trust it
    v1-self     any@localhost  sslmode=verify-full sslrootcert=v1-self.crt     => tls
    of-v1-root  any@localhost  sslmode=verify-full sslrootcert=v1-root.crt     => tls
    of-branch   any@localhost  sslmode=verify-full HOME=home                   => tls
    of-branch   any@localhost  sslmode=verify-full sslrootcert=branch.crt      => refused to trust it

    # Names
    v1-address  any@127.0.0.1        sslmode=verify-full HOME=home             => tls
    named       any@127.0.0.1        sslmode=verify-full HOME=home             => stricter not valid for name
    numbered    any@127.0.0.1        sslmode=verify-full HOME=home             => tls
    numbered    any@localhost        sslmode=verify-full HOME=home             => stricter not valid for name
    elsewhere   any@localhost        sslmode=verify-full HOME=home             => refused not valid for name
    wildcard    any@DB.example.org   sslmode=verify-full HOME=home             => tls
    wildcard    any@a.b.example.org  sslmode=verify-full HOME=home             => refused not valid for name
    in-limited  any@db.example.org   sslmode=verify-full sslrootcert=limited-root.crt => tls
    cn-limited  any@db.example.org   sslmode=verify-full sslrootcert=limited-root.crt => stricter CriticalExtension

    # Invalid chains. The test with curl has more.
    self-expired  any@localhost  sslmode=require                               => tls
    self-expired  any@localhost  sslmode=verify-ca sslrootcert=self-expired.crt => refused expired
    of-old        any@localhost  sslmode=verify-ca sslrootcert=old-root.crt    => refused unexpired
    cn-outside    any@localhost  sslmode=verify-ca sslrootcert=limited-root.crt => refused CriticalExtension
    of-forged     any@localhost  sslmode=verify-ca HOME=home                   => refused to trust it
    of-twin       any@localhost  sslmode=verify-ca HOME=home                   => refused to trust it
";

const ACCESS_RULES: &str = "
    host       all  hubbub,any  all  trust
    hostssl    all  tls         all  trust
    hostnossl  all  plain       all  trust
    host       all  scram       all  scram-sha-256
    hostssl    all  ann         all  cert
";

#[test]
#[ignore = "system test"]
fn hub_connects_where_psql_does() {
    let dir = generate_certificates();
    let dir = dir.path();
    let postgres = start_postgres(dir);

    let mut installed = "off";
    let mut failures = Vec::new();
    for row in rows(CASES) {
        let (case, expected) = row.split_once(" => ").unwrap();
        let (expected, needle) = expected.split_once(' ').unwrap_or((expected, ""));
        let words: Vec<_> = case.split_whitespace().collect();
        if words[0] != installed {
            installed = words[0];
            install_certificate(&postgres, dir, installed);
        }

        let (variables, parameters): (Vec<&str>, Vec<&str>) = words[2..]
            .iter()
            .partition(|word| word.starts_with(char::is_uppercase));
        let variables = variables.iter().map(|pair| pair.split_once('=').unwrap());
        let variables: Vec<_> = variables.collect();
        let query = [&["hostaddr=127.0.0.1"], &parameters[..]]
            .concat()
            .join("&");
        let url = format!("postgres://{}:{}/probe?{query}", words[1], postgres.port());
        let run = |mut command: Command| {
            command.current_dir(dir).env_clear().env("HOME", dir);
            command.env("PGPASSWORD", "secret").envs(variables.clone());
            Program::start(command).finish()
        };
        let outcome = |is_connected: bool| {
            let log = postgres.log();
            let login = log
                .lines()
                .rfind(|line| line.contains("connection authorized"));
            match (is_connected, login.unwrap().contains("SSL enabled")) {
                (true, true) => "tls",
                (true, false) => "plain",
                (false, _) => "refused",
            }
        };

        // psql 15 predates `system`, so it gets the equivalent parameters.
        let mut psql_url = url.clone();
        if let Some((_, file)) = variables.iter().find(|(name, _)| *name == "SSL_CERT_FILE") {
            psql_url = url.replace("=system", &format!("={file}&sslmode=verify-full"));
        }
        let mut command = postgres.psql(&psql_url);
        command.args(["-wc", "SELECT 1"]);
        let psql = run(command);
        let psql_outcome = outcome(psql.code == Some(0));

        // This command does not retry, and the encoding stops it after its first query.
        let mut command = Command::new(binaries::hubbubd());
        command.args(["migrate", "--data-dir", "data", "--from", &url]);
        let hub = run(command);
        let hub_outcome = outcome(hub.stderr.contains("the encoding SQL_ASCII"));

        let is_expected = if expected == "stricter" {
            psql_outcome != "refused" && hub_outcome == "refused"
        } else {
            psql_outcome == expected && hub_outcome == expected
        };
        if !is_expected || !hub.stderr.replace(&url, "").contains(needle) {
            failures.push(format!(
                "{row}\npsql: {psql_outcome} {}\nhub: {hub_outcome} {}",
                psql.stderr, hub.stderr
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));

    // A whole server, with a URL like those of Neon.
    let url = format!(
        "postgresql://scram:secret@localhost:{}/postgres?sslmode=require&channel_binding=require",
        postgres.port()
    );
    let hub = hub::builder().args(["--store", &url]).start();
    hub.operator().call("channels").ok();
}

/// Starts a server without TLS, and prepares the clients' files in `dir`.
fn start_postgres(dir: &Path) -> Postgres {
    for (from, to) in [
        ("root.crt", "home/.postgresql/root.crt"),
        ("ann.crt", "home/.postgresql/postgresql.crt"),
        ("ann.key", "home/.postgresql/postgresql.key"),
        ("root.crt", "revoking-home/.postgresql/root.crt"),
        ("root.crt", "revoking-home/.postgresql/root.crl"),
        ("ann.key", "readable.key"),
    ] {
        fs::create_dir_all(dir.join(to).parent().unwrap()).unwrap();
        fs::copy(dir.join(from), dir.join(to)).unwrap();
    }
    fs::set_permissions(dir.join("readable.key"), fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(dir.join("hba"), ACCESS_RULES).unwrap();

    let path = dir.display();
    let postgres = Postgres::start(&[
        "fsync=off",
        "log_connections=on",
        &format!("hba_file={path}/hba"),
        &format!("ssl_ca_file={path}/root.crt"),
        &format!("ssl_cert_file={path}/server.crt"),
        &format!("ssl_key_file={path}/server.key"),
    ]);
    let roles = ["any", "tls", "plain", "scram", "ann"]
        .map(|role| format!("CREATE USER \"{role}\" SUPERUSER PASSWORD 'secret';"));
    postgres.sql("postgres", &roles.concat());
    postgres.sql(
        "postgres",
        "CREATE DATABASE probe TEMPLATE template0 ENCODING 'SQL_ASCII'",
    );
    postgres
}

fn install_certificate(postgres: &Postgres, dir: &Path, name: &str) {
    fs::copy(dir.join(format!("{name}.crt")), dir.join("server.crt")).unwrap();
    fs::copy(dir.join(format!("{name}.key")), dir.join("server.key")).unwrap();
    if rustix::process::geteuid().is_root() {
        chown(dir.join("server.key"), Some(65534), None).unwrap();
    }
    // The server handles the signal before it accepts another connection.
    postgres.set("ssl = on");
}
