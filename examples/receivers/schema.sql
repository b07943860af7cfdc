-- One row for each event that has had its effect. The primary key stops concurrent duplicates.
CREATE TABLE penstock_seen (
    event_key text PRIMARY KEY,
    seen_at   timestamptz NOT NULL DEFAULT now()
);

-- The effect of the example programs. It has no unique key, so a duplicate would show as a second row.
CREATE TABLE payments (
    event_id text NOT NULL,
    cents    integer NOT NULL CHECK (cents > 0)
);
