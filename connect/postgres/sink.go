package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"penstock/plugin"
)

// sinkConfig has either Table or Apply.
type sinkConfig struct {
	connection
	Table tableName            `json:"table"`
	Apply map[string]tableName `json:"apply"` // target by source table
}

func (c sinkConfig) targets() []tableName { return slices.Sorted(maps.Values(c.Apply)) }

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
	return &plugin.Description{Exactness: plugin.ExactnessTransaction, PreparesSchemas: c.Table != ""}, err
}

// Check names the missing tables and privileges.
func (Sink) Check(ctx context.Context, in *plugin.Instance) []*plugin.Finding {
	c, err := readSinkConfig(in)
	if err != nil {
		return []*plugin.Finding{plugin.Checked("config", err)}
	}
	return c.check(ctx, c.steps())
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
	s := &sink{pool: pool, writer: applier{targets: c.Apply}, needsOrder: c.Table == ""}
	err = migrate(ctx, pool, func(tx pgx.Tx) (err error) {
		if s.marks, err = openMarks(ctx, tx, in); err != nil || c.Table == "" {
			return err
		}
		s.writer = &eventTable{pool: pool, name: c.Table}
		return createTable(ctx, tx, c.Table, eventColumns)
	})
	if err != nil {
		pool.Close()
		return nil, err
	}
	return s, nil
}

// writer gives events their effect.
type writer interface {
	plugin.Schema
	// write may return a refusal.
	write(ctx context.Context, tx pgx.Tx, deliveries []*plugin.Delivery) error
}

// refusal is an error that one of the events caused. Without that event, the others may succeed.
type refusal struct {
	error
	class plugin.Class
}

func asRefusal(err error) (refusal, bool) {
	if r, ok := errors.AsType[refusal](err); ok {
		return r, true
	}
	return refusal{err, plugin.ClassPermanent}, hasState(err, stateBadData, stateConstraint, stateOverLimit, stateRaised)
}

type sink struct {
	writer
	pool       *pgxpool.Pool
	marks      *marks
	needsOrder bool
}

// Deliver writes the batch in one transaction. If the server refuses a row, Deliver halves the batch until that row
// stands alone.
func (s *sink) Deliver(ctx context.Context, batch *plugin.SinkBatch) ([]*plugin.Result, error) {
	if s.needsOrder && !batch.Ordered {
		return nil, errors.New("apply needs the changes in order: set the channel's order to total")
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
	results, err := s.bisect(ctx, batch, batch.Deliveries)
	if err == nil {
		return results, nil
	}
	failed := plugin.All(batch, plugin.Failed(plugin.ClassOf(classify(err)), err))
	copy(failed, results)
	return failed, nil
}

// bisect returns the results of the first deliveries, and the error that holds for the rest.
func (s *sink) bisect(ctx context.Context, batch *plugin.SinkBatch, deliveries []*plugin.Delivery) ([]*plugin.Result, error) {
	results, err := s.commit(ctx, batch.Job, deliveries)
	r, refused := asRefusal(err)
	if !refused {
		return results, err
	}
	if len(deliveries) == 1 {
		results = []*plugin.Result{plugin.Failed(r.class, err)}
		if batch.Parks && r.class != plugin.ClassPoison {
			// The node parks the event, so nothing may pass it.
			return results, fmt.Errorf("an earlier event was refused: %w", err)
		}
		return results, nil
	}
	for half := range slices.Chunk(deliveries, (len(deliveries)+1)/2) {
		more, err := s.bisect(ctx, batch, half)
		if results = append(results, more...); err != nil {
			return results, err
		}
	}
	return results, nil
}

// commit writes the events and their marks in one transaction.
func (s *sink) commit(ctx context.Context, job string, deliveries []*plugin.Delivery) ([]*plugin.Result, error) {
	var fresh []*plugin.Delivery
	err := transact(ctx, s.pool, func(tx pgx.Tx) (err error) {
		if fresh, err = s.marks.claim(ctx, tx, job, deliveries); err != nil || len(fresh) == 0 {
			return err
		}
		return s.write(ctx, tx, fresh)
	})
	if err != nil {
		return nil, err
	}
	results := make([]*plugin.Result, len(deliveries))
	delivered, there := plugin.Delivered(), plugin.AlreadyThere()
	for i, d := range deliveries {
		results[i] = there
		if len(fresh) > 0 && fresh[0] == d {
			results[i], fresh = delivered, fresh[1:]
		}
	}
	return results, nil
}

func (s *sink) Close() error {
	s.pool.Close()
	return nil
}
