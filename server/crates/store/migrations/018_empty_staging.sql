-- Both databases run the same read queries. Only SQLite stages messages, so this table stays empty.

-- only postgres
CREATE TABLE staged_message (id BIGINT, LIKE message);
