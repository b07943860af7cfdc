package exactness

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/systems"
)

// The outcomes of a seed. A rejection is followed by its reason.
const (
	outcomeEqual    = "equal"
	outcomeBetter   = "equal to the source, where the subscription lost changes"
	outcomeStopped  = "stopped the subscription"
	outcomeRejected = "rejected: "
)

// Each seed is copied by the connector and by a subscription. Even seeds run on the oldest version, and odd ones on the newest.
func TestCopiesEqualThoseOfASubscriptionOrAreRejected(t *testing.T) {
	systems.Only(t)
	seeds := 24
	if systems.Full() {
		seeds = 500
	}
	var mu sync.Mutex
	tally, changes := map[string]int{}, uint64(0)
	pgtest.OnEachVersion(t, func(t *testing.T, db *pgtest.Server) {
		prepare(t, db)
		admin := connect(t, db, "app")
		admin.admin(`CREATE DATABASE native OWNER app`)
		for _, encoding := range []string{"utf8", "latin1", "sql_ascii"} {
			admin.admin(fmt.Sprintf(`CREATE DATABASE %s OWNER app ENCODING '%[1]s' TEMPLATE template0`, encoding))
		}
		slots := make(chan struct{}, 3) // the server has four workers for subscriptions
		for seed := range uint64(seeds) {
			if (seed%2 == 0) != (db.Version == pgtest.Oldest) {
				continue
			}
			t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
				t.Parallel()
				slots <- struct{}{}
				t.Cleanup(func() { <-slots })
				r := newRace(t, db, seed)
				outcome := r.run()
				t.Log(outcome)
				mu.Lock()
				defer mu.Unlock()
				tally[outcome]++
				changes += r.pipe.seq
			})
		}
	})
	counted, rejections := 0, 0
	for _, outcome := range slices.Sorted(maps.Keys(tally)) {
		t.Logf("%4d %s", tally[outcome], outcome)
		if outcome != outcomeStopped {
			counted += tally[outcome]
		}
		if strings.HasPrefix(outcome, outcomeRejected) {
			rejections += tally[outcome]
		}
	}
	t.Logf("%d changes; %d of %d seeds rejected", changes, rejections, counted)
	if counted > 100 {
		require.LessOrEqual(t, 5*rejections, counted, "more than a fifth of the seeds were rejected")
	}
}

// race is one seed, in a schema of its own in three databases. The slot and the subscription have the schema's name.
type race struct {
	scenario
	t                    *testing.T
	schema               string
	from, native, copied session
	pipe                 *pipe
	better               bool  // the subscription has lost a change that the connector has applied
	stop                 error // why the connector went no further
}

func newRace(t *testing.T, db *pgtest.Server, seed uint64) *race {
	r := &race{t: t, schema: fmt.Sprint("s", seed)}
	r.scenario = generate(seed, r.schema, db.Version)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(r.scenario)
		}
	})
	r.from, r.native, r.copied = connect(t, db, r.encoding), connect(t, db, "native"), connect(t, db, "copy")
	enter := fmt.Sprintf("CREATE SCHEMA %s; SET search_path = %[1]s;", r.schema)
	r.from.run(enter + r.source + "CREATE PUBLICATION " + r.schema + " " + r.publish)
	r.native.run(enter + r.target)
	r.copied.run(enter + r.target)

	host, port, _ := net.SplitHostPort(db.Addr)
	r.from.run(`SELECT pg_create_logical_replication_slot('native_` + r.schema + `', 'pgoutput')`)
	r.native.admin(fmt.Sprintf(`CREATE SUBSCRIPTION %s CONNECTION 'host=%s port=%s user=postgres sslmode=disable dbname=%s' PUBLICATION %[1]s
		WITH (create_slot = false, slot_name = native_%[1]s, copy_data = false, disable_on_error = true)`, r.schema, host, port, r.encoding))
	t.Cleanup(func() {
		r.native.admin("DROP SUBSCRIPTION " + r.schema)
		r.from.run("DROP PUBLICATION " + r.schema)
	})
	r.pipe = newPipe(t, login(db.Addr, "app", r.encoding), r.schema, login(db.Addr, r.role, "copy"), r.apply)
	return r
}

// run goes on after a rejection, to see whether the subscription stops too.
func (r *race) run() (outcome string) {
	if failures, _ := r.pipe.check(); failures != "" {
		require.NotContains(r.t, failures, "SQLSTATE", "a step of the check could not run")
		r.stop = rejected(failures)
	} else {
		r.pipe.open()
	}
	for _, step := range r.steps {
		if step.target != "" && !r.catchUp() {
			return outcomeStopped
		}
		if _, err := r.from.try(step.source); err == nil && step.target != "" {
			_, _ = r.native.try(step.target) // a target that differs from the source may reject it
			_, _ = r.copied.try(step.target)
		}
	}
	if !r.catchUp() {
		return outcomeStopped
	}
	if reason, ok := errors.AsType[rejected](r.stop); ok {
		return outcomeRejected + summary(string(reason))
	}
	require.NoError(r.t, r.stop, "the connector stopped without a reason of its own")
	if r.better {
		return outcomeBetter
	}
	return outcomeEqual
}

// catchUp compares the copies once both have every change. It reports whether the subscription still runs.
func (r *race) catchUp() bool {
	beat := r.from.run(`INSERT INTO beat DEFAULT VALUES RETURNING n`)
	if r.stop == nil {
		r.stop = r.pipe.catchUp()
	}
	for deadline := time.Now().Add(patience); r.native.run(`SELECT count(*) FROM beat WHERE n = `+beat) == "0"; {
		if r.native.run(`SELECT subenabled FROM pg_subscription WHERE subname = '`+r.schema+`'`) == "f" {
			return false
		}
		require.True(r.t, time.Now().Before(deadline), "the subscription neither caught up nor stopped")
		time.Sleep(5 * time.Millisecond)
	}
	if r.stop == nil {
		for _, table := range r.native.tables(r.schema) {
			r.compare(table)
		}
	}
	return true
}

// compare lets the source decide if the copies differ. Without a key, a subscription does not find a row in which
// the target has filled a column by itself, and it skips the change.
func (r *race) compare(table string) {
	native, copied := r.native.rows(table), r.copied.rows(table)
	if native == copied {
		return
	}
	shared := `to_jsonb(r) - 'extra'`
	if r.copied.run(`SELECT count(*) FROM pg_trigger WHERE tgname = 'local' AND tgenabled <> 'O' AND tgrelid = '`+table+`'::regclass`) == "1" {
		shared += ` - 'version'`
	}
	if r.from.sorted(shared, table+" AS r"+r.filters[table]) != r.copied.sorted(shared, table+" AS r") {
		require.Equal(r.t, native, copied, "the copy of %s equals neither that of the subscription nor its source", table)
	}
	r.better = true
}

var names = regexp.MustCompile(`s\d+\.\w+|\bt\d\w*|"(""|[^"])*"|type .*?, |\(.*\)|((trigger|constraint) \w+, )+`)

// summary returns the first reason without its names and its remedy.
func summary(reason string) string {
	reason, _, _ = strings.Cut(reason, "\n")
	reason, _, _ = strings.Cut(reason, "; ")
	if end := strings.LastIndex(reason, ": "); end >= 0 && !strings.HasPrefix(reason, "UPDATE and DELETE") {
		reason = reason[:end]
	}
	return names.ReplaceAllString(reason, "…")
}
