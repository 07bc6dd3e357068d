-- The name that a file was uploaded with, for the header Content-Disposition of its downloads.
ALTER TABLE attachment ADD COLUMN filename TEXT;
