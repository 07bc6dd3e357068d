-- Rewords the error messages of `hubbub_publish`. Its behavior is unchanged.

-- only postgres
CREATE OR REPLACE FUNCTION hubbub.publish(channel text, message text, is_json boolean, headers jsonb, sender text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF channel IS NULL OR NOT hubbub.is_channel(channel) THEN
        RAISE EXCEPTION 'hubbub_publish: invalid channel name %', quote_nullable(channel)
            USING HINT = 'Use up to 32 dot-separated tokens and 1024 bytes, such as alerts.disk or büro.printer.';
    END IF;
    IF message IS NULL THEN
        RAISE EXCEPTION 'hubbub_publish: message must not be null'
            USING HINT = 'Pass an empty string to publish an empty message.';
    END IF;
    IF (CASE WHEN jsonb_typeof(headers) <> 'object' THEN true
        ELSE (SELECT count(*) > 64 OR bool_or(jsonb_typeof(value) <> 'string') FROM jsonb_each(headers)) END) THEN
        RAISE EXCEPTION 'hubbub_publish: headers must be a JSON object with at most 64 string values'
            USING HINT = 'For example, jsonb_build_object(''title'', ''db1'').';
    END IF;
    IF octet_length(CASE WHEN is_json THEN message ELSE to_json(message)::text END)
        + coalesce(octet_length(headers::text), 0) > 1000000 THEN
        RAISE EXCEPTION 'hubbub_publish: message too large: the limit is 1000000 bytes of JSON, including headers';
    END IF;
    sender := coalesce(sender, left(regexp_replace(session_user, '^[.-]|[^A-Za-z0-9_.-]', '_', 'g'), 32));
    IF sender !~ '^[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}$' THEN
        RAISE EXCEPTION 'hubbub_publish: invalid sender %', quote_literal(sender)
            USING HINT = 'Use 1 to 32 characters from A-Z a-z 0-9 _ - . and start with a letter, a digit or _.';
    END IF;
    INSERT INTO hubbub.incoming (channel, sender, headers, is_json, payload)
    VALUES (channel, sender, headers::text, is_json, message);
    -- PostgreSQL merges identical notifications, so this sends one per transaction.
    PERFORM pg_notify('hubbub', '');
END
$$;
