package exactness

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
	"penstock/connect/postgres"
	"penstock/plugin"
)

const patience = 60 * time.Second

// session is a connection of the superuser that acts as the role app.
type session struct {
	t    *testing.T
	conn *pgconn.PgConn
}

func connect(t *testing.T, db *pgtest.Server, database string) session {
	conn, err := pgconn.Connect(t.Context(), db.AdminURL(database)+"&client_encoding=UTF8&role=app")
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return session{t, conn}
}

// try returns one line for each row of the last statement.
func (s session) try(sql string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	results, err := s.conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return "", err
	}
	var lines []string
	for _, row := range results[len(results)-1].Rows {
		lines = append(lines, string(slices.Concat(row...)))
	}
	return strings.Join(lines, "\n"), nil
}

func (s session) run(sql string) string {
	s.t.Helper()
	out, err := s.try(sql)
	require.NoError(s.t, err, sql)
	return out
}

// admin runs each statement alone, as the superuser.
func (s session) admin(statements ...string) {
	s.t.Helper()
	s.run("SET ROLE postgres")
	for _, sql := range statements {
		s.run(sql)
	}
	s.run("RESET ROLE")
}

// tables returns the names of the tables of a schema that have rows of their own.
func (s session) tables(schema string) []string {
	return strings.Fields(s.run(`SELECT relname FROM pg_class WHERE relnamespace = '` + schema + `'::regnamespace AND relkind = 'r' ORDER BY 1`))
}

var longWord = regexp.MustCompile(`\w{60,}`)

// sorted returns an expression for each row r, whatever the policies are. A hash stands for the end of a long word.
func (s session) sorted(expression, from string) string {
	rows := s.run(`SET LOCAL ROLE postgres; SELECT (` + expression + `)::text COLLATE "C" FROM ONLY ` + from + ` ORDER BY 1`)
	return longWord.ReplaceAllStringFunc(rows, func(word string) string {
		return fmt.Sprintf("%.8s…%08x", word, crc32.ChecksumIEEE([]byte(word)))
	})
}

func (s session) rows(table string) string { return s.sorted("r.*", table+" AS r") }

// prepare creates the database copy, and the role replicator, which is app with the right to turn triggers off.
func prepare(t *testing.T, db *pgtest.Server) {
	connect(t, db, "app").admin(`CREATE DATABASE copy OWNER app`, `CREATE USER replicator IN ROLE app PASSWORD '`+pgtest.Password+`'`,
		`GRANT SET ON PARAMETER session_replication_role TO replicator`,
		`ALTER SYSTEM SET fsync = off`, `ALTER SYSTEM SET wal_retrieve_retry_interval = '5ms'`, `SELECT pg_reload_conf()`)
	connect(t, db, "copy").admin(`ALTER DEFAULT PRIVILEGES FOR ROLE replicator GRANT ALL ON TABLES TO app`)
}

func login(addr, role, database string) suite.Map {
	return suite.Map{"url": "postgres://" + role + "@" + addr + "/" + database + "?sslmode=disable", "password": pgtest.Password}
}

// pipe plays the node between a source and an apply sink, on an ordered channel that parks.
type pipe struct {
	t        *testing.T
	from, to *plugin.Instance
	source   plugin.Source
	sink     plugin.Sink
	waiting  []*plugin.Delivery
	seq      uint64
}

// newPipe reads the publication through a slot of the same name.
func newPipe(t *testing.T, from suite.Map, publication string, to, apply suite.Map) *pipe {
	return &pipe{
		t:    t,
		from: suite.Instance(t, from.With(suite.Map{"publication": publication, "slot": publication})),
		to:   suite.Instance(t, to.With(suite.Map{"apply": apply})),
	}
}

// check returns the details of the findings that failed, and of the warnings.
func (p *pipe) check() (failures, warnings string) {
	findings := postgres.Source{}.Check(p.t.Context(), p.from)
	source := &plugin.UpstreamSource{Name: "in", Connector: "postgres"}
	if o, ok := any(postgres.Source{}).(plugin.Outliner); ok {
		var err error
		source.Outline, err = o.Outline(p.t.Context(), p.from)
		require.NoError(p.t, err)
	}
	p.to.Upstream = &plugin.Upstream{Order: "total", Parks: true, Sources: []*plugin.UpstreamSource{source}}
	for _, f := range append(findings, postgres.Sink{}.Check(p.t.Context(), p.to)...) {
		if !f.Ok {
			failures += f.Detail + "\n"
		} else if f.Warning {
			warnings += f.Detail + "\n"
		}
	}
	return failures, warnings
}

func (p *pipe) openSource() {
	var err error
	p.source, err = postgres.Source{}.Open(p.t.Context(), &plugin.OpenSourceRequest{Instance: p.from})
	require.NoError(p.t, err)
	p.t.Cleanup(func() {
		require.NoError(p.t, p.source.Close())
		suite.Eventually(p.t, "the slot's end", func() error { return postgres.Source{}.Cleanup(context.Background(), p.from) })
	})
}

func (p *pipe) open() {
	p.openSource()
	p.sink = suite.OpenSink(p.t, postgres.Sink{}, p.to)
}

// readUntil returns the records up to the end of the first batch that has a record for which last is true.
func (p *pipe) readUntil(last func(*plugin.Record) bool) (records []*plugin.Record, err error) {
	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		batch, err := p.source.Read(p.t.Context(), &plugin.ReadRequest{MaxRecords: 1000, MaxBytes: 1 << 20, MaxWaitMs: 200})
		if err != nil {
			return nil, err
		}
		if batch == nil {
			continue
		}
		if err := p.source.Ack(p.t.Context(), &plugin.AckRequest{Checkpoint: batch.Checkpoint, Offsets: batch.Offsets, Receipt: batch.Receipt}); err != nil {
			return nil, err
		}
		if records = append(records, batch.Records...); slices.ContainsFunc(batch.Records, last) {
			return records, nil
		}
	}
	return nil, errors.New("the last change never came")
}

// The table beat is part of each publication. A new row in it shows that all earlier changes have come.
const createBeat = `CREATE TABLE beat (n serial PRIMARY KEY);`

func isBeat(r *plugin.Record) bool { return strings.HasSuffix(r.Event.Subject, ".beat") }

// rejected is a stop for which the connector has given a reason of its own, or a constraint's.
type rejected string

func (r rejected) Error() string { return string(r) }

// catchUp applies all changes up to the next beat. After an error, it can try the rest again.
func (p *pipe) catchUp() error {
	records, err := p.readUntil(isBeat)
	if err != nil {
		return err
	}
	for _, r := range records {
		if r.Poison != "" {
			return rejected(r.Poison)
		}
		p.seq++
		p.waiting = append(p.waiting, &plugin.Delivery{Seq: p.seq, Event: r.Event})
	}
	results, err := p.sink.Deliver(p.t.Context(), &plugin.SinkBatch{Deliveries: p.waiting, Ordered: true, Parks: true})
	for _, r := range results {
		switch {
		case r.Status != plugin.StatusFailed:
			p.waiting = p.waiting[1:]
		case r.Failure == plugin.ClassPermanent:
			return rejected(r.Reason)
		default:
			return fmt.Errorf("%s: %s: %.300s", r.Failure, r.Reason, p.waiting[0].Event.Data)
		}
	}
	return err
}
