//! The operations that sequence numbers, clock values and positions have in common.

/// Defines a distinct `u64` counter type that is printed and serialized as a plain number.
///
/// As with `Instant` and `Duration`, a count can be added to a value or subtracted from it, and the
/// difference of two values is a count. The operators overflow like those of `u64`.
macro_rules! counter {
    ($(#[$attribute:meta])* $name:ident) => {
        $(#[$attribute])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// The value that precedes those of all messages.
            pub const ZERO: Self = Self(0);
            /// The greatest value, for use as an upper bound.
            pub const MAX: Self = Self(u64::MAX);

            /// Wraps a decoded or stored number.
            #[inline]
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// Returns the number, for encoding or storing it.
            #[inline]
            pub const fn get(self) -> u64 {
                self.0
            }

            /// Returns the value `count` steps later, or [`Self::MAX`] if there is none.
            #[inline]
            pub const fn saturating_add(self, count: u64) -> Self {
                Self(self.0.saturating_add(count))
            }

            /// Returns the value `count` steps earlier, or [`Self::ZERO`] if there is none.
            #[inline]
            pub const fn saturating_sub(self, count: u64) -> Self {
                Self(self.0.saturating_sub(count))
            }

            /// Returns the number of steps since `earlier`, or 0 if `earlier` is greater.
            #[inline]
            pub const fn distance_from(self, earlier: Self) -> u64 {
                self.0.saturating_sub(earlier.0)
            }
        }

        impl std::ops::Add<u64> for $name {
            type Output = Self;

            #[inline]
            fn add(self, count: u64) -> Self {
                Self(self.0 + count)
            }
        }

        impl std::ops::AddAssign<u64> for $name {
            #[inline]
            fn add_assign(&mut self, count: u64) {
                self.0 += count;
            }
        }

        impl std::ops::Sub<u64> for $name {
            type Output = Self;

            #[inline]
            fn sub(self, count: u64) -> Self {
                Self(self.0 - count)
            }
        }

        impl std::ops::Sub for $name {
            type Output = u64;

            #[inline]
            fn sub(self, earlier: Self) -> u64 {
                self.0 - earlier.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                std::fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

pub(super) use counter;
