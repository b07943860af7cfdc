package postgres

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
)

// Consumers know a table by its name, but a publication follows it by its OID. So if a migration gives the name to another
// table, the stream says nothing, and the rows under that name change without any event. The checkpoint therefore remembers
// which table each published name has belonged to.

// tableNames has one entry for each of up to maxMembers names. It stores hashes, because the names might not fit in a
// checkpoint. Numbers are big-endian.
//
//	| hash of the name: 6 bytes | OID of the table: 4 bytes | end of its schema's OID: 2 bytes | 1 if the table was published, or else 0: 1 byte |
type tableNames []byte

const (
	nameHashBytes  = 6
	namedTableSize = nameHashBytes + 4 + 2 + 1
)

// namedTable says that a name belongs, or last belonged, to a table.
type namedTable struct {
	Name      int64 // the hash
	OID       uint32
	Schema    uint16 // the low bits of its OID
	Published bool
}

func (n tableNames) decode() (all []namedTable) {
	for ; len(n) >= namedTableSize; n = n[namedTableSize:] {
		var hash [8]byte
		copy(hash[len(hash)-nameHashBytes:], n)
		all = append(all, namedTable{
			Name:      int64(binary.BigEndian.Uint64(hash[:])),
			OID:       binary.BigEndian.Uint32(n[nameHashBytes:]),
			Schema:    binary.BigEndian.Uint16(n[nameHashBytes+4:]),
			Published: n[namedTableSize-1] == 1,
		})
	}
	return all
}

func encodeTableNames(all []namedTable) (n tableNames) {
	for _, t := range all {
		hash := binary.BigEndian.AppendUint64(nil, uint64(t.Name))
		n = binary.BigEndian.AppendUint32(append(n, hash[len(hash)-nameHashBytes:]...), t.OID)
		n = binary.BigEndian.AppendUint16(n, t.Schema)
		if t.Published {
			n = append(n, 1)
		} else {
			n = append(n, 0)
		}
	}
	return n
}

// selectNameHolders lists the tables that have one of the names $3, and then the other published ones. $2 has the tables
// and schemas of the publication $1. It avoids pg_publication_tables, which waits for the tables' locks on newer servers.
//
// A table's row type is renamed and moved along with it. So if the row of that type is as old as the dependency that was
// written with it, the table was never renamed. Its schema may have been, unless the schema's row is older than the row of the
// type. User tables have OIDs from 16384.
const selectNameHolders = `SELECT name, c.oid, n.oid::bigint & 65535, published,
		EXISTS (SELECT FROM pg_type t JOIN pg_depend d ON classid = 'pg_type'::regclass AND objid = t.oid AND refobjid = c.oid
			WHERE t.oid = c.reltype AND t.xmin = d.xmin AND t.cmin = d.cmin),
		n.oid = ANY ($2::oid[]) OR NOT EXISTS (SELECT FROM pg_type t WHERE t.oid = c.reltype
			AND (age(n.xmin), t.cmin::text::bigint) > (age(t.xmin), n.cmin::text::bigint))
	FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace, LATERAL (SELECT
		hashtextextended(format('%I.%I', nspname, relname) COLLATE "C", 0) & x'FFFFFFFFFFFF'::bigint AS name,
		relpersistence = 'p' AND ((SELECT puballtables FROM pg_publication WHERE pubname = $1) IS TRUE
			OR ARRAY[c.oid, n.oid] && $2::oid[]
			OR relispartition AND EXISTS (SELECT FROM pg_partition_ancestors(c.oid), LATERAL (SELECT * FROM pg_class WHERE oid = relid OFFSET 0) a
				WHERE ARRAY[a.oid, a.relnamespace] && $2::oid[])) AS published) AS facts
	WHERE relkind IN ('r', 'p') AND c.oid >= 16384 AND (published OR name = ANY ($3::bigint[]))
	ORDER BY name <> ALL ($3::bigint[]), c.oid LIMIT $4`

// nameHolder is a table as the catalog shows it now.
type nameHolder struct {
	namedTable
	NeverRenamed bool
	// MayPredateSchema means that the table may be older than its schema's name, or than the schema's entry in the publication.
	MayPredateSchema bool
}

// nameHolders returns the tables that are published or have one of the known names. entries are the OIDs of the
// publication's tables and schemas.
func (p publication) nameHolders(ctx context.Context, entries []uint32, known []namedTable) ([]nameHolder, error) {
	names := make([]int64, len(known))
	for i, t := range known {
		names[i] = t.Name
	}

	// With many tables, the server would spend longer on compiling the query than on running it.
	var batch pgx.Batch
	batch.Queue(`SELECT set_config('jit', 'off', true)`)

	var holders []nameHolder
	batch.Queue(selectNameHolders, p.name, entries, names, 2*maxMembers).Query(func(rows pgx.Rows) (err error) {
		holders, err = pgx.CollectRows(rows, pgx.RowToStructByPos[nameHolder])
		return err
	})
	if err := p.pool.SendBatch(ctx, &batch).Close(); err != nil {
		return nil, fmt.Errorf("read the tables of publication %s: %w", p.name, err)
	}
	return holders, nil
}

// replaces reports whether h has taken the name of an earlier table, with rows that the stream has not sent under that name.
func (h nameHolder) replaces(earlier namedTable, entries []uint32) bool {
	if h.OID == earlier.OID {
		return false
	}
	if !h.Published {
		return earlier.Published
	}
	if h.Schema != earlier.Schema && h.MayPredateSchema {
		return true
	}

	// A table that was created in a published schema or parent has been in the stream since its first row. Only a copy
	// misses the deletes for the earlier one, and recreationGuard stops that.
	return !h.NeverRenamed || slices.Contains(entries, h.OID)
}

// compareTableNames reports a gap if the name of a published table now belongs to another table.
func (r *replication) compareTableNames(ctx context.Context, entries []uint32) error {
	var known []namedTable
	if !r.skip {
		known = r.stream.at.Tables.decode()
	}

	holders, err := r.publication.nameHolders(ctx, entries, known)
	if err != nil {
		return err
	}

	unclaimed := map[int64]namedTable{}
	for _, t := range known {
		unclaimed[t.Name] = t
	}

	var published, former []namedTable
	for _, h := range holders {
		earlier, isKnown := unclaimed[h.Name]
		if isKnown && h.replaces(earlier, entries) {
			return r.replacedTable(ctx, h.OID)
		}
		delete(unclaimed, h.Name)

		if h.Published {
			published = append(published, h.namedTable)
		} else {
			// Keep the table that consumers know by this name, in case a successor is published later.
			earlier.Published = false
			former = append(former, earlier)
		}
	}

	// Keep the names that are free too, because a swap may take several transactions.
	for _, t := range known {
		if _, free := unclaimed[t.Name]; free {
			former = append(former, t)
		}
	}

	all := slices.Concat(published, former)
	r.stream.at.Tables = encodeTableNames(all[:min(len(all), maxMembers)])
	r.nextNameComparison = time.Now().Add(r.heartbeat)
	return nil
}

// replacedTable returns the gap for a table that has taken the name of a published one.
func (r *replication) replacedTable(ctx context.Context, oid uint32) error {
	var name string
	if err := r.publication.pool.QueryRow(ctx, `SELECT $1::oid::regclass::text`, oid).Scan(&name); err != nil {
		return fmt.Errorf("read the name of table %d: %w", oid, err)
	}

	return gapError("publication %s: table %s was replaced by another table of that name, whose rows and changes may be missing; "+
		"swap the tables back, or let the publication have the new table instead of the old one before a skip", r.publication.name, name)
}
