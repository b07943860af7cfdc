package exactness

// kind is a type with values that are hard to copy.
type kind struct {
	name string
	// values are SQL expressions. The source rounds or rejects those that do not fit.
	values []string
	// wider and narrower are other types with the same values.
	wider, narrower string
	// unordered types cannot be part of a key.
	unordered bool
}

// createTypes runs in the schema of each seed.
const createTypes = `CREATE TYPE mood AS ENUM ('sad', 'ok', 'a "b", c');
	CREATE DOMAIN cents AS bigint; CREATE DOMAIN price AS cents CHECK (VALUE > -5); CREATE DOMAIN flag AS boolean;
	CREATE DOMAIN code AS varchar(6); CREATE DOMAIN feeling AS mood; CREATE DOMAIN rate AS numeric(6,3);
	CREATE TYPE pair AS (n real, s text, d date);
	CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.version := coalesce(NEW.version, 0) + 1; RETURN NEW; END';
	CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';`

var (
	texts = []string{`''`, `'a'`, `'a  '`, `' b'`, `'NULL'`, `'\N'`, `E'\t\r\n\\'`, `'"<é>&'''`, `'ü'`, `'1.0'`, `E'\x01\x7f'`, `'{a,b}'`,
		`repeat('long', 900)`, `repeat(md5('x'), 300)`}
	integers = []string{`0`, `-1`, `7`, `32767`, `100000`, `2147483647`, `9007199254740993`}
	reals    = []string{`0`, `'-0'`, `0.1`, `1.50`, `1234567.891`, `1e-7`, `1e20`, `'NaN'`, `'Infinity'`, `0.1::float8 + 0.2`, `12345678901234567890.10`}
	moments  = []string{`'2026-03-04'`, `'2026-03-04 15:16:17'`, `'2026-10-25 02:30:00.123456+02'`, `'infinity'`, `'0044-03-15 BC'`, `'1999-12-31 23:59:59.9999'`}
	objects  = []string{`'null'`, `'{}'`, `'{"b": 1.10,  "a": [true, "<"]}'`, `'"x"'`, `'1e3'`, `'{"a": 1, "a": 2}'`}
	truths   = []string{`true`, `false`}
	moods    = []string{`'sad'`, `'ok'`, `'a "b", c'`}
)

var kinds = []kind{
	{name: "smallint", values: integers[:4], wider: "integer"},
	{name: "integer", values: integers[:6], wider: "bigint", narrower: "smallint"},
	{name: "bigint", values: integers, wider: "numeric", narrower: "float8"},
	{name: "real", values: reals, wider: "float8"},
	{name: "float8", values: reals, narrower: "real"},
	{name: "numeric", values: reals, narrower: "numeric(30,2)"},
	{name: "numeric(12,2)", values: reals[:6], wider: "numeric(16,4)", narrower: "numeric(12,1)"},
	{name: "money", values: []string{`0`, `-1.5`, `1234567.89`}},
	{name: "boolean", values: truths},
	{name: "text", values: texts, narrower: "varchar(3)"},
	{name: "varchar(8)", values: texts[:12], wider: "text", narrower: "varchar(1)"},
	{name: "char(8)", values: texts[:12], wider: "char(12)"},
	{name: "name", values: texts[:12], wider: "text"},
	{name: "bytea", values: []string{`''`, `'\x00ff5c'`, `decode(repeat('00e9', 3000), 'hex')`}},
	{name: "date", values: moments, wider: "timestamp"},
	{name: "timestamp", values: moments, narrower: "date"},
	{name: "timestamp(0)", values: moments, wider: "timestamp(3)"},
	{name: "timestamptz", values: moments, narrower: "timestamptz(0)"},
	{name: "time(1)", values: []string{`'00:00'`, `'24:00'`, `'12:34:56.789'`}, wider: "time"},
	{name: "timetz", values: []string{`'00:00+00'`, `'12:34:56.789-03:30'`}},
	{name: "interval", values: []string{`'0'`, `'-1 day 2s'`, `'1 mon'`, `'30 days'`, `'1 year -2 mons 3.000004s'`}, narrower: "interval(0)"},
	{name: "uuid", values: []string{`md5('a')::uuid`, `md5('b')::uuid`}, wider: "text"},
	{name: "inet", values: []string{`'10.0.0.1'`, `'10.0.0.1/8'`, `'::1'`}},
	{name: "bit(3)", values: []string{`B'101'`, `B'000'`}, wider: "varbit"},
	{name: "jsonb", values: objects},
	{name: "json", values: objects, unordered: true, narrower: "jsonb"},
	{name: "point", values: []string{`'(0.1,-2)'`, `'(1e20,0)'`}, unordered: true},
	{name: "tsvector", values: []string{`'a:1 b:2A'`, `''`}},
	{name: "int[]", values: []string{`'{}'`, `'{1,NULL}'`, `'{{1,2},{3,4}}'`, `'[0:1]={5,6}'`}, wider: "bigint[]"},
	{name: "text[]", values: []string{`'{NULL,"NULL",""}'`, `ARRAY['a,b', '"', ' ']`}},
	{name: "date[]", values: []string{`'{2026-03-04 15:16:17,NULL}'`, `'{infinity}'`}, wider: "timestamp[]"},
	{name: "numrange", values: []string{`'empty'`, `'[1.0,2.50)'`, `'(,3]'`}},
	{name: "mood", values: moods, wider: "text"},
	{name: "mood[]", values: []string{`'{sad,ok}'`, `'{}'`}},
	{name: "feeling", values: moods},
	{name: "price", values: integers, wider: "numeric"},
	{name: "flag", values: truths},
	{name: "code", values: texts[:12], wider: "text"},
	{name: "rate", values: reals[:4], wider: "numeric"},
	{name: "pair", values: []string{`'(,,)'`, `'(0.1,"a ""b""",2026-03-04)'`, `'(1e20,"",)'`}},
}
