//! Lets root act as the owner of a data directory.
//!
//! What a subcommand then creates belongs to the service, and a link that the service has planted
//! leads only where the service could go itself. The change applies to the calling thread, and to
//! those that it starts.

use rustix::process::{Gid, Uid, getgid, getuid};
use rustix::thread::{self, CapabilitySet};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Takes on the user and the group that own `path`, or its closest ancestor if it does not exist
/// yet. Does nothing unless root runs this process.
pub(super) fn act_as_owner(path: &Path) -> std::io::Result<()> {
    if !getuid().is_root() {
        return Ok(());
    }
    thread::set_thread_res_uid(None, Uid::ROOT, None)?;
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().find(|it| it.exists()).unwrap_or(&path);
    let owner = existing.metadata()?;
    if owner.uid() == 0 {
        return Ok(thread::set_thread_res_gid(None, getgid(), None)?);
    }
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(None, Gid::from_raw(owner.gid()), None)?;
    thread::set_thread_res_uid(None, Uid::from_raw(owner.uid()), None)?;

    // On the host, only root can reach a container's volume.
    if !existing.exists() {
        let mut sets = thread::capabilities(None)?;
        sets.effective = CapabilitySet::DAC_READ_SEARCH;
        thread::set_capabilities(None, sets)?;
    }
    Ok(())
}
