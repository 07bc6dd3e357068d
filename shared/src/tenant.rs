//! Tenants (the accounts and networks that quotas are charged to), and the fair-share rule that
//! limits their usage.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// An account, or the network of an anonymous client. The default value represents the server's
/// operator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Tenant {
    /// A hash of the account or network, stable across servers and restarts.
    pub id: u64,
    /// Determines the share of each resource that the tenant may hold.
    pub tier: Tier,
}

/// The class of a [`Tenant`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Tier {
    /// May use the whole capacity: admins, and the users of a hub without access control.
    #[default]
    Unlimited,
    /// An ordinary account.
    Account,
    /// An anonymous client. An attacker can easily obtain more addresses, so the last quarter of
    /// each resource is reserved for accounts.
    Anonymous,
}

impl Tenant {
    /// Stands for a stored tenant that is corrupt. It has the smallest quota.
    const UNKNOWN: Tenant = Tenant {
        id: 0,
        tier: Tier::Anonymous,
    };

    /// Returns `true` if the fair-share rule applies.
    pub fn is_limited(self) -> bool {
        self.tier != Tier::Unlimited
    }

    /// Returns the name of the share of the disk budget that holds the channels which the tenant
    /// makes durable, or `None` if they are exempt. Anonymous clients have one share together.
    pub fn disk_share(self) -> Option<String> {
        match self.tier {
            Tier::Unlimited => None,
            Tier::Account => Some(self.to_string()),
            Tier::Anonymous => Some("anonymous".to_owned()),
        }
    }

    /// Returns the part of `capacity` that all tenants of this tier may use together.
    pub fn usable_capacity(self, capacity: u64) -> u64 {
        match self.tier {
            Tier::Anonymous => capacity - capacity / 4,
            Tier::Account | Tier::Unlimited => capacity,
        }
    }

    /// Returns `true` if the tenant's usage of a resource may grow to `requested`. `used` is the
    /// part of `capacity` that all tenants together are using.
    ///
    /// This is the fair-share rule: a tenant may hold at most half of the capacity, and at most as
    /// much as is still free. Some capacity therefore remains for new tenants, no matter how many
    /// tenants exist. It is the dynamic threshold scheme of Choudhury and Hahne (1998).
    pub fn may_hold(self, requested: usize, used: usize, capacity: usize) -> bool {
        self.may_store(requested as u64, used as u64, capacity as u64)
    }

    /// Like [`Tenant::may_hold`], for bytes on disk, whose number can exceed a 32-bit `usize`.
    pub fn may_store(self, requested: u64, used: u64, capacity: u64) -> bool {
        let capacity = self.usable_capacity(capacity);
        !self.is_limited() || requested <= capacity.div_ceil(2).min(capacity.saturating_sub(used))
    }

    /// Returns `true` if the tenant may add one item to its `own`, while all tenants have `total`.
    /// Besides [`Tenant::may_hold`], this enforces `capacity` and, for a limited tenant, `max_own`.
    pub fn may_add(self, own: usize, max_own: usize, total: usize, capacity: usize) -> bool {
        total < capacity
            && (!self.is_limited() || own < max_own)
            && self.may_hold(own + 1, total, capacity)
    }

    /// Parses the [`Display`](fmt::Display) form, which is stored alongside the data charged to the
    /// tenant. Fails closed: any other text yields an anonymous tenant.
    pub fn from_stored(text: &str) -> Tenant {
        Tenant::parse(text).unwrap_or(Tenant::UNKNOWN)
    }

    fn parse(text: &str) -> Option<Tenant> {
        let (tier, id) = text.split_at_checked(1)?;
        let tier = match tier {
            "u" => Tier::Unlimited,
            "a" => Tier::Account,
            "n" => Tier::Anonymous,
            _ => return None,
        };
        Some(Tenant {
            id: u64::from_str_radix(id, 16).ok()?,
            tier,
        })
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tier = match self.tier {
            Tier::Unlimited => 'u',
            Tier::Account => 'a',
            Tier::Anonymous => 'n',
        };
        write!(f, "{tier}{:016x}", self.id)
    }
}

impl Serialize for Tenant {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Tenant {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tenant, D::Error> {
        Ok(Tenant::from_stored(&String::deserialize(deserializer)?))
    }
}

/// Maps an IPv6 address to its /64, which a single host usually controls. IPv4 addresses are
/// unchanged.
pub fn network(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V6(addr) => Ipv6Addr::from(u128::from(addr) >> 64 << 64).into(),
        addr => addr,
    }
}

/// Returns the block of addresses that one organization may have: an IPv6 /48, or an IPv4 address.
pub fn site(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V6(addr) => Ipv6Addr::from(u128::from(addr) >> 80 << 80).into(),
        addr => addr,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn corrupt_tenant_is_limited() {
        for text in ["", "u", "uxyz", "x01", "é", "hub"] {
            assert_eq!(Tenant::from_stored(text).tier, Tier::Anonymous, "{text}");
        }
    }

    #[test]
    fn json_has_the_stored_form() {
        let json = r#""a1d82096bbe722f8f""#;
        let tenant: Tenant = serde_json::from_str(json).unwrap();
        assert_eq!(tenant.tier, Tier::Account);
        assert_eq!(serde_json::to_string(&tenant).unwrap(), json);
    }
}
