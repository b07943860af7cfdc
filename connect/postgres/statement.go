package postgres

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// statement is the SQL for one change. The rows that it returns show whether it had its effect.
type statement struct {
	change
	to     *target
	sql    string
	args   [][]byte
	values map[string]string // the placeholder of each column of After

	// verified lists the columns that might store a different value than was sent. The statement returns them for
	// comparison.
	verified []string
}

// newStatement builds the statement that applies c to a target. It fails if the change cannot be applied exactly.
func newStatement(c change, to *target) (*statement, error) {
	if c.key == nil && len(to.Unique) > 0 {
		c.key = to.Unique[0]
	}
	s := &statement{change: c, to: to, values: map[string]string{}}

	if c.Op == opTruncate {
		if to.Shared {
			return nil, errors.New(to.sharedTruncate(c.Table))
		}
		s.sql = fmt.Sprintf(`WITH gone AS (DELETE FROM %s RETURNING 1) SELECT FROM gone HAVING count(*) < (SELECT count(*) FROM %[1]s)`, to.rows())
		return s, to.accepts(c.Table, nil, nil)
	}

	if c.existing && to.Shared {
		return nil, errors.New(to.sharedSnapshot(c.Table))
	}
	if err := to.accepts(c.Table, slices.Concat(c.After.names(), c.Unchanged, c.Before.names()), c.key); err != nil {
		return nil, err
	}

	for _, name := range c.After.names() {
		if column := to.column(name); column.Generated || column.rounds() {
			s.verified = append(s.verified, name)
		}
	}

	// Without a key of its own, the row cannot be matched with an earlier copy, so just insert it.
	if c.Op == opInsert && len(c.Unchanged) == 0 && (len(c.key) == 0 || to.Shared) {
		s.sql = s.insert("")
		return s, nil
	}

	match, err := s.match()
	if err != nil {
		return nil, err
	}
	if c.Op == opDelete {
		s.sql = fmt.Sprintf(`WITH gone AS (DELETE FROM %s WHERE %s RETURNING 1)
			SELECT FROM %[1]s WHERE NOT EXISTS (SELECT FROM gone) AND %[2]s`, to.rows(), match)
		return s, nil
	}
	s.sql = s.write(match)
	return s, nil
}

// match returns the condition for the old row. It holds for at most one row.
func (s *statement) match() (string, error) {
	old, key := s.Before, s.key
	if len(old) == 0 {
		old = s.After
	}

	hasValue := func(name string) bool { return old[name] != nil }
	if len(key) == 0 && len(s.Before) > 0 {
		if key = s.to.uniqueWithin(hasValue); key == nil {
			return s.matchWholeRow(), nil
		}
	}
	if len(key) == 0 || slices.ContainsFunc(key, func(name string) bool { return !hasValue(name) }) {
		return "", fmt.Errorf("the change lacks the key of its row: give %s and its partitions the same replica identity", s.Table)
	}

	var terms []string
	for _, name := range key {
		value := s.bind(old, name)
		terms = append(terms, s.equal(name, value))
		if s.Op == opInsert {
			// The target may find two keys equal that differ at the source. Its index must then reject the second.
			terms = append(terms, s.sameText(name, value))
		}
	}
	return strings.Join(terms, " AND "), nil
}

// matchWholeRow picks one of the rows that equal Before. It compares text, because some types have no equality.
func (s *statement) matchWholeRow() string {
	terms := []string{"true"}
	for _, name := range s.Before.names() {
		if s.Before[name] == nil {
			terms = append(terms, quote(name)+"::text IS NULL")
			continue
		}

		column := s.to.column(name)
		value := s.bind(s.Before, name)

		// Numerics can't be compared as text, which depends on the scale that the source had at the time.
		number := column.Element == "numeric"
		if column.Indexed || number {
			terms = append(terms, s.equal(name, value))
		}
		if !number {
			terms = append(terms, s.sameText(name, value))
		}
	}
	return fmt.Sprintf("(tableoid, ctid) = (SELECT tableoid, ctid FROM %s WHERE %s ORDER BY 1, 2 LIMIT 1)", s.to.rows(), strings.Join(terms, " AND "))
}

func (s *statement) equal(name, value string) string {
	column := s.to.column(name)
	return fmt.Sprintf("%s::%s %s %s", quote(name), column.Base, column.Equals, value)
}

func (s *statement) sameText(name, value string) string {
	return fmt.Sprintf(`%s::text COLLATE "C" = %s::%s::text`, quote(name), value, s.to.column(name).Type)
}

// write returns SQL that updates the matching row, or inserts one if none matches. It avoids ON CONFLICT, which would run
// insert triggers for an update and does not support every unique index.
func (s *statement) write(match string) string {
	var set, sameIdentity []string
	for _, name := range s.written() {
		if s.to.column(name).Identity {
			sameIdentity = append(sameIdentity, quote(name)+" IS NOT DISTINCT FROM "+s.value(name))
		} else {
			set = append(set, quote(name)+" = "+s.value(name))
		}
	}

	where := strings.Join(append([]string{match}, sameIdentity...), " AND ")
	updated := fmt.Sprintf("UPDATE %s SET %s WHERE %s RETURNING %s", s.to.rows(), strings.Join(set, ", "), where, s.returned())
	if len(set) == 0 {
		updated = fmt.Sprintf("SELECT %s FROM %s WHERE %s", s.returned(), s.to.rows(), where)
	}

	with, result := "WITH updated AS ("+updated+")", " TABLE updated"
	if len(sameIdentity) > 0 && !s.to.Triggered {
		with += fmt.Sprintf(", gone AS (DELETE FROM %s WHERE %s AND NOT (%s) RETURNING *), replaced AS (%s)",
			s.to.rows(), match, strings.Join(sameIdentity, " AND "), s.reinsert())
		result += " UNION ALL TABLE replaced"
	}

	missing := fmt.Sprintf("WHERE NOT EXISTS (SELECT FROM %s WHERE %s)", s.to.rows(), match)
	if len(s.Unchanged) > 0 || (len(s.key) == 0 && !s.early) {
		// Don't insert a missing row, because the change lacks some of its columns, or the row may exist with other values.
		return with + result + " UNION ALL SELECT " + strings.Repeat("NULL, ", len(s.verified)) + "false " + missing
	}
	return with + ", inserted AS (" + s.insert(missing) + ")" + result + " UNION ALL TABLE inserted"
}

func (s *statement) insert(condition string) string { return s.insertColumns(s.written(), condition) }

// reinsert gives an identity column a new value, which only an INSERT can do. The row keeps all other columns.
func (s *statement) reinsert() string {
	var names []string
	for _, column := range s.to.Columns {
		if !column.Generated {
			names = append(names, column.Name)
		}
	}
	return s.insertColumns(names, "FROM gone")
}

func (s *statement) insertColumns(names []string, rest string) string {
	var values []string
	for _, name := range names {
		values = append(values, s.value(name))
	}

	into := s.to.Name
	if len(names) > 0 {
		into += " (" + quoteAll(names) + ")"
	}
	return fmt.Sprintf("INSERT INTO %s OVERRIDING SYSTEM VALUE SELECT %s %s RETURNING %s", into, strings.Join(values, ", "), rest, s.returned())
}

// written returns the columns of After that are not generated in the target.
func (s *statement) written() []string {
	return slices.DeleteFunc(s.After.names(), func(name string) bool { return s.to.column(name).Generated })
}

// returned returns the statement's result columns: the verified ones, followed by a flag that says whether the row exists.
func (s *statement) returned() string { return strings.TrimPrefix(quoteAll(s.verified)+", true", ", ") }

// value returns the new value of a column, or the column itself if the change has none.
func (s *statement) value(name string) string {
	if _, ok := s.After[name]; !ok {
		return quote(name)
	}
	if s.values[name] == "" {
		s.values[name] = s.bind(s.After, name)
	}
	return s.values[name]
}

// bind adds a column's value as a parameter, and returns its placeholder. The cast has no type modifier, because that would
// silently truncate a value that is too long.
func (s *statement) bind(from row, name string) string {
	s.args = append(s.args, from.text(name))
	return fmt.Sprintf("$%d::%s", len(s.args), s.to.column(name).Base)
}

// verify checks the rows that the statement returned, to confirm that it took effect. Its errors never quote a value.
func (s *statement) verify(rows [][][]byte) error {
	deletes := s.Op == opDelete || s.Op == opTruncate
	switch {
	case deletes && len(rows) == 0:
		return nil
	case len(rows) == 0 && s.Op == opUpdate && s.to.stuckIdentity() != "":
		return fmt.Errorf("the update had no effect, maybe because %s", s.to.stuckIdentity())
	case deletes || len(rows) == 0:
		return fmt.Errorf("a trigger of %s kept the %s from its effect: disable the trigger", s.to.Name, s.Op)
	}

	if exists := string(rows[0][len(s.verified)]) == "t"; !exists {
		if s.early && len(s.key) > 0 {
			return nil
		}
		return fmt.Errorf("%s lacks the row that the change updates: copy it from %s", s.to.Name, s.Table)
	}

	for i, name := range s.verified {
		if !sameValue(s.After.text(name), rows[0][i]) {
			return fmt.Errorf("the column %s of %s, of type %s, does not keep the value from %s: give it the source's type, "+
				"and let no trigger or expression change it", quote(name), s.to.Name, s.to.column(name).Type, s.Table)
		}
	}
	return nil
}
