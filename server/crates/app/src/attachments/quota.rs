//! Divides the space for attachments among the tenants, and selects the attachments to evict.

use super::{MIN_CHARGE, db};
use hubbub_broker::quota::Tenant;
use hubbub_shared::Timestamp;
use hubbub_shared::tenant::Tier;
use hubbub_store::{Error, Sql};

/// Attachment quota usage of one tenant and of the whole hub.
#[derive(Clone, Copy)]
pub(super) struct FileUsage {
    tenant: Tenant,
    tenant_bytes: u64,
    total_bytes: u64,
    /// The bytes of other tenants that an account may evict: what the machines of the unlimited
    /// tenants hold beyond half of the budget. Otherwise one camera would leave people no room.
    surplus_bytes: u64,
    budget: u64,
}

impl FileUsage {
    pub(super) fn read(
        sql: &mut dyn Sql,
        tenant: Tenant,
        total_bytes: u64,
        budget: u64,
    ) -> Result<FileUsage, Error> {
        let mut surplus_bytes = 0;
        if tenant.tier == Tier::Account && total_bytes > budget / 2 {
            surplus_bytes = db::unkept_usage(sql, Tenant::default())?.saturating_sub(budget / 2);
        }
        Ok(Self {
            tenant,
            tenant_bytes: db::usage(sql, tenant)?,
            total_bytes,
            surplus_bytes,
            budget,
        })
    }

    /// Reads the usage and locks it until the transaction ends.
    pub(super) fn lock(sql: &mut dyn Sql, tenant: Tenant, budget: u64) -> Result<FileUsage, Error> {
        let total_bytes = db::lock_usage(sql)?;
        Self::read(sql, tenant, total_bytes, budget)
    }

    /// Returns the quota charge for an attachment of `size` bytes.
    pub(super) fn charge(self, size: usize) -> u64 {
        self.budget.min(MIN_CHARGE as u64).max(size as u64)
    }

    /// Returns the usage after `bytes` of the surplus are evicted.
    fn without_surplus(self, bytes: u64) -> FileUsage {
        FileUsage {
            total_bytes: self.total_bytes.saturating_sub(bytes),
            surplus_bytes: self.surplus_bytes.saturating_sub(bytes),
            ..self
        }
    }

    /// Returns `true` if an attachment of `size` bytes fits after `freed` bytes are evicted.
    fn fits(self, size: usize, freed: u64) -> bool {
        let bytes = self.charge(size);
        let used = self.total_bytes.saturating_sub(freed);
        let own = self.tenant_bytes.saturating_sub(freed) + bytes;
        used + bytes <= self.budget && self.tenant.may_store(own, used, self.budget)
    }

    /// Returns `true` if an attachment of `size` bytes fits after all eligible attachments are
    /// evicted.
    pub(super) fn fits_after_eviction(self, size: usize) -> bool {
        if self.tenant.is_limited() {
            self.without_surplus(self.surplus_bytes)
                .fits(size, self.tenant_bytes)
        } else {
            self.fits(size, self.total_bytes)
        }
    }
}

/// The attachments to evict.
#[derive(Default)]
pub(super) struct Victims {
    pub ids: Vec<i64>,
    /// Whether any of them is [kept](super::lifetime).
    pub has_kept: bool,
}

/// Selects the attachments to evict, oldest first, so that `size` bytes fit. Selects none if
/// eviction cannot free enough.
///
/// The surplus is selected first, and the [kept](super::lifetime) attachments last. Otherwise the tenant's
/// own come first, and only unlimited tenants may evict those of other tenants.
pub(super) fn select_victims(
    sql: &mut dyn Sql,
    mut usage: FileUsage,
    size: usize,
) -> Result<Victims, Error> {
    if !usage.fits_after_eviction(size) {
        return Ok(Victims::default());
    }

    let mut victims = Victims::default();
    let mut after = (Timestamp::MIN, 0);
    let needs_surplus = |usage: FileUsage| usage.surplus_bytes > 0 && !usage.fits(size, 0);
    while needs_surplus(usage) {
        let page = db::oldest_by_owner(sql, Tenant::default(), false, after)?;
        let Some(last) = page.last() else {
            break;
        };
        after = last.cursor;
        for candidate in page {
            if needs_surplus(usage) {
                victims.ids.push(candidate.cursor.1);
                usage = usage.without_surplus(candidate.charged);
            }
        }
    }

    let tenant = usage.tenant;
    let fits = |freed| usage.fits(size, freed);
    let mut freed = 0;
    let page_queries = [db::oldest_by_owner, db::oldest_by_other_owners];
    let page_queries = &page_queries[..if tenant.is_limited() { 1 } else { 2 }];
    let passes =
        [false, true].map(|is_kept| page_queries.iter().map(move |query| (is_kept, query)));
    for (is_kept, next_page) in passes.into_iter().flatten() {
        let mut after = (Timestamp::MIN, 0);
        while !fits(freed) {
            let page = next_page(sql, tenant, is_kept, after)?;
            let Some(last) = page.last() else {
                break;
            };
            after = last.cursor;
            for candidate in page {
                if !fits(freed) {
                    victims.ids.push(candidate.cursor.1);
                    victims.has_kept |= is_kept;
                    freed += candidate.charged;
                }
            }
        }
    }
    Ok(if fits(freed) {
        victims
    } else {
        Victims::default()
    })
}

/// Returns `true` if the [kept](super::lifetime) attachments cannot grow by a quarter within `budget`,
/// or within the share of one of their owners.
pub(crate) fn is_running_out(sql: &mut dyn Sql, budget: u64) -> Result<bool, Error> {
    let total_bytes = db::total_usage(sql)?;
    // Even a limited tenant has room then.
    if budget == 0 || total_bytes < budget / 4 {
        return Ok(false);
    }

    let owners = db::kept_usage(sql)?;
    let all_kept: u64 = owners.iter().map(|(_, bytes)| bytes).sum();
    if all_kept + all_kept / 4 > budget {
        return Ok(true);
    }
    for (tenant, kept) in owners {
        let usage = FileUsage::read(sql, tenant, total_bytes, budget)?;
        let usage = usage.without_surplus(usage.surplus_bytes);
        let evicted_first = usage.tenant_bytes.saturating_sub(kept);
        if tenant.is_limited() && !usage.fits((kept / 4) as usize, evicted_first) {
            return Ok(true);
        }
    }
    Ok(false)
}
