//! The servers that this user runs on this machine: the run folder lists them. Finds the data folder of the one that
//! this client is connected to, and the one that serves an older system. Writes nothing.

use hubbub_shared::run::{default_dir, RunFile, MAX_RUN_FILE, MAX_RUN_FILES, RUN_FILE_END, SERVICE_DATA_DIR};
use rustix::fs::{flock, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::geteuid;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The run folder of servers that were not told another.
pub fn run_folder() -> PathBuf {
    let user = geteuid().as_raw();
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    // After `su`, the variable may name the folder of another user: then it does not count.
    let is_own = |path: &PathBuf| {
        path.is_absolute() && fs::metadata(path).is_ok_and(|found| found.is_dir() && found.uid() == user)
    };
    default_dir(runtime.filter(is_own).as_deref(), &std::env::temp_dir(), user)
}

/// Bytes read of a pid file at most: a process id has ten digits.
const MAX_PID_FILE: u64 = 64;

/// The pid file in the data folder of a server that was not told another. Protocol.
const PID_FILE: &str = "hubbubd.pid";

/// The data folder of the server at the other end of a connection, given by its local and its peer address. `None` if
/// this user does not run it on this machine.
///
/// The kernel says which process has the other end. What the other end says about itself proves nothing: any program
/// can take a port and repeat what a server says.
pub fn data_folder_of(
    run_folder: &Path,
    usual: Option<PathBuf>,
    addrs: (SocketAddr, SocketAddr),
) -> Option<PathBuf> {
    let socket = peer_socket(addrs)?;
    let listed = runs(run_folder).into_iter().map(|run| (run.data_dir, run.pid_file));
    // A server that a service manager has started may have another run folder.
    let usual = usual.into_iter().chain([SERVICE_DATA_DIR.into()]);
    let mut servers = listed.chain(usual.map(|folder| (folder.clone(), folder.join(PID_FILE))));
    servers
        .find(|(_, pid_file)| Living::at(pid_file).is_some_and(|it| it.has(&socket)))
        .map(|(folder, _)| folder)
}

/// The socket at the other end of a connection within this machine, as the links in `/proc/PID/fd` name it. Only
/// Linux tells.
fn peer_socket((local, peer): (SocketAddr, SocketAddr)) -> Option<String> {
    // A server that listens on [::] sees IPv4 clients at mapped IPv6 addresses.
    let plain = |addr: SocketAddr| SocketAddr::new(addr.ip().to_canonical(), addr.port());
    let wanted = Some((plain(peer), plain(local)));
    ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| {
        let table = fs::read_to_string(table).ok()?;
        let mut rows = table.lines().map(|row| row.split_ascii_whitespace().collect::<Vec<_>>());
        let row = rows.find(|row| match row[..] {
            [_, local, remote, ..] => kernel_addr(local).zip(kernel_addr(remote)) == wanted,
            _ => false,
        })?;
        Some(format!("socket:[{}]", row.get(9)?))
    })
}

/// Parses an address of the kernel's tables: words of 32 bits in this machine's byte order, then the port.
fn kernel_addr(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at: usize| Some(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let ip = match ip.len() {
        8 => IpAddr::from(word(0)?),
        _ => {
            let bytes = [word(0)?, word(8)?, word(16)?, word(24)?].concat();
            IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical()
        }
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// The servers that tell of themselves in a run folder. Whether they still live is told by
/// [`Living::of`].
pub fn runs(run_folder: &Path) -> Vec<RunFile> {
    // Others who could write there could have this client read where they want.
    let is_private = |found: fs::Metadata| {
        found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o022 == 0
    };
    if !fs::symlink_metadata(run_folder).is_ok_and(is_private) {
        return Vec::new();
    }
    let Ok(entries) = fs::read_dir(run_folder) else { return Vec::new() };
    let entries = entries.take(MAX_RUN_FILES).filter_map(Result::ok);
    let read =
        |entry: fs::DirEntry| read(&entry.path(), entry.file_name().to_str()?.strip_suffix(RUN_FILE_END)?);
    entries.filter_map(read).collect()
}

/// Proof that a server lives: the lock on its pid file, which the kernel ends with the process.
pub struct Living {
    pid: u32,
    pid_file: File,
}

impl Living {
    /// The proof for a run, if its process is there.
    pub fn of(run: &RunFile) -> Option<Living> {
        Living::at(&run.pid_file).filter(|living| living.pid == run.serving.pid)
    }

    /// The proof for the server that has a pid file.
    fn at(path: &Path) -> Option<Living> {
        let mut pid_file = File::open(path).ok()?;
        match flock(&pid_file, FlockOperation::NonBlockingLockShared) {
            Err(Errno::WOULDBLOCK) => {}
            // Nobody holds it, or it cannot be known: then it is not that server.
            _ => return None,
        }
        let mut text = String::new();
        (&mut pid_file).take(MAX_PID_FILE).read_to_string(&mut text).ok()?;
        Some(Living { pid: text.trim_ascii().parse().ok()?, pid_file })
    }

    /// Whether the process has this socket.
    fn has(&self, socket: &str) -> bool {
        let Ok(files) = fs::read_dir(format!("/proc/{}/fd", self.pid)) else { return false };
        files
            .flatten()
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == socket))
    }

    /// Waits until the process has ended. Blocks.
    pub fn wait_gone(self) -> io::Result<()> {
        loop {
            match flock(&self.pid_file, FlockOperation::LockShared) {
                Err(Errno::INTR) => {}
                answer => return Ok(answer?),
            }
        }
    }
}

fn read(path: &Path, id: &str) -> Option<RunFile> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let found = file.metadata().ok()?;
    if !found.is_file() || found.uid() != geteuid().as_raw() {
        return None;
    }
    let mut content = Vec::new();
    file.take(MAX_RUN_FILE as u64 + 1).read_to_end(&mut content).ok()?;
    RunFile::parse(id, &content).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::os::unix::fs::PermissionsExt;

    /// Writes a run file, and the pid file that it names.
    fn register(dir: &Path, id: &str, pid: u32, data_dir: &str) -> File {
        let pid_file = dir.join(format!("{id}.pid"));
        fs::write(&pid_file, format!("{pid}\n")).unwrap();
        let content = format!(
            "{{\"id\":\"{id}\",\"cluster\":\"hubbub\",\"pid\":{pid},\"name\":\"alpha\",\"origin\":\"alpha-1\",\
             \"client_addr\":\"127.0.0.1:7411\",\"peer_addr\":null,\"doors\":{{}},\
             \"data_dir\":\"{data_dir}\",\"pid_file\":\"{}\"}}",
            pid_file.display()
        );
        fs::write(dir.join(format!("{id}.json")), content).unwrap();
        let held = File::open(pid_file).unwrap();
        flock(&held, FlockOperation::LockExclusive).unwrap();
        held
    }

    #[test]
    fn the_data_folder_belongs_to_the_process_at_the_other_end() {
        let dir = tempfile::tempdir().unwrap();
        let own = std::process::id();
        let _others = [register(dir.path(), "1", 1, "/other"), register(dir.path(), "2", own, "relative")];
        fs::write(dir.path().join("4.json"), "not JSON").unwrap();
        for listen in ["127.0.0.1:0", "[::1]:0", "[::]:0"] {
            if listen.starts_with('[') && hubbub_testkit::prerequisite::ipv6().is_none() {
                return;
            }
            let listener = TcpListener::bind(listen).unwrap();
            let port = listener.local_addr().unwrap().port();
            let host = if listen == "[::1]:0" { "::1" } else { "127.0.0.1" };
            let client = TcpStream::connect((host, port)).unwrap();
            let accepted = listener.accept().unwrap();
            let addrs = (client.local_addr().unwrap(), client.peer_addr().unwrap());
            let found = || data_folder_of(dir.path(), None, addrs);
            assert_eq!(found(), None, "another process is registered");
            let held = register(dir.path(), "3", own, "/own");
            assert_eq!(found(), Some("/own".into()), "{listen}");
            assert_eq!(data_folder_of(&dir.path().join("absent"), None, addrs), None);
            fs::rename(dir.path().join("3.pid"), dir.path().join(PID_FILE)).unwrap();
            let usual = Some(dir.path().to_owned());
            assert_eq!(data_folder_of(&dir.path().join("absent"), usual.clone(), addrs), usual);
            held.unlock().unwrap();
            assert_eq!(data_folder_of(dir.path(), usual, addrs), None, "nobody holds the pid file");
            drop(accepted);
        }
    }

    #[test]
    fn a_run_folder_that_others_can_write_to_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let _held = register(dir.path(), "1", 7, "/d");
        std::os::unix::fs::symlink(dir.path().join("1.json"), dir.path().join("2.json")).unwrap();
        assert_eq!(runs(dir.path()).len(), 1, "links are ignored");
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert!(runs(dir.path()).is_empty());
    }

    #[test]
    fn a_lock_proves_that_a_server_lives() {
        let dir = tempfile::tempdir().unwrap();
        let pid_file = dir.path().join("hubbubd.pid");
        let run = |pid| {
            let content = format!(
                "{{\"id\":\"1\",\"cluster\":\"hubbub\",\"pid\":{pid},\"name\":\"alpha\",\"origin\":\"alpha-1\",\
                 \"client_addr\":\"127.0.0.1:7411\",\"peer_addr\":null,\"doors\":{{}},\
                 \"data_dir\":\"/d\",\"pid_file\":\"{}\"}}",
                pid_file.display()
            );
            RunFile::parse("1", content.as_bytes()).unwrap()
        };
        assert!(Living::of(&run(7)).is_none(), "there is no file");
        fs::write(&pid_file, "7\n").unwrap();
        assert!(Living::of(&run(7)).is_none(), "nobody holds it");
        let held = File::open(&pid_file).unwrap();
        flock(&held, FlockOperation::LockExclusive).unwrap();
        assert!(Living::of(&run(8)).is_none(), "another process holds it");
        let living = Living::of(&run(7)).unwrap();
        let waiting = std::thread::spawn(move || living.wait_gone().unwrap());
        drop(held);
        waiting.join().unwrap();
        assert!(Living::of(&run(7)).is_none());
    }
}
