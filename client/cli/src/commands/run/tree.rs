//! Stops a command with its descendants. They share our process group, so that cannot be signaled.

use hubbub_shared::clock;
use std::time::Duration;
use sysinfo::{Pid, Process, ProcessRefreshKind, ProcessStatus, ProcessesToUpdate, Signal, System};

/// How long the processes may clean up, before they are killed.
const KILL_DELAY: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Terminates a process and its descendants, and kills those that remain after [`KILL_DELAY`].
pub(super) fn stop(root: rustix::process::Pid) {
    let Some(mut tree) = Tree::find(Pid::from_u32(root.as_raw_pid().cast_unsigned())) else {
        let _ = rustix::process::kill_process(root, rustix::process::Signal::KILL);
        return;
    };
    tree.signal(Signal::Term);
    // A suspended process acts on a signal only once it continues.
    tree.signal(Signal::Continue);

    let started_at = clock::now();
    while !tree.members.is_empty() && clock::since(started_at) < KILL_DELAY {
        std::thread::sleep(CHECK_INTERVAL);
        tree.refresh();
    }
    tree.signal(Signal::Kill);
}

/// The living descendants of a process. They remain members if their parent ends.
struct Tree {
    system: System,
    members: Vec<Pid>,
}

impl Tree {
    /// Returns `None` if the system does not list `root`.
    fn find(root: Pid) -> Option<Tree> {
        let mut tree = Tree {
            system: System::new().ok()?,
            members: vec![root],
        };
        tree.refresh();
        (!tree.members.is_empty()).then_some(tree)
    }

    fn refresh(&mut self) {
        let Tree { system, members } = self;
        let details = ProcessRefreshKind::nothing().without_tasks();
        let _ = system.refresh_processes_specifics(ProcessesToUpdate::All, true, details);

        let mut next = 0;
        while let Some(&parent) = members.get(next) {
            for (pid, process) in system.processes() {
                if process.parent() == Some(parent) && !members.contains(pid) {
                    members.push(*pid);
                }
            }
            next += 1;
        }
        let is_alive = |process: &Process| process.status() != ProcessStatus::Zombie;
        members.retain(|pid| system.process(*pid).is_some_and(is_alive));
    }

    fn signal(&self, signal: Signal) {
        for pid in &self.members {
            if let Some(process) = self.system.process(*pid) {
                let _ = process.kill_with(signal);
            }
        }
    }
}
