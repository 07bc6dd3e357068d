-- Records the source path of each merged file, to detect copies. NULL for files that were merged before this migration.

-- only sqlite
ALTER TABLE merged_file RENAME TO merged_number;
CREATE TABLE merged_file (server INTEGER PRIMARY KEY, path TEXT) STRICT;
INSERT INTO merged_file (server) SELECT server FROM merged_number;
DROP TABLE merged_number;
