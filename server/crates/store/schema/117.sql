-- What makes an alert a question, as JSON. See server/crates/app/src/paging/alerts/question.rs.
ALTER TABLE alert ADD COLUMN question TEXT;
