//! What survives a killed process, a full disk and a damaged file.

#![allow(clippy::unwrap_used)]

use hubbub_store::repository::history;
use hubbub_store::{Database, Durability, Error, Kind, Payload, Range, Record, Sqlite};
use hubbub_testkit::prerequisite::{self, Tmpfs};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const NOW_MS: i64 = 1_797_532_800_000;

fn open(folder: &Path) -> Sqlite {
    Sqlite::open(folder).unwrap()
}

/// Appends one message to `ops` and returns its place and number.
fn append(database: &mut Sqlite, durability: Durability, text: &str) -> Result<(u64, u64), Error> {
    let place = database.last_place().max((NOW_MS as u64) << 13) + 1;
    let mut transaction = database.begin(durability, &[])?;
    let record =
        Record { place, at_ms: NOW_MS, from: "ann", payload: Payload::Text(text), ..Record::default() };
    let seq = transaction.append("ops", 0, &record)?;
    transaction.commit()?;
    Ok((place, seq))
}

/// The places and numbers of all messages in `ops`.
fn all(database: &Sqlite) -> Vec<(u64, u64)> {
    let page =
        history::newest(&mut *database.reader().unwrap(), "ops", Range::ALL, usize::MAX, usize::MAX).unwrap();
    page.iter().map(|(_, record)| (record.place, record.seq)).collect()
}

const CHILD: &str = "HUBBUB_STORE_CHILD";

/// Not a test: the process that the next one kills. Prints what is committed.
#[test]
fn child_that_appends() {
    let Some(folder) = std::env::var_os(CHILD) else { return };
    let mut database = open(Path::new(&folder));
    let mut out = std::io::stdout();
    for count in 0.. {
        let durability = if count % 8 == 0 { Durability::Soon } else { Durability::Disk };
        let (place, seq) = append(&mut database, durability, &"x".repeat(count % 3000)).unwrap();
        writeln!(out, "committed {place} {seq}").unwrap();
        if count % 100 == 99 {
            database.clean(hubbub_store::Expiry::NEVER, Some(hubbub_store::Budget::UNLIMITED), 1000).unwrap();
        }
    }
}

#[test]
fn nothing_committed_is_lost_when_the_process_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let mut committed = Vec::new();
    for round in 0..20 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "child_that_appends", "--nocapture"])
            .env(CHILD, folder.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut out = BufReader::new(child.stdout.take().unwrap());
        // Where in a commit the signal arrives is up to the two processes.
        let mut left = round * 37 % 100;
        let mut line = String::new();
        while left > 0 && out.read_line(&mut line).unwrap() > 0 {
            left -= 1;
        }
        child.kill().unwrap();
        child.wait().unwrap();
        out.read_to_string(&mut line).unwrap();
        let whole = line.rsplit_once('\n').map_or("", |(whole, _)| whole);
        for line in whole.lines().filter_map(|line| line.split_once("committed ")) {
            let (place, seq) = line.1.split_once(' ').unwrap();
            committed.push((place.parse::<u64>().unwrap(), seq.parse::<u64>().unwrap()));
        }
        let database = open(folder.path());
        let found = all(&database);
        let lost: Vec<_> = committed.iter().filter(|message| found.binary_search(message).is_err()).collect();
        assert!(lost.is_empty(), "lost {lost:?}");
        assert!(
            found.iter().map(|(_, seq)| *seq).eq(1..=found.len() as u64),
            "a number is missing or repeated"
        );
    }
    assert!(committed.len() > 100, "the children only committed {}", committed.len());
}

/// Not a test: the process whose disk fails in the next one.
#[test]
fn child_with_a_failing_disk() {
    let Some(folder) = std::env::var_os(CHILD) else { return };
    let mut database = open(Path::new(&folder));
    let (mut committed, mut failures) = (Vec::new(), 0);
    while committed.len() < 100 {
        match append(&mut database, Durability::Disk, "hello") {
            Ok(message) => committed.push(message),
            Err(error) => {
                assert_eq!(error.kind, Kind::Io, "{error}");
                failures += 1;
            }
        }
    }
    assert_eq!(all(&database), committed);
    assert!(committed.iter().map(|(_, seq)| *seq).eq(1..=100));
    println!("{failures} failures");
}

#[test]
fn a_failing_disk_refuses_and_works_again_when_it_recovers() {
    let folder = tempfile::tempdir().unwrap();
    let Some(mut strace) = prerequisite::program("strace") else { return };
    let probe = prerequisite::succeeds(Command::new(strace.get_program()).arg("true"));
    let Some(()) = prerequisite::require("ptrace", prerequisite::ROOT, probe) else { return };
    let output = strace
        .args(["-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync"])
        .args(["-e", "inject=fsync,fdatasync:error=EIO:when=40..45"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "child_with_a_failing_disk", "--nocapture"])
        .env(CHILD, folder.path())
        .output()
        .unwrap();
    let said =
        String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains(" failures") && !said.contains("0 failures"), "{said}");
    assert_eq!(all(&open(folder.path())).len(), 100);
}

#[test]
fn a_full_disk_refuses_and_works_again_when_there_is_room() {
    let directory = tempfile::tempdir().unwrap();
    let folder = directory.path();
    let Some(_disk) = Tmpfs::mount(folder, 3 << 20) else { return };
    let ballast = folder.join("ballast");
    fs::write(&ballast, vec![0; 1 << 20]).unwrap();
    let mut database = open(folder);
    let mut committed = Vec::new();
    let error = loop {
        match append(&mut database, Durability::Disk, &"x".repeat(5000)) {
            Ok(message) => committed.push(message),
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind, Kind::Full, "{error}");
    assert!(append(&mut database, Durability::Disk, &"x".repeat(500_000))
        .is_err_and(|error| error.kind == Kind::Full));
    assert_eq!(all(&database), committed);

    fs::remove_file(ballast).unwrap();
    committed.push(append(&mut database, Durability::Disk, &"x".repeat(5000)).unwrap());
    assert_eq!(all(&database), committed);
    assert!(committed.iter().map(|(_, seq)| *seq).eq(1..=committed.len() as u64));
    drop(database);
    assert_eq!(all(&open(folder)), committed);
}

/// A closed database with some messages, and its path.
fn filled(folder: &Path, messages: usize, bytes: usize) -> PathBuf {
    let mut database = open(folder);
    for _ in 0..messages {
        append(&mut database, Durability::Soon, &"x".repeat(bytes)).unwrap();
    }
    folder.join("hubbub.db")
}

/// Checks that opening fails repeatedly, and leaves the file in place.
fn assert_refused(folder: &Path, length: u64) {
    for _ in 0..2 {
        assert_eq!(Sqlite::open(folder).unwrap_err().kind, Kind::Damaged);
    }
    assert_eq!(fs::metadata(folder.join("hubbub.db")).unwrap().len(), length);
}

#[test]
fn a_truncated_file_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = filled(folder.path(), 100, 1000);
    let length = fs::metadata(&path).unwrap().len() / 2;
    File::options().write(true).open(&path).unwrap().set_len(length).unwrap();
    assert_refused(folder.path(), length);
}

#[test]
fn a_file_that_is_no_database_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("hubbub.db"), "x".repeat(5000)).unwrap();
    assert_refused(folder.path(), 5000);
}

/// Flips a bit in the first page of the table `message`.
fn flip(path: &Path) {
    let plain = rusqlite::Connection::open(path).unwrap();
    let select =
        "SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = 'message'";
    let at: i64 = plain.query_row(select, [], |row| row.get(0)).unwrap();
    drop(plain);
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 0x10], at as u64).unwrap();
}

#[test]
fn a_flipped_bit_is_found_at_the_start_in_a_small_file() {
    let folder = tempfile::tempdir().unwrap();
    let path = filled(folder.path(), 100, 1000);
    flip(&path);
    assert_refused(folder.path(), fs::metadata(&path).unwrap().len());
}

#[test]
fn damage_in_a_large_file_is_found_by_its_first_reader_and_refused_at_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    let path = filled(folder.path(), 40, 1 << 20);
    let length = fs::metadata(&path).unwrap().len();
    flip(&path);
    let database = open(folder.path());
    let error = history::newest(&mut *database.reader().unwrap(), "ops", Range::ALL, 10, 1000).unwrap_err();
    assert_eq!(error.kind, Kind::Damaged, "{error}");
    drop(database);
    assert_refused(folder.path(), length);
}

#[test]
fn concurrent_writers_create_one_database_and_number_a_channel_together() {
    let folder = tempfile::tempdir().unwrap();
    let all_open = std::sync::Barrier::new(3);
    let write = || {
        let mut database = open(folder.path());
        all_open.wait();
        (0..200).map(|_| append(&mut database, Durability::Soon, "x").unwrap().1).collect::<Vec<_>>()
    };
    let mut numbers: Vec<u64> = std::thread::scope(|scope| {
        [(); 3].map(|()| scope.spawn(write)).into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });

    numbers.sort_unstable();
    assert!(numbers.into_iter().eq(1..=600));
    assert_eq!(all(&open(folder.path())).len(), 600);
}

#[test]
fn files_of_newer_versions_and_other_programs_are_refused_and_left_alone() {
    for (change, reason) in
        [("PRAGMA user_version = 99", "newer"), ("PRAGMA application_id = 5", "another program")]
    {
        let folder = tempfile::tempdir().unwrap();
        let path = filled(folder.path(), 1, 10);
        rusqlite::Connection::open(&path).unwrap().execute_batch(change).unwrap();
        let before = fs::read(&path).unwrap();
        let error = Sqlite::open(folder.path()).unwrap_err();
        assert!(error.kind == Kind::Other && error.message.contains(reason), "{error}");
        assert_eq!(fs::read(&path).unwrap(), before);
    }
}
