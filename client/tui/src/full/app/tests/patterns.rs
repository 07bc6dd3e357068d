//! Tests for wildcard conversations.

use super::sync::{answer_counts, id, message, page_request};
use super::*;
use crate::full::model::paging::{PageBounds, PageSpec};
use hubbub_client::Message;

#[test]
fn pattern_is_paged_like_a_channel() {
    let mut app = new_app("");
    app.identity.account = Some("bob".into());
    app.set_has_feeds(true);
    app.sync_channels(&[Pattern::parse("ops.>").unwrap()]);
    let counts = json!([{
        "channel": "ops.>", "notify": "mentions", "read": id(2), "last": id(3_000),
        "unread": 2_998, "mentions": 0, "revision": 0,
    }]);
    answer_counts(&mut app, counts, |_| {});
    app.activate(1);

    let request = page_request(&mut app);
    assert_eq!(request.channel, "ops.>");
    assert_eq!(request.page, PageSpec::Around(id(2)));
    let messages = [("ops.db", 3), ("ops.web", 4)].map(|(channel, seq)| Message {
        channel: channel.into(),
        ..message(seq, &seq.to_string())
    });
    let bounds = PageBounds {
        newer: Some(id(4)),
        ..PageBounds::default()
    };
    app.handle_query_result(QueryResult::History(request, messages.into(), bounds));
    assert_eq!(entry_texts(&app), ["eve: 3", "eve: 4"]);
    assert_eq!(unread_counts(&app, "ops.>"), (2_998, 0));
}
