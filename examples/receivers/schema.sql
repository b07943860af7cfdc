-- One row for each event that a handler has processed. The key is the handler's name followed by the event's mark, because
-- every emitter sends the same mark. The primary key stops concurrent duplicates.
CREATE TABLE penstock_seen (
    event_key text PRIMARY KEY,
    seen_at   timestamptz NOT NULL DEFAULT now()
);

-- The effects of the example programs. These tables have no unique key, so a duplicate would show as a second row.
CREATE TABLE payments (
    event_id text NOT NULL,
    cents    integer NOT NULL CHECK (cents > 0)
);

CREATE TABLE mail_outbox (
    event_id text NOT NULL,
    template text NOT NULL
);
