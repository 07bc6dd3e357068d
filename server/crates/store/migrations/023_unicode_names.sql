-- Channel names in Unicode, of up to 1,024 bytes and 32 tokens. `respell.rs` then converts the stored names.

-- only postgres
-- Validates a channel name. Slightly stricter than the server: it rejects some rarely used escapes.
CREATE FUNCTION hubbub.is_channel(name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT octet_length(name) <= 1024
        AND name ~ '^[^.]+([.][^.]+){0,31}$'
        AND name IS NFC NORMALIZED
        AND name !~ '^[$]|^%24(sys|inbox|dead)([.]|$)|(^|[. ]) | ([.]|$)'
        AND regexp_replace(name, '^%24|%(2[23ACE]|3[BCEF]|5[B-E]|60|7[B-D])', '_', 'g') !~ '%[0-9A-Fa-f]{2}'
        AND regexp_replace(name,
            '[\u0600-\u061b\u061d-\u0dff][\u200c\u200d]|[\u2190-\u27ff\u2801-\u2bff\U0001f000-\U0001faff](\ufe0f\u200d|[\u200d\ufe0e\ufe0f])',
            '_', 'g'
        ) !~ ('[\u0001-\u001f"#*,;<>?[\\\]^`{|}\u007f-\u00a0\u00ad\u034f\u061c\u115f\u1160\u1680\u17b4\u17b5\u180b-\u180f'
            '\u2000-\u200f\u2028-\u202f\u205f-\u206f\u2800\u3000\u3164\ufdd0-\ufdef\ufe00-\ufe0f\ufeff\uffa0\ufff0-\uffff'
            '\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U0001fffe\U0001ffff\U0002fffe\U0002ffff\U0003fffe-\U0010ffff]')
$$;

CREATE OR REPLACE FUNCTION hubbub.publish(channel text, message text, is_json boolean, headers jsonb, sender text)
RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF channel IS NULL OR NOT hubbub.is_channel(channel) THEN
        RAISE EXCEPTION 'hubbub_publish: % is not the name of a channel', quote_nullable(channel)
            USING HINT = 'Names are like alerts.disk or büro.printer: up to 32 tokens separated by dots, and up to 1024 bytes.';
    END IF;
    IF message IS NULL THEN
        RAISE EXCEPTION 'hubbub_publish: the message is null' USING HINT = 'Give it a text, which may be empty.';
    END IF;
    IF (CASE WHEN jsonb_typeof(headers) <> 'object' THEN true
        ELSE (SELECT count(*) > 64 OR bool_or(jsonb_typeof(value) <> 'string') FROM jsonb_each(headers)) END) THEN
        RAISE EXCEPTION 'hubbub_publish: headers must be an object of at most 64 strings'
            USING HINT = 'Such as jsonb_build_object(''title'', ''db1'').';
    END IF;
    IF octet_length(CASE WHEN is_json THEN message ELSE to_json(message)::text END)
        + coalesce(octet_length(headers::text), 0) > 1000000 THEN
        RAISE EXCEPTION 'hubbub_publish: a message and its headers may have at most 1000000 bytes as JSON';
    END IF;
    sender := coalesce(sender, left(regexp_replace(session_user, '^[.-]|[^A-Za-z0-9_.-]', '_', 'g'), 32));
    IF sender !~ '^[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}$' THEN
        RAISE EXCEPTION 'hubbub_publish: a sender is 1 to 32 of A-Z a-z 0-9 _ - . and not %', quote_literal(sender);
    END IF;
    INSERT INTO hubbub.incoming (channel, sender, headers, is_json, payload)
    VALUES (channel, sender, headers::text, is_json, message);
    -- PostgreSQL merges identical notifications, so this sends one per transaction.
    PERFORM pg_notify('hubbub', '');
END
$$;
