-- The original file name, sent in the Content-Disposition header of downloads.
ALTER TABLE attachment ADD COLUMN filename TEXT;
