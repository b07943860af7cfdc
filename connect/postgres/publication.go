package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// maxMembers bounds the size of the members in a checkpoint to 24 KB.
const maxMembers = 1000

type publication struct {
	pool *pgxpool.Pool
	name string
}

// members maps each table or schema that has been in the publication to the OID of its entry there, and 0 to the OID of
// the publication. A new OID shows that the entry was gone for a while. The stream has no word of that.
type members map[uint32]uint32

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

// members returns nothing if the publication does not exist.
func (p publication) members(ctx context.Context) ([]member, error) {
	read := func(sql string) ([]member, error) {
		rows, _ := p.pool.Query(ctx, fmt.Sprint(sql, " ORDER BY 1 LIMIT ", maxMembers), p.name) // rows has the error too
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

// comparePublication finds a publication that was dropped or swapped, and a table that has left it and come back.
func (r *replication) comparePublication(ctx context.Context) error {
	at, name := &r.stream.at, r.publication.name
	all, err := r.publication.members(ctx)
	switch {
	case err != nil:
		return err
	case len(all) == 0 && (at.Stream == "" || r.skip):
		return plugin.Permanent(fmt.Errorf("publication %s does not exist: run CREATE PUBLICATION %s FOR TABLE", name, quote(name)))
	case len(all) == 0:
		return r.gap("publication %s does not exist: the changes since its end are missing; create it again, or rename it back", name)
	}
	now := members{}
	for _, m := range all {
		if was, known := at.Members[m.Object]; known && was != m.Entry && !r.skip {
			return r.gap("publication %s: %s was removed and added again, or has a new definition: changes may be missing", name, m.Name)
		}
		now[m.Object] = m.Entry
	}
	for object, entry := range at.Members {
		if now[object] == 0 && len(now) < maxMembers && !r.skip {
			now[object] = entry
		}
	}
	at.Members = now
	r.nextComparison = time.Now().Add(r.heartbeat)
	return nil
}
