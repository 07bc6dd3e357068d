//! Imports the directory `files`, in which earlier versions stored attachments.

use anyhow::Context;
use hubbub_engine::attachments::{self, MIN_CHARGE, RETENTION_MS};
use hubbub_hub::quota::Tenant;
use hubbub_shared::clock;
use hubbub_shared::protocol::limits::MAX_ATTACHMENT_BYTES;
use hubbub_store::repository::attachment::{self, CHUNK_BYTES, NewAttachment};
use hubbub_store::{Database, Durability, Error, Sql};
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// Copies the unexpired attachments of a data directory to the database, and returns their number.
///
/// Attachments keep their URLs, owners and expiry times, and the original files are left unchanged.
/// Each file is imported only once, even if its attachment is deleted later. An interrupted import
/// can be run again.
pub(crate) fn import_files(database: &mut dyn Database, data_dir: &Path) -> anyhow::Result<usize> {
    let directory = data_dir.join("files");
    let files = match scan(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        files => files.with_context(|| format!("cannot read {}", directory.display()))?,
    };

    let mut reader = database.reader()?;
    let mut imported = 0;
    for file in files {
        if !attachment::is_imported(&mut *reader, &file.name)? {
            let path = directory.join(&file.name);
            let content =
                fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
            import(database, &file, &content)
                .with_context(|| format!("cannot import {}", path.display()))?;
            imported += 1;
        }
    }
    if imported > 0 {
        database.sync()?;
    }
    Ok(imported)
}

struct LegacyFile {
    name: String,
    age: Duration,
    owner: Tenant,
}

/// Lists the unexpired attachments, oldest first. An empty file `NAME@TENANT` records the owner of
/// `NAME`.
fn scan(directory: &Path) -> io::Result<Vec<LegacyFile>> {
    let is_alphanumeric =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let mut files = Vec::new();
    let mut owners = HashMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let (Ok(metadata), Ok(name)) = (entry.metadata(), entry.file_name().into_string()) else {
            continue;
        };
        let age = clock::wall()
            .duration_since(metadata.modified()?)
            .unwrap_or_default();
        if let Some((name, owner)) = name.split_once('@') {
            owners.extend(Tenant::parse(owner).map(|owner| (name.to_owned(), owner)));
        } else if name
            .split_once('.')
            .is_some_and(|(id, extension)| is_alphanumeric(id) && is_alphanumeric(extension))
            && metadata.is_file()
            && metadata.len() <= MAX_ATTACHMENT_BYTES as u64
            && age.as_millis() < RETENTION_MS as u128
        {
            files.push(LegacyFile {
                name,
                age,
                owner: Tenant::default(),
            });
        }
    }

    for file in &mut files {
        file.owner = owners.remove(&file.name).unwrap_or_default();
    }
    files.sort_by_key(|file| std::cmp::Reverse(file.age));
    Ok(files)
}

/// Imports one file. Uses one transaction per chunk to avoid blocking other running servers.
fn import(database: &mut dyn Database, file: &LegacyFile, content: &[u8]) -> anyhow::Result<()> {
    let metadata = NewAttachment {
        name: &file.name,
        filename: None,
        channel: None,
        owner: &attachments::owner(file.owner),
        // Use the current time until the import completes. An incomplete attachment with an old
        // timestamp would be deleted as an abandoned upload.
        created_ms: clock::unix_ms(),
        size: content.len(),
        charged: content.len().max(MIN_CHARGE),
    };
    let id = transact(database, |sql| {
        attachment::delete_by_name(sql, &file.name)?;
        attachment::create(sql, metadata)
    })?;
    for (n, chunk) in content.chunks(CHUNK_BYTES).enumerate() {
        transact(database, |sql| {
            attachment::write_chunk(sql, id, n * CHUNK_BYTES, chunk)
        })?;
    }
    let created_ms = metadata.created_ms - file.age.as_millis() as i64;
    let is_complete = transact(database, |sql| {
        attachment::complete_import(sql, id, created_ms)
    })?;
    anyhow::ensure!(is_complete, "another process deleted the incomplete copy");
    Ok(())
}

fn transact<T>(
    database: &mut dyn Database,
    work: impl FnOnce(&mut dyn Sql) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut transaction = database.begin(Durability::Relaxed, &[])?;
    let output = work(&mut *transaction)?;
    transaction.commit()?;
    Ok(output)
}
