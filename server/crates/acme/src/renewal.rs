//! Orders a certificate when the renewal timer is due.
//!
//! The database counts the orders, so neither restarts nor further servers exceed the authority's
//! rate limits.

use crate::client::AuthorityClient;
use crate::db::{self, Renewal};
use crate::{AcmeConfig, POLL_INTERVAL, order};
use anyhow::Context;
use hubbub_broker::Rfc3339;
use hubbub_net::rt;
use hubbub_net::tls::certificates::pem_validity;
use hubbub_shared::clock;
use hubbub_store::Store;
use hubbub_store::{Error, Transaction, Urgency};
use std::ops::Range;
use std::time::{Duration, SystemTime};

/// The lease on the renewal timer. It lasts until an order is finalized, after which
/// [`db::hold`] stops other servers from ordering.
const LEASE: Duration = Duration::from_secs(120);
/// The delays after consecutive failures, in seconds. The last one repeats. They leave some of
/// the rate limit for restarts.
const BACKOFF_S: [u64; 6] = [10, 120, 600, 900, 1800, 3600];

/// Makes an order due if there is no certificate yet, or if the latest order has failed.
pub(crate) async fn register(config: &AcmeConfig, store: &Store) {
    let name = config.name();
    let account_key = db::new_account_key();
    commit(store, move |sql| db::register(sql, &name, &account_key)).await;
}

/// Renews the certificate, unless that is not due, another server does it or the database fails.
pub(crate) async fn renew_if_due(config: &AcmeConfig, store: &Store) {
    let name = config.name();
    let claim = store.transact(move |sql| {
        sql.set_urgency(Urgency::Critical)?;
        db::claim(sql, &name, LEASE)
    });
    if let Ok(Some(renewal)) = claim.await {
        renew(config, store, renewal).await;
    }
}

/// Places one order, and stores its outcome together with the time of the next one.
async fn renew(config: &AcmeConfig, store: &Store, renewal: Renewal) {
    log::info!(
        domain:% = config.domains.join(","), directory = config.directory.as_str();
        "ordering a certificate"
    );
    let proxy = config.proxy.clone();
    let client = rt::unblock(|| AuthorityClient::new(proxy)).await;
    let obtain = async |domains| {
        let pem = order::place(config, domains, store, &client, &renewal.account_key).await?;
        let validity = pem_validity(&pem).context("the authority has sent a bad certificate")?;
        anyhow::Ok((pem, renewal_delay(&validity, clock::wall())))
    };

    let mut ordered = obtain(&config.domains[..]).await;
    let name = config.name();
    // If a secondary name has failed, get a certificate for the main name alone, so that it does
    // not expire. The delay of zero then retries all names.
    if let Err(error) = &ordered
        && matches!(error.downcast_ref::<String>(), Some(it) if *it != config.domains[0])
        && is_running_out(name.clone(), store).await
    {
        let main = obtain(&config.domains[..1]).await;
        ordered = main.map(|(pem, _)| (pem, Duration::ZERO));
    }

    match ordered {
        Ok((pem, delay)) => {
            commit(store, move |sql| {
                db::record_success(sql, &name, &pem, delay)
            })
            .await;
        }
        Err(error) => {
            let retry_after = client.retry_after(Duration::ZERO);
            let held = name.clone();
            let limit = commit(store, move |sql| {
                if !retry_after.is_zero() {
                    db::hold(sql, &held, retry_after)?;
                }
                db::time_until_allowed(sql, &held)
            })
            .await;

            let delay = backoff(renewal.attempts).max(limit);
            let after = |delay: Duration| Rfc3339::new(clock::timestamp() + delay);
            let restart = if limit.is_zero() {
                "restart the server to try at once".to_owned()
            } else {
                format!(
                    "rate limits allow none before {}, even after a restart",
                    after(limit)
                )
            };
            let error = format!(
                "{}. The next attempt is at {}; {restart}",
                order::explain(&error, config),
                after(delay)
            );
            log::error!("{error}");
            commit(store, move |sql| {
                db::record_failure(sql, &name, renewal.lease, &error, delay)
            })
            .await;
        }
    }
}

/// Returns `true` unless a certificate has more than a quarter of its lifetime left.
async fn is_running_out(name: String, store: &Store) -> bool {
    let state = commit(store, move |sql| db::state(sql, &name)).await;
    let validity = state.pem.and_then(|pem| pem_validity(&pem).ok());
    validity.is_none_or(|Range { start, end }| {
        clock::wall() > end - end.duration_since(start).unwrap_or_default() / 4
    })
}

/// Retries `work` until it is committed. A certificate must not be dropped, because authorities
/// issue only a few per week.
async fn commit<T: Send + 'static>(
    store: &Store,
    work: impl Fn(&mut dyn Transaction) -> Result<T, Error> + Clone + Send + 'static,
) -> T {
    loop {
        let work = work.clone();
        let transaction = store.transact(move |sql| {
            sql.set_urgency(Urgency::Critical)?;
            work(sql)
        });
        if let Ok(output) = transaction.await {
            return output;
        }
        rt::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the delay after this many consecutive failures.
fn backoff(failures: u32) -> Duration {
    let index = (failures as usize).clamp(1, BACKOFF_S.len()) - 1;
    Duration::from_secs(BACKOFF_S[index])
}

/// Returns the time until a third of a new certificate's lifetime is left. The bounds keep a wrong
/// clock from renewing constantly or never.
fn renewal_delay(validity: &Range<SystemTime>, now: SystemTime) -> Duration {
    let lifetime = validity.end.duration_since(validity.start);
    let third = lifetime.unwrap_or_default() / 3;
    let delay = (validity.end - third).duration_since(now);
    delay.unwrap_or_default().clamp(third, 2 * third)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_leaves_an_order_for_a_restart() {
        let mut elapsed = Duration::ZERO;
        for attempt in 1..100 {
            let allowed = 5 + elapsed.as_secs() / (12 * 60);
            assert!(u64::from(attempt) < allowed, "attempt {attempt}");
            elapsed += backoff(attempt);
        }
    }

    #[test]
    fn renewal_is_due_after_two_thirds_unless_the_clock_is_wrong() {
        let days = |count: u64| Duration::from_secs(count * 86_400);
        let day = |number| SystemTime::UNIX_EPOCH + days(number);
        let validity = day(1000)..day(1045);
        assert_eq!(renewal_delay(&validity, day(1001)), days(29));
        assert_eq!(renewal_delay(&validity, day(2000)), days(15));
        assert_eq!(renewal_delay(&validity, day(0)), days(30));
    }
}
