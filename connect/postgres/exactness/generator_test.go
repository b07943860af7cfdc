package exactness

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"penstock/connect/internal/pgtest"
	"penstock/connect/internal/suite"
)

// scenario is all that one seed does. Its SQL runs with the seed's schema as the search_path.
type scenario struct {
	encoding       string // of the source
	role           string // of the sink
	source, target string // create the tables
	publish        string // follows CREATE PUBLICATION NAME
	apply          suite.Map
	steps          []step
	filters        map[string]string // the WHERE clause of each table that has one
}

// step runs at the source, which may reject it as it would reject an application. If the step has SQL for the
// targets too, both copies catch up first.
type step struct{ source, target string }

type generator struct {
	*rand.Rand
	scenario
	schema  string
	version int
	viaRoot bool
	stored  bool // the publication sends generated columns
	tables  []*table
	names   int
}

type table struct {
	name    string
	parts   []string // partitions or children
	columns []*column
	full    bool // REPLICA IDENTITY FULL
	counter bool // it has the identity column no
}

type column struct {
	name string
	kind
	fixed bool // part of a key or an expression
}

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

func pick[T any](g *generator, from ...T) T { return from[g.IntN(len(from))] }

func (g *generator) both(format string, args ...any) {
	sql := fmt.Sprintf(format, args...) + ";\n"
	g.source, g.target = g.source+sql, g.target+sql
}

func (g *generator) onTarget(format string, args ...any) {
	g.target += fmt.Sprintf(format, args...) + ";\n"
}

func generate(seed uint64, schema string, version int) scenario {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), schema: schema, version: version}
	g.encoding, g.role = pick(g, "utf8", "utf8", "utf8", "latin1", "sql_ascii"), "replicator"
	if g.chance(8) { // the operator has left out the grant that the manual asks for
		g.role = "app"
	}
	g.viaRoot, g.apply = g.chance(40), suite.Map{schema + ".beat": schema + ".beat"}
	g.filters = map[string]string{}
	g.stored = version >= pgtest.Newest && g.chance(40)
	g.both(createTypes + createBeat)
	published := []string{"beat"}
	for i := range 1 + g.IntN(3) {
		t := g.newTable(fmt.Sprint("t", i))
		g.tables = append(g.tables, t)
		g.decorate(t)
		g.varyTarget(t)
		published = append(published, t.name+g.restriction(t))
	}
	g.publish = fmt.Sprintf("FOR TABLE %s WITH (publish_via_partition_root = %t", strings.Join(published, ", "), g.viaRoot)
	if g.chance(10) {
		g.publish += ", publish = '" + pick(g, "insert", "insert, update, delete") + "'"
	}
	if g.stored {
		g.publish += ", publish_generated_columns = stored"
	}
	g.publish += ")"
	for _, t := range g.tables {
		for range 6 {
			g.steps = append(g.steps, step{source: g.insert(t)})
		}
	}
	for range 40 {
		g.steps = append(g.steps, g.step(pick(g, g.tables...)))
	}
	return g.scenario
}

func (g *generator) newColumn() *column {
	g.names++
	return &column{name: fmt.Sprintf(pick(g, "c%d", "c%d", "c%d", `"Col ""%d"""`, `"é.%d"`), g.names), kind: pick(g, kinds...)}
}

func (g *generator) newTable(name string) *table {
	t := &table{name: name}
	definitions := []string{"id int NOT NULL", "k text NOT NULL", "version int"}
	for range 1 + g.IntN(5) {
		c := g.newColumn()
		t.columns = append(t.columns, c)
		definitions = append(definitions, c.name+" "+c.kind.name+pick(g, "", "", "", " DEFAULT "+c.values[0]))
	}
	if t.counter = g.chance(20); t.counter {
		definitions = append(definitions, "no bigint GENERATED "+pick(g, "ALWAYS", "ALWAYS", "BY DEFAULT")+" AS IDENTITY")
	}
	create := fmt.Sprintf("CREATE TABLE %s (%s)", name, strings.Join(definitions, ", "))
	layout := pick(g, "plain", "plain", "plain", "plain", "partitioned", "inherited")
	own := []string{name}
	switch layout {
	case "plain":
		g.both("%s", create)
	case "inherited":
		t.parts = []string{name + "_child"}
		g.both("%s; CREATE TABLE %s () INHERITS (%s)", create, t.parts[0], name)
		if t.counter {
			g.both("ALTER TABLE %s ALTER no SET DEFAULT 0", t.parts[0])
		}
		own = append(own, t.parts...)
	case "partitioned":
		t.parts = []string{name + "_low", name + "_high"}
		g.both(`%s PARTITION BY RANGE (id); CREATE TABLE %[3]s PARTITION OF %[2]s FOR VALUES FROM (MINVALUE) TO (15);
			CREATE TABLE %[4]s PARTITION OF %[2]s DEFAULT`, create, name, t.parts[0], t.parts[1])
	}
	g.both("ALTER TABLE %s ALTER k SET STORAGE EXTERNAL", name)
	g.addKey(t, own)
	g.addGenerated(t)
	g.mapTargets(t, layout == "partitioned")
	return t
}

// addGenerated mostly avoids two faults of the newest version, which have no copy to compare: it rejects updates of a
// full identity with an unpublished generated column, and its subscription cannot write a published one.
func (g *generator) addGenerated(t *table) {
	if !g.chance(15) || (g.version >= pgtest.Newest && t.full && !g.stored && g.chance(80)) {
		return
	}
	g.both("ALTER TABLE %s ADD twice int GENERATED ALWAYS AS (id * 2) STORED", t.name)
	if g.stored && g.chance(80) {
		g.onTarget("ALTER TABLE %s ALTER twice DROP EXPRESSION", t.name)
	}
}

func (g *generator) mapTargets(t *table, partitioned bool) {
	sources, intoParent := append([]string{t.name}, t.parts...), len(t.parts) > 0 && partitioned && g.chance(20)
	if partitioned && g.viaRoot {
		sources = sources[:1]
	} else if partitioned {
		sources = t.parts
	}
	for _, source := range sources {
		target := source
		if intoParent {
			target = t.name
		}
		g.apply[g.schema+"."+source] = g.schema + "." + target
	}
}

// addKey takes the tables that need a definition of their own, because they inherit none.
func (g *generator) addKey(t *table, own []string) {
	key := pick(g, "PRIMARY KEY (id)", "PRIMARY KEY (id)", "PRIMARY KEY (id)", "PRIMARY KEY (k, id)", "typed", "index", "index",
		"PRIMARY KEY (id) DEFERRABLE", "UNIQUE (id, version)", "none", "temporal")
	t.full = g.chance(20) || (!strings.HasPrefix(key, "PRIMARY") && key != "typed" && key != "index" && key != "temporal") || strings.HasSuffix(key, "DEFERRABLE")
	c := t.columns[0]
	switch {
	case key == "typed" && !c.unordered:
		key, c.fixed = "PRIMARY KEY (id, "+c.name+")", true
	case key == "temporal" && g.version >= pgtest.Newest && len(t.parts) == 0:
		for _, name := range []string{"room", "during"} {
			t.columns = append(t.columns, &column{name, kind{name: "int4range", values: []string{`'[1,2)'`, `'[2,5)'`, `'[5,9)'`, `'[9,)'`}}, true})
			g.both("ALTER TABLE %s ADD %s int4range", t.name, name)
		}
		key = "PRIMARY KEY (room, during WITHOUT OVERLAPS)"
	case key == "typed" || key == "temporal":
		key = "PRIMARY KEY (id)"
	}
	all, primary := append([]string{t.name}, t.parts...), g.chance(50)
	for _, name := range own {
		if key != "none" && key != "index" {
			g.both("ALTER TABLE %s ADD %s", name, key)
		} else if key == "index" && primary {
			g.both("ALTER TABLE %s ADD PRIMARY KEY (id)", name)
		}
	}
	indexed := "k"
	if len(t.parts) > 0 {
		indexed = "k, id"
	}
	// The partitions go first, so that the parent's index adopts theirs.
	for _, name := range slices.Backward(all) {
		if key == "index" {
			g.both("CREATE UNIQUE INDEX %s_k ON %[1]s (%s); ALTER TABLE %[1]s REPLICA IDENTITY USING INDEX %[1]s_k", name, indexed)
		}
		if t.full {
			g.both("ALTER TABLE %s REPLICA IDENTITY FULL", name)
		}
	}
}

// decorate adds the things that a restored dump has on both sides.
func (g *generator) decorate(t *table) {
	if g.chance(25) {
		g.both("CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION stamp()", t.name)
	}
	if g.chance(5) {
		g.both("CREATE RULE keep AS ON DELETE TO %s WHERE OLD.id = 3 DO INSTEAD NOTHING", t.name)
	}
	if g.chance(5) {
		g.both("ALTER TABLE %s ENABLE ROW LEVEL SECURITY; CREATE POLICY few ON %[1]s USING (id < 5)", t.name)
	}
	if g.chance(15) {
		parent := t.name + "_parent"
		g.both("CREATE TABLE %s (id int PRIMARY KEY); ALTER TABLE %s ADD FOREIGN KEY (id) REFERENCES %[1]s ON DELETE CASCADE", parent, t.name)
		g.source += "INSERT INTO " + parent + " SELECT generate_series(0, 99);\n" // it is not published
		g.steps = append(g.steps, step{source: "DELETE FROM " + parent + " WHERE id = 7"})
	}
}

// varyTarget makes the target differ from the source.
func (g *generator) varyTarget(t *table) {
	c := pick(g, t.columns...)
	switch n := g.IntN(100); {
	case n < 12 && c.wider != "":
		g.onTarget("%s", retype(t, c, c.wider))
	case n >= 12 && n < 18 && c.narrower != "":
		g.onTarget("%s", retype(t, c, c.narrower))
	case n >= 18 && n < 28:
		g.onTarget("ALTER TABLE %s ADD extra text %s", t.name, pick(g, "", "DEFAULT 'x'", "NOT NULL DEFAULT 'y'", "GENERATED ALWAYS AS (k || '!') STORED"))
	case n == 28:
		g.onTarget("ALTER TABLE %s %s", t.name, pick(g, "ADD extra text NOT NULL", "DROP "+c.name, "ADD CHECK (id < 25)", "FORCE ROW LEVEL SECURITY"))
	case n >= 29 && n < 33:
		g.onTarget("CREATE TRIGGER local BEFORE %s ON %s FOR EACH ROW EXECUTE FUNCTION stamp(); ALTER TABLE %[2]s ENABLE %s TRIGGER local",
			pick(g, "INSERT", "UPDATE"), t.name, pick(g, "REPLICA", "ALWAYS"))
	case n >= 33 && n < 36:
		g.onTarget("CREATE TRIGGER local BEFORE %s ON %s FOR EACH ROW EXECUTE FUNCTION skip(); ALTER TABLE %[2]s ENABLE %s TRIGGER local",
			pick(g, "INSERT", "UPDATE", "DELETE"), t.name, pick(g, "", "", "ALWAYS"))
	case n >= 36 && n < 40 && len(t.parts) == 0:
		g.onTarget("CREATE TABLE %s_local () INHERITS (%[1]s)", t.name)
	}
}

func retype(t *table, c *column, to string) string {
	return fmt.Sprintf("ALTER TABLE %s ALTER %s DROP DEFAULT, ALTER %[2]s TYPE %s USING %[2]s::%[3]s", t.name, c.name, to)
}

// restriction returns a row filter or a column list.
func (g *generator) restriction(t *table) string {
	switch n := g.IntN(100); {
	case len(t.parts) > 0:
	case n < 8:
		g.filters[t.name] = " WHERE (id % 4 <> 0)"
		return g.filters[t.name]
	case n < 14 && !t.full:
		return " (id, k, " + t.columns[0].name + ")"
	}
	return ""
}

func (g *generator) value(c *column) string {
	if !c.fixed && g.chance(15) {
		return "NULL"
	}
	return pick(g, c.values...)
}

// keyText is sometimes so long that the server stores it apart from its row.
func (g *generator) keyText() string {
	return fmt.Sprintf("repeat('k%02d', %d)", g.IntN(60), pick(g, 1, 1, 1, 1, 700))
}

func (g *generator) insert(t *table) string {
	names, values := []string{"id", "k"}, []string{fmt.Sprint(g.IntN(30)), g.keyText()}
	for _, c := range t.columns {
		if c.fixed || g.chance(90) {
			names, values = append(names, c.name), append(values, g.value(c))
		}
	}
	row, into := "("+strings.Join(values, ", ")+")", t.name
	if g.chance(10) {
		row += ", " + row // only a table without a key takes it
	}
	if len(t.parts) == 1 && g.chance(50) {
		into = t.parts[0]
	}
	return fmt.Sprintf("INSERT INTO %s (%s) VALUES %s", into, strings.Join(names, ", "), row)
}

func (g *generator) change(t *table) string {
	where, c := fmt.Sprintf(" WHERE id %% %d = %d", 2+g.IntN(5), g.IntN(2)), pick(g, t.columns...)
	switch n := g.IntN(100); {
	case n < 6 && len(t.parts) > 0:
		return "TRUNCATE " + pick(g, t.parts...)
	case n < 40:
		return g.insert(t)
	case n < 65:
		return "UPDATE " + t.name + " SET " + c.name + " = " + g.value(c) + where
	case n < 78:
		return "UPDATE " + t.name + " SET " + pick(g, "id = id + 1", "id = 29 - id", "id = id + 31", "k = k || 'x'", "id = id") + where
	case n < 84 && t.counter:
		return "UPDATE " + t.name + " SET no = DEFAULT" + where
	case n < 88:
		return fmt.Sprintf("DELETE FROM %s WHERE ctid = (SELECT min(ctid) FROM %[1]s)", t.name)
	case n < 96:
		return "DELETE FROM " + t.name + where
	}
	return "TRUNCATE " + pick(g, append([]string{t.name, "ONLY " + t.name}, t.parts...)...)
}

func (g *generator) step(t *table) step {
	switch n := g.IntN(100); {
	case n < 8:
		return g.alter(t)
	case n < 20:
		return step{source: g.change(t) + "; " + g.change(pick(g, g.tables...)) + "; " + g.change(t)}
	}
	return step{source: g.change(t)}
}

// alter mostly changes both sides, and sometimes forgets the target.
func (g *generator) alter(t *table) step {
	c, sql := pick(g, t.columns...), ""
	switch n := g.IntN(100); {
	case n < 45 && c.wider != "":
		sql, c.wider = retype(t, c, c.wider), ""
	case n >= 45 && n < 55 && !c.fixed && len(t.columns) > 1:
		sql = "ALTER TABLE " + t.name + " DROP " + c.name
		t.columns = slices.DeleteFunc(t.columns, func(other *column) bool { return other == c })
	case n >= 55 && n < 65:
		old := c.name
		c.name = g.newColumn().name
		sql = "ALTER TABLE " + t.name + " RENAME " + old + " TO " + c.name
	case n >= 65 && n < 72:
		sql = "ALTER TABLE " + t.name + " REPLICA IDENTITY FULL"
	case n >= 72 && n < 78:
		sql = "CREATE OR REPLACE TRIGGER stamp BEFORE UPDATE ON " + t.name + " FOR EACH ROW EXECUTE FUNCTION stamp()"
	default:
		c = g.newColumn()
		t.columns = append(t.columns, c)
		sql = "ALTER TABLE " + t.name + " ADD " + c.name + " " + c.kind.name + pick(g, "", " DEFAULT "+c.values[0])
	}
	if g.chance(4) {
		return step{source: sql}
	}
	return step{sql, sql}
}

func (s scenario) String() string {
	text := fmt.Sprintf("-- source, in %s\n%s-- target, as %s\n%s-- %s\n-- %v\n", s.encoding, s.source, s.role, s.target, s.publish, s.apply)
	for _, step := range s.steps {
		if text += step.source + ";"; step.target != "" {
			text += " -- on both"
		}
		text += "\n"
	}
	return strings.ReplaceAll(text, createTypes, "")
}
