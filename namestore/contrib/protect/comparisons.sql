-- Says when an agent must compare all rows. A change needs a new VERSION in schema.py.

-- Changes when a gap or a subscription begins or ends, and with each further change of
-- the triggers, the partitions or the files during a gap. Empty: there is neither.
CREATE OR REPLACE FUNCTION namestore_protect.gap_state(number integer) RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT concat(
        -- `protect --home` compares by itself.
        CASE WHEN (is_complete OR home IS NULL) AND is_subscribed(tab) THEN 'subscribed' END,
        CASE WHEN is_rewritten(id) OR NOT is_complete AND problem(id) IS NOT NULL
            THEN concat(seal(id, tab), storage(tab, numbers)) END)
    FROM rules WHERE id = number
$$;

-- The namespaces to compare now. `awaited` has those of which the registry needs a comparison. A column
-- that is gone or may have been swapped has no rows that could be read.
CREATE OR REPLACE FUNCTION namestore_protect.due(awaited text[]) RETURNS SETOF text
LANGUAGE sql STABLE AS $$
    SELECT DISTINCT namespace FROM rules AS own WHERE CASE
        WHEN namespace = ANY (awaited) OR compare_at <= now() OR gap_state(id) <> compared_gap
            OR EXISTS (SELECT FROM arrivals WHERE rule = id)
                AND (home IS NOT NULL OR NOT is_subscribed(tab))
        THEN NOT (SELECT bool_or(is_in_doubt(id)) FROM rules WHERE namespace = own.namespace) END
$$;
