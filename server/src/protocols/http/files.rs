//! Files that belong to messages: kept in the data folder within a budget, and sent in pieces to whoever knows their address,
//! which nobody can guess. All of it is done by the worker pool, because disks are slow.

use super::problem::Problem;
use super::response::push_head;
use crate::access::unguessable;
use crate::files::{create_private_dir, write_whole};
use crate::net::connection::{Input, Protocol};
use crate::operations::{Server, Slow};
use hubbub_hub::quota::Tenant;
use hubbub_hub::{Batch, Client, Farewell};
use hubbub_shared::notification::Attachment;
use hubbub_shared::refusal::{Code, Refusal};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The largest file.
pub const MAX_FILE: usize = 16 << 20;
/// How long a file is kept, if there is room.
const KEPT: Duration = Duration::from_secs(7 * 86_400);
/// The bytes of a file that are read at a time.
const PIECE: usize = 256 << 10;
/// The bytes that a file counts at least: one disk block.
const MIN_SIZE: usize = 4 << 10;

/// The files of one server.
pub struct Files {
    folder: PathBuf,
    /// The bytes that they may have together.
    budget: u64,
    /// Held while a file is added.
    adding: Mutex<()>,
}

impl Files {
    /// Keeps them in a folder, which is made when there is one.
    pub fn new(folder: PathBuf, budget: u64) -> Files {
        Files { folder, budget, adding: Mutex::default() }
    }

    /// Whether a file of so many bytes could be kept.
    pub fn check(&self, bytes: usize) -> Result<(), Problem> {
        match bytes as u64 <= self.budget {
            true => Ok(()),
            false => Err(Problem::new(41301, format!("this server has {} bytes for files", self.budget))),
        }
    }

    /// Stores a file for `owner`, evicting its oldest ones if necessary. `url` is the address of the hub. Blocks.
    ///
    /// Fails with status 413 if the file exceeds the owner's quota, and with 507 if the disk fails.
    pub fn keep(&self, name: &str, bytes: &[u8], url: &str, owner: Tenant) -> Result<Attachment, Problem> {
        let _guard = self.adding.lock();
        if !self.make_room(bytes.len(), owner).map_err(|error| problem(&error))? {
            return Err(Problem::new(41301, "this file exceeds your storage quota; send a smaller one"));
        }
        self.write(name, bytes, url, owner).map_err(|error| problem(&error))
    }

    fn write(&self, name: &str, bytes: &[u8], url: &str, owner: Tenant) -> io::Result<Attachment> {
        let (media_type, extension) = match infer::get(bytes) {
            Some(kind) => (kind.mime_type(), kind.extension()),
            None if std::str::from_utf8(bytes).is_ok() => ("text/plain", "txt"),
            None => ("application/octet-stream", "bin"),
        };
        let id = unguessable().map_err(io::Error::other)?;
        if owner.is_limited() {
            write_whole(&self.folder.join(format!("{id}.{extension}@{owner}")), &[], 0o600)?;
        }
        write_whole(&self.folder.join(format!("{id}.{extension}")), bytes, 0o600)?;
        let ends = SystemTime::now() + KEPT;
        Ok(Attachment {
            name: if name.is_empty() { format!("attachment.{extension}") } else { name.to_owned() },
            url: format!("{url}/file/{id}.{extension}"),
            media_type: Some(media_type.to_owned()),
            size: Some(bytes.len() as u64),
            expires: ends.duration_since(SystemTime::UNIX_EPOCH).ok().map(|time| time.as_secs()),
        })
    }

    /// Evicts the oldest files of `owner` until `bytes` more fit its quota. Only unlimited tenants go on to evict
    /// those of others. Returns false, and evicts nothing, if that would not be enough.
    fn make_room(&self, bytes: usize, owner: Tenant) -> io::Result<bool> {
        let budget = usize::try_from(self.budget).unwrap_or(usize::MAX);
        let size = bytes.max(MIN_SIZE.min(budget));
        let is_own = |file: &Stored| file.owner == Some(owner).filter(|owner| owner.is_limited());
        let mut files = self.scan()?;
        let mut used: usize = files.iter().map(|file| file.size).sum();
        files.retain(|file| is_own(file) || !owner.is_limited());
        files.sort_by_key(|file| (!is_own(file), file.modified));

        let (mut held, mut victims) = (files.iter().map(|file| file.size).sum::<usize>(), 0);
        while used + size > budget || !owner.may_hold(held + size, used, budget) {
            let Some(file) = files.get(victims) else { return Ok(false) };
            (used, held, victims) = (used - file.size, held - file.size, victims + 1);
        }
        for Stored { name, owner, .. } in &files[..victims] {
            std::fs::remove_file(self.folder.join(name))?;
            if let Some(owner) = owner {
                std::fs::remove_file(self.folder.join(format!("{name}@{owner}")))?;
            }
        }
        Ok(true)
    }

    /// Lists the stored files, and removes expired ones. An empty file `NAME@TENANT` records the owner of `NAME`,
    /// which keeps the owner out of the URL.
    fn scan(&self) -> io::Result<Vec<Stored>> {
        create_private_dir(&self.folder)?;
        let (mut files, mut owners) = (Vec::new(), HashMap::new());
        for entry in std::fs::read_dir(&self.folder)? {
            let entry = entry?;
            // The operator may have removed it.
            let (Ok(metadata), Ok(name)) = (entry.metadata(), entry.file_name().into_string()) else {
                continue;
            };
            let modified = metadata.modified()?;
            if modified.elapsed().is_ok_and(|age| age > KEPT) {
                std::fs::remove_file(entry.path())?;
            } else if let Some((name, owner)) = name.split_once('@') {
                owners.insert(name.to_owned(), Tenant::parse(owner));
            } else {
                files.push(Stored {
                    name,
                    size: MIN_SIZE.max(metadata.len() as usize),
                    modified,
                    owner: None,
                });
            }
        }
        for file in &mut files {
            file.owner = owners.remove(&file.name).flatten();
        }
        Ok(files)
    }

    /// Opens a file by its name. Blocks.
    fn open(&self, name: &str) -> Option<(File, usize)> {
        let (id, extension) = name.split_once('.')?;
        let is_name = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        let path = (is_name(id) && is_name(extension)).then(|| self.folder.join(name))?;
        let file = File::open(path).ok()?;
        let length = usize::try_from(file.metadata().ok()?.len()).ok()?;
        Some((file, length))
    }
}

struct Stored {
    name: String,
    size: usize,
    modified: SystemTime,
    /// `None` for all unlimited tenants.
    owner: Option<Tenant>,
}

/// A piece that was read, and the file with what is left of it.
type Piece = Option<(Vec<u8>, File, usize)>;

/// A connection that is sent a file.
pub struct Download {
    server: Arc<Server>,
    client: Arc<Client>,
    next: Option<Slow<Piece>>,
    has_begun: bool,
    is_over: bool,
    name: String,
}

impl Download {
    /// Begins to read a file.
    pub fn start(
        server: &Arc<Server>,
        client: &Arc<Client>,
        files: Arc<Files>,
        name: &str,
    ) -> Result<Download, Problem> {
        let wanted = name.to_owned();
        let next = Slow::start(&server.services.pool, client, move || {
            let (file, length) = files.open(&wanted)?;
            read(file, length)
        })?;
        let (server, client, name) = (server.clone(), client.clone(), name.to_owned());
        Ok(Download { server, client, next: Some(next), has_begun: false, is_over: false, name })
    }

    /// Sends what was read, and has the next piece read.
    fn go_on(&mut self, piece: Piece, batch: &mut Batch) -> Result<(), Problem> {
        let Some((bytes, file, left)) = piece else {
            self.is_over = true;
            // The client sees that the file is not complete.
            return if self.has_begun { Ok(()) } else { Err(Problem::new(40401, "there is no such file")) };
        };
        let has_begun = std::mem::replace(&mut self.has_begun, true);
        batch.write(&self.client, 0, |out| {
            if !has_begun {
                push_head(200, media_type(&self.name), HEADERS, bytes.len() + left, out);
            }
            out.extend_from_slice(&bytes);
        });
        self.is_over = left == 0;
        self.next = match left {
            0 => None,
            left => Some(Slow::start(&self.server.services.pool, &self.client, move || read(file, left))?),
        };
        Ok(())
    }
}

/// What others have sent may be a page. It must not run as one of the hub's.
const HEADERS: &str = "Connection: close\r\nCache-Control: private, max-age=604800, immutable\r\n\
    Content-Security-Policy: default-src 'none'; sandbox\r\n";

fn media_type(name: &str) -> &'static str {
    let extension = name.rsplit('.').next().unwrap_or_default();
    KINDS.iter().find(|(known, _)| *known == extension).map_or("application/octet-stream", |(_, kind)| kind)
}

/// What browsers show. They offer to save everything else.
const KINDS: [(&str, &str); 10] = [
    ("txt", "text/plain; charset=utf-8"),
    ("png", "image/png"),
    ("jpg", "image/jpeg"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("avif", "image/avif"),
    ("mp4", "video/mp4"),
    ("webm", "video/webm"),
    ("mp3", "audio/mpeg"),
    ("pdf", "application/pdf"),
];

fn read(mut file: File, left: usize) -> Piece {
    let mut bytes = vec![0; left.min(PIECE)];
    file.read_exact(&mut bytes).ok()?;
    Some((bytes, file, left - left.min(PIECE)))
}

/// Why a file was not kept.
fn problem(error: &io::Error) -> Problem {
    log::warn!("a file was not kept: {error}");
    Refusal::new(Code::Storage, "the server's disk is full or fails, so it keeps no files now").into()
}

impl Protocol for Download {
    fn on_data(&mut self, batch: &mut Batch, input: Input<'_>) -> usize {
        if let Some(piece) = self.next.as_ref().and_then(Slow::take) {
            if let Err(problem) = self.go_on(piece, batch) {
                self.is_over = true;
                // After the first piece, a part is missing, and the client sees that.
                if !self.has_begun {
                    batch.write(&self.client, 0, |out| super::response::push_last_problem(&problem, out));
                }
            }
        }
        input.unread().len()
    }

    /// A slow client gets all of it.
    fn is_finished(&self) -> bool {
        self.is_over && self.client.has_read_all()
    }

    fn is_blocked(&self) -> bool {
        self.client.is_waiting() || !self.client.has_read_all()
    }

    fn has_work(&self) -> bool {
        self.next.is_some()
    }

    fn on_disconnect(&mut self, reason: &'static str, batch: &mut Batch) {
        let reason = if self.is_over { "closed by client" } else { reason };
        self.server.hub.close(&self.client, Farewell::Left(reason), batch);
    }
}
