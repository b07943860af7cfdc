package postgres

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"penstock/plugin"
)

// applier applies change events to tables. A change that fails is never poison, because the node would pass over it,
// and the target would differ from the source.
type applier struct {
	plugin.NoSchema

	// targets maps each source table to the quoted, schema-qualified name of its target. It also keeps a producer from
	// writing to any other table.
	targets map[string]string
	marks   *marks
}

// newApplier finds the targets. It looks for a name without a schema in the schemas of path.
func newApplier(ctx context.Context, tx pgx.Tx, targets map[string]tableName, path []string) (a applier, err error) {
	sources := slices.Sorted(maps.Keys(targets))
	names := make([]tableName, len(sources))
	for i, source := range sources {
		names[i] = targets[source]
	}

	located, err := locate(ctx, tx, path, names...)
	a.targets = map[string]string{}
	for i, name := range located {
		a.targets[sources[i]] = name
	}
	return a, err
}

func (a applier) names() []string { return slices.Sorted(maps.Values(a.targets)) }

// describe returns the targets that exist, by name.
func (a applier) describe(ctx context.Context, tx pgx.Tx) (map[string]*target, error) {
	var batch pgx.Batch
	targets := queueDescription(&batch, a.names(), a.names())
	return targets, tx.SendBatch(ctx, &batch).Close()
}

// obstacles returns the reasons why the targets cannot become exact copies of any source.
func (a applier) obstacles(targets map[string]*target) error {
	var problems []string
	for _, name := range slices.Compact(a.names()) {
		if t := targets[name]; t != nil {
			problems = append(problems, t.Obstacles...)
		} else {
			problems = append(problems, name+" does not exist: create it with the source's columns and key")
		}
	}
	return joinProblems(problems)
}

// start locks the batch's targets against DDL, and then describes them.
func (a applier) start(opening *pgx.Batch, deliveries []*plugin.Delivery) writeFunc {
	changes := map[uint64]change{}
	decodeErrs := map[uint64]error{}
	used := map[string]bool{}
	for _, d := range deliveries {
		c, err := decodeChange(d.Event)
		changes[d.Seq], decodeErrs[d.Seq] = c, err

		if name, ok := a.targets[c.Table]; ok {
			used[name] = true
		}
	}
	guards := a.queueGuards(opening, changes)

	var targets map[string]*target
	if names := slices.Sorted(maps.Keys(used)); len(names) > 0 {
		opening.Queue("LOCK " + strings.Join(names, ", ") + " IN ROW EXCLUSIVE MODE")
		targets = queueDescription(opening, names, a.names())
	}

	return func(ctx context.Context, conn *pgconn.PgConn, fresh []*plugin.Delivery) (err error) {
		statements := make([]*statement, len(fresh))
		for i, d := range fresh {
			if err := decodeErrs[d.Seq]; err != nil {
				return rejection{err, plugin.ClassPoison}
			}

			c := changes[d.Seq]
			to := targets[a.targets[c.Table]]
			if to == nil {
				return rejection{fmt.Errorf("apply has no target for %q: add one", c.Table), plugin.ClassPermanent}
			}
			if statements[i], err = newStatement(c, to); err != nil {
				return rejection{err, plugin.ClassPermanent}
			}
		}

		return runGuarded(ctx, conn, statements, guards)
	}
}

// runGuarded executes the statements, and has each pass its guards once those before it have run.
func runGuarded(ctx context.Context, conn *pgconn.PgConn, statements []*statement, guards guards) error {
	done := 0
	for i, s := range statements {
		for _, g := range guards.before(s.change) {
			if err := runStatements(ctx, conn, statements[done:i]); err != nil {
				return err
			}
			done = i

			if err := g.pass(ctx, conn); err != nil {
				return err
			}
		}
	}
	return runStatements(ctx, conn, statements[done:])
}

// runStatements executes the statements in one round trip. Consecutive statements with the same SQL are parsed only once.
func runStatements(ctx context.Context, conn *pgconn.PgConn, statements []*statement) error {
	if len(statements) == 0 {
		return nil
	}

	var batch pgconn.Batch
	for i, s := range statements {
		if i > 0 && s.sql == statements[i-1].sql {
			batch.ExecPrepared("", s.args, nil, nil)
		} else {
			batch.ExecParams(s.sql, s.args, nil, nil, nil)
		}
	}

	results, err := conn.ExecBatch(ctx, &batch).ReadAll()
	if hasState(err, stateDuplicate) {
		return fmt.Errorf("apply changes: %w: remove the row that is in the way, or, if the source got this key only after the change, "+
			"drop it in the target until the emitter has caught up", err)
	}
	if err != nil {
		return fmt.Errorf("apply changes: %w", err)
	}

	for i, s := range statements {
		if err := s.verify(results[i].Rows); err != nil {
			return rejection{err, plugin.ClassPermanent}
		}
	}
	return nil
}
