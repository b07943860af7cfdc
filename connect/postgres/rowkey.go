package postgres

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// selectPrimaryKey has a row for each column of today's primary key of the table $1, and the LSN from which on that is
// known to hold. The changes come from the past, when the table may have had another key, or other names.
//
// All that is older than the catalog_xmin of the slot $2 had ended before any change that the slot can still send. A
// younger key holds from now on, because the server describes the table again after DDL. And a young xmax may belong
// to DDL that the stream has passed, although no query sees it yet.
const selectPrimaryKey = `SELECT convert_to(attname, 'SQL_ASCII'), (CASE
		WHEN least(age(i.xmax), age(a.xmax)) <= horizon THEN 'FFFFFFFF/FFFFFFFF'
		WHEN least(age(i.xmin), age(a.xmin)) > horizon THEN '0/0' ELSE pg_current_wal_insert_lsn() END)::text
	FROM pg_index i JOIN pg_attribute a ON attrelid = indrelid AND attnum = ANY (indkey[0:indnkeyatts - 1]),
		(SELECT max(age(catalog_xmin)) AS horizon FROM pg_replication_slots WHERE slot_name = $2) AS slot
	WHERE indisprimary AND indimmediate AND indisvalid AND indrelid = $1::bigint::oid ORDER BY attnum`

// readPrimaryKey gives a table with REPLICA IDENTITY FULL its key, if the rows have all columns of it.
func (r *relation) readPrimaryKey(ctx context.Context, catalog querier, oid uint32, slot string) error {
	rows, err := catalog.Query(ctx, selectPrimaryKey, int64(oid), slot)
	var primary []string
	var name []byte
	var from pglogrepl.LSN
	if err == nil {
		_, err = pgx.ForEachRow(rows, []any{&name, &from}, func() error {
			primary = append(primary, string(name))
			r.keyFrom = max(r.keyFrom, from)
			return nil
		})
	}
	if err != nil {
		return fmt.Errorf("read the primary key of %q: %w", r.name, err)
	}
	if sent := r.namesWhere(func(name string) bool { return slices.Contains(primary, name) }); len(sent) < len(primary) {
		return nil
	}
	return r.setKey(ctx, primary)
}

func (r *relation) setKey(ctx context.Context, key []string) (err error) {
	r.key = key
	r.keyColumns, err = r.attribute(ctx, key)
	return err
}

// hasKey ignores the order of the names.
func (r *relation) hasKey(names []string) bool {
	return len(names) == len(r.key) && !slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(r.key, name) })
}

// notePartition takes the description of a partition whose changes come under the name of r.
func (r *relation) notePartition(oid uint32, partition *relation) {
	delete(r.partitionKeys, oid)
	if r.full && !partition.full && len(partition.key) > 0 {
		r.partitionKeys[oid] = r.namesWhere(func(name string) bool { return slices.Contains(partition.key, name) })
	}
}

// keyColumnsOf returns the attribute keyExtension. A receiver may overwrite or delete any row with that key, so it is
// empty in doubt. The change then has the whole old row.
func (r *relation) keyColumnsOf(ctx context.Context, c change, commit pglogrepl.LSN) (string, error) {
	if key := r.partitionKey(c); key != nil {
		return r.attribute(ctx, key)
	}
	if commit < r.keyFrom {
		return "[]", nil
	}
	return r.keyColumns, nil
}

// partitionKey returns nil unless the old row may be only the key of a partition. The server fills that up with NULL,
// and does not name the partition. A target with a unique index on the key finds the right row in either case.
func (r *relation) partitionKey(c change) []string {
	if len(r.partitionKeys) == 0 || c.Op != opUpdate && c.Op != opDelete {
		return nil
	}
	keys := slices.Collect(maps.Values(r.partitionKeys))
	shown := r.namesWhere(func(name string) bool { return c.Before[name] != nil })
	if len(c.Before) == 0 && len(slices.CompactFunc(slices.Clone(keys), slices.Equal)) == 1 {
		return keys[0] // the update has kept the key
	}
	if slices.ContainsFunc(keys, func(key []string) bool { return slices.Equal(key, shown) }) {
		return shown
	}
	return nil
}

func (r *relation) namesWhere(pass func(name string) bool) (names []string) {
	for _, column := range r.columns {
		if pass(column.Name) {
			names = append(names, column.Name)
		}
	}
	return names
}

var controlCharacter = regexp.MustCompile(`\p{Cc}`)

// attribute returns a JSON array. JSON allows some control characters that an attribute does not.
func (r *relation) attribute(ctx context.Context, names []string) (string, error) {
	array, err := r.text.name(ctx, string(appendNames(nil, names)))
	return controlCharacter.ReplaceAllStringFunc(array, func(c string) string { return fmt.Sprintf(`\u%04x`, []rune(c)[0]) }), err
}
