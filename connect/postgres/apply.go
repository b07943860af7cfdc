package postgres

import (
	"context"
	"encoding/json"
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
	// targets also keeps a producer from naming any other table in an event.
	targets map[string]tableName
}

func (a applier) write(ctx context.Context, tx pgx.Tx, deliveries []*plugin.Delivery) error {
	var batch pgx.Batch
	keys := map[tableName][]string{}
	for _, d := range deliveries {
		c, err := decodeChange(d.Event)
		if err != nil {
			return refusal{err, plugin.ClassPoison}
		}
		target, ok := a.targets[c.Table]
		if !ok {
			return refusal{fmt.Errorf("apply has no target for %q", c.Table), plugin.ClassPermanent}
		}
		if keys[target] == nil {
			if keys[target], err = primaryKey(ctx, tx, target.sql()); err != nil {
				return err
			}
		}
		s := statement{change: c, target: target.sql(), key: keys[target]}
		if err := s.queue(&batch); err != nil {
			return refusal{err, plugin.ClassPermanent}
		}
	}
	if err := tx.SendBatch(ctx, &batch).Close(); err != nil {
		return fmt.Errorf("apply changes: %w", err)
	}
	return nil
}

// statement builds the SQL for one change.
type statement struct {
	change
	target string   // quoted
	key    []string // the target's primary key
	args   []any
}

func (s *statement) queue(batch *pgx.Batch) error {
	if s.Op == opTruncate {
		batch.Queue("DELETE FROM " + s.target)
		return nil
	}
	if len(s.Before) == 0 {
		s.Before = s.After
	}
	if len(s.key) == 0 || slices.ContainsFunc(s.key, func(name string) bool { return s.Before[name] == nil }) {
		return fmt.Errorf("%s needs a primary key within the replica identity of %s", s.target, s.Table)
	}
	switch {
	case s.Op == opDelete:
		sql := "DELETE FROM " + s.target + s.where()
		batch.Queue(sql, s.args...)
	case len(s.Unchanged) == 0 && !slices.ContainsFunc(s.key, s.changed):
		sql := s.upsert()
		batch.Queue(sql, s.args...)
	case s.early:
		sql := s.update()
		batch.Queue(sql, s.args...)
		if s.args = nil; len(s.Unchanged) == 0 {
			sql = s.upsert()
			batch.Queue(sql, s.args...)
		}
	default:
		sql := s.update()
		batch.Queue(sql, s.args...).Exec(s.requireRow)
	}
	return nil
}

func (s *statement) changed(name string) bool { return textOf(s.Before[name]) != textOf(s.After[name]) }

// upsert also serves an update with all columns, because the target may lack rows from before the slot.
func (s *statement) upsert() string {
	var names, values, key, set []string
	for _, name := range slices.Sorted(maps.Keys(s.After)) {
		quoted := quote(name)
		names, values = append(names, quoted), append(values, s.bind(s.After[name]))
		if slices.Contains(s.key, name) {
			key = append(key, quoted)
		} else {
			set = append(set, quoted+" = excluded."+quoted)
		}
	}
	action := "NOTHING"
	if len(set) > 0 {
		action = "UPDATE SET " + strings.Join(set, ", ")
	}
	return fmt.Sprintf("INSERT INTO %s (%s) OVERRIDING SYSTEM VALUE VALUES (%s) ON CONFLICT (%s) DO %s",
		s.target, strings.Join(names, ", "), strings.Join(values, ", "), strings.Join(key, ", "), action)
}

// update leaves an unchanged key alone, because the server refuses to set an identity column.
func (s *statement) update() string {
	var set []string
	for _, name := range slices.Sorted(maps.Keys(s.After)) {
		if !slices.Contains(s.key, name) || s.changed(name) {
			set = append(set, quote(name)+" = "+s.bind(s.After[name]))
		}
	}
	if len(set) == 0 {
		return "SELECT FROM " + s.target + s.where()
	}
	return "UPDATE " + s.target + " SET " + strings.Join(set, ", ") + s.where()
}

func (s *statement) requireRow(tag pgconn.CommandTag) error {
	if tag.RowsAffected() == 0 {
		return refusal{fmt.Errorf("%s lacks the row that the change updates: copy it from %s", s.target, s.Table), plugin.ClassPermanent}
	}
	return nil
}

func (s *statement) where() string {
	var terms []string
	for _, name := range s.key {
		terms = append(terms, quote(name)+" = "+s.bind(s.Before[name]))
	}
	return " WHERE " + strings.Join(terms, " AND ")
}

// bind returns the placeholder of a new parameter.
func (s *statement) bind(value any) string {
	s.args = append(s.args, textOf(value))
	return fmt.Sprint("$", len(s.args))
}

// textOf returns nil or a string. pgx sends a string as it is, and the server parses it by the column's type.
func textOf(value any) any {
	switch value.(type) {
	case nil, string:
		return value
	}
	text, _ := json.Marshal(value) // it was decoded from JSON
	return string(text)
}
