package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// maxMembers bounds the size of the members in a checkpoint to 24 KB, and that of the tables' names to 18 KB.
const maxMembers = 1000

type publication struct {
	pool *pgxpool.Pool
	name string
}

// members maps the OID of each table or schema that has been in the publication to the OID of its catalog entry. Key 0
// holds the OID of the publication itself. A changed OID reveals that the entry was dropped and recreated, which the stream
// does not report.
type members map[uint32]uint32

// publication returns the OID of the publication itself.
func (m members) publication() uint32 { return m[0] }

// The catalog of schemas is new in PostgreSQL 15.
const (
	selectMembers = `SELECT 0::oid, oid, 'the publication' FROM pg_publication WHERE pubname = $1
		UNION ALL SELECT prrelid, r.oid, 'table ' || prrelid::regclass FROM pg_publication_rel r
			JOIN pg_publication p ON p.oid = prpubid WHERE pubname = $1`
	selectSchemas = ` UNION ALL SELECT pnnspid, n.oid, 'schema ' || pnnspid::regnamespace FROM pg_publication_namespace n
			JOIN pg_publication p ON p.oid = pnpubid WHERE pubname = $1`
	stateNoSuchTable = "42P01"
)

type member struct {
	Object, Entry uint32
	Name          string
}

// members lists the publication's catalog entries. The list is empty if the publication does not exist.
func (p publication) members(ctx context.Context) ([]member, error) {
	read := func(sql string) ([]member, error) {
		rows, _ := p.pool.Query(ctx, fmt.Sprint(sql, " ORDER BY 1 LIMIT ", maxMembers), p.name) // CollectRows returns the error
		return pgx.CollectRows(rows, pgx.RowToStructByPos[member])
	}

	all, err := read(selectMembers + selectSchemas)
	if hasState(err, stateNoSuchTable) {
		all, err = read(selectMembers)
	}
	if err != nil {
		return nil, fmt.Errorf("read publication %s: %w", p.name, err)
	}
	return all, nil
}

// comparePublication reports a gap if the publication was dropped or replaced, if a table was removed from it and added
// again, or if another table has taken the name of a published one.
func (r *replication) comparePublication(ctx context.Context) error {
	at, name := &r.stream.at, r.publication.name
	all, err := r.publication.members(ctx)
	if err != nil {
		return err
	}

	switch {
	case len(all) == 0 && (at.Stream == "" || r.skip):
		return plugin.Permanent(fmt.Errorf("publication %s does not exist: run CREATE PUBLICATION %s FOR TABLE", name, quote(name)))
	case len(all) == 0:
		return r.gap("publication %s does not exist: the changes since its end are missing; create it again, or rename it back", name)
	}

	current := members{}
	hasNewMember := false
	for _, m := range all {
		previous, known := at.Members[m.Object]
		hasNewMember = hasNewMember || !known
		if known && previous != m.Entry {
			if !r.skip {
				return gapError("publication %s: %s was removed and added again, or has a new definition: changes may be missing", name, m.Name)
			}
			at.GapAhead = true
		}
		current[m.Object] = m.Entry
	}

	// Comparing the names reads the list of all tables, which is too slow to do for every table that the stream describes.
	if hasNewMember || time.Now().After(r.nextNameComparison) {
		if err := r.compareTableNames(ctx, slices.Collect(maps.Keys(current))); err != nil {
			return err
		}
	}

	// Keep former members too, so that we notice if they come back.
	for object, entry := range at.Members {
		if current[object] == 0 && len(current) < maxMembers && !r.skip {
			current[object] = entry
		}
	}

	at.Members = current
	r.nextComparison = time.Now().Add(r.heartbeat)
	return nil
}
