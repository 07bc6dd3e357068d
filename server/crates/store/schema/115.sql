-- The notifications that count toward the quota of a service. See server/crates/app/src/paging/delivery/quota.rs.
CREATE TABLE quota_use (
    quota TEXT NOT NULL,
    expires_ms BIGINT NOT NULL,
    used BIGINT NOT NULL, -- negative if the service has reported a larger quota than the usual one
    PRIMARY KEY (quota, expires_ms)
);

-- Whether only some of a gateway's services got the latest notification that it has accepted.
ALTER TABLE destination ADD COLUMN is_partial BOOLEAN NOT NULL DEFAULT false;
-- The number of notifications that the hub has given up on, and when it last did.
ALTER TABLE destination ADD COLUMN dropped BIGINT NOT NULL DEFAULT 0;
ALTER TABLE destination ADD COLUMN dropped_ms BIGINT;

-- The level of notifications that unmuting restores.
ALTER TABLE conversation ADD COLUMN unmuted TEXT NOT NULL DEFAULT 'mentions';
