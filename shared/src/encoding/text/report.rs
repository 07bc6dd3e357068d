//! The text form of the reply to `report`.

use super::rows::{RowWriter, list_summary, pluralize, quoted, remark};
use crate::duration::format_seconds;
use crate::protocol::report::{PolicyReport, ReportReply};

/// Returns a line for each of a policy's response times, such as `time to acknowledge: median 4m,
/// mean 9m30s, of 12 alerts`.
pub fn response_times(policy: &PolicyReport) -> Vec<String> {
    let all = [
        ("acknowledge", &policy.time_to_ack),
        ("resolve", &policy.time_to_resolve),
    ];
    let lines = all.into_iter().filter_map(|(action, times)| {
        let times = times.as_ref()?;
        Some(format!(
            "time to {action}: median {}, mean {}, of {}",
            format_seconds(times.median_s),
            format_seconds(times.mean_s),
            pluralize(times.count, "alert")
        ))
    });
    lines.collect()
}

/// Writes the rows of a report, and returns the summary for its `ok` line.
pub(super) fn report(reply: &ReportReply, rows: &mut RowWriter<'_>) -> String {
    rows.feedback(&reply.feedback);
    for policy in &reply.policies {
        rows.row(&format!(
            "policy {} alerts={}",
            policy.policy, policy.alerts
        ));
        for line in response_times(policy) {
            rows.row(&format!("  {line}"));
        }
        for (day, count) in policy
            .alerts_per_day
            .iter()
            .filter(|(_, count)| **count > 0)
        {
            rows.row(&format!("  day {day} alerts={count}"));
        }
        for it in &policy.people {
            let (person, pages, night_pages) = (&it.person, it.pages, it.night_pages);
            rows.row(&format!(
                "  person {person} pages={pages} night_pages={night_pages}"
            ));
        }
        for it in &policy.noisiest {
            rows.row(&format!(
                "  alert {} {} alerts={} pages={}{}",
                quoted(&it.channel),
                quoted(&it.key),
                it.alerts,
                it.pages,
                remark(&it.title)
            ));
        }
    }
    let count = list_summary(&reply.policies, "policy", reply.truncated, &[]);
    format!(
        "{count} from {} to {} in {}",
        reply.from, reply.to, reply.tz
    )
}
