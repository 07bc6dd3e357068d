-- Secondary keys of scheduled messages, which are timers of the durable queue. See src/repository/schedule.rs.

CREATE TABLE schedule (
    job BIGINT NOT NULL UNIQUE REFERENCES job ON DELETE CASCADE,
    id TEXT NOT NULL, -- the id that clients see
    sender TEXT NOT NULL, -- JSON: the identity whose revocation deletes the schedule
    bytes BIGINT NOT NULL
);
CREATE UNIQUE INDEX schedule_id ON schedule (id);
CREATE INDEX schedule_sender ON schedule (sender);
