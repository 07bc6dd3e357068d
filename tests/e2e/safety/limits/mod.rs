//! Limits and quotas under hostile input.

pub(crate) mod bounds;
pub(crate) mod extreme_values;
pub(crate) mod lists;
pub(crate) mod quotas;
pub(crate) mod shared_resources;
