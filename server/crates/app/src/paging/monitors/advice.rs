//! Finds the conditions that are well-formed, but of no use for their source.

use super::condition::{Condition, Operator};
use super::reading::{boolean, number};
use super::syntax::STATUSES;
use hubbub_notify::probe::Probe;

/// Returns advice if a condition holds for nearly every value. Such a condition is
/// refused, but an earlier release may have stored it.
pub(super) fn vacuity(probe: Option<&Probe>, condition: &Condition) -> Option<&'static str> {
    let holds_by_default = match condition.operator {
        Operator::NotEqual => true,
        Operator::Contains => condition.limit.is_empty(),
        _ => false,
    };
    if !holds_by_default {
        return None;
    }
    let of_probe = || misunderstanding(probe?, condition);
    condition.misunderstood_limit().or_else(of_probe)
}

/// Returns advice if `condition` does not fit the fields of a probe's checks.
pub(super) fn misunderstanding(probe: &Probe, condition: &Condition) -> Option<&'static str> {
    let Condition {
        operator, limit, ..
    } = condition;
    let is_comparison = condition.function.is_none() && !operator.is_search();
    let number = number(limit).filter(|_| is_comparison);
    let field = condition.field.as_deref().unwrap_or("body");
    let (fits, advice) = match field.split_once('.').map_or(field, |(root, _)| root) {
        "body" if probe.is_http() => (
            field != "body"
                || *operator != Operator::NotEqual
                || !is_comparison
                || number.is_some(),
            "nearly every body differs from a text; write 'body not contains TEXT'",
        ),
        "answers" if probe.is_dns() => (
            field != "answers" || !is_comparison,
            "the answers are a list; write 'answers contains 192.0.2.7' or 'length(answers) >= 2'",
        ),
        "status" if probe.is_http() && field == "status" => (
            match number {
                Some(status) => !operator.is_equality() || STATUSES.contains(&(status as u16)),
                None => is_comparison && !condition.statuses.is_empty(),
            },
            "a status is a number or a set, as in 'status == 401' or 'status == 2xx,401'",
        ),
        _ if field == "cert_days" && !probe.may_have_certificate() => (
            false,
            "only an https:// or tls:// address has a certificate",
        ),
        _ if matches!(field, "ms" | "cert_days") => (
            number.is_some(),
            "compare it with a number, as in 'ms < 2000' or 'cert_days > 14'",
        ),
        _ if field == "ok" => (
            is_comparison && boolean(limit).is_some(),
            "write 'ok == true'",
        ),
        _ => (
            false,
            "a probe has the field ms, with TLS cert_days, for DNS answers, and for HTTP status, \
             body and body.FIELD, as in 'body.database == up'",
        ),
    };
    (!fits).then_some(advice)
}
