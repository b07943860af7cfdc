package schema

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/stretchr/testify/require"

	"penstock/internal/limit/cores"
	"penstock/internal/testkit/systems"
)

func compiled(t *testing.T, raw string) *Schema {
	t.Helper()
	s, err := Compile([]byte(raw))
	require.NoError(t, err)
	return s
}

func decoded(t *testing.T, raw string) any {
	t.Helper()
	doc, err := DecodeJSON([]byte(raw))
	require.NoError(t, err)
	return doc
}

// listOf joins n results of the function of with commas.
func listOf(n int, of func(i int) string) string {
	var b strings.Builder
	for i := range n {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(of(i))
	}
	return b.String()
}

func always(s string) func(int) string { return func(int) string { return s } }

// nestedLists wraps 1 in the given number of lists.
func nestedLists(depth int) string {
	return strings.Repeat("[", depth) + "1" + strings.Repeat("]", depth)
}

// tree is a schema of expressions: an operator, and operands that are expressions.
const tree = `{"$ref":"#/$defs/expr","$defs":{"expr":{"oneOf":[
	{"type":"number"},
	{"type":"object","required":["op","left","right"],"additionalProperties":false,
		"properties":{"op":{"enum":["+","-"]},"left":{"$ref":"#/$defs/expr"},"right":{"$ref":"#/$defs/expr"}}},
	{"type":"object","required":["op","of"],"additionalProperties":false,
		"properties":{"op":{"const":"not"},"of":{"$ref":"#/$defs/expr"},"left":false}},
	{"type":"object","required":["op","left","right"],"additionalProperties":false,
		"properties":{"op":{"enum":["and","or"]},"left":{"$ref":"#/$defs/expr"},"right":{"$ref":"#/$defs/expr"}}}]}}}`

// expression returns a lopsided expression: 1+(1+(1+...)).
func expression(depth int) string {
	return strings.Repeat(`{"op":"+","left":`, depth) + "1" + strings.Repeat(`,"right":1}`, depth)
}

// Each level of the data multiplies the visits of the level above. So visits per value times the number of values is
// not an upper bound.
func TestVisitsThatMultiplyByLevelAreBounded(t *testing.T) {
	systems.Only(t)
	for name, c := range map[string]struct{ schema, fine, costly string }{
		"two references": {`{"items":{"allOf":[{"$ref":"#"},{"$ref":"#"}]}}`, nestedLists(10), nestedLists(40)},
		"a syntax tree":  {tree, expression(8), expression(400)},
		"not and if":     {`{"items":{"not":{"$ref":"#"},"if":{"$ref":"#"}}}`, "[]", nestedLists(40)},
		"contains":       {`{"items":{"$ref":"#"},"contains":{"$ref":"#"}}`, nestedLists(10), nestedLists(40)},
		"before 2019":    {`{"$schema":"http://json-schema.org/draft-07/schema#","items":{"$ref":"#"},"contains":{"$ref":"#"}}`, nestedLists(10), nestedLists(40)},
		"anchors":        {`{"$dynamicAnchor":"n","items":{"$dynamicRef":"#n"},"contains":{"$dynamicRef":"#n"}}`, nestedLists(10), nestedLists(40)},
		"two patterns": {`{"patternProperties":{"a":{"$ref":"#"},".":{"$ref":"#"}}}`, strings.Repeat(`{"a":`, 10) + "1" + strings.Repeat("}", 10),
			strings.Repeat(`{"a":`, 40) + "1" + strings.Repeat("}", 40)},
		"dependent": {`{"dependentSchemas":{"a":{"$ref":"#/$defs/x"},"b":{"$ref":"#/$defs/x"}},"$defs":{"x":{"additionalProperties":{"$ref":"#"}}}}`,
			strings.Repeat(`{"a":1,"b":`, 8) + "1" + strings.Repeat("}", 8), strings.Repeat(`{"a":1,"b":`, 40) + "1" + strings.Repeat("}", 40)},
		"unevaluated": {`{"unevaluatedItems":{"$ref":"#"},"if":{"not":{"items":{"$ref":"#"}}}}`, nestedLists(8), nestedLists(200)},
	} {
		s := compiled(t, c.schema)
		require.NoError(t, s.Check(context.Background(), decoded(t, c.fine)), name)
		require.ErrorIs(t, s.check(t.Context(), decoded(t, c.costly), maxSteps/20, time.Time{}), errSteps, name)
	}

	err := compiled(t, `{"items":{"allOf":[{"$ref":"#"},{"$ref":"#"}]}}`).Check(t.Context(), decoded(t, nestedLists(40)))
	require.ErrorContains(t, err, "more than 2000000 steps")
}

// An expensive keyword either reaches the step limit or stops at the deadline.
func TestExpensiveKeywordsAreStopped(t *testing.T) {
	systems.Only(t)
	numbers := listOf(12_000, func(i int) string { return fmt.Sprint(i) })
	names := listOf(7000, func(i int) string { return fmt.Sprintf(`"n%d"`, i) })
	patterns := listOf(2000, func(i int) string { return fmt.Sprintf(`"^x%d[a-z]*$":true`, i) })
	references := listOf(500, always(`{"$ref":"#/$defs/a"}`))
	digits := strings.Repeat("7", 900)
	members := func(n int) string {
		return "{" + listOf(n, func(i int) string { return fmt.Sprintf(`"member%d":1`, i) }) + "}"
	}

	for name, c := range map[string]struct{ schema, fine, costly string }{
		"enum":         {`{"items":{"enum":[` + numbers + `]}}`, `[1,2,3]`, "[" + listOf(500_000, always("1")) + "]"},
		"long numbers": {`{"items":{"enum":[` + listOf(60, always(digits)) + `]}}`, `[` + digits + `]`, "[" + listOf(1000, always(digits)) + "]"},
		"multipleOf":   {`{"items":{"multipleOf":1e-900}}`, `[1]`, "[" + listOf(200_000, always("1e99")) + "]"},
		"required":     {`{"items":{"not":{"required":[` + names + `]}}}`, `[{}]`, "[" + listOf(300_000, always("{}")) + "]"},
		"patterns":     {`{"patternProperties":{` + patterns + `}}`, `{"x1a":1}`, members(50_000)},
		"text":         {`{"items":{"pattern":"^(a?){200}b"}}`, `["b"]`, `["` + strings.Repeat("a", 900_000) + `"]`},
		"names":        {`{"propertyNames":{"pattern":"^(a?){1000}m"}}`, `{"m":1}`, members(50_000)},
		"unevaluated":  {`{"allOf":[` + references + `],"unevaluatedProperties":true,"$defs":{"a":{"minProperties":1}}}`, members(10), members(50_000)},
		"regex":        {`{"$schema":"http://json-schema.org/draft-07/schema#","format":"regex"}`, `"x{1000}"`, `"` + strings.Repeat("x{1000}", 100_000) + `"`},
	} {
		s := compiled(t, c.schema)
		require.NoError(t, s.Check(context.Background(), decoded(t, c.fine)), name)

		costly := decoded(t, c.costly)
		err := s.Check(expiresAfter(t, 50), costly)
		if !errors.Is(err, ErrUnchecked) {
			require.ErrorContains(t, err, "more than 2000000 steps", name)
		}
	}
}

// The check recurses for each level of the data and each chained subschema. It must not overflow the stack.
func TestADeepEventAgainstALongChainOfReferencesIsRejected(t *testing.T) {
	chain := listOf(1500, func(i int) string { return fmt.Sprintf(`"d%d":{"$ref":"#/$defs/d%d"}`, i, i+1) })
	s := compiled(t, `{"$ref":"#/$defs/d0","$defs":{`+chain+`,"d1500":{"items":{"$ref":"#/$defs/d0"}}}}`)
	require.NoError(t, s.Check(context.Background(), decoded(t, nestedLists(20))))
	require.ErrorContains(t, s.Check(context.Background(), decoded(t, nestedLists(60))), "at most 26 levels")
	list := compiled(t, `{"properties":{"next":{"$ref":"#"}},"additionalProperties":{"type":"number"}}`)
	require.NoError(t, list.Check(context.Background(), decoded(t, strings.Repeat(`{"next":`, 1000)+"{}"+strings.Repeat("}", 1000))))
}

// expiring is a context that expires after a number of calls to Err, however fast the machine is.
type expiring struct {
	context.Context
	calls int
}

func expiresAfter(t *testing.T, calls int) *expiring { return &expiring{t.Context(), calls} }

func (c *expiring) Err() error {
	if c.calls--; c.calls < 0 {
		return context.DeadlineExceeded
	}
	return nil
}

func TestARunningCheckEndsWithItsRequest(t *testing.T) {
	numbers := listOf(1000, strconv.Itoa)
	for name, c := range map[string]struct{ schema, slow, valid string }{
		"one match":       {`{"pattern":"([a-z0-9.-]{1,200}\\.){1,5}[a-z]{2,63}@"}`, `"` + strings.Repeat("ab.", 33_000) + `"`, `"a.bc@"`},
		"recursion":       {tree, expression(400), "1"},
		"outside an enum": {`{"items":{"enum":[` + numbers + `]}}`, "[" + listOf(1000, always("-1")) + "]", "[1]"},
		"inside not":      {`{"not":{"items":{"minimum":0}}}`, "[" + numbers + "]", "[-1]"},
		"uniqueItems":     {`{"uniqueItems":true}`, "[" + listOf(1000, alike) + "]", "[]"},
	} {
		s, ctx := compiled(t, c.schema), expiresAfter(t, 100)
		require.ErrorIs(t, s.Check(ctx, decoded(t, c.slow)), ErrUnchecked, name)
		require.Greater(t, ctx.calls, -5, "%s: the check went on after the deadline", name)
		require.NoError(t, s.Check(t.Context(), decoded(t, c.valid)), "%s: the next check is not affected", name)
	}
}

func TestTheWaitForASlotEndsWithTheRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, slots := compiled(t, `{"items":{"type":"number"}}`), cores.New(1)
		check := func(doc string) error {
			ctx, cancel := context.WithTimeout(cores.Begin(t.Context(), slots, "producer"), 2*time.Second)
			defer cancel()
			defer cores.Leave(ctx)
			return s.Check(ctx, decoded(t, doc))
		}

		go cores.Long(cores.Begin(t.Context(), slots, "attacker"), func() { <-t.Context().Done() })
		synctest.Wait()

		began := time.Now()
		medium := "[" + listOf(freeSteps, always("1")) + "]"
		require.NoError(t, check(medium), "a quick check does not wait for long ones")
		require.ErrorIs(t, check("["+listOf(quickSteps, always("1"))+"]"), ErrUnchecked)

		require.NoError(t, cores.Step(cores.Begin(t.Context(), slots, "attacker")))
		require.ErrorIs(t, check(medium), ErrUnchecked)
		require.Equal(t, 4*time.Second, time.Since(began))
	})
}

// The checks run concurrently, so that the race detector sees any state that the copies share.
func TestTheMeterDoesNotChangeTheLibrarysDecision(t *testing.T) {
	const draft7 = `"$schema":"http://json-schema.org/draft-07/schema#",`
	docs := strings.Fields(`1 1.0 2 "a" "(" "2026-01-02" null {} {"a":1} {"a":2} {"b":1} {"type":"x"} {"required":["a","a"]} []
		[1,1.0] [1,"1"] [1,"1/1"] [0,-0] [10,1e1] [null,null] [null,"<nil>"] [true,"true"] [[],{}] [[[],1],[[1]]]
		[{"a":1,"b":2},{"b":2.0,"a":1}] [{"a":1},{"b":1}]`)

	for _, raw := range []string{
		`true`, `false`, tree, `{"uniqueItems":true}`, `{"not":{"uniqueItems":true}}`, `{"enum":[1,"a",{"a":1}]}`,
		`{"enum":[{"a":1},{}],"unevaluatedProperties":false}`, `{"if":{"enum":[1,2]},"then":{"const":2},"else":{"pattern":"^a"}}`,
		`{"format":"date"}`, `{` + draft7 + `"format":"date"}`, `{` + draft7 + `"format":"regex"}`,
		`{` + draft7 + `"$ref":"#/definitions/x","enum":[1],"uniqueItems":true,"definitions":{"x":{}}}`,
		`{"$ref":"http://json-schema.org/draft-07/schema#"}`, `{"propertyNames":{"enum":["a"]}}`,
		`{"$dynamicAnchor":"n","type":["array","number"],"items":{"$dynamicRef":"#n"}}`,
	} {
		s := compiled(t, raw)
		plain, err := compile(jsonschema.NewCompiler(), pathBase, decoded(t, raw))
		require.NoError(t, err)

		var wg sync.WaitGroup
		for _, text := range docs {
			doc := decoded(t, text)
			wg.Go(func() {
				if got, want := s.Check(t.Context(), doc), plain.Validate(doc); (got == nil) != (want == nil) {
					t.Errorf("%s against %s: got %v, want %v", text, raw, got, want)
				}
			})
		}
		wg.Wait()
	}
}

// alike returns distinct lists that all have the same hash in the library.
func alike(i int) string {
	const pieces = 16
	var parts []string
	part := "a"
	for bit := range pieces {
		if i>>bit&1 == 1 {
			parts, part = append(parts, part), "a"
			continue
		}
		part += `\u0004a`
	}
	return `["` + strings.Join(append(parts, part), `","`) + `"]`
}

// Ordinary schemas accept data up to the size limit of an event.
func TestOrdinarySchemasTakeOrdinaryEvents(t *testing.T) {
	require.NoError(t, compiled(t, `{"items":{"type":"number"}}`).Check(context.Background(), decoded(t, "["+listOf(520_000, always("1"))+"]")))
	rows := compiled(t, `{"type":"array","items":{"type":"object","required":["id","kind","at","n"],"additionalProperties":false,"properties":{
		"id":{"type":"string","pattern":"^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$"},"kind":{"enum":["a","b","c"]},
		"at":{"type":"string","format":"date-time"},"n":{"type":"integer","minimum":0,"multipleOf":1}}}}`)
	row := `{"id":"123e4567-e89b-12d3-a456-426614174000","kind":"b","at":"2026-01-02T03:04:05Z","n":7}`
	require.NoError(t, rows.Check(context.Background(), decoded(t, "["+listOf((1<<20)/len(row)-1, always(row))+"]")), "a megabyte")
	require.NoError(t, compiled(t, `{"uniqueItems":true}`).Check(context.Background(), decoded(t, "["+listOf(100_000, func(i int) string { return fmt.Sprintf(`"tag%d"`, i) })+"]")))
	require.NoError(t, compiled(t, tree).Check(context.Background(), decoded(t, expression(8))))

	webhook := compiled(t, `{"type":"object","required":["sender"],"properties":{
		"action":{"type":"string","pattern":"^[a-z_]+$"},"sender":{"$ref":"#/$defs/user"},"repository":{"$ref":"#/$defs/repository"},
		"commits":{"type":"array","items":{"type":"object","required":["id","message"],"properties":{"id":{"pattern":"^[0-9a-f]{40}$"}}}}},
		"patternProperties":{"_at$":{"type":["string","integer","null"]},"_url$":{"type":["string","null"],"format":"uri"}},
		"anyOf":[{"required":["repository"]},{"required":["installation"]},{"required":["organization"]},{"required":["sender"]}],
		"$defs":{
			"user":{"type":"object","required":["login","id"],"properties":{"login":{"type":"string","minLength":1},"id":{"type":"integer","minimum":1},
				"type":{"enum":["User","Bot","Organization"]}},"patternProperties":{"_url$":{"type":"string"}}},
			"repository":{"type":"object","required":["id","name","full_name"],"properties":{"owner":{"type":"object"},"id":{"type":"integer"},
				"topics":{"type":"array","uniqueItems":true}},"unevaluatedProperties":{"type":["string","number","boolean","null","array","object"]}}}}`)
	files, err := filepath.Glob("../../../testdata/payloads/*.json")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		raw, err := os.ReadFile(file)
		require.NoError(t, err)
		doc := decoded(t, string(raw))
		require.NotContains(t, fmt.Sprint(webhook.Check(t.Context(), doc)), "steps", file)
		require.NoError(t, compiled(t, `{"type":["object","array"]}`).Check(context.Background(), doc), file)
	}
}

// An event that takes many steps gets the same verdict, but without the reasons. They would take hundreds of megabytes.
func TestALargeEventIsCheckedWithoutLocatingTheViolation(t *testing.T) {
	systems.Only(t)
	const judged = "too complex to locate"
	for name, c := range map[string]struct{ schema, of, fits, not string }{
		"plain":       {`{"items":{"type":"number"}}`, "1", "2", `"x"`},
		"one of":      {`{"items":{"oneOf":[{"type":"number"},{"multipleOf":2}]}}`, "1", `"x"`, "2"},
		"before 2019": {`{"$schema":"http://json-schema.org/draft-07/schema#","items":{"$ref":"#/definitions/n"},"definitions":{"n":{"type":"number"}}}`, "1", "2", `"x"`},
		"draft 4": {`{"$schema":"http://json-schema.org/draft-04/schema#","id":"http://example.com/s","items":{"$ref":"#/definitions/n"},
			"definitions":{"n":{"type":"number"}}}`, "1", "2", `"x"`},
		"under a name": {`{"$id":"https://example.com/s","items":{"$ref":"#/$defs/n"},"$defs":{"n":{"type":"number"}}}`, "1", "2", `"x"`},
		"anchors":      {`{"$dynamicAnchor":"n","type":["array","number"],"items":{"$dynamicRef":"#n"}}`, "1", "[2,[3]]", `[2,["x"]]`},
		"unevaluated":  {`{"items":{"properties":{"a":true},"anyOf":[{"properties":{"b":true}},{"required":["c"]}],"unevaluatedProperties":false}}`, `{"a":1,"b":2}`, `{"b":1}`, `{"d":1}`},
	} {
		s := compiled(t, c.schema)
		many := listOf(explainSteps/2, always(c.of))

		require.NoError(t, s.Check(context.Background(), decoded(t, "["+many+","+c.fits+"]")), name)
		require.ErrorContains(t, s.Check(context.Background(), decoded(t, "["+many+","+c.not+"]")), judged, name)

		require.NoError(t, s.Check(context.Background(), decoded(t, "["+c.of+","+c.fits+"]")), name)
		require.ErrorContains(t, s.Check(context.Background(), decoded(t, "["+c.of+","+c.not+"]")), "at /1", name)
	}
}
