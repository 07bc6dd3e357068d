//! Tokens are used on one server, and deleted on another.

use super::client::{Connection, text};
use super::{Check, Run};
use hubbub_net::rt;
use hubbub_simulation::{SECOND, World};
use std::rc::Rc;

pub(super) fn start(world: &World, run: &Rc<Run>) -> Check {
    run.operator()
        .call("account add eve can=read-write=vault")
        .ok();
    run.operator().call("create vault keep=forever").ok();
    run.produce(world, revoke);
    check
}

async fn revoke(run: &Run, number: u32) -> Option<()> {
    let mut admin = Connection::open(run).await?;
    let created = admin.call("token create eve").await?;
    let token = text(&created["token"]);
    let mut eve = Connection::log_in(run, &token).await?;
    eve.call(&format!("schedule vault 90m {number}")).await?;

    let repaired = run.values("repaired").len();
    admin
        .call(&format!("token delete {}", text(&created["id"])))
        .await?;
    run.record("revoked", number);

    // A server without a link or a database keeps its cached ACLs until its next successful poll.
    let mut since = repaired.saturating_sub(1);
    while run.values("fault")[since..].iter().any(|fault| {
        ["Down", "Stall", "Partition"]
            .iter()
            .any(|kind| fault.contains(kind))
    }) {
        since = run.values("repaired").len();
        rt::sleep(2 * SECOND).await;
    }
    let published = eve.call(&format!("publish vault {number}")).await;
    assert_eq!(published, None, "token {number} can still publish");
    assert!(
        Connection::log_in(run, &token).await.is_none(),
        "token {number} can still log in"
    );
    run.record("refused", number);
    Some(())
}

fn check(run: &Run) {
    run.assert_implies("revoked", "refused");
    let revoked = run.values("revoked");
    for data in run.history("vault") {
        assert!(!revoked.contains(&data), "token {data} has published");
    }
}
