package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// sinkConfig has either Table or Apply.
type sinkConfig struct {
	connection
	Table tableName            `json:"table"`
	Apply map[string]tableName `json:"apply"` // target by source table
}

func readSinkConfig(in *plugin.Instance) (c sinkConfig, err error) {
	if err := in.DecodeConfig(&c); err != nil {
		return c, err
	}
	if err := c.connection.validate(); err != nil {
		return c, err
	}
	if (c.Table == "") == (len(c.Apply) == 0) {
		return c, errors.New("set either table or apply")
	}

	if c.Table != "" {
		return c, c.Table.validate("table")
	}
	for source, target := range c.Apply {
		if !strings.Contains(source, ".") {
			return c, fmt.Errorf("apply: name the source table with its schema, such as public.%s", source)
		}
		if err := target.validate("apply." + source); err != nil {
			return c, err
		}
	}
	return c, nil
}

// Sink implements plugin.SinkConnector.
type Sink struct{}

// Describe validates the configuration.
func (Sink) Describe(in *plugin.Instance) (*plugin.Description, error) {
	c, err := readSinkConfig(in)
	return &plugin.Description{
		Exactness:       plugin.ExactnessTransaction,
		PreparesSchemas: c.Table != "",
		JoinsBatches:    true,
		StopsAtPoison:   c.Table == "",
	}, err
}

// Check names the missing tables and privileges, and each reason why apply could not keep an exact copy.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := readSinkConfig(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("config", err)}
	}

	findings := c.check(ctx, c.steps())
	if c.Table != "" || !findings[0].Ok {
		return findings
	}
	return append(findings, c.checkApply(ctx, in.Upstream)...)
}

// Open creates the missing tables, and fences earlier owners.
func (Sink) Open(ctx context.Context, in *plugin.Instance) (plugin.Sink, error) {
	c, err := readSinkConfig(in)
	if err != nil {
		return nil, err
	}

	pool, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}

	s := &sink{pool: pool, needsOrder: c.Table == ""}
	if err := migrate(ctx, pool, func(tx pgx.Tx) error { return s.open(ctx, tx, c, in) }); err != nil {
		pool.Close()
		return nil, err
	}
	return s, nil
}

// open sets up the marks and the writer. It resolves the schema of each table once, so that a later change of search_path
// cannot redirect a running sink. The next start follows the new path, except for the marks, which stay where they are.
func (s *sink) open(ctx context.Context, tx pgx.Tx, c sinkConfig, in *plugin.Instance) error {
	path, err := searchPath(ctx, tx)
	if err != nil {
		return err
	}
	home, err := homeSchema(ctx, tx, in)
	if err != nil {
		return err
	}

	if s.marks, err = openMarks(ctx, tx, in, slices.Concat(home, path)); err != nil {
		return err
	}

	if c.Table != "" {
		table := &eventTable{pool: s.pool, name: c.Table}
		s.writer = table
		table.sql, err = createTable(ctx, tx, path, c.Table, eventColumns)
		return err
	}

	a, err := newApplier(ctx, tx, c.Apply, path)
	if err != nil {
		return err
	}
	a.marks = s.marks
	s.writer = a

	targets, err := a.describe(ctx, tx)
	if err != nil {
		return err
	}
	return a.obstacles(targets)
}

// writer writes events to the database, either as rows of an event table or as changes to target tables.
type writer interface {
	plugin.Schema
	// start may add statements to the first round trip of a transaction. The function that it returns runs after them.
	start(opening *pgx.Batch, deliveries []*plugin.Delivery) writeFunc
}

// writeFunc writes the deliveries that had no mark, in one round trip. It may return a rejection.
type writeFunc func(ctx context.Context, conn *pgconn.PgConn, fresh []*plugin.Delivery) error

// rejection is an error that one of the events caused. Without that event, the others may succeed.
type rejection struct {
	error
	class plugin.Class
}

// asRejection turns an error that the server raises for a row into a rejection.
func asRejection(err error) error {
	if arrivedEarly(err) {
		return rejection{err, plugin.ClassTransient}
	}
	if hasState(err, stateBadData, stateConstraint, stateOverLimit, stateRaised) {
		return rejection{err, plugin.ClassPermanent}
	}
	return err
}

// arrivedEarly reports whether a row needs something that usually follows soon: the row that it refers to, or its partition.
// PostgreSQL reports a missing partition as a violated check that has no constraint.
func arrivedEarly(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (e.Code == stateForeignKey || (e.Code == stateCheck && e.ConstraintName == "" && e.TableName != ""))
}

type sink struct {
	writer
	pool       *pgxpool.Pool
	marks      *marks
	needsOrder bool
}

var errUnordered = errors.New("apply needs the changes in order: set the channel's order to total")

// Deliver writes the batch in one transaction. If the server rejects a row, Deliver bisects the batch to isolate it.
func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	if s.needsOrder && !batch.Ordered {
		return nil, errUnordered
	}

	if deadline, ok := ctx.Deadline(); ok {
		// The results so far must reach the node in time, or a batch with many bad rows would never shrink.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)*9/10)
		defer cancel()
	}

	if err := s.marks.prune(ctx, s.pool, batch.SettledBelow); err != nil {
		return nil, classify(err)
	}

	results, err := s.writeInTime(ctx, batch)
	if err == nil {
		return results, nil
	}

	failed := plugin.All(batch, plugin.Failed(plugin.ClassOf(classify(err)), err))
	copy(failed, results)
	return failed, nil
}

// writeInTime first tries to write the whole batch in half of the available time. If that times out, it commits parts of
// doubling size, starting with one event, so that every attempt makes progress. It returns results as bisect does.
func (s *sink) writeInTime(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	all := batch.Deliveries
	deadline, ok := ctx.Deadline()
	if !ok || len(all) == 1 {
		return s.bisect(ctx, batch, all)
	}

	halfCtx, cancel := context.WithTimeout(ctx, time.Until(deadline)/2)
	defer cancel()
	results, err := s.bisect(halfCtx, batch, all)
	if _, heldBack := errors.AsType[rejection](err); err == nil || heldBack || halfCtx.Err() == nil {
		return results, err
	}

	for size := 1; len(results) < len(all); size *= 2 {
		rest := all[len(results):]
		more, err := s.bisect(ctx, batch, rest[:min(size, len(rest))])
		results = append(results, more...)
		if err != nil {
			return results, err
		}
	}
	return results, nil
}

// bisect commits the deliveries, and retries each half after a rejection. It returns the results for a prefix of the
// deliveries, and the error that applies to the rest.
func (s *sink) bisect(ctx context.Context, batch *plugin.SinkBatch, deliveries []*plugin.Delivery) ([]*plugin.Result, error) {
	results, err := s.commit(ctx, batch.Job, deliveries)
	r, rejected := errors.AsType[rejection](err)
	if !rejected {
		return results, err
	}

	if len(deliveries) == 1 {
		results = []*plugin.Result{plugin.Failed(r.class, err)}
		parked := batch.Parks && r.class != plugin.ClassTransient
		retriedInOrder := batch.Ordered && r.class == plugin.ClassTransient
		if parked || retriedInOrder {
			// The event stays pending, so later ones must not overtake it.
			return results, fmt.Errorf("an earlier event was rejected: %w", err)
		}
		return results, nil
	}

	for half := range slices.Chunk(deliveries, (len(deliveries)+1)/2) {
		more, err := s.bisect(ctx, batch, half)
		results = append(results, more...)
		if err != nil {
			return results, err
		}
	}
	return results, nil
}

// commit writes the events and their marks in one transaction.
func (s *sink) commit(ctx context.Context, job string, deliveries []*plugin.Delivery) ([]*plugin.Result, error) {
	conn, err := s.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer conn.Release()

	fresh, err := s.transact(ctx, conn.Conn(), job, deliveries)
	if conn.Conn().PgConn().TxStatus() != 'I' {
		_, _ = conn.Exec(ctx, "rollback") // if it fails, the pool closes the connection
	}
	if err != nil {
		return nil, err
	}

	results := make([]*plugin.Result, len(deliveries))
	delivered, alreadyThere := plugin.Delivered(), plugin.AlreadyThere()
	for i, d := range deliveries {
		results[i] = alreadyThere
		if len(fresh) > 0 && fresh[0] == d {
			results[i] = delivered
			fresh = fresh[1:]
		}
	}
	return results, nil
}

// transact marks and writes the deliveries, and returns those that were not duplicates. It takes three round trips for any
// number of events, plus one if there are duplicates. After an error, the caller must roll back.
func (s *sink) transact(ctx context.Context, conn *pgx.Conn, job string, deliveries []*plugin.Delivery) ([]*plugin.Delivery, error) {
	var opening pgx.Batch
	queueBegin(&opening)
	pending := s.marks.insert(&opening, job, deliveries)
	write := s.start(&opening, deliveries)
	if err := conn.SendBatch(ctx, &opening).Close(); err != nil {
		return nil, fmt.Errorf("begin the transaction: %w", err)
	}

	fresh, err := pending.fresh(ctx, conn)
	if err != nil {
		return nil, err
	}

	if len(fresh) > 0 {
		err = asRejection(write(ctx, conn.PgConn(), fresh))
	} else {
		// The marks may come from a commit that never reached the synchronous standby. A commit waits for the standby, and
		// so for all earlier commits, only if its transaction has written something.
		err = s.marks.storeEpoch(ctx, conn)
	}
	if err != nil {
		return nil, err
	}

	return fresh, asRejection(commitReplicated(ctx, conn.PgConn()))
}

// queueBegin begins a transaction of the sink without a round trip of its own.
func queueBegin(batch *pgx.Batch) {
	for _, sql := range begin {
		batch.Queue(sql)
	}
	batch.Queue(rejectPolicies)
	batch.Queue(sendWarnings)
}

func (s *sink) Close() error {
	s.pool.Close()
	return nil
}
