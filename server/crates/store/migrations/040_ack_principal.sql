-- The principal that last acknowledged an alert, as JSON. The alert reopens when it loses access.
ALTER TABLE alert ADD COLUMN acked_principal TEXT;
