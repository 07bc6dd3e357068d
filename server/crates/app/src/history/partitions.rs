//! Keeps the record of network partitions in the database, for subscribers that return after the
//! servers have been restarted.

use crate::context::{Result, Server, SqlResult};
use hubbub_broker::quota::Tenant;
use hubbub_cluster::peers::partitions::Partition;
use hubbub_net::rt;
use hubbub_shared::protocol::limits::MAX_PARTITIONS;
use hubbub_store::hints::POLL_INTERVAL;
use hubbub_store::{Sql, SqlExt, ToParam};
use std::sync::Arc;

/// Loads the stored partitions, and spawns the task that saves new ones. Fails with `storage`.
pub(crate) async fn start(server: &Arc<Server>) -> Result<()> {
    let stored = server.store.query(Tenant::default().id, |sql| {
        sql.query("SELECT start_hlc, end_hlc FROM network_partition", &[])
    });
    for (start, end) in stored.await? {
        (server.cluster.peers.partitions).insert(Partition { start, end });
    }
    rt::spawn(save_partitions(server.clone()));
    Ok(())
}

/// Never returns.
async fn save_partitions(server: Arc<Server>) {
    let partitions = &server.cluster.peers.partitions;
    let save_all = || {
        let list = partitions.list();
        server.store.transact(move |sql| save(sql, &list))
    };
    let mut healed = partitions.healed.listen();
    loop {
        healed.await;
        healed = partitions.healed.listen();
        while save_all().await.is_err() {
            rt::tick(POLL_INTERVAL).await;
        }
    }
}

/// Adds the partitions that have no row, and deletes the oldest beyond the limit.
fn save(sql: &mut dyn Sql, partitions: &[Partition]) -> SqlResult<()> {
    let insert = "INSERT INTO network_partition (start_hlc, end_hlc) VALUES ($1, $2)
        ON CONFLICT DO NOTHING";
    let rows =
        (partitions.iter()).map(|Partition { start, end }| vec![start.to_param(), end.to_param()]);
    sql.execute_many(insert, &Vec::from_iter(rows))?;

    let delete = "DELETE FROM network_partition WHERE end_hlc <=
        (SELECT end_hlc FROM network_partition ORDER BY end_hlc DESC LIMIT 1 OFFSET $1)";
    sql.execute(delete, &[&MAX_PARTITIONS]).map(drop)
}
