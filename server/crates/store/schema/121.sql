-- The job that publishes a retained will if its client does not return. NULL if the will is only judged.
ALTER TABLE monitor_will ADD COLUMN job TEXT;
