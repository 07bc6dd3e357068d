//! `hubbubd migrate`: copies the data of a stopped server from its file to PostgreSQL, or back. Called by `main`. It never
//! deletes the source, nor a file that it replaces.

use crate::data_dir::{Location, Marker};
use anyhow::{bail, Context};
use hubbub_hub::Now;
use hubbub_store::{Address, Copied, Database, Kind, Postgres, Sqlite, SqliteReader};
use std::fs::{self, DirBuilder, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The characters of the progress bar.
const BAR: usize = 40;

/// Adds the file in a data folder to a database, for the server of this name.
pub fn migrate_to(store: &Address, folder: &Path, name: &str, out: &mut impl Write) -> anyhow::Result<()> {
    // Opening it to write would make an empty one.
    SqliteReader::open(folder)?;
    let file = open(folder)?;
    let shared = Postgres::open(store.clone(), name, Some(file.server()));
    let copied = copy(&file, &mut shared.with_context(|| format!("cannot open {store}"))?)?;
    Marker::new(folder)
        .set_location(&Location::Postgres(store.to_string()))
        .with_context(|| format!("cannot write in {}", folder.display()))?;
    writeln!(out, "{copied} to {store}\nadd to the options of the server: --name {name} --store {store}")?;
    Ok(())
}

/// Makes a new file in a data folder, with the whole history, and the schedules and jobs of the server of this name.
pub fn migrate_from(store: &Address, folder: &Path, name: &str, out: &mut impl Write) -> anyhow::Result<()> {
    let (path, new) = (folder.join("hubbub.db"), folder.join("hubbub.db.migrating"));
    let old = path.exists().then(|| open(folder)).transpose()?;
    let shared = Postgres::open(store.clone(), name, None).with_context(|| format!("cannot open {store}"))?;
    let mut channels = 0;
    shared.reader()?.channels(&mut |_| channels += 1)?;
    if channels == 0 {
        bail!("no hub has kept anything in {store}: is this the right database?");
    }
    if !shared.watch()?.incoming(1)?.is_empty() {
        bail!("messages of hubbub_publish wait in {store}: stop the applications, and run a server until hubbub.incoming is empty");
    }
    let cannot = || format!("cannot write in {}", folder.display());
    // It is there if the last try was cut off.
    let _ = fs::remove_dir_all(&new);
    DirBuilder::new().recursive(true).mode(0o700).create(&new).with_context(cannot)?;
    let copied = copy(&shared, &mut open(&new)?)?;
    if let Some(mut old) = old {
        old.finish()?;
        drop(old);
        let aside = folder.join(format!("hubbub.db.before-{}", Now::read().unix_ms));
        fs::rename(&path, &aside).with_context(cannot)?;
        writeln!(out, "the old file is now {}", aside.display())?;
    }
    fs::rename(new.join("hubbub.db"), &path).with_context(cannot)?;
    fs::remove_dir_all(&new).and_then(|()| File::open(folder)?.sync_all()).with_context(cannot)?;
    Marker::new(folder).set_location(&Location::Own).with_context(cannot)?;
    writeln!(out, "{copied} to {}\nstart the server without --store", path.display())?;
    Ok(())
}

fn open(folder: &Path) -> anyhow::Result<Sqlite> {
    match Sqlite::open(folder) {
        Err(error) if error.kind == Kind::InUse => bail!("{error}; stop it first with `hubbubd shutdown`"),
        opened => Ok(opened?),
    }
}

/// Copies, and shows on standard error how far it is: a bar on a terminal, and elsewhere a line for every tenth.
fn copy(from: &dyn Database, to: &mut dyn Database) -> anyhow::Result<String> {
    let (is_terminal, mut shown) = (io::stderr().is_terminal(), None);
    let copied = hubbub_store::copy(from, to, &mut |done, total| {
        let percent = (done * 100).checked_div(total).unwrap_or(100) as usize;
        let step = if is_terminal { percent } else { percent / 10 };
        if shown.replace(step) != Some(step) {
            let (bar, words) =
                ("#".repeat(percent * BAR / 100), format!("{percent:3}%  {done} of {total} messages"));
            let line = if is_terminal { format!("\r[{bar:BAR$}] {words}") } else { words + "\n" };
            let _ = io::stderr().write_all(line.as_bytes());
        }
    });
    if is_terminal && shown.is_some() {
        let _ = writeln!(io::stderr());
    }
    let Copied { channels, messages, schedules, jobs, access } =
        copied.context("the copy is not complete, and may be repeated")?;
    Ok(format!(
        "copied messages ({messages}), channels ({channels}), schedules ({schedules}), jobs ({jobs}), \
         and accounts, rules and other records ({access})"
    ))
}
