//! The definition of a quantile that the benchmarks share.

/// Sorts `values` and returns the quantile `q`, from 0 to 1. Returns NaN, which meets no target, if
/// there are no values.
pub(crate) fn quantile(values: &mut [f64], q: f64) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    let index = ((values.len() as f64 * q) as usize).min(values.len().saturating_sub(1));
    values.get(index).copied().unwrap_or(f64::NAN)
}
