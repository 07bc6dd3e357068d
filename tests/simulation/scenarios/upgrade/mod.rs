//! Today's server on the databases of all releases, which are in `tests/fixtures/VERSION/`.
//!
//! Both the recording and the check run under virtual time, so nothing in a fixture ever expires.

mod check;
mod record;

use crate::fixture::Fixture;
use hubbub_simulation::{Hub, MINUTE, World, migrated_schema};
use hubbub_tests::Backend;
use hubbub_tests::client::brokers::Connect;
use std::path::{Path, PathBuf};
use std::time::Duration;

// The fixtures depend on these constants.

/// The time from the start of a simulation to the end of the recording.
const RECORDING_TIME: Duration = MINUTE.saturating_mul(10);
const PASSWORD: &str = "fake-password";
/// Bob's token.
const TOKEN: &str = "tk_fakefakefakefakefakefakewrite";
/// Bob's token that can only read `ops`.
const RESTRICTED_TOKEN: &str = "tk_fakefakefakefakefakefakereads";
const INVITATION: &str = "inv_fakefakefakefakefakefakeguest";
const PING_KEY: &str = "hb_fakefakefakefakefakefakepings";
const CALENDAR_SECRET: &str = "fakefakefakefakefakefakeshift";
const JOIN_GROUP: &str = "subscribe jobs group=workers ack=on attempts=1";
const MQTT_SESSION: Connect<'_> = Connect {
    id: "thermostat",
    expiry_s: 255,
    keep_alive_s: 0,
    properties: &[],
    will: None,
    is_will_retained: false,
    token: TOKEN,
};
/// The messages in `builds`. Each text is also its message's idempotency key.
const KEYED_TEXTS: [&str; 5] = ["queued", "started", "compiled", "tested", "shipped"];

fn post_with_key(hub: &Hub, token: &str, text: &str) {
    let authorization = format!("Authorization: Bearer {token}");
    let key = format!("Idempotency-Key: {text}");
    hub.http("POST /builds", &[&authorization, &key], text).ok();
}

macro_rules! on_backend {
    ($backend:ident: $($(#[$attribute:meta])* $name:ident),*) => {$(
        #[test]
        $(#[$attribute])*
        fn $name() {
            super::$name(super::Backend::$backend);
        }
    )*};
}

mod sqlite {
    on_backend!(Sqlite: released_databases_are_usable, released_schemas_are_frozen);
    on_backend!(Sqlite: #[ignore = "slow system test"] recorder_works);
    on_backend!(Sqlite: tokens_that_a_ban_had_disabled_stay_dead, rotations_note_the_upgrade);
    on_backend!(Sqlite: devices_keep_their_retention, changes_of_behavior_are_announced);
    on_backend!(Sqlite: old_changes_of_alerts_get_their_header, device_without_data_is_not_up);
}

mod postgres {
    on_backend!(Postgres:
        #[ignore = "system test"] released_databases_are_usable,
        #[ignore = "system test"] released_schemas_are_frozen,
        #[ignore = "system test"] recorder_works,
        #[ignore = "system test"] tokens_that_a_ban_had_disabled_stay_dead,
        #[ignore = "system test"] devices_keep_their_retention,
        #[ignore = "system test"] changes_of_behavior_are_announced,
        #[ignore = "system test"] old_changes_of_alerts_get_their_header,
        #[ignore = "system test"] device_without_data_is_not_up,
        #[ignore = "system test"] rotations_note_the_upgrade
    );
}

fn released_databases_are_usable(backend: Backend) {
    for path in fixtures(backend) {
        println!("checking {}", path.display());
        World::run_on_dump(backend, &path, check::everything);
        let release = path.parent().unwrap();
        if release.ends_with("0.3.0") || release.ends_with("0.4.0") {
            continue;
        }
        World::run_on_dump(backend, &path, check::added_in_0_5);
        if !release.ends_with("0.5.0") {
            World::run_on_dump(backend, &path, check::added_in_0_6);
        }
    }
}

fn released_schemas_are_frozen(backend: Backend) {
    let new = migrated_schema(backend, None);
    for path in fixtures(backend) {
        let migrated = migrated_schema(backend, Some(&path));
        assert!(
            migrated == new,
            "the schema of {} differs from a new one after its migration, first in {:?}; \
             append to MIGRATIONS instead of changing a released schema",
            path.display(),
            migrated.iter().zip(&new).find(|(old, new)| old != new)
        );
    }
}

/// In 0.3.0, the ban of an account disabled the tokens that it had issued. Eve is banned for good.
fn tokens_that_a_ban_had_disabled_stay_dead(backend: Backend) {
    let issuer = |name: &str, token: &str| {
        format!(r#"{{"Account":[{{"name":"{name}","serial":1}},{{"Token":"{token}"}}]}}"#)
    };
    let path = fixtures_dir().join("0.3.0").join(file_name(backend));
    let mut dump = std::fs::read_to_string(path).unwrap();
    for (id, account, issued_by) in [
        ("xown", "eve", issuer("eve", "none")),
        ("xissued", "bob", issuer("eve", "xown")),
        ("xderived", "bob", issuer("bob", "xissued")),
        ("xother", "bob", issuer("ann", "none")),
    ] {
        let table = if backend == Backend::Postgres {
            "hubbub.token"
        } else {
            "token"
        };
        dump += &format!(
            "INSERT INTO {table} VALUES ('{id}', '{account}', '', '', NULL, NULL, '{issued_by}', false, 0, NULL);\n"
        );
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, dump).unwrap();
    World::run_on_dump(backend, file.path(), |world| {
        let ids = world.sql("SELECT id FROM token WHERE id LIKE 'x%' ORDER BY id");
        assert_eq!(ids, ["xother", "xown"]);
    });
}

/// In 0.5.0, a monitor noted an unusable reading once, and not for each condition.
fn device_without_data_is_not_up(backend: Backend) {
    let path = fixtures_dir().join("0.5.0").join(file_name(backend));
    let dump = std::fs::read_to_string(path).unwrap();
    let unusable = r#"false}},"unusable":"The latest reading has no usable value for leak""#;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, dump.replace(r#"false}},"unusable":null"#, unusable)).unwrap();
    World::run_on_dump(backend, file.path(), |world| {
        world.suspend(RECORDING_TIME + MINUTE);
        let mut f = Fixture::start(world.hub());
        assert_eq!(f.monitor_state("lab.leaks.sink"), "no-data");
        f.run(r#"publish lab.leaks.sink {"leak":false}"#);
        assert_eq!(f.monitor_state("lab.leaks.sink"), "up");
    });
}

fn rotations_note_the_upgrade(backend: Backend) {
    let path = fixtures_dir().join("0.3.0").join(file_name(backend));
    World::run_on_dump(backend, &path, |world| {
        let stored = &world.sql("SELECT definition FROM rotation")[0];
        let rotation: serde_json::Value = serde_json::from_str(stored).unwrap();
        assert!(rotation["upgraded_ms"].as_i64() > Some(0), "{stored}");
    });
}

/// In 0.3.0, every monitor made its channel durable. Ending that would cut a device's history.
fn devices_keep_their_retention(backend: Backend) {
    let path = fixtures_dir().join("0.3.0").join(file_name(backend));
    World::run_on_dump(backend, &path, |world| {
        let select = "SELECT name FROM channel WHERE monitored = 1 AND is_durable ORDER BY name";
        assert_eq!(world.sql(select), ["backups", "home.cellar"]);
    });
}

/// Up to 0.4.0, only the start of a text or a title said who had acknowledged or resolved an alert.
fn old_changes_of_alerts_get_their_header(backend: Backend) {
    let path = fixtures_dir().join("0.4.0").join(file_name(backend));
    let table = match backend {
        Backend::Postgres => "hubbub.message",
        _ => "message",
    };
    let headers = r#"{"alert":"resolved","title":"Resolved by \"Zoë\": rain"}"#;
    let dump = std::fs::read_to_string(path).unwrap()
        + &format!(
            "UPDATE {table} SET headers = '{headers}', payload = 'dry' WHERE payload LIKE '%: rain';
             UPDATE {table} SET payload = 'calm' WHERE payload LIKE '%: wind';\n"
        );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, dump).unwrap();
    World::run_on_dump(backend, file.path(), |world| {
        for (text, change) in [
            (
                "Acknowledged by ann: slow responses",
                Some("Acknowledged by ann"),
            ),
            ("Resolved by ann: no responses", Some("Resolved by ann")),
            ("dry", Some("Resolved by \"Zoë\"")),
            ("calm", None),
        ] {
            let rows = world.sql(&format!(
                "SELECT headers FROM message WHERE payload = '{text}'"
            ));
            let headers: serde_json::Value = serde_json::from_str(&rows[0]).unwrap();
            assert_eq!(headers["alert-change"].as_str(), change, "{text}");
        }

        // Retention relies on each channel's total.
        let wrong_totals = world.sql(
            "SELECT name FROM channel WHERE bytes <> (
                SELECT sum(octet_length(payload) + octet_length(sender) + coalesce(octet_length(headers), 0))
                FROM message WHERE channel = channel.id
            ) AND id IN (SELECT channel FROM message WHERE payload LIKE 'Acknowledged by ann%')",
        );
        assert_eq!(wrong_totals, [""; 0]);
    });
}

/// Returns the warnings about what the upgrade has changed.
fn notices(world: &World) -> Vec<String> {
    let mut lines = world.log();
    lines.retain(|line| line.contains("after this upgrade"));
    lines
}

fn changes_of_behavior_are_announced(backend: Backend) {
    let from_0_3 = [
        ("rotation list", ": ops"),
        ("quiet hours", ": bob"),
        ("MQTT", ": home.cellar"),
    ];
    let from_0_4 = [
        ("quiet hours", ": bob"),
        ("MQTT", ": home.cellar, home.door"),
    ];
    let schema = if backend == Backend::Postgres {
        "hubbub."
    } else {
        ""
    };
    let hours = r#"{"hours":"08:00-22:00","tz":"UTC"}"#;
    let change =
        format!("UPDATE {schema}destination SET conditions = '{hours}' WHERE person = 'bob';\n");

    for (release, expected) in [("0.3.0", &from_0_3[..]), ("0.4.0", &from_0_4)] {
        let path = fixtures_dir().join(release).join(file_name(backend));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, std::fs::read_to_string(path).unwrap() + &change).unwrap();
        World::run_on_dump(backend, file.path(), |world| {
            // Opening the database again repeats nothing.
            let _hub = world.hub().start();
            let notices = notices(world);
            assert_eq!(notices.len(), expected.len(), "{notices:#?}");
            for (notice, (topic, names)) in notices.iter().zip(expected) {
                assert!(
                    notice.contains(topic) && notice.ends_with(names),
                    "{notice}"
                );
            }
        });
    }
}

/// Records a database and checks it. With `RECORD_FIXTURE=VERSION`, saves it as that release's.
fn recorder_works(backend: Backend) {
    let dump = World::run(backend, 0, record::everything);
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &dump).unwrap();
    World::run_on_dump(backend, file.path(), check::everything);
    World::run_on_dump(backend, file.path(), check::added_in_0_5);
    World::run_on_dump(backend, file.path(), check::added_in_0_6);

    if let Some(version) = std::env::var_os("RECORD_FIXTURE") {
        assert_eq!(
            version,
            env!("CARGO_PKG_VERSION"),
            "this is another version"
        );
        let dir = fixtures_dir().join(version);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join(file_name(backend)), dump).unwrap();
    }
}

fn fixtures(backend: Backend) -> Vec<PathBuf> {
    let releases = std::fs::read_dir(fixtures_dir()).unwrap();
    let paths: Vec<PathBuf> = releases
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.is_dir())
        .map(|dir| dir.join(file_name(backend)))
        .collect();
    assert!(!paths.is_empty());
    paths
}

fn fixtures_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures")
}

fn file_name(backend: Backend) -> &'static str {
    match backend {
        Backend::Sqlite => "sqlite.sql",
        Backend::Postgres => "postgres.sql",
    }
}
