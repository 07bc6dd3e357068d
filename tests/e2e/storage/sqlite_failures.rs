//! Tests how the SQLite backend handles a killed process, a failing or full disk, and a corrupt
//! file.

use hubbub_shared::Timestamp;
use hubbub_shared::message::Seq;
use hubbub_shared::message::id::Hlc;
use hubbub_store::messages::history;
use hubbub_store::{Database, Durability, Error, ErrorKind, HlcRange, Payload, Record, Sqlite};
use hubbub_tests::prerequisite::{self, Tmpfs};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NOW: Timestamp = Timestamp::from_unix_ms(1_797_532_800_000);

fn open(dir: &Path) -> Sqlite {
    Sqlite::open(dir).unwrap()
}

/// Appends one message to `ops` and returns its HLC value and sequence number.
fn append(database: &mut Sqlite, durability: Durability, text: &str) -> Result<(u64, u64), Error> {
    let hlc = database.last_hlc().max(Hlc::at(NOW)) + 1;
    let mut transaction = database.begin(durability, &[])?;
    let record = Record {
        hlc,
        at: NOW,
        from: "ann",
        payload: Payload::Text(text),
        ..Record::default()
    };
    let seq = transaction.append("ops", Seq::ZERO, &record)?;
    transaction.commit()?;
    Ok((hlc.get(), seq.get()))
}

/// Returns the HLC value and sequence number of every message in `ops`.
fn stored_messages(database: &Sqlite) -> Vec<(u64, u64)> {
    let page = history::newest(
        &mut *database.reader().unwrap(),
        "ops",
        HlcRange::ALL,
        usize::MAX,
        usize::MAX,
    )
    .unwrap();
    page.iter()
        .map(|(_, record)| (record.hlc.get(), record.seq.get()))
        .collect()
}

const CHILD_DIR_ENV: &str = "HUBBUB_STORE_CHILD";

/// Returns the full name of a test in this module.
fn sibling_test(name: &str) -> String {
    let (_crate, module) = module_path!().split_once("::").unwrap();
    format!("{module}::{name}")
}

/// The child process of [`commits_survive_killed_process`]. Appends forever and prints each commit.
#[test]
fn child_that_appends() {
    let Some(dir) = std::env::var_os(CHILD_DIR_ENV) else {
        return;
    };
    let mut database = open(Path::new(&dir));
    let mut out = std::io::stdout();
    for count in 0..usize::MAX {
        let durability = if count % 8 == 0 {
            Durability::Relaxed
        } else {
            Durability::Sync
        };
        let (hlc, seq) = append(&mut database, durability, &"x".repeat(count % 3000)).unwrap();
        writeln!(out, "committed {hlc} {seq}").unwrap();
        if count % 100 == 99 {
            database
                .clean(
                    hubbub_store::Expiry::NEVER,
                    Some(hubbub_store::Budget::UNLIMITED),
                    1000,
                )
                .unwrap();
        }
    }
}

#[test]
fn commits_survive_killed_process() {
    let dir = tempfile::tempdir().unwrap();
    let mut committed = Vec::new();
    for round in 0..20 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                &sibling_test("child_that_appends"),
                "--nocapture",
            ])
            .env(CHILD_DIR_ENV, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());

        // Vary the number of commits. The point within a commit at which the signal arrives depends
        // on scheduling.
        let mut remaining = round * 37 % 100;
        let mut output = String::new();
        while remaining > 0 && out.read_line(&mut output).unwrap() > 0 {
            remaining -= 1;
        }
        child.kill().unwrap();
        child.wait().unwrap();
        out.read_to_string(&mut output).unwrap();

        let complete_lines = output
            .rsplit_once('\n')
            .map_or("", |(complete_lines, _)| complete_lines);
        for line in complete_lines
            .lines()
            .filter_map(|line| line.split_once("committed "))
        {
            let (hlc, seq) = line.1.split_once(' ').unwrap();
            committed.push((hlc.parse::<u64>().unwrap(), seq.parse::<u64>().unwrap()));
        }

        let database = open(dir.path());
        let stored = stored_messages(&database);
        let lost: Vec<_> = committed
            .iter()
            .filter(|message| stored.binary_search(message).is_err())
            .collect();
        assert!(lost.is_empty(), "lost {lost:?}");
        assert!(
            stored
                .iter()
                .map(|(_, seq)| *seq)
                .eq(1..=stored.len() as u64),
            "a sequence number is missing or repeated"
        );
    }
    assert!(
        committed.len() > 100,
        "the children only committed {}",
        committed.len()
    );
}

/// The child process of [`writes_resume_after_disk_failure`], run with injected `fsync` errors.
#[test]
#[ignore = "system test"]
fn child_with_a_failing_disk() {
    let Some(dir) = std::env::var_os(CHILD_DIR_ENV) else {
        return;
    };
    let mut database = open(Path::new(&dir));
    let mut committed = Vec::new();
    let mut failures = 0;
    while committed.len() < 100 {
        match append(&mut database, Durability::Sync, "hello") {
            Ok(message) => committed.push(message),
            Err(error) => {
                assert_eq!(error.kind, ErrorKind::Io, "{error}");
                failures += 1;
            }
        }
    }
    assert_eq!(stored_messages(&database), committed);
    assert!(committed.iter().map(|(_, seq)| *seq).eq(1..=100));
    println!("{failures} failures");
}

/// Runs the test `child` on the database in `dir`, and makes its syncs with the ordinal numbers
/// `when` fail. Returns its output.
fn run_with_failing_syncs(child: &str, dir: &Path, when: &str) -> String {
    let mut strace = prerequisite::program("strace");
    // Create the schema first, because each migration syncs.
    drop(open(dir));
    let output = strace
        .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"])
        .args([
            "-e",
            &format!("inject=fsync,fdatasync:error=EIO:when={when}"),
        ])
        .arg(std::env::current_exe().unwrap())
        .args(["--ignored", "--exact", &sibling_test(child), "--nocapture"])
        .env(CHILD_DIR_ENV, dir)
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("1 passed"), "{log}");
    log
}

#[test]
#[ignore = "system test"]
fn writes_resume_after_disk_failure() {
    let dir = tempfile::tempdir().unwrap();
    let log = run_with_failing_syncs("child_with_a_failing_disk", dir.path(), "40..45");
    assert!(
        log.contains(" failures") && !log.contains("0 failures"),
        "{log}"
    );
    assert_eq!(stored_messages(&open(dir.path())).len(), 100);
}

/// The child process of [`sync_reaches_the_disk`]. Syncs until that fails.
#[test]
#[ignore = "system test"]
fn child_that_syncs() {
    let Some(dir) = std::env::var_os(CHILD_DIR_ENV) else {
        return;
    };
    let mut database = open(Path::new(&dir));
    let failure = (0..100).find_map(|_| {
        append(&mut database, Durability::Relaxed, "hello").unwrap();
        database.sync().err()
    });
    assert_eq!(failure.map(|error| error.kind), Some(ErrorKind::Io));
}

#[test]
fn database_behind_a_symbolic_link_is_synced() {
    let dir = tempfile::tempdir().unwrap();
    let target = tempfile::tempdir().unwrap();
    let file = create_database(target.path(), 1, 10);
    std::os::unix::fs::symlink(file, dir.path().join("hubbub.db")).unwrap();
    let mut database = open(dir.path());
    append(&mut database, Durability::Relaxed, "hello").unwrap();
    database.sync().unwrap();
}

#[test]
#[ignore = "system test"]
fn sync_reaches_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    run_with_failing_syncs("child_that_syncs", dir.path(), "40");
}

#[test]
#[ignore = "system test"]
fn writes_resume_after_disk_space_is_freed() {
    let temp_dir = tempfile::tempdir().unwrap();
    let dir = temp_dir.path();
    let _disk = Tmpfs::mount(dir, 3 << 20);
    // A file that takes up space, so that deleting it later frees the disk.
    let ballast = dir.join("ballast");
    fs::write(&ballast, vec![0; 1 << 20]).unwrap();
    let mut database = open(dir);
    let mut committed = Vec::new();
    let error = loop {
        match append(&mut database, Durability::Sync, &"x".repeat(5000)) {
            Ok(message) => committed.push(message),
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind, ErrorKind::Full, "{error}");
    assert!(
        append(&mut database, Durability::Sync, &"x".repeat(500_000))
            .is_err_and(|error| error.kind == ErrorKind::Full)
    );
    assert_eq!(stored_messages(&database), committed);

    fs::remove_file(ballast).unwrap();
    committed.push(append(&mut database, Durability::Sync, &"x".repeat(5000)).unwrap());
    assert_eq!(stored_messages(&database), committed);
    assert!(
        committed
            .iter()
            .map(|(_, seq)| *seq)
            .eq(1..=committed.len() as u64)
    );
    drop(database);
    assert_eq!(stored_messages(&open(dir)), committed);
}

/// Creates and closes a database with some messages, and returns the file's path.
fn create_database(dir: &Path, messages: usize, bytes: usize) -> PathBuf {
    let mut database = open(dir);
    for _ in 0..messages {
        append(&mut database, Durability::Relaxed, &"x".repeat(bytes)).unwrap();
    }
    dir.join("hubbub.db")
}

/// Asserts that each of two attempts to open the database fails, and that the file's length is
/// unchanged.
fn assert_rejected_as_corrupt(dir: &Path, length: u64) {
    for _ in 0..2 {
        assert_eq!(Sqlite::open(dir).err().unwrap().kind, ErrorKind::Corrupt);
    }
    assert_eq!(fs::metadata(dir.join("hubbub.db")).unwrap().len(), length);
}

#[test]
fn truncated_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_database(dir.path(), 100, 1000);
    let length = fs::metadata(&path).unwrap().len() / 2;
    File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .set_len(length)
        .unwrap();
    assert_rejected_as_corrupt(dir.path(), length);
}

#[test]
fn non_database_file_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("hubbub.db"), "x".repeat(5000)).unwrap();
    assert_rejected_as_corrupt(dir.path(), 5000);
}

/// Flips a bit in the first page of the table `message`.
fn flip_bit(path: &Path) {
    let connection = rusqlite::Connection::open(path).unwrap();
    let select = "SELECT (rootpage - 1) * page_size
        FROM sqlite_schema, pragma_page_size
        WHERE name = 'message'";
    let offset: i64 = connection.query_row(select, [], |row| row.get(0)).unwrap();
    drop(connection);
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], offset as u64).unwrap();
}

#[test]
fn corrupt_small_file_is_rejected_on_open() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_database(dir.path(), 100, 1000);
    flip_bit(&path);
    assert_rejected_as_corrupt(dir.path(), fs::metadata(&path).unwrap().len());
}

#[test]
fn corrupt_large_file_is_rejected_after_failed_read() {
    let dir = tempfile::tempdir().unwrap();
    let path = create_database(dir.path(), 40, 1 << 20);
    let length = fs::metadata(&path).unwrap().len();
    flip_bit(&path);
    let database = open(dir.path());
    let error = history::newest(
        &mut *database.reader().unwrap(),
        "ops",
        HlcRange::ALL,
        10,
        1000,
    )
    .unwrap_err();
    assert_eq!(error.kind, ErrorKind::Corrupt, "{error}");
    drop(database);
    assert_rejected_as_corrupt(dir.path(), length);
}

#[test]
fn concurrent_writers_share_database_and_sequence_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let all_open = std::sync::Barrier::new(3);
    let write = || {
        let mut database = open(dir.path());
        all_open.wait();
        (0..200)
            .map(|_| append(&mut database, Durability::Relaxed, "x").unwrap().1)
            .collect::<Vec<_>>()
    };
    let mut seqs: Vec<u64> = std::thread::scope(|scope| {
        [(); 3]
            .map(|()| scope.spawn(write))
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });

    seqs.sort_unstable();
    assert!(seqs.into_iter().eq(1..=600));
    assert_eq!(stored_messages(&open(dir.path())).len(), 600);
}

#[test]
fn file_from_other_version_or_other_program_is_rejected() {
    for (change, reason) in [
        ("PRAGMA user_version = 9999", "newer"),
        (
            "PRAGMA user_version = 45",
            "hubbub history CHANNEL --export",
        ),
        ("PRAGMA application_id = 5", "another program"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = create_database(dir.path(), 1, 10);
        rusqlite::Connection::open(&path)
            .unwrap()
            .execute_batch(change)
            .unwrap();
        let before = fs::read(&path).unwrap();
        let error = Sqlite::open(dir.path()).err().unwrap();
        assert!(
            error.kind == ErrorKind::Incompatible && error.message.contains(reason),
            "{error}"
        );
        assert_eq!(fs::read(&path).unwrap(), before);
    }
}
