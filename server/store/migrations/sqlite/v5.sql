-- One database for all servers.

CREATE TABLE hub (
    origin TEXT NOT NULL -- of the messages that all servers number together
) STRICT;
INSERT INTO hub VALUES ('hub-' || lower(hex(randomblob(3))));

-- Staging tables for the data of earlier versions. The server imports their rows at startup.
ALTER TABLE schedule RENAME TO legacy_schedule;
ALTER TABLE queue RENAME TO legacy_queue;
ALTER TABLE job RENAME TO legacy_job;
